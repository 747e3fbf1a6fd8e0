"""A view notifies its listeners, and wakes the calls that wait for members."""

from functools import partial

from twisted.internet.defer import CancelledError, Deferred

from tests.helpers.loop_cases import case
from tests.helpers.view_case import EVENT_DELAY, ChangeRecorder, ViewCase, names_of
from txserf import constant
from txserf._cluster.membership.changes import Change, Changes
from txserf._core.rpc.model import Member
from txserf.errors import RequestTimeout, StopReceiveData


class ListenerTests(ViewCase):
    def test_a_failing_listener_does_not_affect_the_others(self) -> None:
        view = self.ready_view()
        recorder = ChangeRecorder()
        recorder.members.update(view.members)

        def broken(change: Change) -> None:
            raise RuntimeError("broken function")

        view.on_change(broken)
        view.on_change(recorder)
        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(recorder.pop_changes(), [("n3", "alive", "failed")])
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)

    def test_existing_members_arrive_in_the_next_turn_and_before_later_changes(self) -> None:
        view = self.ready_view()
        self.run_for(EVENT_DELAY)  # so that no earlier update delivers the members
        earlier = self.record_changes(view)
        recorder = ChangeRecorder()
        view.on_change(recorder, existing=True)
        self.assertEqual(recorder.pop_changes(), [])

        self.clock.advance(0)
        existing = [(name, None, "alive") for name in ("n1", "n2", "n3")]
        self.assertEqual(recorder.pop_changes(), existing)

        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(recorder.pop_changes(), [("n3", "alive", "failed")])
        self.assertEqual(earlier.pop_changes(), [("n3", "alive", "failed")])

    def test_existing_members_arrive_once_whenever_the_listener_is_added(self) -> None:
        view = self.new_view()
        recorders = [ChangeRecorder(), ChangeRecorder()]
        view.on_change(recorders[0], existing=True)

        def add_listener(change: Change) -> None:
            unsubscribe()
            view.on_change(recorders[1], existing=True)  # two changes are still queued

        unsubscribe = view.on_change(add_listener)
        view.startService()
        self.run_for(EVENT_DELAY)
        for recorder in recorders:
            self.assertEqual([change.name for change in recorder.changes], ["n1", "n2", "n3"])

    def test_views_are_notified_in_the_order_of_their_starts(self) -> None:
        notified: list[int] = []
        views = [self.ready_view() for _ in range(20)]
        for number, view in enumerate(views):
            view.on_change(partial(lambda number, change: notified.append(number), number))
        views[0].startService()  # it is already running
        views[1].close()
        views[1].startService()

        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(notified, [0, *range(2, 20), 1])

    def test_on_change_returns_a_function_that_unsubscribes(self) -> None:
        view = self.ready_view()
        received: list[str] = []
        unsubscribe = view.on_change(lambda change: received.append("first"))
        view.on_change(lambda change: received.append("second"))
        unsubscribe()
        unsubscribe()
        self.assertEqual(len(view._notifier.listeners), 1)

        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY)
        self.assertEqual(received, ["second"])

    def test_unsubscribing_discards_the_changes_that_wait_for_a_slow_listener(self) -> None:
        received: list[str] = []
        handled: Deferred[None] = Deferred()

        def slow(change: Change) -> Deferred[None]:
            received.append(change.name)
            return handled

        unsubscribe = self.ready_view().on_change(slow)
        for name in ("w1", "w2"):
            self.nodes.add(name)
            self.run_for(EVENT_DELAY)

        unsubscribe()
        handled.callback(None)
        self.run_for(0.5)
        self.assertEqual(received, ["w1"])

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
        for name, ended in (("stopped", stopped), ("raising", raising)):
            with case(name):
                self.assertEqual(self.successResultOf(Deferred.fromCoroutine(collect(ended))), [])
        self.assertEqual(len(view._notifier.listeners), 1)

        view.stopService()
        self.run_for(0.5)
        received = self.successResultOf(collecting)
        self.assertEqual(len(view._notifier.listeners), 0)
        self.assertEqual([change.name for change in received], ["n1", "n2", "n3"])
        self.assertEqual([change.old for change in received], [None] * 3)

    def test_changes_are_done_when_their_view_stops(self) -> None:
        view = self.ready_view()
        done = view.changes().add_callback(lambda _: None).when_done()
        self.run_for(0.5)
        self.assertNoResult(done)
        view.stopService()
        self.run_for(0.5)
        self.assertIsNone(self.successResultOf(done))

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
        self.assertIn("wait_for: 3 of 5 members matched within 2.0 s", str(failure.value))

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
