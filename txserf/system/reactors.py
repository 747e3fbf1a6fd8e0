"""The reactor of a program, and its clock."""

from __future__ import annotations

import asyncio
import sys
import time
from threading import Lock
from typing import Any

from twisted.internet.interfaces import IReactorCore, IReactorTime

# Weak keys would not help, because every reactor refers to its loop.
_loop_reactors: dict[asyncio.AbstractEventLoop, Any] = {}
_loop_reactors_lock = Lock()


def reactor_or_global(reactor: Any = None) -> Any:
    """
    Return *reactor*, else that of the running event loop, else the global one.

    Call this late, because it may install the global reactor.
    """
    if reactor is not None:
        return reactor
    loop = _running_loop()
    if loop is not None:
        # Any other reactor may run inside a loop, as with react() in Jupyter.
        installed: object = sys.modules.get("twisted.internet.reactor")
        uses_asyncio = installed is None or hasattr(installed, "_asyncioEventloop")
        if uses_asyncio or loop in _loop_reactors:
            return reactor_for_loop(loop)
    from twisted.internet import reactor as global_reactor

    return global_reactor


def reactor_for_loop(loop: asyncio.AbstractEventLoop) -> Any:
    """Return the reactor that runs on *loop*, and create it if there is none."""
    if loop not in _loop_reactors:
        from txserf.system.asyncio_reactor import choose_reactor  # late, because it loads OpenSSL

        with _loop_reactors_lock:
            for other in list(_loop_reactors):
                if other.is_closed():
                    del _loop_reactors[other]
            _loop_reactors[loop] = choose_reactor(loop)
    return _loop_reactors[loop]


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def time_source(reactor: object | None) -> IReactorTime:
    """Return *reactor* or the global one; TypeError if it has no clock."""
    return IReactorTime(reactor_or_global(reactor))


def use_steady_clock(reactor: Any) -> None:
    """
    Give a reactor a clock that starts at the date, but is never set back like the system clock.

    Only a process that txserf owns may do this.
    """
    offset = reactor.seconds() - time.monotonic()
    reactor.seconds = lambda: offset + time.monotonic()


def time_of_day(clock: Any, at: float | None = None) -> float:
    """
    Return a date, in seconds since 1970, for everything that txserf shows or sends.

    :param clock: a reactor, whose steady clock does not follow corrections of the system clock.
    :param at: a time of this clock; None for now.
    """
    now: float = clock.seconds()
    then = now if at is None else at
    return time.time() - now + then if IReactorCore.providedBy(clock) else then
