"""Everything that follows the members of a `Serf` shares one poll, and opens no stream."""

from collections import Counter
from contextvars import ContextVar
from typing import Any
from unittest import mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import MEMBER, MEMBERS
from tests.helpers.large_agent_case import LargeAgentCase
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from tests.helpers.serf_case import SerfCase
from tests.helpers.wiretap import Wiretap
from txserf import ClusterView, Host, Router, Serf
from txserf._core.serf.serf import parts_of
from txserf._core.serf.watcher import Subscriber
from txserf.embedded import EmbeddedCluster


class SharedPollTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, auth_key="right")
        self.agent = self.cluster.agents["n1"]
        self.endpoint = Wiretap(self.agent)
        self.serf = Serf(Host(endpoint=self.endpoint, auth_key="right"), reactor=self.clock)
        self.router = Router()

    def requests_within(self, *, seconds: int) -> Counter[str]:
        """Advance the clock, and return the commands that were sent since the last call."""
        self.clock.pump([0.25] * 4 * seconds)
        sent = Counter(request.command for request in self.endpoint.requests)
        self.endpoint.sent = b""
        return sent

    def reconnect_with(self, auth_key: str | None) -> None:
        self.serf.factory.hosts = (Host(endpoint=self.endpoint, auth_key=auth_key),)
        self.agent.drop_connections()

    def test_ten_views_a_router_and_an_advertisement_poll_once_a_second(self) -> None:
        for _ in range(10):
            ClusterView(self.serf).startService()
        self.router.member_event()(lambda event: None)
        self.router.bind(self.serf).startService()
        self.serf.advertise({"role": "web"})
        self.assertNotIn("stream", self.requests_within(seconds=2))
        self.assertEqual(self.requests_within(seconds=10), {"members": 10, "stats": 10})

    def test_an_advertisement_reads_stats_every_second_and_never_the_list(self) -> None:
        self.serf.advertise({"role": "web"})
        self.assertNotIn("members", self.requests_within(seconds=2))
        self.assertEqual(self.requests_within(seconds=10), {"stats": 10})

        ClusterView(self.serf, resync=5).startService()
        self.requests_within(seconds=1)
        self.assertEqual(self.requests_within(seconds=10), {"members": 2, "stats": 10})

    def test_the_polls_continue_after_an_unexpected_exception(self) -> None:
        self.serf.advertise({"role": "web"})
        self.requests_within(seconds=2)
        with mock.patch.object(self.serf, "stats", side_effect=MemoryError):
            self.requests_within(seconds=1)
        self.assertEqual(len(self.flushLoggedErrors(MemoryError)), 1)
        self.assertEqual(self.requests_within(seconds=3), {"stats": 3})

    def test_a_handler_does_not_see_the_context_of_whoever_started_the_polls(self) -> None:
        request = ContextVar("request", default="none")
        token = request.set("first")
        ClusterView(self.serf).startService()
        request.reset(token)

        seen: list[str] = []
        self.router.member_event(existing=True)(lambda event: seen.append(request.get()))
        self.router.bind(self.serf).startService()
        self.requests_within(seconds=1)
        self.assertEqual(seen, ["none"])

    def test_the_shortest_interval_counts(self) -> None:
        ClusterView(self.serf, resync=10).startService()
        fast = ClusterView(self.serf, resync=2)
        fast.startService()
        self.requests_within(seconds=1)
        self.assertEqual(self.requests_within(seconds=20)["members"], 10)
        fast.stopService()
        self.assertEqual(self.requests_within(seconds=20)["members"], 2)

    def test_nothing_is_polled_if_nobody_needs_the_members(self) -> None:
        view = ClusterView(self.serf)
        view.startService()
        advertisement = self.serf.advertise({"role": "web"})
        self.router.query()(lambda event: None)
        self.router.bind(self.serf).startService()
        self.requests_within(seconds=2)

        view.stopService()
        advertisement.withdraw()
        self.requests_within(seconds=2)
        self.assertEqual(self.requests_within(seconds=20), {})

    def test_a_router_retries_a_wrong_or_missing_rpc_key_with_a_backoff(self) -> None:
        self.router.query()(lambda event: "answer")
        service = self.router.bind(self.serf)
        service.startService()
        connect = mock.Mock(wraps=self.endpoint.connect)
        self.patch(self.endpoint, "connect", connect)

        for auth_key in ("wrong", ""):
            with case(auth_key):
                self.cluster.settle(self.clock)
                connect.reset_mock()
                self.reconnect_with(auth_key)
                self.requests_within(seconds=100)
                self.assertIn("RPC key", str(service.why_not_ready))
                self.assertLess(connect.call_count, 15)

                self.reconnect_with("right")
                self.requests_within(seconds=11)
                self.assertIsNone(service.why_not_ready)
                query = self.serf.query("load")
                self.cluster.settle(self.clock)
                self.assertEqual(self.successResultOf(query).responses, {"n1": b"answer"})

    def test_a_long_outage_before_a_refused_key_does_not_delay_the_next_attempt(self) -> None:
        self.router.user_event()(lambda event: None)
        service = self.router.bind(self.serf)
        service.startService()
        self.cluster.fail("n1")
        self.requests_within(seconds=135)
        self.reconnect_with("wrong")
        self.cluster.recover("n1")
        self.requests_within(seconds=2)
        self.assertIn("RPC key", str(service.why_not_ready))

        self.reconnect_with("right")
        self.requests_within(seconds=11)
        self.assertIsNone(service.why_not_ready)

    def test_a_refused_key_logs_one_error_and_then_at_most_two_lines_for_each_attempt(self) -> None:
        self.router.user_event()(lambda event: None)
        self.router.bind(self.serf).startService()
        for auth_key, lines_per_attempt in (("wrong", 1), (None, 2)):
            with case(auth_key):
                self.reconnect_with("right")
                self.requests_within(seconds=12)
                log = Log(self)
                self.reconnect_with(auth_key)
                self.requests_within(seconds=20)
                self.assertEqual(" ".join(log.texts).count("cannot follow the events"), 1)

                log.events.clear()
                self.requests_within(seconds=41)
                self.assertEqual(len(log.texts), 4 * lines_per_attempt, log.texts)

    def test_a_view_logs_one_error_for_every_refused_key_even_after_an_outage(self) -> None:
        log = Log(self)
        ClusterView(self.serf).startService()
        for count in (1, 2):
            self.reconnect_with("right")
            self.requests_within(seconds=12)
            self.cluster.fail("n1")
            self.requests_within(seconds=15)
            self.reconnect_with("wrong")
            self.cluster.recover("n1")
            self.requests_within(seconds=30)
            self.assertEqual(" ".join(log.texts).count("cannot follow the members"), count)

    def test_a_view_whose_factory_does_not_retry_logs_one_error_for_an_outage(self) -> None:
        log = Log(self)
        self.serf.factory.maxRetries = 0  # the factory then logs no warning
        self.cluster.fail("n1")
        ClusterView(self.serf).startService()
        self.requests_within(seconds=30)
        self.assertEqual(" ".join(log.texts).count("cannot follow the members"), 1)


class LostConnectionTests(SerfCase):
    def test_an_interrupted_poll_is_repeated_without_a_delay_or_a_warning(self) -> None:
        log = Log(self)
        view = ClusterView(self.serf)
        view.startService()
        self.agent.reply(self.expect_request("members").seq, MEMBERS)
        self.reconnect()
        self.agent.reply(self.expect_request("stats").seq, {})

        self.clock.advance(0)
        self.assertNotIn("cannot read the members", log.everything)
        self.send_members(MEMBER)
        self.assertFalse(view.stale)


class LargeClusterTests(LargeAgentCase):
    def start_view(self, size: int, **options: Any) -> ClusterView:
        self.grow_to(size)
        view = ClusterView(self.serf, **options)
        view.startService()
        self.requests_within(0)
        return view

    def test_an_idle_view_reads_stats_every_second_and_the_list_when_it_is_due(self) -> None:
        self.start_view(5000)
        self.assertEqual(self.requests_within(10), {"members": 2, "stats": 10})

    def test_an_oversized_member_does_not_look_like_a_change(self) -> None:
        self.statuses["x" * 20000] = "alive"
        self.start_view(5000)
        self.assertEqual(self.requests_within(10), {"members": 2, "stats": 10})

    def test_stats_are_not_read_a_moment_before_the_list(self) -> None:
        self.start_view(1050)
        self.assertEqual(self.requests_within(1.25), {"members": 1, "stats": 1})

    def test_a_join_a_failure_or_a_leave_is_read_within_a_second(self) -> None:
        view = self.start_view(4000)
        for name, status in (("new", "alive"), ("n1", "failed"), ("n2", "left")):
            with case(status):
                self.statuses[name] = status
                self.assertEqual(self.requests_within(1)["members"], 1)
                self.assertEqual(view.members[name].status, status)
                self.assertEqual(self.requests_within(1), {"stats": 1})

    def test_a_change_between_the_list_and_its_stats_is_not_missed(self) -> None:
        self.added_per_answer = 1
        view = self.start_view(4000)
        self.added_per_answer = 0
        del self.statuses["n4001"]  # it was added after the stats
        self.requests_within(1)
        self.assertEqual(len(view.members), 4001)

    def test_constant_failures_cause_one_list_for_every_4000_members_a_second(self) -> None:
        self.start_view(8000)
        lists = 0
        for number in range(1, 7):
            self.statuses[f"n{number}"] = "failed"
            lists += self.requests_within(1)["members"]
        self.assertEqual(lists, 3)

    def test_an_explicit_resync_is_exact(self) -> None:
        self.start_view(2000, resync=5)
        parts_of(self.serf).watcher.subscribe(Subscriber(on_stats=lambda stats: None))
        self.requests_within(0)
        self.statuses["n1"] = "failed"
        self.assertNotIn("members", self.requests_within(4.75))
        self.assertIn("members", self.requests_within(0.25))

    def test_views_share_the_objects_of_unchanged_members(self) -> None:
        """Comparing them is then fast, so that several views do not stall the reactor."""
        first = self.start_view(3)
        self.statuses["n1"] = "failed"
        second = self.start_view(3)
        third = self.start_view(3)
        self.assertIs(first.members["n2"], second.members["n2"])
        self.assertIs(first.members["n2"], third.members["n2"])

    def test_a_view_that_starts_during_a_request_for_stats_gets_the_list(self) -> None:
        parts_of(self.serf).watcher.subscribe(Subscriber(on_stats=lambda stats: None))
        self.assertFalse(self.start_view(3, resync=3600).stale)
