"""
Compare `txserf.blocking` with serfclient, on a real cluster of 20 members.

Run it with ``python -m benchmarks.blocking``. It fails if a call is slower than its goal. Unlike
with pyperf, the clients take short turns, so that other load on the machine affects all of them.
"""

from __future__ import annotations

import statistics
import sys
from collections.abc import Callable
from timeit import timeit

from serfclient.client import SerfClient

from tests.helpers.agents import cluster
from txserf import blocking

MEMBERS = 20
ROUNDS = 31
CALLS = 300


def main() -> None:
    tags = [{"role": "web"}] * MEMBERS
    with (
        cluster(MEMBERS, tags=tags, log_level="err") as agents,
        blocking.Serf(agents[0].rpc) as serf,
    ):
        host, _, port = agents[0].rpc.rpartition(":")
        serfclient = SerfClient(host=host, port=int(port))
        view = blocking.ClusterView(serf).when_ready()
        goals_met = [
            compare("members()", serf.members, serfclient.members, goal=0.6),
            compare("view.select()", lambda: view.select(role="web"), serfclient.members, goal=2.0),
        ]
    if not all(goals_met):
        sys.exit("a goal was missed")


def compare(
    name: str, ours: Callable[[], object], theirs: Callable[[], object], goal: float
) -> bool:
    """Print the median ratio of the rates, and return whether it reaches the goal."""
    ratios = [timeit(theirs, number=CALLS) / timeit(ours, number=CALLS) for _ in range(ROUNDS)]
    ratio = statistics.median(ratios)
    print(f"{name} has {ratio:.2f} times the rate of serfclient; the goal is {goal}")
    return ratio >= goal


if __name__ == "__main__":
    main()
