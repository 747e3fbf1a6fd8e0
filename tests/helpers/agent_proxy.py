"""A proxy in front of a real agent, and the ports on which such servers listen."""

from collections.abc import Callable
from typing import Any

from twisted.internet.endpoints import TCP4ClientEndpoint, TCP4ServerEndpoint
from twisted.internet.interfaces import IStreamServerEndpoint
from twisted.internet.protocol import Factory
from twisted.internet.task import deferLater

from tests.helpers.agents import Agent
from tests.helpers.fault_proxy import FaultInjector, FaultProxy, no_faults
from tests.helpers.faults import Direction
from tests.helpers.in_reactor import reactor


class Proxy(FaultProxy):
    """A proxy between clients and a real agent."""

    def __init__(self, agent: Agent) -> None:
        host, _, port = agent.rpc.partition(":")
        endpoint = TCP4ClientEndpoint(reactor, host, int(port))
        super().__init__(FaultInjector(reactor, no_faults, self), endpoint)

    def reader(self, direction: Direction) -> Callable[[bytes], object]:
        """Ignore the traffic, which the `FaultInjector` offers for recording."""
        return lambda data: None

    def cut(self) -> None:
        """Close all connections."""
        for relay in list(self.injector.relays):
            relay.end(reset=False)

    async def close(self) -> None:
        """Reset all connections, and wait for their end. A clean end of TLS would need the peer."""
        while self.injector.relays:
            for relay in list(self.injector.relays):
                if relay.has_started:  # otherwise, its attempt to connect would stay in the reactor
                    relay.end(reset=True)
            await deferLater(reactor, 0)


class Listeners:
    """Starts servers, and closes them."""

    def __init__(self) -> None:
        self._ports: list[Any] = []
        self._factories: list[Factory] = []

    def listen(self, factory: Factory, endpoint: IStreamServerEndpoint | None = None) -> str:
        """Listen with *factory*, by default on a free loopback port, and return ``host:port``."""
        if endpoint is None:
            endpoint = TCP4ServerEndpoint(reactor, 0, interface="127.0.0.1")
        ports: list[Any] = []
        endpoint.listen(factory).addCallback(ports.append)
        self._ports += ports
        self._factories.append(factory)
        return f"127.0.0.1:{getattr(ports[0].getHost(), 'port', 0)}"

    async def close(self) -> None:
        for port in self._ports:
            await port.stopListening()
        for factory in self._factories:
            if isinstance(factory, Proxy):
                await factory.close()
