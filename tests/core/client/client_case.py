"""The base class for tests of `Client` in memory."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import Endpoint, FakeAgent
from txserf._core.client.client import Client


class ClientCase(SynchronousTestCase):
    """A test with clients of two hosts in memory."""

    clock_class: type[Clock] = Clock

    def setUp(self) -> None:
        self.clock = self.clock_class()
        self.hosts = [Endpoint(clock=self.clock), Endpoint(clock=self.clock)]

    def make_client(self, hosts: Any = None, **settings: Any) -> Client:
        if hosts is None:
            hosts = self.hosts
        return Client(hosts, reactor=self.clock, **settings)

    def connect_client(self, hosts: Any = None, **settings: Any) -> tuple[Client, FakeAgent]:
        """Connect a client to the first agent, and return both. The next Seq is 1."""
        client = self.make_client(hosts, **settings).connect()
        return client, self.hosts[0].accept_and_handshake()

    def error_of(self, deferred: Deferred[Any], error_type: type[BaseException]) -> Any:
        """Return the exception that *deferred* has failed with."""
        return self.failureResultOf(deferred, error_type).value

    def disconnect(self, client: Client, *agents: FakeAgent) -> None:
        """Disconnect, and check that no timer is left."""
        client.disconnect()
        for agent in agents:
            agent.finish_closing()
        self.clock.advance(0)
        self.assertEqual(self.clock.getDelayedCalls(), [])
