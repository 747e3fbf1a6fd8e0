"""The base class for tests of `SerfClientFactory` in memory."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import Endpoint
from txserf._core.connection.factory import SerfClientFactory
from txserf._core.connection.hosts import Host


class FactoryCase(SynchronousTestCase):
    """A test with a factory for three hosts in memory: a, b and c."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.a = Endpoint(name="a", clock=self.clock)
        self.b = Endpoint(name="b", clock=self.clock)
        self.c = Endpoint(name="c", clock=self.clock)
        self.hosts = [self.a, self.b, self.c]

    def make_factory(self, hosts: Any = None, **settings: Any) -> SerfClientFactory:
        if hosts is None:
            hosts = self.hosts
        factory = SerfClientFactory(hosts, reactor=self.clock, **settings)
        factory.jitter = 0
        return factory

    def start_factory(self, hosts: Any = None, **settings: Any) -> SerfClientFactory:
        factory = self.make_factory(hosts, **settings)
        factory.start()
        return factory

    def hosts_with_key(self) -> list[Host]:
        return [Host(endpoint=host, auth_key="s3cret") for host in self.hosts]

    @property
    def attempts(self) -> list[int]:
        return [host.attempts for host in self.hosts]

    def refuse_key(self, host: Endpoint) -> None:
        """Accept the waiting attempt, and refuse its key."""
        agent = host.accept()
        agent.answer_handshake("Invalid authentication token")
        agent.finish_closing()

    def fail_round(self) -> None:
        """Refuse all attempts, until no more are made."""
        while any(host.waiting for host in self.hosts):
            for host in self.hosts:
                if host.waiting:
                    host.refuse()

    def next_delay(self) -> float:
        """Return the seconds until the factory's next round."""
        (call,) = self.clock.getDelayedCalls()
        return round(call.getTime() - self.clock.seconds(), 9)

    def error_of(self, deferred: Deferred[Any], error_type: type[BaseException]) -> Any:
        return self.failureResultOf(deferred, error_type).value
