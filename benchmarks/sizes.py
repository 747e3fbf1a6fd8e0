"""
Compare ``members()`` of four clients, in clusters of five sizes: ``python -m benchmarks.sizes``.

A real agent gets fake members, which needs Linux. Every client makes one call after the other.
Unlike with pyperf, the clients take short turns, so that other load affects all of them.
"""

from __future__ import annotations

import random
import statistics
import sys
import tempfile
from collections.abc import Callable

from benchmarks import calls
from benchmarks.fake_members import FakeMembers
from tests.helpers.agents import cluster
from txserf import blocking

ROUNDS = 21

#: The number of calls in a turn, for every size of the cluster.
CALLS = {2: 500, 20: 200, 100: 60, 1000: 8, 10_000: 2}

RATIOS = [
    ("Serf", "Go"),
    ("Serf", "serfclient"),
    ("blocking.Serf", "serfclient"),
    ("view.select()", "serfclient"),
]


def time_blocking(count: int, address: str) -> float:
    with blocking.Serf(address) as serf:
        return calls.time_function(count, serf.members)


def time_view(count: int, address: str) -> float:
    with blocking.Serf(address) as serf:
        view = blocking.ClusterView(serf).when_ready()
        return calls.time_function(count, lambda: view.select(role="web"))


def take_turns(address: str, go: str, count: int) -> dict[str, float]:
    """Let every client make this many calls, in random order. Return its seconds for one call."""
    turns: list[tuple[str, Callable[[], float]]] = [
        ("Go", lambda: calls.time_go_client(count, go, address, 1)),
        ("serfclient", lambda: calls.time_serfclient(count, address)),
        ("Serf", lambda: calls.time_txserf(count, calls.connect_serf, address, 1)),
        ("blocking.Serf", lambda: time_blocking(count, address)),
        ("view.select()", lambda: time_view(count, address)),
    ]
    random.shuffle(turns)
    return {name: turn() / count for name, turn in turns}


def measure(size: int, go: str) -> dict[str, str]:
    """Return the column for a cluster of this size, which includes the agent."""
    print(f"measuring {size:,} members", file=sys.stderr)
    with (
        cluster(1, profile="lan", log_level="err", flags=["-disable-compression"]) as (agent,),
        FakeMembers(size - 1, agent.bind).joined(),
    ):
        rounds = [take_turns(agent.rpc, go, CALLS[size]) for _ in range(ROUNDS)]

    column = {"members": f"{size:,}"}
    for name in sorted(rounds[0]):
        median = statistics.median(seconds[name] for seconds in rounds)
        column[f"{name}: ms for a call"] = f"{1000 * median:.3f}"
    for ours, theirs in RATIOS:
        median = statistics.median(seconds[theirs] / seconds[ours] for seconds in rounds)
        column[f"{ours}: speed, {theirs} = 1"] = f"{median:.2f}"
    return column


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        go = calls.build_go_client(folder)
        if not go:
            sys.exit("install golang-go and golang-github-hashicorp-serf-dev")
        columns = [measure(size, go) for size in CALLS]
    for label in columns[0]:
        print(f"{label:40}", *(f"{column[label]:>9}" for column in columns))


if __name__ == "__main__":
    main()
