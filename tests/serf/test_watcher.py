"""Everything that follows the members of a `Serf` shares one poll, and opens no stream."""

from __future__ import annotations

from collections import Counter
from unittest import mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import case
from txserf import ClusterView, Host, MemberEvent, Router, Serf
from txserf.embedded import EmbeddedCluster


class SharedPollTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, auth_key="right")
        self.agent = self.cluster.agents["n1"]
        self.endpoint = self.agent.endpoint()
        self.serf = Serf(Host(endpoint=self.endpoint, auth_key="right"), reactor=self.clock)
        self.submit = mock.Mock(wraps=self.serf._session.submit)
        self.patch(self.serf._session, "submit", self.submit)
        self.router = Router()

    def requests_within(self, *, seconds: int) -> Counter[str]:
        """Advance the clock, and return the commands that were sent since the last call."""
        self.clock.pump([0.25] * 4 * seconds)
        exchanges = [exchange for call in self.submit.call_args_list for exchange in call.args[0]]
        self.submit.reset_mock()
        return Counter(exchange.command.name for exchange in exchanges)

    def reconnect_with(self, auth_key: str) -> None:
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

    def test_the_shortest_interval_counts(self) -> None:
        ClusterView(self.serf, resync=10).startService()
        fast = ClusterView(self.serf, resync=2)
        fast.startService()
        self.requests_within(seconds=1)
        self.assertEqual(self.requests_within(seconds=20)["members"], 10)
        fast.stopService()
        self.assertEqual(self.requests_within(seconds=20)["members"], 2)

    def test_settle_updates_views_and_routers_with_any_resync_in_the_usual_time(self) -> None:
        view = ClusterView(self.serf, resync=3600)
        view.startService()
        failures: list[MemberEvent] = []
        self.router.member_event("failed")(failures.append)
        self.router.bind(self.serf, resync=600).startService()
        self.cluster.settle(self.clock)

        self.cluster.fail("n2")
        self.cluster.settle(self.clock)
        self.assertEqual(view.members["n2"].status, "failed")
        self.assertEqual(len(failures), 1)
        self.assertEqual(self.clock.seconds(), 10)

        self.requests_within(seconds=0)
        self.assertEqual(self.requests_within(seconds=20), {})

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
                self.assertLess(connect.call_count, 10)

                self.reconnect_with("right")
                self.requests_within(seconds=61)
                self.assertIsNone(service.why_not_ready)
                query = self.serf.query("load")
                self.cluster.settle(self.clock)
                self.assertEqual(self.successResultOf(query).responses, {"n1": b"answer"})
