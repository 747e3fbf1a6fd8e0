"""Every wait for an agent times out, and reports why there is no connection."""

import math
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from tests.helpers.fakes import MEMBER, user_event
from tests.helpers.loop_cases import case
from tests.helpers.serf_case import SerfCase
from txserf._cluster.handlers.router import Router
from txserf._cluster.membership.view import ClusterView
from txserf.errors import Closed, Disconnected, RequestTimeout


class WaitTests(SerfCase):
    def setUp(self) -> None:
        super().setUp()
        self.agent.lose()
        self.endpoint.refuse()

    def wait_functions(self) -> dict[str, Callable[..., Deferred[Any]]]:
        """Return all functions that wait for an agent, by name."""
        view = ClusterView(self.serf)
        service = Router().bind(self.serf)
        service.startService()
        self.addCleanup(service.stopService)
        return {
            "connected": self.serf.when_connected,
            "active": self.serf.stream().when_active,
            "ready": view.when_ready,
            "router": service.when_active,
            "set": self.serf.advertise({"role": "web"}).when_set,
        }

    def refuse_for(self, seconds: float) -> None:
        """Refuse every attempt to connect for a time."""
        for _ in range(int(seconds * 10)):
            self.clock.advance(0.1)
            while self.endpoint.waiting:
                self.endpoint.refuse()

    def test_every_wait_has_a_default_timeout_that_can_be_overridden(self) -> None:
        wait_functions = self.wait_functions()
        defaults = {name: wait() for name, wait in wait_functions.items()}
        longer = {name: wait(timeout=20) for name, wait in wait_functions.items()}
        endless = {name: wait(timeout=math.inf) for name, wait in wait_functions.items()}
        for waiting, seconds in ((defaults, 10.0), (longer, 20.0)):
            self.refuse_for(9.8)
            for name, wait in waiting.items():
                with case(name, seconds):
                    self.assertNoResult(wait)
            self.refuse_for(0.3)
            for name, wait in waiting.items():
                with case(name, seconds):
                    error = str(self.failureResultOf(wait, RequestTimeout).value)
                    self.assertIn(f" within {seconds} s (cannot connect to ", error)
                    self.assertIn("connection refused", error)
        for name, wait in endless.items():
            with case(name):
                self.assertNoResult(wait)
                wait.addErrback(lambda _: None)

    def test_an_iterator_that_never_had_an_agent_ends_with_its_timeout(self) -> None:
        view = ClusterView(self.serf)
        feeds: list[Any] = [self.serf.stream("user"), self.serf.monitor(), view.changes()]
        items = [self.read_next(feed) for feed in feeds]
        self.refuse_for(10.1)
        for feed, item in zip(feeds, items, strict=True):
            with case(feed):
                self.failureResultOf(item, RequestTimeout)
                self.assertIsInstance(feed.error, RequestTimeout)
                self.failureResultOf(self.read_next(feed), Disconnected)

        self.clock.advance(5)
        self.agent = self.endpoint.accept_and_handshake()
        self.assertEqual(self.agent.read_commands(), ["members"])
        view.stopService()

    def test_reading_a_stream_that_was_open_never_times_out(self) -> None:
        event = self.read_next(self.serf.stream("user"))
        self.clock.advance(5)
        self.agent = self.endpoint.accept_and_handshake()
        seq = self.accept_stream()
        self.clock.advance(1000)
        self.agent.lose()
        self.refuse_for(1000)
        self.assertNoResult(event)

        self.clock.advance(5)
        self.agent = self.endpoint.accept_and_handshake()
        self.accept_stream()
        self.agent.reply(seq, user_event())
        self.successResultOf(event)

    def test_wait_for_has_no_default_timeout_once_the_view_is_ready(self) -> None:
        view = ClusterView(self.serf, resync=600)
        first = view.wait_for(1)
        with_long_timeout = view.wait_for(1, timeout=60)
        self.refuse_for(10.1)
        self.failureResultOf(first, RequestTimeout)

        self.clock.advance(5)
        self.agent = self.endpoint.accept_and_handshake()
        second = view.wait_for(1)
        self.send_members()
        self.clock.advance(40)
        self.assertNoResult(with_long_timeout)

        self.clock.advance(10)
        self.assertIn(
            "0 of 1 members", str(self.failureResultOf(with_long_timeout, RequestTimeout).value)
        )
        self.assertNoResult(second)
        second.addErrback(lambda _: None)
        view.stopService()


class RestartTests(SerfCase):
    """A `Serf` that is closed and started again."""

    def test_streams_stay_closed(self) -> None:
        event = self.read_next(self.serf.stream())
        self.accept_stream()
        stream = self.serf.stream().add_callback(print)
        self.accept_stream()
        closed = self.serf.close()
        self.agent.finish_closing()
        self.clock.advance(0)
        self.successResultOf(closed)

        self.serf.startService()
        self.assertEqual(self.endpoint.accept_and_handshake().read_requests(), [])
        self.failureResultOf(event, StopAsyncIteration)
        self.failureResultOf(stream.when_active(), Disconnected)
        self.assertIs(type(stream.error), Closed)

    def test_a_view_resumes_with_the_new_members(self) -> None:
        view = ClusterView(self.serf, resync=600, grace=0)
        view.startService()
        self.clock.advance(0)
        self.send_members({**MEMBER, "Name": "old"})
        self.assertEqual([member.name for member in view.select()], ["old"])

        closed = self.serf.close()
        self.agent.finish_closing()
        self.clock.advance(0)
        self.successResultOf(closed)
        self.assertRaises(Disconnected, view.select)

        self.serf.startService()
        self.agent = self.endpoint.accept_and_handshake()
        self.clock.advance(0)
        self.send_members({**MEMBER, "Name": "new"})
        self.assertEqual([member.name for member in view.select()], ["new"])
        view.stopService()


class NeverSentTests(SerfCase):
    heartbeat = math.inf

    def make_changes(self) -> dict[str, Deferred[Any]]:
        return {
            "event": self.serf.event("deploy"),
            "tags": self.serf.set_tags({"role": "web"}),
            "force-leave": self.serf.force_leave("n2"),
            "query": self.serf.query("load"),
            "query for all": self.serf.query("load", expect="all"),
        }

    def assert_never_sent(self, calls: dict[str, Deferred[Any]], expected: bool) -> None:
        for name, call in calls.items():
            with case(name):
                self.assertIs(self.failureResultOf(call, RequestTimeout).value.never_sent, expected)

    def test_a_change_without_an_agent_was_never_sent_and_is_not_sent_later(self) -> None:
        self.agent.lose()
        self.endpoint.refuse()
        calls = self.make_changes()
        self.clock.advance(10)
        self.assert_never_sent(calls, True)

        self.agent = self.endpoint.accept_and_handshake()
        self.assertEqual((self.agent.read_commands(), self.endpoint.waiting), ([], 0))

    def test_a_change_that_a_silent_agent_has_got_is_in_doubt(self) -> None:
        calls = self.make_changes()
        while self.endpoint.waiting:
            self.endpoint.accept_and_handshake()
        self.clock.advance(10)
        self.assert_never_sent(calls, False)

    def test_a_read_that_waits_to_be_repeated_does_not_claim_to_be_unsent(self) -> None:
        calls = {"members": self.serf.members()}
        self.agent.lose()
        self.endpoint.refuse()
        self.clock.advance(10)
        self.assert_never_sent(calls, False)
