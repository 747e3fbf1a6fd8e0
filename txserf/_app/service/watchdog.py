"""
End the process although a thread is still running.

A thread cannot be cancelled, and the reactor, thread pools, executors and Python itself all wait
for their threads without a limit. So while the service stops, a daemon thread watches these waits.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import time
import traceback
from collections.abc import Collection

from twisted.python.threadpool import ThreadPool

from txserf._support import output
from txserf._support.log import Logger
from txserf._support.processes import kill_all
from txserf._support.text import short_list

_log = Logger(namespace="txserf.service")

# Seconds of uninterrupted waiting. With the rest of the exit, that is less than two.
_TIMEOUT = 1.5
_CHECK_INTERVAL = 0.1

# The functions of ``threading`` that wait for threads.
_JOIN = "join"
_PYTHON_EXIT = "_shutdown"


class ThreadWatchdog:
    """
    Ends a stopping process that waits too long for threads. The rest of its cleanup is skipped.

    Its public methods are in the order in which a stop calls them.

    :ivar pid_file: the absolute path of the pid file of ``twistd``, or an empty string.
    :ivar drain_timeout: seconds in which handlers may still wait for their threads.
    :ivar exit_code: the exit code that the process would have. Negative for a signal.
    :ivar has_expired: whether the watchdog is ending the process.
    """

    def __init__(self) -> None:
        self.pid_file = ""
        self.drain_timeout = 0.0
        self.exit_code = 0
        self.has_expired = False
        self._waits = [_JOIN, _PYTHON_EXIT]
        self._pool: ThreadPool | None = None
        self._counts_from = 0.0
        self._log_is_open = True
        self._thread = threading.Thread(target=self._watch, daemon=True)

    def stop_began(self) -> None:
        """Begin to watch, but count nothing until the drain timeout."""
        self._counts_from = time.monotonic() + self.drain_timeout
        self._start()

    def service_stopped(self, pool: ThreadPool | None) -> None:
        """Count from now on, also work in *pool*, because a shutdown trigger may await it."""
        self._counts_from = 0.0
        self._pool = pool

    def wait_for_threads(self) -> None:
        """Wait as Python does at exit. By then, the log is closed or a signal has ended us."""
        threading._shutdown()  # type: ignore[attr-defined]  # it also ends idle executors
        self._log_is_open = False

    def start_failed(self, exit_code: int) -> None:
        """Watch the exit after a failed start, because ``--app`` may have started threads."""
        self.exit_code = exit_code
        self.pid_file = ""  # it may belong to another process
        self._waits = [_PYTHON_EXIT]  # the caller may still catch the error
        self._log_is_open = False
        if _thread_names():
            self._start()

    def _start(self) -> None:
        if not self._thread.is_alive():
            self._thread.start()

    def _watch(self) -> None:
        waited = 0.0
        while waited < _TIMEOUT:
            time.sleep(_CHECK_INTERVAL)
            waited = waited + _CHECK_INTERVAL if self._is_waiting() else 0.0

        self.has_expired = True
        names = short_list(_thread_names()) or "a daemon thread"
        message = "abandoned threads that did not end in time: {names}"
        if self._log_is_open:
            _log.warn(message, names=names)
        else:
            output.BackgroundWriter(sys.__stderr__).write(
                f"txserf: {message.format(names=names)}\n"
            )
        self._exit()

    def _is_waiting(self) -> bool:
        if time.monotonic() < self._counts_from:
            return False
        if self._pool is not None and self._pool.working:
            return True
        return _main_thread_is_in(self._waits)

    def _exit(self) -> None:
        kill_all()
        with contextlib.suppress(OSError):  # there is no pid file, or twistd has removed it
            os.unlink(self.pid_file)
        output.flush_all()

        if self.exit_code >= 0:
            os._exit(self.exit_code)
        # Only the main thread can restore the default action; see `ForcedExitService`.
        os.kill(os.getpid(), -self.exit_code)
        time.sleep(2 * _CHECK_INTERVAL)
        os._exit(128 - self.exit_code)


def _main_thread_is_in(functions: Collection[str]) -> bool:
    top = sys._current_frames().get(threading.main_thread().ident or 0)
    return top is not None and any(
        frame.f_globals is vars(threading) and frame.f_code.co_name in functions
        for frame, _ in traceback.walk_stack(top)
    )


def _thread_names() -> list[str]:
    others = [thread for thread in threading.enumerate() if thread is not threading.main_thread()]
    return [thread.name for thread in others if not thread.daemon]
