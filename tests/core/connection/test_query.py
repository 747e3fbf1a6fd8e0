"""A query of `SerfProtocol` gives you all its records, or fails."""

import gc
from typing import Any
from unittest import mock

from twisted.internet.defer import CancelledError, Deferred

from tests.core.connection.protocol_case import ProtocolCase
from tests.helpers.fakes import DONE, answer, body_of, header, reply
from tests.helpers.log import Log
from txserf import Closed, ConnectionLost, RequestTimeout, RpcError, StopReceiveData

FIRST, SECOND = answer("n1"), answer("n2")


class QueryTests(ProtocolCase):
    def setUp(self) -> None:
        super().setUp()
        self.protocol, self.agent = self.connect()
        self.running: Deferred[None] = Deferred()
        # It is busy with its first record until the test fires ``running``.
        self.slow_callback = mock.Mock(side_effect=[self.running, None, None])

    def accept(self, *records: dict[str, Any]) -> None:
        """Accept the query, and send its first records."""
        self.agent.send(header(1), *(reply(1, record) for record in records))

    def test_a_query_fires_with_its_records_after_done(self) -> None:
        query = self.protocol.query("load")
        self.accept(FIRST, SECOND)
        self.assertNoResult(query)
        self.agent.reply(1, DONE)
        self.assertEqual(self.successResultOf(query), [FIRST, SECOND, DONE])

    def test_a_query_waits_until_its_callback_has_received_done(self) -> None:
        query = self.protocol.query("load", on_record=self.slow_callback)
        self.accept(FIRST, DONE)
        self.assertNoResult(query)
        self.running.callback(None)
        self.assertEqual(self.successResultOf(query), [FIRST, DONE])

    def test_a_failing_callback_does_not_keep_a_record_from_the_result(self) -> None:
        query = self.protocol.query("load", on_record=lambda _: 1 / 0)
        self.accept(FIRST, DONE)
        self.assertEqual(self.successResultOf(query), [FIRST, DONE])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    def test_stop_receive_data_ends_a_query_with_the_records_so_far(self) -> None:
        query = self.protocol.query("load", on_record=self.slow_callback)
        self.accept(FIRST, SECOND)
        self.running.errback(StopReceiveData())
        self.assertEqual(self.successResultOf(query), [FIRST])
        self.agent.reply(1, DONE)
        self.slow_callback.assert_called_once()

    def test_cancelling_a_query_discards_its_waiting_records(self) -> None:
        query = self.protocol.query("load", on_record=self.slow_callback)
        self.accept(FIRST, DONE)
        query.cancel()
        self.running.callback(None)
        self.failureResultOf(query, CancelledError)
        self.slow_callback.assert_called_once()

    def test_a_refusal_fails_a_query(self) -> None:
        query = self.protocol.query("load")
        self.agent.reply(1, error="query exceeds limit of 1024 bytes")
        self.failureResultOf(query, RpcError)

    def test_a_loss_before_done_fails_a_query(self) -> None:
        query = self.protocol.query("load")
        self.accept(FIRST)
        self.agent.lose()
        self.failureResultOf(query, ConnectionLost)

    def test_a_loss_after_done_does_not_fail_a_query(self) -> None:
        query = self.protocol.query("load", on_record=self.slow_callback)
        self.accept(FIRST, DONE)
        self.agent.lose()
        self.running.callback(None)
        self.assertEqual(self.successResultOf(query), [FIRST, DONE])

    def test_a_failure_without_an_errback_is_logged_immediately(self) -> None:
        gc.disable()  # an idle program may not collect its garbage for hours
        self.addCleanup(gc.enable)
        self.protocol.query("load", timeout=2, on_record=self.slow_callback)
        self.accept(FIRST)
        self.agent.lose()
        self.assertEqual(len(self.flushLoggedErrors(ConnectionLost)), 1)

    def test_close_before_done_fails_a_query(self) -> None:
        query = self.protocol.query("load")
        self.accept(FIRST)
        self.protocol.close()
        self.agent.finish_closing()
        self.failureResultOf(query, Closed)

    def test_close_fails_a_query_whose_callback_has_not_received_all_records(self) -> None:
        query = self.protocol.query("load", on_record=self.slow_callback)
        self.accept(FIRST, DONE)
        log = Log(self)
        self.protocol.close()
        self.running.callback(None)
        self.failureResultOf(query, Closed)
        self.assertEqual(log.texts, [])

    def test_close_fails_a_query_whose_second_callback_has_not_received_done(self) -> None:
        query = self.protocol.query("load", on_record=[self.slow_callback, print])
        self.accept(DONE)
        self.protocol.close()
        self.failureResultOf(query, Closed)

    def test_close_discards_all_records_before_it_runs_an_errback(self) -> None:
        # Each errback lets the callback of the other query continue, as releasing a lock would.
        pauses: list[Deferred[None]] = [Deferred(), Deferred()]
        callbacks = [mock.Mock(return_value=pause) for pause in pauses]
        for seq, callback, other_pause in zip((1, 2), callbacks, reversed(pauses), strict=True):
            query = self.protocol.query("load", on_record=callback)
            query.addErrback(lambda _, pause: pause.callback(None), other_pause)
            self.agent.send(header(seq), reply(seq, FIRST), reply(seq, DONE))
        self.protocol.close()
        self.assertEqual([callback.call_count for callback in callbacks], [1, 1])
        self.assertEqual([pause.called for pause in pauses], [True, True])

    def test_close_fails_queries_in_the_order_of_their_calls(self) -> None:
        failed: list[int] = []
        for seq in range(1, 11):
            query = self.protocol.query("load", on_record=lambda _: self.running)
            query.addErrback(lambda _, seq: failed.append(seq), seq)
            self.agent.send(header(seq), reply(seq, FIRST), reply(seq, DONE))
        self.protocol.close()
        self.assertEqual(failed, list(range(1, 11)))

    def test_close_does_not_wait_for_a_callback_that_has_received_done(self) -> None:
        query = self.protocol.query("load", on_record=self.slow_callback)
        self.accept(DONE)
        self.protocol.close()
        self.assertEqual(self.successResultOf(query), [DONE])

    def test_the_timeout_is_the_time_for_answers(self) -> None:
        self.protocol.query("load", timeout=2)
        self.assertEqual(body_of(self.agent.expect_request("query"))["Timeout"], 2 * 10**9)

    def test_a_frozen_agent_fails_a_query_five_seconds_after_its_timeout(self) -> None:
        query = self.protocol.query("load", timeout=2)
        self.accept(FIRST)
        self.clock.advance(6.5)
        self.assertNoResult(query)
        self.clock.advance(0.5)
        self.failureResultOf(query, RequestTimeout)

    def test_a_timeout_discards_the_waiting_records(self) -> None:
        query = self.protocol.query("load", timeout=2, on_record=self.slow_callback)
        self.accept(FIRST, SECOND)
        self.clock.advance(7)
        self.running.callback(None)
        self.failureResultOf(query, RequestTimeout)
        self.slow_callback.assert_called_once()

    def test_a_slow_callback_does_not_cause_a_timeout(self) -> None:
        query = self.protocol.query("load", timeout=2, on_record=self.slow_callback)
        self.accept(FIRST, DONE)
        self.clock.advance(20)
        self.running.callback(None)
        self.assertEqual(self.successResultOf(query), [FIRST, DONE])
