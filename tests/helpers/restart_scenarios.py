"""Random histories of events, restarts and partitions, and what a router makes of them."""

import random
from collections import Counter
from pathlib import Path

from twisted.internet.task import Clock

from tests.helpers.gossip_model import Agent, Cluster
from txserf import Router, Serf
from txserf.handlers import Observer


class RouterRun(Observer):
    """
    A router on the agent ``n1`` of a model. It handles all user events.

    :ivar runs: for each event that was delivered, by its number, how often the handler has run.
    """

    def __init__(self, size: int = 3, state: Path | None = None, hosts: int = 1) -> None:
        self.clock = Clock()
        self.cluster = Cluster(self.clock, size)
        self.agent = self.cluster.agents[0]
        self.runs: Counter[int] = Counter()
        self.router = Router[Serf]()
        self.router.user_event()(lambda event: self._count(1))
        self._state = state
        self._hosts = hosts
        self.start()

    def duplicate(self, type: str) -> None:
        self._count(0)

    def _count(self, runs: int) -> None:
        self.runs[self.agent.streamed.pop(0).number] += runs

    @property
    def lost(self) -> int:
        return sum(runs == 0 for runs in self.runs.values())

    @property
    def repeated(self) -> int:
        return sum(runs - 1 for runs in self.runs.values() if runs)

    def start(self) -> None:
        endpoints = [self.agent.endpoint() for _ in range(self._hosts)]
        self.serf = Serf(endpoints, reactor=self.clock)
        self.serf.factory.jitter = 0
        self.service = self.router.bind(self.serf, state=self._state, observer=self)
        self.service.startService()
        self.wait(1)

    def stop(self) -> None:
        self.service.stopService()
        self.serf.close()
        self.wait(1)

    def wait(self, seconds: float) -> None:
        self.clock.pump([0, *[0.5] * round(seconds * 2)])

    def send(self, count: int, name: str = "flush", pause: float = 1) -> None:
        for _ in range(count):
            self.cluster.send(self.agent, name)
            if pause:
                self.wait(pause)
        self.wait(0)

    def restart(self, *agents: Agent) -> None:
        """Restart agents. Once the router has connected again, they join the first one."""
        for agent in agents:
            agent.restart()
        self.wait(2)
        for agent in agents[1:]:
            self.cluster.join(agent, agents[0])
        self.wait(2)


class Scenario(RouterRun):
    """A random history, which only depends on its seed."""

    def __init__(self, seed: int, state: Path, hosts: int = 1) -> None:
        self._rng = random.Random(seed)
        super().__init__(self._rng.randint(2, 5), state, hosts)

    def play(self) -> None:
        steps = [self._restart_all, self._restart_some, self._restart_in_a_partition]
        for _ in range(4):
            self._send_some(1, 6)
            self._rng.choice([*steps, self._restart_program])()
            self._send_some(0, 4)
            self.wait(self._rng.choice([0, 0, 0, 5, 65]))
        self.stop()

    def _send_some(self, least: int, most: int) -> None:
        for _ in range(self._rng.randint(least, most)):
            name = self._rng.choice(["flush", "flush", "flush", "reload"])
            self.cluster.send(self._rng.choice(self.cluster.agents), name)
            if self._rng.random() < 0.8:  # otherwise, it is a burst
                self.wait(self._rng.choice([0.5, 1, 2]))
        self.wait(self._rng.choice([0, 1, 1, 1]))

    def _restart_program(self) -> None:
        self.stop()
        if self._rng.random() < 0.5:  # as after a power loss
            self.restart(*self.cluster.agents)
        self.start()

    def _restart_all(self) -> None:
        self.restart(*self.cluster.agents)

    def _restart_some(self) -> None:
        *restarted, survivor = self.cluster.agents[: self._rng.randint(2, len(self.cluster.agents))]
        self.restart(*restarted)
        self._reunite(survivor, restarted)

    def _restart_in_a_partition(self) -> None:
        """The survivor misses the last events, so its clock is as low as after a restart."""
        *restarted, survivor = self.cluster.agents
        self.cluster.cut(survivor)
        self._send_some(0, 3)
        self.restart(*restarted)
        self.cluster.cut_off.clear()
        self._reunite(survivor, restarted)

    def _reunite(self, survivor: Agent, restarted: list[Agent]) -> None:
        """A survivor finds one of the restarted agents. The others get their replays later."""
        self._send_some(0, 1)
        self.cluster.sync(survivor, self._rng.choice(restarted))
        self.wait(self._rng.choice([0, 2, 10]))
        self._send_some(0, 2)
        for agent in self.cluster.agents[:-1] * 2:
            self.cluster.sync(self.cluster.agents[-1], agent)
        self.wait(1)
