"""A view stays correct across reconnects and failed snapshots."""

import math
from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from tests.helpers.fakes import MEMBER
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from tests.helpers.serf_case import SerfCase
from tests.helpers.view_case import EVENT_DELAY, ChangeRecorder, ViewCase, names_of
from txserf._cluster.membership.view import ClusterView
from txserf._core.connection.hosts import Host
from txserf._core.serf.serf import Serf
from txserf.errors import AuthenticationError, Disconnected


class ReconnectTests(ViewCase):
    def view_after_agent_restart(self, **options: Any) -> ClusterView:
        """Return a view whose new agent knows only itself, as if it was just restarted."""
        self.nodes.add("n4", join=False)
        self.serf = self.new_serf("n1", "n4")
        view = self.ready_view(**options)
        self.assertEqual(list(view.members), ["n1", "n2", "n3"])
        self.nodes.agents["n1"].pause()
        self.nodes.agents["n1"].drop_connections()
        self.run_for(2.5)  # The view's attempt to switch back to n1 times out.
        self.serf.factory.hosts = self.serf.factory.hosts[1:]
        self.nodes.agents["n1"].resume()
        self.assertFalse(view.stale)
        self.assertEqual(list(self.read_members()), ["n4"])
        return view

    def test_members_stay_while_a_restarted_agent_rejoins(self) -> None:
        view = self.view_after_agent_restart()
        recorder = self.record_changes(view)
        self.assertEqual(self.statuses_of(view), dict.fromkeys(("n1", "n2", "n3", "n4"), "alive"))

        self.run_for(3.0)
        joined = self.serf.join([self.nodes.agents["n2"].bind])
        self.run_for(100.0)
        self.successResultOf(joined)
        self.assertEqual(recorder.pop_changes(), [])
        self.assertEqual(view.members, self.read_members())

    def test_unlisted_members_are_removed_after_the_grace_period(self) -> None:
        view = self.view_after_agent_restart(grace=30.0)
        self.run_for(27.0)
        self.assertEqual(len(view.members), 4)
        self.run_for(4.0)
        self.assertEqual(list(view.members), ["n4"])

    def test_a_view_starts_again_after_it_has_removed_unlisted_members(self) -> None:
        view = self.view_after_agent_restart()
        self.run_for(61.0)
        view.stopService()
        self.set_tags("n4", role="web")

        view.startService()
        self.wait_until_ready(view)
        self.assertEqual(view.members, self.read_members())

    def test_a_grace_of_none_is_a_minute(self) -> None:
        view = self.view_after_agent_restart(grace=None)
        self.run_for(57.0)
        self.assertEqual(len(view.members), 4)
        self.run_for(4.0)
        self.assertEqual(list(view.members), ["n4"])

    def test_without_grace_unlisted_members_are_removed_immediately(self) -> None:
        self.assertEqual(list(self.view_after_agent_restart(grace=0).members), ["n4"])

    def test_failures_in_a_small_cluster_are_not_an_isolation(self) -> None:
        self.nodes = self.cluster(1)
        self.serf = self.new_serf("n1")
        view = self.ready_view()
        self.nodes.add("n2")
        self.run_for(5.0)

        self.nodes.fail("n2")
        self.run_for(EVENT_DELAY)
        self.assertEqual(self.statuses_of(view)["n2"], "failed")
        self.assertFalse(view.isolated)

        for name in ("n3", "n4"):
            self.nodes.add(name)
        self.run_for(5.0)
        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(len(view.select(status="failed")), 2)
        self.assertFalse(view.isolated)

    def test_there_is_no_failover_if_all_agents_are_isolated(self) -> None:
        view = self.ready_view(tags={"role": "web"})
        self.nodes.partition(["n1"], ["n2"])
        self.run_for(60.0)
        connections = self.serf.factory.connections
        self.run_for(600.0)
        self.assertTrue(view.isolated)
        self.assertFalse(view.stale)
        self.assertEqual(self.serf.factory.connections, connections)

    def test_a_wrong_key_fails_waiting_calls_and_is_retried(self) -> None:
        self.nodes = self.cluster(1, auth_key="secret")
        serf = Serf([self.nodes.agents["n1"].endpoint()], reactor=self.clock)
        self.addCleanup(self.close_and_check_timers, serf)
        view = ClusterView(serf)
        self.views.append(view)
        ready = view.when_ready()
        waiting = view.wait_for(1)
        changes = view.changes()
        self.run_for(0.5)
        self.failureResultOf(ready, AuthenticationError)
        self.failureResultOf(waiting, AuthenticationError)
        self.failureResultOf(Deferred.fromCoroutine(anext(changes)), AuthenticationError)
        self.assertTrue(view.stale)

        again = view.when_ready()
        self.run_for(0.5)
        self.failureResultOf(again, AuthenticationError)
        self.assertIn("stale", repr(view))

        host = Host(endpoint=self.nodes.agents["n1"].endpoint(), auth_key="secret")
        serf.factory.hosts = (host,)
        self.run_for(61.0)
        self.assertFalse(view.stale)

    def test_the_view_restarts_with_its_serf_after_a_wrong_key(self) -> None:
        self.nodes = self.cluster(1, auth_key="secret")
        serf = Serf([self.nodes.agents["n1"].endpoint()], reactor=self.clock)
        self.addCleanup(self.close_and_check_timers, serf)
        view = ClusterView(serf)
        self.views.append(view)
        view.startService()
        self.run_for(0.5)
        serf.close()
        self.run_for(100.0)
        serf.factory.auth_key = "secret"
        serf.startService()
        self.run_for(0.5)
        self.assertFalse(view.stale)


class RefusedKeyTests(ViewCase):
    """The agent of a ready view comes back with an RPC key."""

    def setUp(self) -> None:
        super().setUp()
        self.log = Log(self)
        self.serf = self.new_serf("n1")
        self.view = self.ready_view()

    def restart_agent(self, auth_key: str) -> None:
        self.nodes.agents["n1"]._config.auth_key = auth_key
        self.nodes.restart("n1")
        self.run_for(11.0)

    def test_the_view_serves_its_last_members_and_logs_the_refusal(self) -> None:
        self.restart_agent("new")
        self.assertIs(self.successResultOf(self.view.when_ready()), self.view)
        self.assertEqual(names_of(self.successResultOf(self.view.wait_for(3))), ["n1", "n2", "n3"])
        self.assertTrue(self.view.stale)
        (refusal,) = [text for text in self.log.texts if "cannot follow the members" in text]
        self.assertIn("RPC key", refusal)

    def test_the_view_follows_again_after_a_rollback(self) -> None:
        self.restart_agent("new")
        self.nodes.add("n4")
        self.restart_agent(auth_key="")
        self.assertFalse(self.view.stale)
        self.assertIn("n4", self.view.members)

    def test_waits_for_a_change_fail_whether_they_began_before_or_after_the_refusal(self) -> None:
        def wait() -> list[Deferred[Any]]:
            return [self.view.wait_for(4), Deferred.fromCoroutine(anext(self.view.changes()))]

        waiting = wait()
        self.restart_agent("new")
        waiting += wait()
        self.run_for(11.0)
        for deferred in waiting:
            self.failureResultOf(deferred, AuthenticationError)

    def test_the_view_is_not_ready_after_its_serf_was_closed_and_started_again(self) -> None:
        self.restart_agent("new")
        self.serf.close()
        self.run_for(0.5)
        self.serf.startService()
        ready = self.view.when_ready()
        self.run_for(0.5)
        self.failureResultOf(ready, AuthenticationError)


class FakeAgentTests(SerfCase):
    """Tests that send every reply of the agent by hand."""

    heartbeat = math.inf

    def setUp(self) -> None:
        super().setUp()
        self.view = ClusterView(self.serf, grace=0)
        self.recorder = ChangeRecorder()
        self.view.on_change(self.recorder)
        self.view.startService()

    def tearDown(self) -> None:
        stopped = self.view.stopService()
        self.clock.advance(0)
        super().tearDown()
        self.successResultOf(stopped)

    def member(self, name: str, status: str = "alive", **tags: str) -> dict[str, object]:
        return {**MEMBER, "Name": name, "Status": status, "Tags": tags}

    def statuses(self) -> dict[str, str]:
        return {name: str(member.status) for name, member in self.view.members.items()}

    def test_listeners_are_notified_in_a_later_turn(self) -> None:
        ready = self.view.when_ready()
        waiting = self.view.wait_for(1)
        self.send_members(self.member("n1"))
        self.assertNoResult(ready)
        self.assertNoResult(waiting)
        self.assertEqual(self.recorder.pop_changes(), [])

        self.clock.advance(0)
        self.assertIs(self.successResultOf(ready), self.view)
        self.assertEqual(names_of(self.successResultOf(waiting)), ["n1"])

        self.clock.advance(1.0)
        self.send_members(self.member("n1", "failed"))
        self.assertEqual(self.recorder.changes[1:], [])

        self.clock.advance(0)
        self.assertEqual(len(self.recorder.changes), 2)

    def test_oversized_members_are_left_out_and_logged_once(self) -> None:
        log = Log(self)
        members = [self.member("n1"), self.member("n" * 16385), self.member("n3", a="x" * 16385)]
        self.send_members(*members)
        self.clock.advance(1.0)
        self.send_members(*members)
        self.assertEqual(list(self.view.members), ["n1"])
        self.assertEqual(log.texts, ["oversized members that are left out: 2"])

    def test_a_known_member_is_left_out_for_as_long_as_it_is_oversized(self) -> None:
        log = Log(self)
        seen = []
        for size in (1, 16385, 16385, 1):
            self.send_members(self.member("n1"), self.member("n2", a="x" * size))
            seen.append(list(self.view.members))
            self.clock.advance(1.0)
        self.assertEqual(seen, [["n1", "n2"], ["n1"], ["n1"], ["n1", "n2"]])
        self.assertEqual(log.texts, ["oversized members that are left out: 1"])

    def test_the_list_of_a_lost_agent_is_discarded(self) -> None:
        self.agent.reply(self.expect_request("members").seq, {"Members": [self.member("n1")]})
        self.reconnect()
        self.agent.reply(self.expect_request("stats").seq, {})
        self.assertTrue(self.view.stale)

        self.clock.advance(0)
        self.send_members(self.member("n2"))
        self.clock.advance(0)
        self.assertEqual(self.recorder.pop_changes(), [("n2", None, "alive")])
        self.assertFalse(self.view.stale)

    def test_changes_after_a_reconnect_are_sorted_by_name(self) -> None:
        self.send_members(self.member("n3"), self.member("n1"), self.member("n5"))
        self.clock.advance(0)
        self.recorder.pop_changes()
        self.reconnect()
        self.assertTrue(self.view.stale)

        self.clock.advance(0)
        self.send_members(
            self.member("n4"), self.member("n3", "left"), self.member("n2"), self.member("n1")
        )
        self.clock.advance(0)
        self.assertEqual(
            self.recorder.pop_changes(),
            [
                ("n2", None, "alive"),
                ("n3", "alive", "left"),
                ("n4", None, "alive"),
                ("n5", "alive", None),
            ],
        )
        self.assertEqual(list(self.view.members), ["n1", "n2", "n3", "n4"])

    def test_a_failed_snapshot_is_retried_with_backoff(self) -> None:
        delays = []
        for _ in range(8):
            self.agent.reply(self.expect_request("members").seq, {"Members": "none"})
            start = self.clock.seconds()
            sent = self.agent.transport.value()
            while self.agent.transport.value() == sent:
                self.clock.advance(0.5)
            delays.append(self.clock.seconds() - start)
        self.assertEqual(delays, [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0])
        self.send_members(self.member("n1"))
        self.assertFalse(self.view.stale)

    def test_a_resync_that_fails_keeps_the_members_and_makes_the_view_stale(self) -> None:
        self.send_members(self.member("n1"))
        self.clock.advance(5.0)
        self.agent.reply(self.expect_request("members").seq, {"Members": 3})
        self.assertEqual(self.statuses(), {"n1": "alive"})
        self.assertTrue(self.view.stale)

    def test_stopping_during_a_snapshot_fails_waiting_calls(self) -> None:
        ready = self.view.when_ready()
        waiting = self.view.wait_for(1, timeout=9.0)
        request = self.expect_request("members")
        stopped = self.view.stopService()
        self.assertNoResult(ready)

        self.clock.advance(0)
        self.failureResultOf(ready, Disconnected)
        self.failureResultOf(waiting, Disconnected)

        self.agent.reply(request.seq, {"Members": [self.member("n1")]})  # too late
        self.successResultOf(stopped)
        self.assertEqual(self.recorder.pop_changes(), [])

    def test_waiting_calls_fail_even_if_the_stop_is_cancelled(self) -> None:
        ready = self.view.when_ready()
        stopped = self.view.stopService()
        stopped.cancel()
        self.failureResultOf(stopped, CancelledError)
        self.clock.advance(0)
        self.failureResultOf(ready, Disconnected)

    def test_undelivered_changes_are_delivered_after_a_restart(self) -> None:
        self.send_members(self.member("n1"))
        self.view.stopService()
        self.clock.advance(0)
        self.assertEqual(self.recorder.pop_changes(), [])

        self.view.startService()
        self.clock.advance(0)
        self.assertEqual(self.recorder.pop_changes(), [("n1", None, "alive")])

    def test_closing_the_serf_suspends_the_view_until_a_restart(self) -> None:
        self.send_members(self.member("n1"))
        changes = self.view.changes()
        closed = self.serf.close()
        self.agent.finish_closing()
        self.clock.advance(0)
        self.successResultOf(closed)
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assertTrue(self.view.stale)
        self.assertRaises(Disconnected, self.view.select)
        self.assertEqual(self.successResultOf(self.collect(changes)), [])
        self.failureResultOf(self.view.when_ready(), Disconnected)

        self.view.startService()  # This also starts the Serf.
        self.agent = self.endpoint.accept_and_handshake()
        self.send_members(self.member("n1"))
        self.assertFalse(self.view.stale)

    def test_a_stopped_view_raises_disconnected(self) -> None:
        self.send_members(self.member("n1"))
        self.view.stopService()
        self.clock.advance(0)
        calls = (
            lambda: self.view.members,
            self.view.select,
            self.view.ring,
            lambda: self.view.on_change(print),
            self.view.changes,
        )
        for index, call in enumerate(calls):
            with case(index):
                error = self.assertRaises(Disconnected, call)
                self.assertIn("ClusterView", str(error))
        self.failureResultOf(self.view.when_ready(), Disconnected)
        self.failureResultOf(self.view.wait_for(1), Disconnected)
        self.assertTrue(self.view.stale)
        self.successResultOf(self.view.stopService())
