"""End the process with the right exit code, and immediately after a second signal."""

from __future__ import annotations

import atexit
import contextlib
import os
import signal
import sys
from collections.abc import Callable
from types import FrameType
from typing import NoReturn

from twisted.application.service import Service
from twisted.internet.error import ReactorNotRunning

from txserf._app.service.watchdog import ThreadWatchdog
from txserf._support import output
from txserf._support.log import Logger
from txserf._support.processes import kill_all
from txserf._support.reactors import IReactor, ReactorLike, reactor_or_global

_log = Logger(namespace="txserf.service")

_SIGNALS = (signal.SIGINT, signal.SIGTERM)

# Seconds in which a repeated signal is ignored. Programs such as timeout(1) send it twice.
_DEBOUNCE_INTERVAL = 0.5


def exit_with_failure(reactor: IReactor) -> None:
    """Stop the reactor, and exit with 1, although ``twistd`` and ``twist`` always exit with 0."""
    # The function that is registered last runs first, so that no other one runs twice.
    reactor.addSystemEventTrigger("after", "shutdown", atexit.register, _replace_exit_code)
    with contextlib.suppress(ReactorNotRunning):  # it is already stopping
        reactor.stop()


def _replace_exit_code() -> None:
    atexit.unregister(_replace_exit_code)
    atexit._run_exitfuncs()  # os._exit() would skip the cleanup of others
    for stream in (sys.__stdout__, sys.__stderr__):
        if stream is not None:
            with contextlib.suppress(OSError, ValueError):  # the stream may be closed
                stream.flush()
    os._exit(1)


class ForcedExitService(Service):
    """
    A service that ends the process immediately on a second SIGTERM or SIGINT.

    On the first signal, the reactor stops the services. Another signal kills the process, even if a
    function blocks the reactor. The signal handlers stay until the process has ended.

    :param watchdog: sends the first signal again if it ends the process.
    :param reactor: the reactor, or None for the global one.
    :param exit: ends the process. Its argument is the signal.
    """

    def __init__(
        self,
        watchdog: ThreadWatchdog,
        reactor: ReactorLike | None = None,
        exit: Callable[[int], object] | None = None,
    ) -> None:
        self._watchdog = watchdog
        self._reactor = reactor_or_global(reactor)
        self._exit_process = exit or _exit_by_signal
        self._previous_handlers: dict[int, Callable[[int, FrameType | None], object]] = {}
        self._last_signal: int | None = None
        self._last_signal_at = 0.0

    def startService(self) -> None:
        """Install the signal handlers as soon as the reactor runs."""
        super().startService()
        self._reactor.callWhenRunning(self._install)

    def _install(self) -> None:
        if not self.running:
            return
        for signum in _SIGNALS:
            handler = signal.getsignal(signum)
            if callable(handler):  # otherwise the signal is ignored or already kills the process
                self._previous_handlers[signum] = handler
                signal.signal(signum, self._signal_received)

    def _signal_received(self, signum: int, frame: FrameType | None) -> None:
        if self._watchdog.has_expired:
            self._exit_process(signum)
            return

        now = self._reactor.seconds()
        if signum == self._last_signal and now < self._last_signal_at + _DEBOUNCE_INTERVAL:
            return

        is_first_signal = self._last_signal is None
        self._last_signal = signum
        self._last_signal_at = now

        is_running = self.parent is not None and self.parent.running
        if is_first_signal and is_running:
            self._watchdog.exit_code = -signum
            self._watchdog.stop_began()  # a handler may be blocking the reactor
            self._previous_handlers[signum](signum, frame)
        else:
            self._force_exit(signum)

    def _force_exit(self, signum: int) -> None:
        # A third signal kills the process without any cleanup.
        for handled_signal in self._previous_handlers:
            signal.signal(handled_signal, signal.SIG_DFL)

        _log.warn(
            "received {signal} while stopping; exiting immediately",
            signal=signal.Signals(signum).name,
        )
        try:
            kill_all()
        finally:
            self._exit_process(signum)


def _exit_by_signal(signum: int) -> NoReturn:
    """Write the remaining output, and let the signal kill the process."""
    output.flush_all()
    signal.signal(signum, signal.SIG_DFL)
    os.kill(os.getpid(), signum)
    # This is needed in containers, because process 1 ignores signals without a handler.
    os._exit(128 + signum)
