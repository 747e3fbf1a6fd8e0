"""A view distinguishes an isolated agent from real failures, and switches to a better agent."""

from typing import Any
from unittest import mock

from msgspec.structs import replace
from twisted.internet.defer import succeed

from tests.helpers.log import Log
from tests.helpers.view_case import ViewCase
from txserf import Router
from txserf._cluster.membership.trust import Trust
from txserf._cluster.membership.view import trust_of
from txserf._core.rpc.model import Gap, MemberStatus
from txserf._core.serf.durable_stream import DurableStream


class DetectionTests(ViewCase):
    def record_isolation(self, *, size: int) -> list[bool]:
        """Return a list that receives the value of ``isolated`` at every change."""
        self.nodes = self.cluster(size)
        self.nodes.failure_detection = 5.0
        self.serf = self.new_serf("n1")
        self.query = mock.Mock(wraps=self.serf.query)
        self.patch(self.serf, "query", self.query)
        view = self.ready_view()
        isolated: list[bool] = []
        view.on_change(lambda change: isolated.append(view.isolated))
        return isolated

    def test_isolation_is_detected_at_the_first_failure_with_few_pings(self) -> None:
        isolated = self.record_isolation(size=8)
        self.nodes.partition(["n1"])
        self.run_for(60.0)
        self.assertEqual(isolated, [True] * 7)
        self.assertLess(self.query.call_count, 7)

    def test_a_leaving_agent_with_one_live_peer_is_not_isolated(self) -> None:
        isolated = self.record_isolation(size=4)
        self.nodes.fail("n3")
        self.nodes.fail("n4")
        self.run_for(20.0)
        own, *peers = self.read_members().values()
        members = [replace(own, status=MemberStatus.LEAVING), *peers]
        self.patch(self.serf, "members", lambda: succeed(members))
        self.run_for(2.0)
        self.assertEqual(isolated, [False] * 3)

    def test_one_of_three_is_isolated_with_the_low_score_of_a_real_agent(self) -> None:
        isolated = self.record_isolation(size=3)
        stats = {"agent": {"name": "n1"}, "serf": {"health_score": "2"}}
        self.patch(self.serf, "stats", lambda: succeed(stats))
        self.nodes.partition(["n1"])
        self.run_for(60.0)
        self.assertEqual(isolated, [True] * 2)

    def test_isolation_ends_when_peers_return_despite_a_high_score(self) -> None:
        isolated = self.record_isolation(size=3)
        stats = {"agent": {"name": "n1"}, "serf": {"health_score": "7"}}
        self.patch(self.serf, "stats", lambda: succeed(stats))

        self.nodes.partition(["n1"])
        self.run_for(20.0)
        self.nodes.heal()
        self.run_for(5.0)
        self.assertEqual(isolated, [True, True, False, False])

    def test_failures_stay_unconfirmed_if_the_next_agent_has_no_peers(self) -> None:
        self.nodes.add("restarted", join=False)
        self.serf = self.new_serf("n1", "restarted")
        view = self.ready_view()

        self.nodes.partition(["n1"])
        self.run_for(10.0)
        self.nodes.fail("n1")
        self.run_for(45.0)
        self.assertIs(trust_of(view), Trust.ISOLATED)

        self.run_for(15.0)
        self.assertGreater(trust_of(view), Trust.ISOLATED)

    def test_a_second_cut_is_detected_after_only_one_peer_has_returned(self) -> None:
        self.serf = self.new_serf("n1")
        view = self.ready_view()
        for side in (["n1"], ["n1", "n2"], ["n1"]):
            self.nodes.partition(side)
            self.run_for(40.0)
        self.assertTrue(view.isolated)
        self.assertIs(trust_of(view), Trust.ISOLATED)

    def test_every_replacement_of_the_only_peer_is_trusted(self) -> None:
        self.nodes = self.cluster(2)
        for number in range(2, 5):
            self.serf = self.new_serf("n1")  # as after a restart of the program
            view = self.ready_view()
            self.nodes.fail(f"n{number}")
            self.run_for(10.0)
            self.nodes.add(f"n{number + 1}")
            self.run_for(3.0)
            self.assertIs(trust_of(view), Trust.FULL)
            self.serf.close()

    def test_two_peers_that_replace_each_other_in_turn_are_trusted(self) -> None:
        self.nodes.fail("n3")
        self.run_for(10.0)
        self.serf = self.new_serf("n1")
        view = self.ready_view()
        for old, new in [("n2", "n3"), ("n3", "n2")]:
            self.nodes.fail(old)
            self.run_for(10.0)
            self.nodes.recover(new)
            self.run_for(3.0)
            self.assertIs(trust_of(view), Trust.FULL, new)

    def test_a_peer_that_returns_from_a_cut_does_not_replace_the_other_one(self) -> None:
        self.nodes.fail("n3")  # an earlier failure makes no difference
        self.run_for(10.0)
        self.serf = self.new_serf("n1")
        view = self.ready_view()
        self.nodes.recover("n3")
        self.run_for(10.0)

        for side in (["n1", "n2"], ["n1"], ["n1", "n3"]):
            self.nodes.partition(side)
            self.run_for(20.0)
        self.assertEqual([member.name for member in view.select()], ["n1", "n3"])
        self.assertIs(trust_of(view), Trust.ISOLATED)

    def test_a_new_node_does_not_replace_several_peers_but_can_be_replaced_later(self) -> None:
        self.serf = self.new_serf("n1")
        view = self.ready_view()
        self.nodes.fail("n2")
        self.nodes.fail("n3")
        self.run_for(10.0)
        self.nodes.add("n4")
        self.run_for(3.0)
        self.assertIs(trust_of(view), Trust.ISOLATED)

        self.run_for(60.0)
        self.nodes.fail("n4")
        self.run_for(10.0)
        self.nodes.add("n5")
        self.run_for(3.0)
        self.assertIs(trust_of(view), Trust.FULL)

    def test_a_real_failure_is_reported_without_a_ping(self) -> None:
        isolated = self.record_isolation(size=8)
        self.nodes.fail("n8")
        self.run_for(10.0)
        self.assertEqual(isolated, [False])
        self.query.assert_not_called()

    def test_an_agent_in_a_minority_is_not_isolated(self) -> None:
        isolated = self.record_isolation(size=8)
        self.nodes.partition(["n1", "n2"])
        self.run_for(60.0)
        self.assertEqual(isolated, [False] * 6)

    def test_an_acknowledged_ping_is_trusted_for_30_seconds(self) -> None:
        self.record_isolation(size=14)
        stats = {"agent": {"name": "n1"}, "serf": {"health_score": "7"}}
        self.patch(self.serf, "stats", lambda: succeed(stats))
        for number in range(3, 15):
            self.nodes.fail(f"n{number}")
            self.run_for(4.0)
        self.assertEqual(self.query.call_count, 2)

    def test_a_ping_is_not_trusted_after_a_reconnect(self) -> None:
        self.record_isolation(size=8)
        (view,) = self.views
        stats = {"agent": {"name": "n1"}, "serf": {"health_score": "7"}}
        self.patch(self.serf, "stats", lambda: succeed(stats))
        self.nodes.fail("n8")
        self.run_for(10.0)
        self.assertFalse(view.isolated)

        self.nodes.partition(["n1"])
        self.nodes.agents["n1"].drop_connections()
        self.run_for(10.0)
        self.assertTrue(view.isolated)

    def test_an_agent_that_goes_down_during_a_ping_is_not_reported_as_isolated(self) -> None:
        def go_down(*arguments: object, **options: object) -> object:
            self.nodes.fail("n1")
            self.query.side_effect = None
            return mock.DEFAULT  # the ping is still sent

        log = Log(self)
        self.record_isolation(size=8)
        self.query.side_effect = go_down
        self.nodes.partition(["n1", "n2"])
        self.run_for(60.0)
        self.query.assert_called()
        self.assertNotIn("reaches no other member", "".join(log.texts))


class RestartTests(ViewCase):
    def restart_alone(self) -> None:
        self.nodes.partition(["n1"])
        self.nodes.restart("n1")
        self.run_for(5.0)

    def test_a_restarted_agent_is_isolated_until_it_lists_a_peer_again(self) -> None:
        log = Log(self)
        self.serf = self.new_serf("n1")
        view = self.ready_view()
        self.restart_alone()
        self.assertTrue(view.isolated)

        self.run_for(120.0)
        self.restart_alone()
        self.assertEqual(list(view.members), ["n1"])
        self.assertTrue(view.isolated)

        self.nodes.heal()
        self.run_for(5.0)
        self.assertFalse(view.isolated)
        self.assertEqual(
            [text for text in log.texts if "rejoined" in text],
            [
                "the agent has not rejoined its cluster yet, and lists only itself",
                "the agent has rejoined its cluster",
            ],
        )

    def test_an_agent_that_never_had_a_peer_is_not_isolated(self) -> None:
        self.nodes = self.cluster(1)
        self.serf = self.new_serf("n1")
        view = self.ready_view()
        self.restart_alone()
        self.assertFalse(view.isolated)


class FailoverTests(ViewCase):
    def test_the_gap_after_a_failover_includes_the_isolation(self) -> None:
        self.nodes.failure_detection = 5.0
        items: list[Any] = []
        DurableStream(self.serf, items.append, pins_agent=False).follow("user")
        view = self.ready_view()
        recorder = self.record_changes(view)
        self.run_for(100.0)
        cut_at = self.clock.seconds()

        self.nodes.partition(["n1"])
        self.run_for(30.0)
        self.assertEqual(recorder.pop_changes(), [("n1", "alive", "failed")])

        (gap,) = [item for item in items if isinstance(item, Gap)]
        self.assertTrue(cut_at - 15 <= gap.lost_at <= cut_at + 0.5, gap)

    def test_the_gap_begins_shortly_before_the_last_score_of_zero(self) -> None:
        self.nodes.failure_detection = 30.0
        stats = {"agent": {"name": "n1"}, "serf": {"health_score": "0"}}
        self.patch(self.serf, "stats", lambda: succeed(stats))
        items: list[Any] = []
        DurableStream(self.serf, items.append, pins_agent=False).follow("user")
        self.ready_view()
        self.run_for(100.0)
        cut_at = self.clock.seconds()

        self.nodes.partition(["n1"])
        stats["serf"] = {"health_score": "7"}
        self.run_for(120.0)
        (gap,) = [item for item in items if isinstance(item, Gap)]
        self.assertTrue(cut_at - 15 <= gap.lost_at <= cut_at, gap)

    def test_leaving_an_isolated_agent_logs_nothing_about_the_pings(self) -> None:
        log = Log(self)
        self.ready_view()
        self.nodes.partition(["n1"])
        self.run_for(30.0)
        self.assertEqual(self.serf.failovers, 1)
        self.assertNotIn("_serf_ping", "".join(log.texts))

    def test_another_stream_keeps_the_events_of_an_isolation(self) -> None:
        events: list[Any] = []
        self.serf.stream("user").add_callback(events.append)
        self.ready_view()

        self.nodes.partition(["n1"])
        self.new_serf("n3").event("deploy")
        self.run_for(30.0)

        self.nodes.heal()
        self.run_for(30.0)
        self.assertEqual([event.name for event in events], ["deploy"])
        self.serf.close()

    def test_a_router_for_user_events_stays_with_an_isolated_agent(self) -> None:
        router = Router()
        router.user_event("deploy")(lambda event: None)
        service = router.bind(self.serf)
        service.startService()
        self.addCleanup(service.stopService)
        view = self.ready_view()

        self.nodes.partition(["n1"])
        self.run_for(30.0)
        self.assertTrue(view.isolated)
        self.assertEqual(self.serf.failovers, 0)

    def test_standalone_agents_are_skipped_before_the_view_is_ready(self) -> None:
        self.nodes.add("n4", join=False)
        self.nodes.add("n5", join=False)
        self.serf = self.new_serf("n4", "n5", "n2")
        self.assertEqual(list(self.ready_view().members), ["n1", "n2", "n3"])
        self.assertEqual(self.serf.factory.connections, 2)

    def test_a_router_skips_a_standalone_agent_before_it_reports_members(self) -> None:
        self.nodes.add("n4", join=False)
        self.serf = self.new_serf("n4", "n2")
        events: list[Any] = []
        router = Router()
        router.member_event(existing=True)(events.append)
        service = router.bind(self.serf)
        service.startService()
        self.addCleanup(service.stopService)
        self.run_for(1.0)
        (join,) = events
        self.assertEqual([member.name for member in join.members], ["n1", "n2", "n3"])

    def test_a_standalone_agent_is_kept_until_there_is_a_better_one(self) -> None:
        self.nodes.add("n4", join=False)
        self.nodes.fail("n2")
        self.serf = self.new_serf("n4", "n2")
        view = self.ready_view(grace=0)
        self.run_for(60.0)
        self.assertEqual(self.serf.factory.connections, 1)

        self.nodes.recover("n2")
        self.run_for(10.0)
        self.assertEqual(list(view.members), ["n1", "n2", "n3"])

    def join_during_the_search(self, peer: str) -> list[str]:
        """Let a standalone agent join, check that it is kept, and return the members."""
        self.nodes.add("n4", join=False)
        self.nodes.agents["n2"].pause()  # The search waits two seconds for this agent.
        self.serf = self.new_serf("n4", "n2", "n3")
        view = self.new_view()
        view.startService()
        self.run_for(0.5)

        self.serf.join([self.nodes.agents[peer].bind])
        self.run_for(10.0)
        self.assertEqual(self.serf.factory.connections, 1)
        return list(view.members)

    def test_a_standalone_agent_is_kept_if_it_joins_during_the_search(self) -> None:
        self.assertEqual(self.join_during_the_search("n1"), ["n1", "n2", "n3", "n4"])

    def test_one_peer_is_enough_to_keep_an_agent_that_has_joined(self) -> None:
        self.nodes.add("n5", join=False)
        self.assertEqual(self.join_during_the_search("n5"), ["n4", "n5"])

    def test_stopping_the_view_cancels_a_failover(self) -> None:
        self.nodes.add("n4", join=False)
        self.nodes.agents["n2"].pause()
        self.serf = self.new_serf("n4", "n2", "n3")
        view = self.new_view()
        view.startService()
        self.run_for(1.0)
        view.stopService()
        self.run_for(10.0)
        self.assertEqual(self.serf.factory.connections, 1)
