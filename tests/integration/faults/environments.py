"""Where workloads run: on an embedded cluster under a `Clock`, or on a real agent."""

from collections.abc import Callable, Coroutine
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
from twisted.internet.task import Clock, deferLater
from twisted.python.failure import Failure

import txserf
from tests.helpers.agents import Agent
from tests.helpers.fault_proxy import FaultInjector, FaultPlan, FaultProxy
from tests.helpers.in_reactor import reactor
from tests.integration.faults.recorders import TrafficLog
from txserf.embedded import EmbeddedCluster

#: The name of the query that embedded agents answer.
ANSWERED_QUERY = "ask"


async def wait_until(clock: IReactorTime, condition: Callable[[], bool], timeout: float) -> bool:
    """Poll a condition. Return whether it became true within *timeout* seconds."""
    waited = 0.0
    while not condition():
        if waited > timeout:
            return False
        interval = 0.01 + waited / 50
        await deferLater(clock, interval)
        waited += interval
    return True


class Environment:
    """
    An agent behind a `FaultProxy`.

    :ivar clock: the reactor for clients.
    :ivar agent: the endpoint that reaches the agent without faults.
    :ivar auth_key: the key of the agent's RPC, or None.
    :ivar hosts: two hosts for the same agent, so that a failover does not change the events.
    :ivar unused_address: a gossip address at which no agent listens.
    :ivar grace: seconds that a busy machine may lose during the whole run.
    """

    hosts: list[txserf.Host]
    unused_address = "127.0.0.1:1"
    grace = 0.0

    def __init__(
        self,
        clock: IReactorTime,
        plan: FaultPlan,
        agent: IStreamClientEndpoint,
        auth_key: str | None,
    ) -> None:
        self.clock = clock
        self._started_at = clock.seconds()
        self.agent = agent
        self.auth_key = auth_key
        self.traffic = TrafficLog()
        self.injector = FaultInjector(clock, plan, self.traffic)
        self.proxy = FaultProxy(self.injector, agent)

    def sleep(self, seconds: float) -> Deferred[None]:
        return deferLater(self.clock, seconds)

    @property
    def grace_left(self) -> float:
        return max(0.0, self._started_at + self.grace - self.clock.seconds())

    async def wait_with_grace(self, condition: Callable[[], bool], *, timeout: float) -> bool:
        """Wait for a condition that has to hold after *timeout* seconds, plus `grace_left`."""
        return await wait_until(self.clock, condition, timeout + self.grace_left)


class MemoryEnvironment(Environment):
    """Two embedded agents under a `Clock`."""

    clock: Clock

    def __init__(self, plan: FaultPlan, seed: int, auth_key: str | None = None) -> None:
        clock = Clock()
        self.cluster = EmbeddedCluster(clock, nodes=2, seed=seed, auth_key=auth_key)
        for agent in self.cluster.agents.values():
            agent.handle_query(ANSWERED_QUERY, lambda query: b"here")
        super().__init__(clock, plan, self.cluster.agents["n1"].endpoint(), auth_key)

        endpoints = [self.proxy.endpoint("first host"), self.proxy.endpoint("second host")]
        self.hosts = [txserf.Host(endpoint=endpoint, auth_key=auth_key) for endpoint in endpoints]

    def run_until_complete(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Advance the clock from timer to timer, until the coroutine returns or raises."""
        results: list[Failure | None] = []
        Deferred.fromCoroutine(coroutine).addBoth(results.append)
        while not results:
            times = [call.getTime() for call in self.clock.getDelayedCalls()]
            assert times, "the coroutine waits for something that will never happen"
            self.clock.advance(max(0.0, min(times) - self.clock.seconds()))
        if isinstance(results[0], Failure):
            results[0].raiseException()


class RealEnvironment(Environment):
    """A real agent, behind a proxy with two TCP ports."""

    # Only the runs under a Clock check how long things take. With a longer grace, a run that hangs
    # would reach the test's time limit before it reports its violations.
    grace = 60.0

    def __init__(self, plan: FaultPlan, agent: Agent) -> None:
        super().__init__(reactor, plan, rpc_endpoint(agent), agent.rpc_auth)
        self.hosts = []
        self._ports = []
        for _ in range(2):
            port = reactor.listenTCP(0, self.proxy, interface="127.0.0.1")
            self._ports.append(port)
            self.hosts.append(txserf.Host("127.0.0.1", port.getHost().port, self.auth_key))

    async def close(self) -> None:
        for port in self._ports:
            await port.stopListening()
        # The clients have closed their connections, but the agent may take a moment longer.
        await self.wait_with_grace(lambda: not self.injector.relays, timeout=5.0)


def rpc_endpoint(agent: Agent) -> IStreamClientEndpoint:
    host, _, port = agent.rpc.rpartition(":")
    return TCP4ClientEndpoint(reactor, host, int(port))
