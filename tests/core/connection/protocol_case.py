"""The base class for tests of `SerfProtocol` in memory."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import FakeAgent
from txserf._core.connection.protocol import SerfProtocol

HOST = "10.0.0.1:7373"


class ProtocolCase(SynchronousTestCase):
    """A test with connections to a fake agent, under a `Clock`."""

    def setUp(self) -> None:
        self.clock = Clock()

    def connect(self, *, handshake: bool = True, **settings: Any) -> tuple[SerfProtocol, FakeAgent]:
        protocol = SerfProtocol(host=HOST, reactor=self.clock, **settings)
        agent = FakeAgent(protocol)
        if handshake:
            agent.answer_handshake()
        return protocol, agent

    def assertNoTimers(self) -> None:
        """Check that no timer is left in the reactor."""
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def error_of(self, deferred: Deferred[Any], error_type: type[Exception]) -> Any:
        """Return the error that *deferred* failed with."""
        return self.failureResultOf(deferred, error_type).value

    def finish_closing(
        self, protocol: SerfProtocol, agent: FakeAgent, error_type: type[Exception]
    ) -> str:
        """End a connection that the client has closed, and return the text of its reason."""
        agent.finish_closing()
        reason = self.successResultOf(protocol.when_closed())
        self.assertIs(type(reason), error_type)
        self.assertNoTimers()
        return str(reason)
