"""The faults are those that they say, and the witness sees what it is there for."""

from __future__ import annotations

from unittest import mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

import txserf
from tests.faults.checker import SLACK, Witness
from tests.faults.faults import Direction, Fault, Kind, Pipe
from tests.faults.invariants import check_delivered
from tests.faults.recorders import Ledger, Listener, packed
from tests.faults.workloads import GAP


class Receiver:
    """Keeps what comes."""

    def __init__(self) -> None:
        self.data = b""
        self.ends: list[str] = []

    def write(self, data: bytes) -> None:
        self.data += data

    def loseConnection(self) -> None:
        self.ends.append("end")

    def loseWriteConnection(self) -> None:
        self.ends.append("half")

    def abortConnection(self) -> None:
        self.ends.append("reset")


class CourseTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.receiver = Clock(), Receiver()
        self.ended: list[bool] = []

    def course(self, *faults: Fault) -> Pipe:
        course = Pipe(self.clock, list(faults), self.receiver, self.ended.append)
        course.start()
        return course

    def test_a_fault_after_the_fourth_byte(self) -> None:
        """Ten bytes come in two pieces. These are received, with these ends."""
        for kind, amount, received, ends, ended in (
            (Kind.CUT, 1, b"0123", [], [False]),
            (Kind.RESET, 1, b"0123", [], [True]),
            (Kind.HALF_CLOSE, 1, b"0123", ["half"], []),
            (Kind.SILENCE, 1, b"0123", [], []),
        ):
            self.setUp()
            course = self.course(Fault(kind, Direction.UP, 4, amount))
            course.take(b"012")
            course.take(b"3456789")
            self.assertEqual(
                (self.receiver.data, self.receiver.ends, self.ended), (received, ends, ended), kind
            )


class WitnessTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.witness = Witness(self.clock, ("S3CRET",))
        self.addCleanup(self.witness.leave)

    def assertAccused(self, part: str) -> None:
        self.assertIn(part, "\n".join(self.witness.violations))

    def test_a_deferred_that_never_fires_or_fires_late_is_accused(self) -> None:
        result: Deferred[None] = Deferred()
        self.witness.watch("it", result, 1.0)
        self.witness.check_fired(all_of_them=False)
        self.assertAccused("it never fired")
        self.clock.advance(1.1 + SLACK)
        result.callback(None)
        self.assertAccused("too late")

    def test_only_our_errors_without_a_key_are_allowed(self) -> None:
        for error, accused in (
            (txserf.ConnectionLost("gone"), ""),
            (KeyError("x"), "not ours"),
            (txserf.SerfError("S3CRET"), "a key in the error of it"),
        ):
            failed: Deferred[None] = Deferred()
            self.witness.watch("it", failed, 1.0)
            failed.errback(error)
            self.assertEqual(bool(self.witness.violations), bool(accused))
            self.assertAccused(accused)


class LedgerTests(SynchronousTestCase):
    def test_a_change_that_is_sent_twice_is_found_on_any_connections(self) -> None:
        ledger = Ledger()
        event = packed({"Command": "event", "Seq": 1}, {"Name": "x", "Payload": b""})
        first, second = ledger.reader(Direction.UP), ledger.reader(Direction.UP)
        first(event[:20])
        first(event[20:] + packed({"Command": "members", "Seq": 2}) * 2)
        self.assertEqual(ledger.sent_twice, [])
        second(event)
        self.assertEqual(ledger.sent_twice, [("event", "'x'")])


class PromisesTests(SynchronousTestCase):
    def test_each_event_is_delivered_once_and_in_order_except_in_gaps(self) -> None:
        """The agent had the events a to f, and the stream was open from b on."""
        program, listener = mock.Mock(), Listener(None)
        listener.names = list("abcdef")
        for delivered, wrong in (
            ("abcdef", ""),
            ("bcd", ""),
            ("b ef", ""),
            (" f", ""),
            ("bd", "missed ['c'] without a gap before d"),
            ("c", "missed ['b'] without a gap before c"),
            ("bcc", "delivered c twice"),
            ("bd c", "delivered c twice"),
            ("bx", "never had"),
        ):
            program.delivered = [GAP if name == " " else name for name in delivered]
            found = "\n".join(check_delivered(program, listener, "b"))
            self.assertEqual((wrong in found, bool(found)), (True, bool(wrong)), delivered)
