"""
A `Client` does not end a stream at the agent while one of the agent's scripts may be running.

The tests of `Serf` show how long the wait lasts. Here, the agent does not answer during the wait,
which therefore ends after a second.
"""

import gc
import math
import warnings
import weakref
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.testing import MemoryReactorClock

from tests.core.client.client_case import ClientCase
from tests.helpers.fakes import body_of, user_event
from tests.helpers.log import Log
from tests.helpers.loop_cases import case
from tests.helpers.trial_reactor import TrialReactor
from txserf import Closed, ConnectionLost, Response, Responses, StopReceiveData


def stop_receiving(_: Response) -> None:
    raise StopReceiveData


class ScriptCase(ClientCase):
    clock_class = TrialReactor
    clock: TrialReactor

    #: The filters of the agent's scripts.
    scripts: tuple[str, ...] = ("user:deploy",)

    def setUp(self) -> None:
        super().setUp()
        self.client, self.agent = self.connect_client(heartbeat=math.inf)

    def watch(
        self, *callbacks: Callable[[Response], object], type: str = "*"
    ) -> Deferred[Responses]:
        watch = self.client.stream(Type=type).add_callback(*callbacks).watch()
        self.accept_stream()
        return watch

    def accept_stream(self) -> None:
        self.seq = self.agent.expect_stream(*self.scripts).seq
        self.agent.reply(self.seq)

    def send_event(self) -> None:
        self.agent.reply(self.seq, user_event())

    def stopped_seqs(self) -> list[int]:
        """Answer the new ``stop`` requests, and return the Seqs that they name."""
        stops = [each for each in self.agent.read_requests() if each.command == "stop"]
        for stop in stops:
            self.agent.reply(stop.seq)
        return [body_of(stop)["Stop"] for stop in stops]

    def assert_stops_later(self) -> None:
        self.clock.advance(0.9)
        self.assertNotIn(self.seq, self.stopped_seqs())
        self.assertFalse(self.agent.closed_by_client)
        self.clock.advance(0.1)
        self.assertEqual(self.stopped_seqs(), [self.seq])

    def assert_closes_later(self, closed: Deferred[Any]) -> None:
        self.assertNoResult(closed)
        self.assert_stops_later()
        self.agent.finish_closing()
        self.successResultOf(closed)
        self.assertEqual(self.clock.getDelayedCalls(), [])


class OverlapTests(ScriptCase):
    def test_an_overlap_is_reported(self) -> None:
        log = Log(self)
        self.watch()
        self.assertIn("-event-handler script for user:deploy", log.texts[-1])

    def test_it_is_also_found_if_other_stats_are_malformed(self) -> None:
        log = Log(self)
        self.client.stream().watch()
        stats, _ = self.agent.read_requests()
        self.agent.reply(stats.seq, {"event_handlers": {"user:deploy": "true"}, "runtime": 7})
        self.assertIn("-event-handler script for user:deploy", log.texts[-1])

    def test_a_request_ends_at_its_timeout_and_its_stream_later(self) -> None:
        request = self.client.stream().request(timeout=2)
        self.accept_stream()
        self.clock.advance(2)
        self.successResultOf(request)
        self.assert_stops_later()

    def test_stop_receive_data_ends_the_watch_and_its_stream_later(self) -> None:
        watch = self.watch(stop_receiving)
        self.send_event()
        self.successResultOf(watch)
        self.assert_stops_later()

    def test_an_exception_fails_the_watch_and_ends_its_stream_later(self) -> None:
        watch = self.watch(lambda _: 1 / 0)
        self.send_event()
        self.failureResultOf(watch, ZeroDivisionError)
        self.assert_stops_later()

    def test_a_cancelled_watch_receives_nothing_and_its_stream_ends_later(self) -> None:
        records: list[Response] = []
        watch = self.watch(records.append)
        watch.cancel()
        self.failureResultOf(watch, CancelledError)
        self.send_event()
        self.assertEqual(records, [])
        self.assert_stops_later()

    def test_stop_ends_the_watch_and_its_stream_later(self) -> None:
        watch = self.watch()
        stopping = self.client.stop(Stop=self.seq).request()
        self.assertNotIn(self.seq, self.stopped_seqs())
        (response,) = self.successResultOf(stopping)
        self.assertEqual(response.request.values, {"Stop": self.seq})
        self.successResultOf(watch)
        self.assert_stops_later()

    def test_a_stop_after_the_end_of_a_watch_does_not_hurry_its_stream(self) -> None:
        self.watch().addErrback(lambda _: None).cancel()
        self.client.stop(Stop=self.seq).request()
        self.assert_stops_later()

    def test_a_postponed_stop_also_ends_the_stream_at_the_next_agent(self) -> None:
        self.client, self.agent = self.connect_client(auto_reconnect=True)
        watch = self.watch()
        self.client.stop(Stop=self.seq).request()
        self.agent.lose()
        self.agent = self.hosts[1].accept_and_handshake()
        self.agent.reply(self.seq)
        self.assertEqual(self.stopped_seqs(), [self.seq])
        self.successResultOf(watch)

    def test_filters_that_only_a_client_sends_are_understood(self) -> None:
        for type in ("", "user:", "query:a*,user:deploy"):
            with case(type), warnings.catch_warnings():
                warnings.filterwarnings("ignore", ".*a filter has no wildcards")
                self.watch(type=type).addErrback(lambda _: None).cancel()
                self.assert_stops_later()

    def test_close_fails_everything_in_the_next_turn_and_closes_later(self) -> None:
        pending = [
            self.watch(),
            self.watch(type="query"),
            self.client.members().request(),
            self.client.leave().request(),
        ]
        self.seq = 1
        closed = self.client.close()
        self.assertFalse(any(request.called for request in pending))
        self.clock.advance(0)
        for request in pending:
            self.failureResultOf(request, Closed)
        self.assert_closes_later(closed)

    def test_a_chain_does_not_continue_while_close_waits(self) -> None:
        self.watch().addErrback(lambda _: None)
        chain = self.client.members().add_callback(lambda _: self.client.close()).leave().request()
        self.agent.reply(self.agent.expect_request("members").seq, {"Members": []})
        self.clock.advance(0)
        self.failureResultOf(chain, Closed)

    def test_close_waits_for_a_stream_that_has_ended_for_the_program(self) -> None:
        self.watch().addErrback(lambda _: None).cancel()
        self.assert_closes_later(self.client.close())

    def test_disconnect_with_wait_closes_later(self) -> None:
        self.client.disconnect(wait=True)
        watch = self.watch(stop_receiving)
        self.send_event()
        self.assert_closes_later(watch)

    def test_the_end_of_a_with_block_closes_later(self) -> None:
        async def use_client() -> None:
            async with self.client:
                self.watch(stop_receiving)

        block = Deferred.fromCoroutine(use_client())
        self.send_event()
        self.assert_closes_later(block)

    def test_a_cancelled_close_lets_the_next_one_close_immediately(self) -> None:
        self.watch().addErrback(lambda _: None)
        self.client.close().addErrback(lambda _: None).cancel()
        self.assertFalse(self.agent.closed_by_client)
        self.client.close()
        self.assertTrue(self.agent.closed_by_client)

    def test_disconnect_in_a_callback_closes_immediately_even_with_a_stop(self) -> None:
        def disconnect_and_stop(record: Any) -> None:
            self.client.disconnect()
            self.client.stop(Stop=record.seq)

        watch = self.watch(disconnect_and_stop)
        self.send_event()
        self.agent.finish_closing()
        self.failureResultOf(watch, Closed)
        self.client.close()  # discards the stop
        self.assertFalse(any(host.pending for host in self.hosts))

    def test_disconnect_leaves_no_timer_of_a_wait(self) -> None:
        self.watch().addErrback(lambda _: None).cancel()
        timers_of_wait = list(self.clock.getDelayedCalls())
        self.assertTrue(timers_of_wait)
        self.client.disconnect()
        self.assertFalse(any(timer.active() for timer in timers_of_wait))
        self.disconnect(self.client, self.agent)

    def test_the_shutdown_ends_although_trial_has_cancelled_the_timers_of_a_wait(self) -> None:
        self.watch().addErrback(lambda _: None).cancel()
        self.clock.end_test()
        shutdown = self.clock.begin_shutdown()
        self.clock.advance(10)
        self.successResultOf(shutdown)

    def test_the_shutdown_waits_and_a_slow_cleanup_can_still_stop_the_watch(self) -> None:
        watch = self.watch()
        shutdown = self.clock.begin_shutdown()
        self.assertNoResult(shutdown)
        self.assert_stops_later()
        self.successResultOf(shutdown)

        stopping = self.client.stop(Stop=self.seq).request()
        self.assertEqual(self.stopped_seqs(), [self.seq])
        self.successResultOf(stopping)
        self.successResultOf(watch)

    def test_a_client_that_has_lost_its_agent_is_freed(self) -> None:
        factory = weakref.ref(self.client.factory)
        watch = self.watch()
        self.agent.lose()
        self.failureResultOf(watch, ConnectionLost)
        del self.client, self.agent, self.hosts, watch
        gc.collect()
        self.assertIsNone(factory())


class NoOverlapTests(ScriptCase):
    scripts = ("member-join:",)

    def test_nothing_waits_even_after_our_own_event(self) -> None:
        watch = self.watch(stop_receiving, type="user")
        self.client.event(Name="deploy").request()
        self.agent.reply(self.agent.expect_request("event").seq)
        self.send_event()
        self.successResultOf(watch)
        self.assertEqual(self.stopped_seqs(), [self.seq])

    def test_close_does_not_wait_for_the_list_of_scripts(self) -> None:
        watch = self.client.stream().watch()
        self.client.close()
        self.agent.finish_closing()
        self.failureResultOf(watch, Closed)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_stream_that_was_stopped_before_the_list_of_scripts_does_not_count(self) -> None:
        self.client.stream().stop(Stop=1).watch().addErrback(lambda _: None)
        stats = self.agent.read_requests()[0]
        self.agent.reply(stats.seq, {"event_handlers": {"*:": "run.sh"}})
        self.client.close()
        self.assertTrue(self.agent.closed_by_client)


class MemoryReactorTests(ClientCase):
    clock_class = MemoryReactorClock

    def test_a_client_with_a_stream_closes_although_no_trigger_can_be_removed(self) -> None:
        client, agent = self.connect_client()
        watch = client.stream().watch()
        self.disconnect(client, agent)
        self.failureResultOf(watch, Closed)
