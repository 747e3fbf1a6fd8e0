"""The tools of this folder: faults really happen, and violations are really found."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

import txserf
from tests.helpers.faults import Direction, Fault, FaultKind, Pipe
from tests.helpers.loop_cases import case
from tests.integration.faults.checker import SLACK, Checker
from tests.integration.faults.invariants import delivery_violations
from tests.integration.faults.recorders import TrafficLog, pack_all
from tests.integration.faults.workloads import GAP


class Receiver:
    """A transport that records its data, and how it was closed."""

    def __init__(self) -> None:
        self.data = b""
        self.ends: list[str] = []

    def write(self, data: bytes) -> None:
        self.data += data

    def loseConnection(self) -> None:
        self.ends.append("end")

    def loseWriteConnection(self) -> None:
        self.ends.append("half")


@pytest.mark.parametrize(
    ("kind", "expected_ends", "expected_resets"),
    [
        (FaultKind.CUT, [], [False]),
        (FaultKind.RESET, [], [True]),
        (FaultKind.HALF_CLOSE, ["half"], []),
        (FaultKind.SILENCE, [], []),
    ],
)
def test_a_fault_happens_at_its_offset(
    kind: FaultKind, expected_ends: list[str], expected_resets: list[bool]
) -> None:
    receiver = Receiver()
    resets: list[bool] = []
    pipe = Pipe(Clock(), [Fault(kind, Direction.UP, after=4)], receiver, resets.append)
    pipe.start()
    pipe.write(b"012")
    pipe.write(b"3456789")

    assert receiver.data == b"0123"
    assert receiver.ends == expected_ends
    assert resets == expected_resets


class CheckerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.checker = Checker(self.clock, ("S3CRET",))
        self.addCleanup(self.checker.stop)

    def assertViolation(self, part: str) -> None:
        self.assertIn(part, "\n".join(self.checker.violations))

    def test_a_missing_or_late_result_is_a_violation(self) -> None:
        result: Deferred[None] = Deferred()
        self.checker.watch("it", result, timeout=1.0)
        self.checker.check_timed_operations_fired()
        self.assertViolation("it never fired")
        self.clock.advance(1.1 + SLACK)
        result.callback(None)
        self.assertViolation("too late")

    def test_only_serf_errors_without_a_key_are_allowed(self) -> None:
        for error, violation in (
            (txserf.ConnectionLost("gone"), ""),
            (KeyError("x"), "unexpected error"),
            (txserf.SerfError("S3CRET"), "a key in the error of it"),
        ):
            failed: Deferred[None] = Deferred()
            self.checker.watch("it", failed, timeout=1.0)
            failed.errback(error)
            with case(error):
                self.assertEqual(bool(self.checker.violations), bool(violation))
                self.assertViolation(violation)


class TrafficLogTests(SynchronousTestCase):
    def test_a_repeated_change_is_found_across_connections(self) -> None:
        traffic = TrafficLog()
        event = pack_all({"Command": "event", "Seq": 1}, {"Name": "x", "Payload": b""})
        first = traffic.reader(Direction.UP)
        second = traffic.reader(Direction.UP)
        first(event[:20])
        first(event[20:] + pack_all({"Command": "members", "Seq": 2}) * 2)
        self.assertEqual(traffic.sent_twice, [])
        second(event)
        self.assertEqual(traffic.sent_twice, [("event", "'x'")])


class InvariantTests(SynchronousTestCase):
    def test_each_event_is_delivered_once_and_in_order_except_in_gaps(self) -> None:
        """The agent had the events a to f, and the stream was active from b on. _ is a gap."""
        recorded = list("abcdef")
        for delivered, violation in (
            ("abcdef", ""),
            ("bcd", ""),
            ("b_ef", ""),
            ("_f", ""),
            ("bd", "missed ['c'] without a gap before d"),
            ("c", "missed ['b'] without a gap before c"),
            ("bcc", "delivered c twice"),
            ("bd_c", "delivered c twice"),
            ("bx", "never had"),
        ):
            names = [letter.replace("_", GAP) for letter in delivered]
            found = "\n".join(delivery_violations(names, recorded, marker="b"))
            self.assertIn(violation, found, delivered)
            self.assertEqual(bool(found), bool(violation), delivered)
