"""A clock that is never set back, and the time of day that goes with it."""

import sys
import time

from twisted.internet.interfaces import IReactorCore, IReactorTime


def use_steady_clock(reactor: IReactorTime) -> None:
    """
    Give a reactor a clock that starts at the date, but is never set back like the system clock.

    Do this only for a reactor that txserf owns.
    """
    offset = reactor.seconds() - _monotonic()
    reactor.seconds = lambda: offset + _monotonic()  # type: ignore[method-assign]


def _monotonic() -> float:
    """Return the time of a clock that freezegun does not stop, unlike time.monotonic()."""
    if sys.platform == "win32":
        return time.monotonic()
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def time_of_day(clock: IReactorTime, at: float | None = None) -> float:
    """
    Return a date, in seconds since 1970, for everything that txserf shows or sends.

    :param clock: a reactor, whose steady clock does not follow corrections of the system clock.
    :param at: a time of this clock; None for now.
    """
    now = clock.seconds()
    if at is None:
        at = now

    if IReactorCore.providedBy(clock):
        return time.time() - now + at
    return at
