"""
End the process although a thread is still running.

A thread cannot be cancelled, and many parts of a program wait for theirs without a limit: the
reactor, thread pools, executors, and finally Python itself. Only ``Thread.join`` is common to all
but the last, so it gets a limit while the process is stopping. Everything after such a wait, like
the removal of the pid file, then happens as usual.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import NoReturn

# Seconds for all waits together. With the rest of the exit, that is less than two.
_JOIN_TIMEOUT = 1.5

# Seconds in which idle threads can still end after a busy one has used up that time.
_IDLE_TIMEOUT = 0.1

_unlimited_join = threading.Thread.join

# Python calls these before it waits for the threads. They tell idle workers of executors to end.
_exit_hooks: list[Callable[[], object]] = threading._threading_atexits  # type: ignore[attr-defined]

_is_limited = False
_time_left = _JOIN_TIMEOUT
_awaited: set[threading.Thread] = set()  # also daemons, if somebody has waited for their end
_abandoned: set[threading.Thread] = set()
_exit_codes: dict[int, int] = {}  # by process ID, because a forked child inherits the hooks


def replace_join() -> None:
    """Prepare `limit_joins`, before an application can register ``thread.join`` for its exit."""
    threading.Thread.join = _join  # type: ignore[method-assign]


def limit_joins(is_limited: bool = True) -> None:
    """From now on, let the main thread wait only briefly for other threads, or as usual again."""
    global _is_limited
    replace_join()
    _is_limited = is_limited


def _join(self: threading.Thread, timeout: float | None = None) -> None:
    global _time_left
    if not _is_limited or threading.current_thread() is not threading.main_thread():
        _unlimited_join(self, timeout)
        return

    if timeout is None or timeout > _time_left:
        timeout = _time_left
        _awaited.add(self)
    started_at = time.monotonic()
    _unlimited_join(self, timeout)
    _time_left = max(0.0, _time_left - (time.monotonic() - started_at))


def abandon_threads(warn: Callable[[str], object]) -> None:
    """Wait briefly for the threads that are not daemons, and report those that continue."""
    global _time_left
    limit_joins()
    _time_left = max(_time_left, _IDLE_TIMEOUT)

    while _exit_hooks:
        hook = _exit_hooks.pop()
        if hook is not _exit_if_threads_remain:
            hook()
    for thread in threading.enumerate():
        if not thread.daemon and thread.is_alive() and thread is not threading.main_thread():
            thread.join()

    for thread in list(_awaited - _abandoned):
        if thread.is_alive():
            _abandoned.add(thread)
            warn(f"abandoned the thread {thread.name!r}, because it did not end in time")


def exit_despite_threads(exit_code: int) -> None:
    """If threads remain when Python exits, end the process with this code. The last call counts."""
    _exit_codes[os.getpid()] = exit_code
    _exit_hooks.append(_exit_if_threads_remain)  # the last one runs first


def _exit_if_threads_remain() -> None:
    if os.getpid() not in _exit_codes:
        return
    abandon_threads(lambda message: print(f"txserf: {message}", file=sys.__stderr__))
    if _abandoned:
        exit_now(_exit_codes[os.getpid()])


def exit_now(exit_code: int) -> NoReturn:
    """End the process after its ``atexit`` functions, without waiting for threads."""
    atexit._run_exitfuncs()  # os._exit() would skip the cleanup of others
    for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
        if stream is not None:
            with contextlib.suppress(OSError, ValueError):  # the stream may be closed
                stream.flush()
    os._exit(exit_code)
