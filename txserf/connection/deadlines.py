"""
Many deadlines that share one timer.

Creating and cancelling a reactor's timer takes about 3 us, which would be most of the cost of a call. Here, one timer
waits for the first deadline. The others are sorted only when it fires, because by then most of them are not needed.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any, Protocol, TypeAlias

from twisted.internet.interfaces import IDelayedCall, IReactorTime

# A heap with at most this many forgotten entries is not cleaned up.
_FEW = 128

# The time, a counter that orders equal times, and the `Due`, or None once it is forgotten. Lists are compared in C.
_Entry: TypeAlias = "list[Any]"
_AT, _ORDER, _WHAT = range(3)


class Due(Protocol):
    """
    Something with a deadline.

    :ivar deadline: the time of the deadline, by the reactor's clock; set by `Deadlines.add`.
    """

    deadline: float

    @property
    def expired(self) -> Callable[[], None]:
        """The function to call at the deadline."""


class Deadlines:
    """
    Calls `Due.expired` at every deadline, in the order of time.

    :param time: returns the clock. It is called when the first deadline is set.
    """

    def __init__(self, time: Callable[[], IReactorTime]) -> None:
        self._time = time
        self._seconds = self._first_seconds
        self._new: dict[
            Due, None
        ] = {}  # not sorted yet, because the timer fires before any of them is due
        self._sorted: dict[Due, _Entry] = {}  # the entries in the heap
        self._heap: list[_Entry] = []
        self._count = itertools.count().__next__
        self._timer: IDelayedCall | None = None
        self._timer_at = math.inf  # infinite if there is no timer

    def add(self, delay: float, due: Due) -> None:
        """Call ``due.expired`` after *delay* seconds. *due* must not be watched already."""
        due.deadline = at = self._seconds() + delay
        self._new[due] = None
        if at < self._timer_at:
            self._arm(at)

    def discard(self, due: Due) -> None:
        """Remove the deadline of *due*, if it has one."""
        try:
            del self._new[due]
        except KeyError:
            entry = self._sorted.pop(due, None)
            if entry is not None:
                entry[_WHAT] = None

    def close(self) -> None:
        """Stop the timer if no deadlines are left, so that the reactor is clean."""
        if not self._new and not self._sorted:
            self._heap.clear()
            if self._timer is not None:
                self._timer.cancel()
                self._timer, self._timer_at = None, math.inf

    def _first_seconds(self) -> float:
        self._seconds = self._time().seconds
        return self._seconds()

    def _sort(self) -> None:
        """Move the new deadlines into the heap."""
        new, self._new = self._new, {}
        for due in new:
            assert due not in self._sorted, "already watched"
            entry = self._sorted[due] = [due.deadline, self._count(), due]
            heappush(self._heap, entry)
        if len(self._heap) > 2 * len(self._sorted) + _FEW:
            self._heap = list(self._sorted.values())
            heapify(self._heap)

    def _arm(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = at
        self._timer = self._time().callLater(max(0.0, at - self._seconds()), self._due)

    def _due(self) -> None:
        self._timer, self._timer_at = None, math.inf
        now = self._seconds()
        self._sort()
        try:
            while self._heap and (self._heap[0][_AT] <= now or self._heap[0][_WHAT] is None):
                due = heappop(self._heap)[_WHAT]
                if due is not None:
                    del self._sorted[due]
                    due.expired()
        finally:
            if self._heap and self._heap[0][_AT] < self._timer_at:
                self._arm(self._heap[0][_AT])
