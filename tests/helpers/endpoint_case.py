"""The base class for tests of endpoints, with a reactor that records connection attempts."""

import random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IProtocol
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure

from tests.helpers.view_case import EVENT_DELAY, ViewCase

FACTORY = Factory.forProtocol(Protocol)
FACTORY.noisy = False


class EndpointCase(ViewCase):
    """A test whose clock is also an in-memory reactor."""

    clock_class = MemoryReactorClock

    @property
    def attempts(self) -> list[Any]:
        """The calls of ``connectTCP``: host, port, factory, timeout, local address."""
        assert isinstance(self.clock, MemoryReactorClock)
        attempts: list[Any] = self.clock.tcpClients
        return attempts

    @property
    def addresses(self) -> list[tuple[str, int]]:
        return [(host, port) for host, port, *_ in self.attempts]

    @property
    def ports(self) -> list[int]:
        return [port for _, port in self.addresses]

    @property
    def timeouts(self) -> list[float]:
        return [timeout for _host, _port, _factory, timeout, _local in self.attempts]

    @property
    def last_factory(self) -> Any:
        """The factory of the latest connection attempt."""
        _host, _port, factory, *_ = self.attempts[-1]
        return factory

    def begin_with_first_member(self) -> None:
        """Let round-robin begin with the first name, instead of a random one."""
        self.patch(random, "choice", lambda members: members[0])

    def accept(self, connecting: Deferred[IProtocol]) -> IProtocol:
        """Complete the latest connection attempt, and return its protocol."""
        protocol = self.last_factory.buildProtocol(None)
        protocol.makeConnection(StringTransport())
        connected = self.successResultOf(connecting)
        assert isinstance(connected, Protocol)
        return connected

    def refuse(self, reason: BaseException | None = None) -> None:
        """Fail the latest connection attempt."""
        if reason is None:
            reason = ConnectionRefusedError("no one there")
        self.last_factory.clientConnectionFailed(None, Failure(reason))

    def add_node(self, name: str, **tags: str) -> None:
        self.nodes.add(name, tags)
        self.run_for(EVENT_DELAY)
