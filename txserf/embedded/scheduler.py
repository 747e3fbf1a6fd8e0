"""
Delayed calls for a whole cluster, with a single timer in the reactor.

Calls for the same time are made in the order in which they were scheduled, so that two runs under a `Clock` are the
same. While nobody is connected, the reactor has no timer. The calls that became due in the meantime are made before the
next use of the cluster, each at its own simulated time.
"""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable
from heapq import heappop, heappush

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python import runtime

from txserf.log import Logger
from txserf.system.reactors import time_source

_log = Logger(namespace="txserf.embedded")


class Entry:
    """A scheduled call. See `Scheduler.later`."""

    __slots__ = ("call",)

    def __init__(self, call: Callable[[], object]) -> None:
        self.call: Callable[[], object] | None = call

    def cancel(self) -> None:
        """Cancel the call, if it was not made yet."""
        self.call = None


class Scheduler:
    """
    Schedules calls, and makes them in order.

    :param reactor: the source of time. None: the global reactor.
    """

    def __init__(self, reactor: object | None) -> None:
        self._reactor = reactor
        self._clock: IReactorTime | None = None
        if reactor is not None:
            self._clock = time_source(reactor)
        self._heap: list[tuple[float, int, Entry]] = []
        self._orders = itertools.count()
        self._observers = 0
        self._now: float | None = None  # the time of the entry whose call is being made
        self._timer: IDelayedCall | None = None

    @property
    def clock(self) -> IReactorTime:
        """The reactor, as a clock. Without observers, the cluster can move to another event loop."""
        if self._clock is None or not self._observers:
            self._clock = time_source(self._reactor)
        return self._clock

    def seconds(self) -> float:
        """Return the current time. During a scheduled call, this is the time of that call."""
        return self._reactor_seconds() if self._now is None else self._now

    def _reactor_seconds(self) -> float:
        if self._clock is None and "twisted.internet.reactor" not in sys.modules:
            return (
                runtime.seconds()
            )  # like every reactor; which one it will be is not known before the first connection
        return self.clock.seconds()

    def later(self, delay: float, call: Callable[[], object]) -> Entry:
        """Call a function after *delay* seconds. The returned entry can cancel it."""
        entry = Entry(call)
        heappush(self._heap, (self.seconds() + max(0.0, delay), next(self._orders), entry))
        self._arm()
        return entry

    def sleep(self, delay: float) -> Deferred[None]:
        """Return a Deferred that fires after *delay* seconds."""
        waiting: Deferred[None] = Deferred()
        self.later(delay, lambda: waiting.callback(None))
        return waiting

    def observed(self) -> None:
        """Add an observer, such as a connection, so that calls are made on time."""
        self._clock = self.clock  # it stays the same from now on
        self._observers += 1
        self._arm()

    def unobserved(self) -> None:
        """Remove an observer. Without observers, the reactor has no timer."""
        self._observers -= 1
        if not self._observers and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def catch_up(self) -> None:
        """Make all calls that are due."""
        if self._now is not None:
            return  # a scheduled call has called this, so the loop below is already running
        try:
            while self._heap and self._heap[0][0] <= self._reactor_seconds():
                self._now, _, entry = heappop(self._heap)
                if entry.call is None:
                    continue
                try:
                    entry.call()
                except Exception:
                    _log.failure("a step of the embedded cluster failed")
        finally:
            self._now = None

    def _arm(self) -> None:
        if not self._observers or self._now is not None or not self._heap:
            return
        at = self._heap[0][0]
        if self._timer is not None:
            if self._timer.getTime() <= at:
                return
            self._timer.cancel()
        self._timer = self.clock.callLater(max(0.0, at - self.clock.seconds()), self._due)

    def _due(self) -> None:
        self._timer = None
        try:
            self.catch_up()
        finally:  # the cluster continues even after a KeyboardInterrupt
            self._arm()
