"""A router's service: stop, restart, loss, a full queue, other handlers."""

from __future__ import annotations

from itertools import permutations

from twisted.application.service import MultiService
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from tests.fakes import Log, new_folder, user_event
from tests.handlers.router_case import RouterCase
from tests.serf.serf_case import SerfCase
from txserf import (
    AuthenticationError,
    ConnectionLost,
    Disconnected,
    Host,
    QueryEvent,
    Router,
    RpcError,
    Serf,
    UserEvent,
)


class LifeTests(RouterCase):
    def test_a_stop_waits_for_what_came_to_be_worked_off(self) -> None:
        going = self.slow()
        service = self.bind()
        self.send("a", "b")
        stopped = service.stopService()
        self.send("late")
        self.assertNoResult(stopped)
        going[0].callback(None)
        self.assertNoResult(stopped)
        going[1].callback(None)
        self.successResultOf(stopped)
        self.assertEqual(self.names(), ["a", "b"])

    def test_a_stop_has_a_limit(self) -> None:
        cancelled: list[object] = []
        self.router.user_event()(lambda event: Deferred(cancelled.append))
        self.router.user_event()(self.got.append)
        service = self.bind(drain=2.0)
        self.send("a", "b")
        stopped = service.stopService()
        self.turn(1.9)
        self.assertNoResult(stopped)
        self.turn(0.2)
        self.successResultOf(stopped)
        self.assertEqual((len(cancelled), self.names()), (1, []))
        self.assertEqual(len(self.logged("events dropped: 1")), 1)

    def slow(self) -> list[Deferred[None]]:
        """Add a handler that returns Deferreds, and return the list of them. The test fires them."""
        going: list[Deferred[None]] = []

        @self.router.user_event()
        def handle(event: UserEvent) -> Deferred[None]:
            self.got.append(event)
            going.append(Deferred())
            return going[-1]

        return going

    def test_each_who_stops_it_waits_and_may_wait_no_longer(self) -> None:
        going = self.slow()
        service = self.bind()
        self.send("a")
        first, second, third = (service.stopService() for _ in range(3))
        second.cancel()
        self.failureResultOf(second, CancelledError)
        going[0].callback(None)
        self.successResultOf(first)
        self.successResultOf(third)
        self.successResultOf(service.stopService())

    def test_a_handler_that_waits_for_the_stop_is_cancelled_at_its_limit(self) -> None:
        @self.router.user_event("a")
        async def stop(event: UserEvent) -> None:
            await service.stopService()

        service = self.bind(drain=2.0)
        self.router.user_event("b")(self.got.append)
        service.replace(self.router.routes())
        self.turn(0.5)
        self.send("b", "a")
        self.turn(2.5)
        self.assertEqual(
            (service.working, len(self.logged("stop was cancelled after 2.0"))), (0, 1)
        )
        self.successResultOf(service.stopService())

    def test_started_again_before_it_has_stopped_it_goes_on(self) -> None:
        going = self.slow()
        service = self.bind(drain=2.0)
        self.send("a")
        stopped = service.stopService()
        service.startService()
        self.successResultOf(stopped)
        self.turn(0.5)
        self.send("b")
        self.turn(3.0)
        self.assertEqual((service.working, service.queued, len(going)), (1, 1, 1))
        going[0].callback(None)
        going[1].callback(None)
        self.assertEqual(self.names(), ["a", "b"])

    def test_a_full_queue_of_quick_handlers_is_worked_off_in_a_loop(self) -> None:
        first: Deferred[None] = Deferred()

        @self.router.user_event()
        def handle(event: UserEvent) -> Deferred[None] | None:
            self.got.append(event)
            return first if event.ltime == 1 else None

        service = self.bind()
        for ltime in range(1, 3001):
            service._event_received(UserEvent("a", b"", ltime))
        first.callback(None)
        self.assertEqual([event.ltime for event in self.got], list(range(1, 3001)))
        self.assertEqual(service.working, 0)

    def test_it_can_be_started_again(self) -> None:
        self.router.user_event()(self.got.append)
        service = self.bind()
        self.successResultOf(service.stopService())
        self.send("between")
        service.startService()
        self.turn(0.5)
        self.send("after")
        self.assertEqual(self.names(), ["after"])

    def test_it_follows_again_when_its_serf_was_closed_and_started_again(self) -> None:
        self.router.user_event()(self.got.append)
        service = self.bind()
        for name in ("a", "b"):
            self.serf.close()
            self.turn(0.5)
            self.serf.startService()
            self.turn(0.5)
            self.send(name)
        self.assertEqual((self.names(), service.unready), (["a", "b"], None))
        self.serf.close()
        self.turn(0.5)
        service.stopService()
        self.serf.startService()
        self.turn(0.5)
        self.send("not for it")
        self.assertEqual((self.names(), service.unready), (["a", "b"], "not running"))

    def test_a_serf_that_it_has_started_stays_open_until_handlers_are_through(self) -> None:
        held: list[Deferred[None]] = []

        @self.router.query()
        async def slow(event: QueryEvent) -> bytes:
            held.append(Deferred())
            await held[0]
            return b"in time"

        service = self.bind(
            serf := Serf([self.cluster.agents["n1"].endpoint()], reactor=self.clock)
        )
        asked = self.peer.query("q", timeout=5.0, expect=1)
        answer = Deferred.fromCoroutine(self.result_of(asked))
        self.turn(0.5)
        stopped = service.stopService()
        self.turn(0.5)
        self.assertTrue(serf.running)
        held[0].callback(None)
        self.turn(0.5)
        self.successResultOf(stopped)
        self.assertFalse(serf.running)
        self.assertEqual(self.successResultOf(answer).responses, {"n1": b"in time"})
        for is_ours in (True, False):
            service.startService()
            self.turn(0.5)
            self.assertIsNone(service.unready)
            service.stopService()
            self.turn(0.5)
            self.assertEqual(serf.running, not is_ours)
            serf.startService()  # from now on it is not the service's own

    def test_in_a_multiservice_the_serf_closes_after_all_routers_in_any_order(self) -> None:
        @self.router.query()
        async def slow(event: QueryEvent) -> str:
            await deferLater(self.clock, 1.0)
            return (await self.router.serf.me()).name

        for order in permutations(range(3)):
            serf = Serf([self.cluster.agents["n1"].endpoint()], reactor=self.clock)
            services = [serf, self.router.bind(serf), Router().bind(serf)]
            parent = MultiService()
            for index in order:
                services[index].setServiceParent(parent)
            parent.startService()
            self.turn(0.5)
            answer = Deferred.fromCoroutine(self.result_of(self.peer.query("q", timeout=3.0)))
            self.turn(0.5)
            stopped = parent.stopService()
            self.turn(3.0)
            self.successResultOf(stopped)
            self.assertEqual(self.successResultOf(answer).responses, {"n1": b"n1"}, order)
            self.assertIsNone(serf.factory.open_connection)

    def test_it_goes_on_after_a_loss(self) -> None:
        self.router.user_event()(self.got.append)
        service = self.bind()
        self.cluster.agents["n1"].drop_connections()
        self.clock.advance(0.0)
        self.turn(1.0)
        self.send("a")
        self.assertEqual((self.names(), service.unready), (["a"], None))
        self.assertEqual(
            len(self.logged("interrupted for up to 0.480 s; events may be missing")), 1
        )

    def test_it_tells_when_no_event_is_missed_any_more(self) -> None:
        self.router.user_event()(self.got.append)
        service = self.router.bind(self.serf)
        self.failureResultOf(service.when_active(), Disconnected)
        self.assertEqual(service.unreadable, 0)
        service.startService()
        active = service.when_active()
        self.assertNoResult(active)
        self.turn(0.5)
        self.successResultOf(active)
        self.successResultOf(service.when_active())
        cancelled = self.router.bind(self.serf)
        cancelled.startService()
        waiting = cancelled.when_active()
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        ended = cancelled.when_active()
        cancelled.stopService()
        self.failureResultOf(ended, Disconnected)
        self.successResultOf(service.stopService())

    def test_other_limits_hold_for_what_waits(self) -> None:
        going = self.slow()
        service = self.bind(timeout=None)
        self.send("a", "b", "c")
        service.concurrency, service.handler_timeout = 2, 1.0
        service.replace(self.router.routes())
        self.assertEqual(len(going), 2)
        self.turn(1.1)
        self.assertEqual(
            [len(going), *(result.called for result in going)], [3, False, True, False]
        )

    def test_events_without_a_handler_take_no_place_in_the_queue(self) -> None:
        going = self.slow()
        service = self.bind(buffer=1)
        self.send("a", "b")
        self.peer.query("nobody answers", timeout=1.0).addErrback(Failure.trap, Disconnected)
        self.turn(0.5)
        self.assertEqual((len(going), service.queued, service.dropped), (1, 1, 0))
        for ended in (0, 1):
            going[ended].callback(None)

    def test_events_that_wait_get_the_new_handlers_and_those_at_work_keep_theirs(self) -> None:
        going = self.slow()
        self.router.user_event()(lambda event: self.got.append(UserEvent(f"old {event.name}")))
        service = self.bind()
        self.send("a", "b")
        other = Router()
        other.user_event("b", "c")(self.got.append)
        service.replace(other.routes())
        going[0].callback(None)
        self.send("c")
        self.assertEqual((self.names(), len(going)), (["a", "old a", "b", "c"], 1))

    def test_it_says_why_it_is_not_ready(self) -> None:
        self.router.user_event()(self.got.append)
        service = self.bind()
        self.cluster.fail("n1")
        self.turn(1.0)
        self.assertIn("not connected", str(service.unready))
        self.successResultOf(service.stopService())
        self.assertEqual(service.unready, "not running")

    def test_started_twice_it_follows_by_one_stream(self) -> None:
        self.router.query()(self.got.append)
        service = self.bind()
        service.startService()
        self.turn(0.5)
        self.ask("q")
        self.assertEqual(self.names(), ["q"])


class SharedHandlerTests(RouterCase):
    def test_a_quick_handler_for_everything_does_not_make_queries_wait_for_each_other(self) -> None:
        self.router.any(lambda event: None)
        self.router.query("deploy")(lambda event: Deferred())
        self.router.query("load")(lambda event: "0.31")
        self.bind()
        self.ask("deploy")
        self.assertEqual(self.ask("load").responses, {"n1": b"0.31"})

    def test_a_handler_of_several_queries_still_handles_one_at_a_time(self) -> None:
        running: list[Deferred[None]] = []
        self.router.query("rollback")(lambda event: None)

        @self.router.query("deploy")
        @self.router.query("rollback")
        def switch(event: QueryEvent) -> Deferred[None]:
            self.got.append(event)
            running.append(Deferred())
            return running[-1]

        service = self.bind(drain=1.0)
        for name in ("deploy", "rollback", "deploy"):
            self.ask(name)
        self.assertEqual(self.names(), ["deploy"])
        running[0].callback(None)
        stopped = service.stopService()
        self.turn(1.1)
        self.successResultOf(stopped)
        self.assertEqual((self.names(), service.dropped), (["deploy", "rollback"], 1))


class TimerTests(SerfCase):
    def test_no_timer_is_left_behind_a_stop(self) -> None:
        router = Router()
        router.user_event("a")(lambda event: None)
        held: Deferred[None] = Deferred()
        router.user_event("b")(lambda event: held)
        service = router.bind(self.serf, state=new_folder(self) / "state")
        service.startService()
        seq = self.accept_stream()
        self.agent.reply(self.expect_request("members").seq, {"Members": []})
        self.agent.reply(self.expect_request("stats").seq, {})
        for name in ("a", "b"):
            self.agent.reply(seq, user_event(name))
        stopped = service.stopService()
        held.callback(None)
        self.successResultOf(stopped)  # tearDown() checks that no timer is left


class RefusedTests(SerfCase):
    """The service reports when no more events will ever arrive."""

    def setUp(self) -> None:
        super().setUp()
        self.log = Log(self)
        self.reasons: list[type[BaseException]] = []
        service = Router().bind(self.serf)
        service.failed = lambda reason: self.reasons.append(type(reason))
        service.startService()
        self.addCleanup(service.stopService)

    def test_because_every_agent_refuses_the_key_after_a_loss(self) -> None:
        self.accept_stream()
        self.assertEqual(self.log.texts.count("ready: handling events"), 1)
        self.clock.advance(2.0)  # after a connection that was lost sooner, it waits before it dials
        self.serf.factory.hosts = (Host(endpoint=self.endpoint, auth_key="k"),)
        self.agent.lose()
        self.agent = self.endpoint.accept()
        self.agent.answer_handshake("Invalid authentication token")
        self.agent.finish_closing()
        self.assertEqual(self.reasons, [AuthenticationError])
        self.assertIn("cannot follow the events: ", "\n".join(self.log.texts))

    def test_because_the_agent_refuses_the_stream(self) -> None:
        self.agent.reply(self.expect_request("stream").seq, error="Invalid event filter")
        self.assertEqual(self.reasons, [RpcError])

    def test_but_not_when_its_serf_is_closed(self) -> None:
        self.serf.close()
        self.clock.advance(0)
        self.assertEqual(self.reasons, [])

    def test_nor_when_its_serf_is_closed_as_the_connection_is_lost(self) -> None:
        connection = self.serf.factory.open_connection
        assert connection is not None
        connection.abort(ConnectionLost("no answer"))
        self.serf.close()
        self.agent.finish_closing()
        self.clock.advance(0)
        self.assertEqual(self.reasons, [])
