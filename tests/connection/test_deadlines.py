"""Deadlines: any number of them share one timer of the reactor."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from txserf.connection.deadlines import Deadlines


class Expiring:
    """Something whose deadline calls a function."""

    deadline = math.inf

    def __init__(self, expired: Callable[[], object]) -> None:
        self.expired: Any = expired


class DeadlinesTests(SynchronousTestCase):
    """
    A test with deadlines whose functions record their calls.

    :ivar called: the letters of the functions that were called, in order.
    """

    def setUp(self) -> None:
        self.clock = Clock()
        self.deadlines = Deadlines(lambda: self.clock)
        self.called = ""

    def add(self, delay: float, what: str | Callable[[], object]) -> Expiring:
        """Watch a letter, which is noted when it is due, or a function."""

        def note() -> None:
            self.called += str(what)

        due = Expiring(note if isinstance(what, str) else what)
        self.deadlines.add(delay, due)
        return due

    def timers(self) -> list[float]:
        """Return the times of the reactor's timers."""
        return [timer.getTime() for timer in self.clock.getDelayedCalls()]

    def test_what_was_cancelled_is_let_go_of_though_its_time_is_far(self) -> None:
        """Most deadlines are cancelled: an answered call must not stay in memory until its timeout."""
        for _ in range(1000):
            far = self.add(1e6, "x")
            self.add(0.0, "")
            self.clock.advance(0)  # with which the far one is sorted, too
            self.deadlines.discard(far)
        self.assertLess(len(self.deadlines._heap), 200)

    def test_one_may_add_and_cancel_others_and_is_not_interrupted_by_them(self) -> None:
        def call() -> None:
            self.called += "("
            self.add(0.0, "b")
            self.deadlines.discard(later)
            self.deadlines.close()
            self.called += ")"

        self.add(1.0, call)
        later = self.add(1.0, "x")
        self.add(1.0, "a")
        self.clock.advance(1.0)
        self.clock.advance(0)
        self.assertEqual((self.called, self.timers()), ("()ab", []))

    def test_one_that_raises_holds_up_none_of_the_later_ones(self) -> None:
        self.add(1.0, lambda: 1 / 0)
        self.add(2.0, "b")
        self.assertRaises(ZeroDivisionError, self.clock.advance, 1.0)
        self.clock.advance(1.0)
        self.assertEqual(self.called, "b")


#: Steps: add a deadline after some seconds, cancel one, or let time pass.
_STEPS = st.lists(
    st.tuples(st.just("add"), st.floats(0.0, 20.0) | st.just(math.inf))
    | st.tuples(st.just("cancel"), st.integers(0, 200))
    | st.tuples(st.just("wait"), st.floats(0.0, 10.0))
    | st.tuples(st.just("close"), st.none()),
    max_size=60,
)


class PropertyTests(SynchronousTestCase):
    @given(steps=_STEPS)
    @settings(deadline=None)
    def test_whatever_is_added_and_cancelled_each_comes_when_due_or_not_at_all(
        self, steps: list[tuple[str, Any]]
    ) -> None:
        clock = Clock()
        deadlines = Deadlines(lambda: clock)
        added: list[Any] = []
        due: dict[
            int, float
        ] = {}  # a simple model: the deadlines that were neither called nor cancelled
        called: list[int] = []
        expected: list[int] = []
        for what, value in steps:
            if what == "add":
                number = len(added)
                due[number] = clock.seconds() + value
                added.append(Expiring(lambda number=number: called.append(number)))  # type: ignore[misc]  # bound now
                deadlines.add(value, added[-1])
            elif what == "cancel" and added:
                deadlines.discard(added[value % len(added)])
                due.pop(value % len(added), None)
            elif what == "wait":
                clock.advance(value)
                over = sorted((at, number) for number, at in due.items() if at <= clock.seconds())
                expected += [number for _, number in over]
                for _, number in over:
                    del due[number]
            elif what == "close":
                deadlines.close()
            self.assertEqual(called, expected)
            self.assertLessEqual(len(clock.getDelayedCalls()), 1)
