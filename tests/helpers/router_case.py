"""The base class for tests of routers in memory."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.log import Log
from txserf import Query, QueryResult, Router, Serf, UserEvent
from txserf.embedded import EmbeddedCluster
from txserf.handlers import RouterService


class RouterCase(SynchronousTestCase):
    """
    A test with a router, on an embedded cluster of two agents under a `Clock`.

    :ivar serf: connected to ``n1``, where the router runs.
    :ivar peer: connected to ``n2``; sends the events and queries.
    :ivar received: the events that the handlers of a test have received.
    :ivar log: the log events of the test.
    """

    clock_class: type[Clock] = Clock

    def setUp(self) -> None:
        self.clock = self.clock_class()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, seed=1)
        self.serf = Serf([self.own_endpoint()], reactor=self.clock)
        self.serf.factory.jitter = 0  # reconnect without a random delay
        self.serf.startService()
        self.peer = Serf([self.cluster.agents["n2"].endpoint()], reactor=self.clock)
        self.router = Router[Serf]()
        self.received: list[Any] = []
        self.log = Log(self)
        self.addCleanup(self.close)

    def own_endpoint(self) -> Any:
        return self.cluster.agents["n1"].endpoint()

    def close(self) -> None:
        self.serf.close()
        self.peer.close()
        self.advance(1.0)
        self.cluster.close()
        self.advance(20.0)

    def advance(self, seconds: float) -> None:
        for _ in range(round(seconds / 0.02)):
            self.clock.advance(0.02)

    def bind(self, serf: Serf | None = None, **options: Any) -> RouterService:
        service = self.router.bind(serf or self.serf, **options)
        service.startService()
        self.addCleanup(service.stopService)
        self.advance(0.5)
        self.assertIs(service.why_not_ready, None)
        return service

    def add_slow_handler(self) -> list[Deferred[None]]:
        """Add a handler, and return the list of its Deferreds, which the test has to fire."""
        pending: list[Deferred[None]] = []

        @self.router.user_event()
        def handle(event: UserEvent) -> Deferred[None]:
            self.received.append(event)
            pending.append(Deferred())
            return pending[-1]

        return pending

    def send(self, *names: str, payload: bytes = b"") -> None:
        for name in names:
            self.peer.event(name, payload, coalesce=False)
        self.advance(0.5)

    def query(self, name: str) -> QueryResult:
        answer = Deferred.fromCoroutine(self.result_of(self.peer.query(name, timeout=1.0)))
        self.advance(2.0)
        return self.successResultOf(answer)

    async def result_of(self, query: Query) -> QueryResult:
        return await query

    def logged(self, part: str) -> list[str]:
        return [text for text in self.log.texts if part in text]

    def received_names(self) -> list[str]:
        return [event.name for event in self.received]

    def assert_logged(self, text: str, times: int = 1) -> None:
        self.assertEqual(len(self.logged(text)), times, self.log.texts)
