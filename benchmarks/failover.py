"""Measure how long silent agents delay a call: ``python -m benchmarks.failover``."""

import random
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from benchmarks.measuring import Table, format_table
from tests.helpers.agents import Agent, cluster
from txserf import blocking

SAMPLES = 5


def first_call(silent: int, agents: list[Agent]) -> float:
    with ExitStack() as stack:
        for agent in agents[:silent]:
            agent.pause()
            stack.callback(agent.resume)
        start = time.monotonic()
        stack.enter_context(blocking.Serf([agent.rpc for agent in agents])).members()
        return time.monotonic() - start


def later_call(agents: list[Agent]) -> float:
    with blocking.Serf([agent.rpc for agent in agents]) as serf:
        serf.members()
        time.sleep(random.uniform(0, 3))  # out of step with the heartbeat
        agents[0].pause()
        start = time.monotonic()
        serf.members()
        delay = time.monotonic() - start
        agents[0].resume()
        return delay


SITUATIONS: dict[str, Callable[[list[Agent]], float]] = {
    "At your first call, the first host is silent": partial(first_call, 1),
    "At your first call, the first two hosts are silent": partial(first_call, 2),
    "The connected agent goes silent before a read": later_call,
}


def table() -> Table:
    rows = [["Situation", "Shortest delay", "Longest delay"]]
    with cluster(3) as agents:
        for situation, measure in SITUATIONS.items():
            delays = [measure(agents) for _ in range(SAMPLES)]
            rows.append([situation, f"{min(delays):.1f} s", f"{max(delays):.1f} s"])
    return rows


if __name__ == "__main__":
    print(format_table(table()))
