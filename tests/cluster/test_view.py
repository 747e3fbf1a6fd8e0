"""`ClusterView`: its members, its filters, and its life as a service."""

from __future__ import annotations

from typing import Any

from twisted.application.service import MultiService
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import capturedLogs

from tests.cluster.view_case import EVENT_DELAY, ChangeRecorder, ViewCase, names_of
from tests.fakes import MEMBER
from tests.serf.serf_case import SerfCase
from txserf import Router, constant
from txserf.cluster.changes import Change, Changes
from txserf.cluster.view import ClusterView
from txserf.connection.hosts import Host
from txserf.errors import (
    AuthenticationError,
    Disconnected,
    InvalidRequest,
    RequestTimeout,
    StopReceiveData,
)
from txserf.rpc.model import Member, UserEvent
from txserf.serf.serf import Serf


class SnapshotTests(ViewCase):
    def test_the_first_snapshot_contains_all_members(self) -> None:
        view = self.new_view()
        self.assertTrue(view.stale)
        ready = view.when_ready()  # This starts the view.
        self.assertNoResult(ready)

        self.run_for(0.2)
        self.assertIs(self.successResultOf(ready), view)
        self.assertFalse(view.stale)
        self.assertEqual(list(view.members), ["n1", "n2", "n3"])
        self.assertEqual(view.members, self.read_members())
        self.assertEqual(repr(view), "<ClusterView: 3 members, live>")

    def test_an_unstarted_view_explains_how_to_start_it(self) -> None:
        view = self.new_view()
        for call in (view.select, view.ring, lambda: view.members):
            error = self.assertRaises(Disconnected, call)
            self.assertIn("when_ready()", str(error))

    def test_a_resync_silently_finds_a_restart_without_an_event(self) -> None:
        events: list[object] = []
        view = self.ready_view(on_event=events.append)
        self.run_for(30.0)
        with capturedLogs() as logged:
            self.nodes.restart("n3", {"version": "2"})
            self.run_for(10.0)
        self.assertEqual(names_of(view.select(version="2")), ["n3"])
        self.assertEqual(events, [])
        self.assertEqual(logged, [])

    def test_on_event_is_called_after_the_view_has_changed(self) -> None:
        seen: list[str] = []

        def record(event: object) -> None:
            seen.append(view.members["n3"].status)

        view = self.ready_view(resync=None, on_event=record)
        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(seen, ["failed"])

    def test_a_join_a_leave_a_failure_and_new_tags_are_followed(self) -> None:
        view = self.ready_view()
        recorder = self.record_changes(view)
        self.nodes.add("n4", {"role": "web"})
        self.run_for(EVENT_DELAY)
        self.assertEqual(recorder.pop_changes(), [("n4", None, "alive")])
        self.assertEqual(names_of(view.select(role="web")), ["n4"])

        self.set_tags("n4", role="db")
        self.run_for(EVENT_DELAY)
        self.assertEqual(recorder.pop_changes(), [("n4", "alive", "alive")])
        self.assertEqual(view.select(role="web"), [])

        self.nodes.fail("n3")
        self.nodes.leave("n4")
        self.run_for(EVENT_DELAY)
        self.assertEqual(
            sorted(recorder.pop_changes()), [("n3", "alive", "failed"), ("n4", "alive", "left")]
        )
        self.assertEqual(names_of(view.select()), ["n1", "n2"])
        self.assertEqual(names_of(view.select(status="left")), ["n4"])
        self.assertEqual(names_of(view.select(status=None)), ["n1", "n2", "n3", "n4"])
        self.assertEqual(recorder.members, view.members)

    def test_a_ring_is_a_snapshot_of_the_matching_members(self) -> None:
        self.nodes.add("w1", {"role": "web"})
        view = self.ready_view()
        self.run_for(EVENT_DELAY)
        ring = view.ring(role="web")

        self.nodes.fail("w1")
        self.run_for(EVENT_DELAY)
        owner = ring.owner("key")
        assert owner is not None
        self.assertEqual(owner.name, "w1")
        self.assertEqual(len(view.ring(role="web")), 0)
        self.assertEqual(names_of(view.ring()), ["n1", "n2", "n3"])

    def test_members_enter_and_leave_a_filtered_view(self) -> None:
        self.nodes.add("n4", {"role": "web"})
        self.nodes.add("n5", {"role": "db"})
        self.run_for(EVENT_DELAY)
        view = self.ready_view(status="alive", tags={"role": "web"})
        recorder = self.record_changes(view)
        self.assertEqual(list(view.members), ["n4"])

        self.set_tags("n5", role="web")
        self.set_tags("n4", role="db")
        self.run_for(EVENT_DELAY)
        self.assertEqual(
            sorted(recorder.pop_changes()), [("n4", "alive", None), ("n5", None, "alive")]
        )

        self.nodes.fail("n5")
        self.run_for(EVENT_DELAY)
        self.assertEqual(recorder.pop_changes(), [("n5", "alive", None)])
        self.assertEqual(dict(view.members), {})

    def test_an_error_in_a_predicate_excludes_only_that_member(self) -> None:
        self.nodes.add("n4", {"version": "2"})
        self.nodes.add("n5", {"version": "two"})

        def is_new(value: str | None) -> bool:
            return value is not None and int(value) > 1

        view = self.ready_view(tags={"version": is_new})
        self.set_tags("n4", version="x")
        self.set_tags("n5", version="3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(list(view.members), ["n5"])
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)

        self.nodes.fail("n5")
        self.run_for(EVENT_DELAY)
        self.assertEqual(self.statuses_of(view), {"n5": "failed"})

    def test_invalid_arguments_are_rejected(self) -> None:
        async def never(members: list[Member]) -> bool:
            return False

        view = self.ready_view()
        for call in (
            lambda: ClusterView("127.0.0.1"),  # type: ignore[arg-type]
            lambda: ClusterView(self.serf, resync=0),
            lambda: ClusterView(self.serf, grace=-1),
            lambda: ClusterView(self.serf, status=3),  # type: ignore[arg-type]
            lambda: ClusterView(self.serf, tags={"role": 3}),  # type: ignore[dict-item]
            lambda: view.on_change(3),  # type: ignore[arg-type]
            lambda: view.changes(buffer=0),
            lambda: view.wait_for(0),
            lambda: view.wait_for(never),
            lambda: view.wait_for(1, timeout=-1),
            lambda: view.wait_for(1, role=5),  # type: ignore[arg-type]
            lambda: view.select(role=5),  # type: ignore[arg-type]
        ):
            self.assertRaises(InvalidRequest, call)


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
        view = self.view_after_agent_restart(grace=30.0, resync=None)
        self.run_for(27.0)
        self.assertEqual(len(view.members), 4)
        self.run_for(1.0)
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

    def test_a_resync_repairs_and_counts_unreported_changes(self) -> None:
        self.nodes = self.cluster(2)
        self.serf = self.new_serf("n1")
        view = self.ready_view(resync=30.0)
        no_resync = self.ready_view(resync=None)
        recorder = self.record_changes(view)
        # n2 is alive, so only this agent lists it as leaving, and there is no event.
        done = self.serf.force_leave("n2")
        self.run_for(EVENT_DELAY)
        self.successResultOf(done)
        self.assertEqual(self.statuses_of(view)["n2"], "alive")

        self.run_for(30.0)
        self.assertEqual(recorder.pop_changes(), [("n2", "alive", "leaving")])
        self.assertEqual(view.repairs, 1)
        self.assertEqual(no_resync.repairs, 0)
        self.assertEqual(view.select(status="leaving"), [view.members["n2"]])
        self.assertEqual(self.statuses_of(no_resync)["n2"], "alive")  # until the next reconnect

        self.nodes.agents["n1"].drop_connections()
        self.run_for(60.0)
        self.assertEqual(no_resync.members, self.read_members())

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


class FakeAgentTests(SerfCase):
    """Tests that send every reply of the agent by hand."""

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

    def send_event(self, seq: int, kind: str, *members: dict[str, object]) -> None:
        self.agent.reply(seq, {"Event": f"member-{kind}", "Members": list(members)})

    def send_members(self, *members: dict[str, object]) -> None:
        self.agent.reply(self.expect_request("members").seq, {"Members": list(members)})

    def statuses(self) -> dict[str, str]:
        return {name: str(member.status) for name, member in self.view.members.items()}

    def test_events_during_a_snapshot_cause_one_more_snapshot(self) -> None:
        seq = self.accept_stream()
        self.send_event(seq, "join", self.member("n2"))
        self.send_event(seq, "update", self.member("n2", role="web"))
        self.send_members(self.member("n1"))
        self.send_members(self.member("n1"), self.member("n2", role="web"))
        self.assertEqual(self.statuses(), {"n1": "alive", "n2": "alive"})
        self.assertEqual(self.agent.read_requests(), [])
        self.assertEqual(self.view.repairs, 0)

    def test_a_late_event_does_not_undo_a_newer_snapshot(self) -> None:
        seq = self.accept_stream()
        self.send_members(self.member("n1", version="2"))
        self.send_event(seq, "leave", self.member("n1", "left", version="1"))
        self.send_members(self.member("n1", version="2"))
        self.clock.advance(0)
        self.assertEqual(self.recorder.pop_changes(), [("n1", None, "alive")])

    def test_a_large_cluster_is_read_less_often(self) -> None:
        self.accept_stream()
        self.send_members(*(self.member(f"n{number}") for number in range(2000)))
        self.clock.advance(9.0)
        self.assertEqual(self.agent.read_requests(), [])
        self.clock.advance(1.0)
        self.expect_request("members")

    def test_listeners_are_notified_in_a_later_turn(self) -> None:
        seq = self.accept_stream()
        ready = self.view.when_ready()
        waiting = self.view.wait_for(1)
        self.send_members(self.member("n1"))
        self.assertNoResult(ready)
        self.assertNoResult(waiting)
        self.assertEqual(self.recorder.pop_changes(), [])

        self.clock.advance(0)
        self.assertIs(self.successResultOf(ready), self.view)
        self.assertEqual(names_of(self.successResultOf(waiting)), ["n1"])

        self.send_event(seq, "failed", self.member("n1", "failed"))
        self.send_members(self.member("n1", "failed"))
        self.assertEqual(self.recorder.changes[1:], [])

        self.clock.advance(0)
        self.assertEqual(len(self.recorder.changes), 2)

    def test_a_snapshot_is_repeated_after_a_reconnect(self) -> None:
        self.accept_stream()
        self.expect_request("members")
        self.reconnect()
        seq_by_command = {request.command: request.seq for request in self.agent.read_requests()}
        self.assertEqual(set(seq_by_command), {"stream", "members"})

        # These members arrive before the stream is open, so changes in between could be missing.
        self.agent.reply(seq_by_command["members"], {"Members": [self.member("n1")]})
        self.assertTrue(self.view.stale)
        self.agent.reply(seq_by_command["stream"])
        self.agent.reply(self.expect_request("stop").seq)
        self.send_members(self.member("n1"), self.member("n2"))
        self.clock.advance(0)
        self.assertEqual(self.statuses(), {"n1": "alive", "n2": "alive"})
        self.assertEqual(len(self.recorder.pop_changes()), 2)
        self.assertFalse(self.view.stale)

    def test_changes_after_a_reconnect_are_sorted_by_name(self) -> None:
        self.accept_stream()
        self.send_members(self.member("n3"), self.member("n1"), self.member("n5"))
        self.clock.advance(0)
        self.recorder.pop_changes()
        self.reconnect()
        self.assertTrue(self.view.stale)

        self.accept_stream()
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
        self.assertEqual(self.view.repairs, 0)

    def test_a_failed_snapshot_is_retried_with_backoff(self) -> None:
        self.accept_stream()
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

    def test_a_burst_shares_snapshots_and_does_not_block_on_event(self) -> None:
        events: list[object] = []
        self.accept_stream()
        self.view.stopService()
        self.agent.read_requests()
        self.view = ClusterView(self.serf, on_event=events.append)
        self.view.startService()
        members = [self.member(f"n{number}") for number in range(1000)]
        seq = self.accept_stream()
        self.send_members(*members)
        snapshots = 0
        for member in members[:50]:
            requests = self.agent.read_requests()
            self.send_event(seq, "update", member)
            for request in requests:
                snapshots += 1
                self.agent.reply(request.seq, {"Members": members})
            self.clock.advance(0.02)
        self.assertLessEqual(snapshots, 4)
        self.assertGreater(len(events), 30)

    def test_a_resync_that_fails_keeps_the_members_and_makes_the_view_stale(self) -> None:
        self.accept_stream()
        self.send_members(self.member("n1"))
        self.clock.advance(5.0)
        self.agent.reply(self.expect_request("members").seq, {"Members": 3})
        self.assertEqual(self.statuses(), {"n1": "alive"})
        self.assertTrue(self.view.stale)

    def test_stopping_during_a_snapshot_fails_waiting_calls(self) -> None:
        ready = self.view.when_ready()
        waiting = self.view.wait_for(1, timeout=9.0)
        self.accept_stream()
        request = self.expect_request("members")
        stopped = self.view.stopService()
        self.assertNoResult(ready)

        self.clock.advance(0)
        self.failureResultOf(ready, Disconnected)
        self.failureResultOf(waiting, Disconnected)

        self.agent.reply(request.seq, {"Members": [self.member("n1")]})  # too late
        self.assertNoResult(stopped)
        self.agent.reply(self.expect_request("stop").seq)
        self.successResultOf(stopped)
        self.assertEqual(self.recorder.pop_changes(), [])

    def test_cancelling_the_stop_logs_no_error(self) -> None:
        self.accept_stream()
        stopped = self.view.stopService()
        stopped.cancel()
        self.clock.advance(0)
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_undelivered_changes_are_delivered_after_a_restart(self) -> None:
        self.accept_stream()
        self.send_members(self.member("n1"))
        self.view.stopService()
        self.clock.advance(0)
        self.assertEqual(self.recorder.pop_changes(), [])

        self.agent.reply(self.expect_request("stop").seq)
        self.view.startService()
        self.clock.advance(0)
        self.assertEqual(self.recorder.pop_changes(), [("n1", None, "alive")])

    def test_closing_the_serf_suspends_the_view_until_a_restart(self) -> None:
        self.accept_stream()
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
        self.accept_stream()
        self.send_members(self.member("n1"))
        self.assertFalse(self.view.stale)

    def test_a_stopped_view_raises_disconnected(self) -> None:
        self.accept_stream()
        self.send_members(self.member("n1"))
        self.view.stopService()
        self.clock.advance(0)
        self.agent.reply(self.expect_request("stop").seq)
        for call in (
            lambda: self.view.members,
            self.view.select,
            self.view.ring,
            lambda: self.view.on_change(print),
            self.view.changes,
        ):
            error = self.assertRaises(Disconnected, call)
            self.assertIn("ClusterView", str(error))
        self.failureResultOf(self.view.when_ready(), Disconnected)
        self.failureResultOf(self.view.wait_for(1), Disconnected)
        self.assertTrue(self.view.stale)
        self.successResultOf(self.view.stopService())


class ServiceTests(ViewCase):
    def test_the_view_starts_its_serf_but_does_not_stop_it(self) -> None:
        self.assertFalse(self.serf.running)
        view = self.ready_view()
        self.assertTrue(self.serf.running)

        view.stopService()
        self.run_for(0.2)
        self.assertTrue(self.serf.running)
        self.read_members()

    def test_the_view_keeps_working_until_handlers_have_drained(self) -> None:
        router = Router()
        view = self.new_view()
        found: list[Member] = []

        @router.user_event("deploy")
        async def deploy(event: UserEvent) -> None:
            found.extend(await view.wait_for(1, version=event.payload.decode()))

        services = [view, self.serf, router.bind(self.serf)]
        for version in ("v1", "v2"):
            services.reverse()
            parent = MultiService()
            for service in services:
                service.setServiceParent(parent)
            parent.startService()
            self.run_for(1.0)
            self.serf.event("deploy", version)
            self.run_for(1.0)
            stopped = parent.stopService()
            self.nodes.add(version, {"version": version})
            self.run_for(4.0)
            self.successResultOf(stopped)
            self.assertFalse(view.running)
        self.assertEqual(names_of(found), ["v1", "v2"])

    def test_view_and_serf_can_be_child_services_in_either_order(self) -> None:
        for serf_first in (True, False):
            serf = self.new_serf("n1")
            view = ClusterView(serf)
            self.views.append(view)
            parent = MultiService()
            children = [view, serf]
            if serf_first:
                children.reverse()
            for child in children:
                child.setServiceParent(parent)
            for _ in range(2):
                parent.startService()
                self.wait_until_ready(view)
                self.assertEqual(len(view.members), 3)
                stopped = parent.stopService()
                self.run_for(0.5)
                self.successResultOf(stopped)


class ListenerTests(ViewCase):
    def test_a_failing_listener_does_not_affect_the_others(self) -> None:
        view = self.ready_view()
        recorder = ChangeRecorder()
        recorder.members.update(view.members)

        def broken(old: Member | None, new: Member | None) -> None:
            raise RuntimeError("broken function")

        view.on_change(broken)
        view.on_change(recorder)
        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(recorder.pop_changes(), [("n3", "alive", "failed")])
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)

    def test_on_change_returns_a_function_that_unsubscribes(self) -> None:
        view = self.ready_view()
        received: list[str] = []
        unsubscribe = view.on_change(lambda old, new: received.append("first"))
        view.on_change(lambda old, new: received.append("second"))
        unsubscribe()
        unsubscribe()
        self.assertEqual(len(view._notifier.listeners), 1)

        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(received, ["second"])

    def test_an_iterator_ends_when_it_or_the_view_is_stopped(self) -> None:
        def stop_receiving(change: Change) -> None:
            raise StopReceiveData

        view = self.new_view()
        changes = view.changes()  # This starts the view.
        stopped = view.changes()
        raising = view.changes().add_callback(stop_receiving)

        async def collect(changes: Changes) -> list[Change]:
            return [change async for change in changes]

        collecting = Deferred.fromCoroutine(collect(changes))
        self.run_for(0.5)
        stopped.stop()
        for ended in (stopped, raising):
            self.assertEqual(self.successResultOf(Deferred.fromCoroutine(collect(ended))), [])
        self.assertEqual(len(view._notifier.listeners), 1)

        view.stopService()
        self.run_for(0.5)
        received = self.successResultOf(collecting)
        self.assertEqual(len(view._notifier.listeners), 0)
        self.assertEqual([change.name for change in received], ["n1", "n2", "n3"])
        self.assertEqual([change.old for change in received], [None] * 3)

    def test_a_slow_reader_drops_the_oldest_changes(self) -> None:
        view = self.new_view()
        small = view.changes(buffer=1)
        default = view.changes()
        self.patch(constant, "STREAM_BUFFER", 1)
        growing = view.changes()  # Its buffer grows to twice the number of members.
        self.run_for(0.5)
        self.assertEqual(small.dropped, 2)
        self.assertEqual(default.dropped, 0)
        self.assertEqual(growing.dropped, 0)

        oldest = self.successResultOf(Deferred.fromCoroutine(anext(small)))
        self.assertEqual(oldest.name, "n3")


class WaitTests(ViewCase):
    def test_wait_for_fires_when_enough_members_match(self) -> None:
        view = self.ready_view()
        waiting = view.wait_for(2, role="web")
        self.nodes.add("w1", {"role": "web"})
        self.run_for(EVENT_DELAY)
        self.assertNoResult(waiting)

        self.nodes.add("w2", {"role": "web"})
        self.run_for(EVENT_DELAY)
        self.assertEqual(names_of(self.successResultOf(waiting)), ["w1", "w2"])
        self.assertEqual(len(self.successResultOf(view.wait_for(3))), 5)

    def test_wait_for_accepts_a_predicate(self) -> None:
        view = self.ready_view()
        waiting = view.wait_for(lambda members: len(members) < 3)
        self.assertNoResult(waiting)
        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(names_of(self.successResultOf(waiting)), ["n1", "n2"])

    def test_a_predicate_that_raises_fails_its_own_deferred_only(self) -> None:
        view = self.ready_view()

        def broken(members: list[Member]) -> bool:
            if len(members) < 3:
                raise RuntimeError("broken predicate")
            return False

        waiting = view.wait_for(broken)
        other = view.wait_for(1, status="failed")
        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.failureResultOf(waiting, RuntimeError)
        self.successResultOf(other)

    def test_the_timeout_error_says_how_many_members_matched(self) -> None:
        view = self.ready_view()
        waiting = view.wait_for(5, timeout=2.0)
        self.run_for(1.9)
        self.assertNoResult(waiting)

        self.run_for(0.2)
        failure = self.failureResultOf(waiting, RequestTimeout)
        self.assertEqual(str(failure.value), "wait_for: 3 of 5 members matched within 2.0 s")

    def test_cancelling_leaves_no_timer_and_spares_other_calls(self) -> None:
        view = self.ready_view()
        before = len(self.clock.getDelayedCalls())
        waiting = view.wait_for(9, timeout=5.0)
        ready = view.when_ready()
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.assertEqual(len(self.clock.getDelayedCalls()), before)
        self.successResultOf(ready)

        fresh = self.new_view()
        cancelled = fresh.when_ready()
        other = fresh.when_ready()
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)

        self.run_for(0.2)
        self.successResultOf(other)
