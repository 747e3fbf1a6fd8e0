"""Where programs run: beside an embedded cluster under a `Clock`, or beside a real agent."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.task import Clock, deferLater
from twisted.python.failure import Failure

import txserf
from tests.agents import Agent
from tests.faults.proxy import FaultInjector, FaultProxy, Plan
from tests.faults.recorders import Ledger
from txserf.embedded import EmbeddedCluster

T = TypeVar("T")


class World:
    """
    An agent, and hosts that lead to it through faults.

    :ivar clock: the time of all of it, also what clients get as their reactor.
    :ivar agent: the way to the agent without faults.
    :ivar auth_key: the key of the agent's RPC, None for none.
    :ivar hosts: two ways to the one agent, so that a program sees the events of one only.
    :ivar joinable: a gossip address that nobody has.
    """

    hosts: list[txserf.Host]
    joinable = "127.0.0.1:1"

    def __init__(
        self, clock: Any, plan: Plan, agent: IStreamClientEndpoint, auth_key: str | None
    ) -> None:
        self.clock, self.agent, self.auth_key = clock, agent, auth_key
        self.ledger = Ledger()
        self.injector = FaultInjector(clock, plan, self.ledger)
        self.proxy = FaultProxy(self.injector, agent)

    def wait(self, seconds: float) -> Deferred[None]:
        """Let time pass."""
        return deferLater(self.clock, seconds)

    async def until(self, condition: Callable[[], bool], limit: float) -> bool:
        """Wait until *condition* holds; False if it does not within *limit* seconds."""
        return await wait_until(self.clock, condition, limit)


async def wait_until(clock: Any, condition: Callable[[], bool], limit: float) -> bool:
    """Wait until *condition* holds; False if it does not within *limit* seconds of *clock*."""
    waited = 0.0
    while not condition():
        if waited > limit:
            return False
        look = 0.01 + waited / 50  # less often, the longer it takes
        await deferLater(clock, look)
        waited += look
    return True


class MemoryWorld(World):
    """An embedded cluster of two, under a `Clock`; all that is random in it comes from *seed*."""

    def __init__(self, plan: Plan, seed: int, auth_key: str | None = None) -> None:
        clock = Clock()
        self.cluster = EmbeddedCluster(clock, nodes=2, seed=seed, auth_key=auth_key)
        super().__init__(clock, plan, self.cluster.agents["n1"].endpoint(), auth_key)
        for agent in self.cluster.agents.values():
            agent.handle_query("ask", lambda query: b"here")
        ways = [self.proxy.endpoint(name) for name in ("first way", "second way")]
        self.hosts = [txserf.Host(endpoint=direction, auth_key=auth_key) for direction in ways]


def run_in_memory(world: MemoryWorld, play: Coroutine[Any, Any, T]) -> T:
    """
    Run a coroutine in the time of a `Clock`: whatever is due next happens now.

    :raises AssertionError: if nothing is due, and it is not at its end.
    """
    clock = world.clock
    outcome: list[Any] = []
    Deferred.fromCoroutine(play).addBoth(outcome.append)
    while not outcome:
        calls = clock.getDelayedCalls()
        assert calls, "nothing will ever happen any more"
        clock.advance(max(0.0, min(call.getTime() for call in calls) - clock.seconds()))
    if isinstance(outcome[0], Failure):
        outcome[0].raiseException()
    result: T = outcome[0]
    return result


class RealWorld(World):
    """A real agent, behind two TCP ports of a proxy, in the global reactor."""

    def __init__(self, plan: Plan, reactor: Any, agent: Agent) -> None:
        host, _, port = agent.rpc.rpartition(":")
        super().__init__(
            reactor, plan, TCP4ClientEndpoint(reactor, host, int(port)), agent.rpc_auth
        )
        self._ports = [reactor.listenTCP(0, self.proxy, interface="127.0.0.1") for _ in range(2)]
        self.hosts = [
            txserf.Host("127.0.0.1", port.getHost().port, self.auth_key) for port in self._ports
        ]

    async def close(self) -> None:
        for port in self._ports:
            await port.stopListening()
        # The connections of clients have ended with the clients; an agent may take a moment longer.
        await self.until(lambda: not self.injector.relays, 5.0)


def in_reactor(reactor: Any) -> set[Any]:
    """Return what the reactor holds: timers, and what it reads and writes."""
    return {*reactor.getDelayedCalls(), *reactor.getReaders(), *reactor.getWriters()}
