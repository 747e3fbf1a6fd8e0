"""
Hears SIGTERM while the main thread waits in C code, as in Qt, psycopg2 or SQLite.

Python cannot call a handler then. But it immediately writes the number of the signal to the
descriptor of ``signal.set_wakeup_fd()``, which a reactor in another thread can read.
"""

from __future__ import annotations

import io
import os
import re
import signal
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from twisted.internet.interfaces import IDelayedCall

# Seconds between two looks at the installed handler, and the main thread's time to react first.
_INTERVAL = 0.25


class SigtermListener:
    """
    A reader of a reactor, which calls *on_signal* for every SIGTERM that is meant for txserf.

    :param is_ours: returns whether txserf's handler is installed. That has to hold before and after
        the signal, because a handler of the program may put ours back when it runs.
    """

    def __init__(
        self, reactor: Any, is_ours: Callable[[], bool], on_signal: Callable[[], None]
    ) -> None:
        self._reactor = reactor
        self._is_ours = is_ours
        self._on_signal = on_signal
        self._is_listening = False
        self._was_ours = False
        self._timer: IDelayedCall | None = None

        # The pipe is never closed, because uvloop and trio restore the descriptor that they found.
        read_fd, self._write_fd = os.pipe()
        os.set_blocking(read_fd, False)
        os.set_blocking(self._write_fd, False)
        self._pipe = io.FileIO(read_fd, closefd=False)
        reactor.callFromThread(reactor.addReader, self)

    def start(self) -> None:
        """Take the wakeup descriptor if it is free. Call this in the main thread."""
        # trio.run() warns if the descriptor is taken, although it only borrows it. The filter is
        # for programs that import trio later. It is not enough, because test runners reset filters.
        if "trio" not in sys.modules and _replace_wakeup_fd(-1, self._write_fd):
            warnings.filterwarnings("ignore", "It looks like Trio's signal", RuntimeWarning)
            self._is_listening = self._was_ours = True
            self._reactor.callFromThread(self.doRead)

    def stop(self) -> None:
        """Give the wakeup descriptor back. Call this in the main thread."""
        if self._is_listening:
            self._is_listening = False
            _replace_wakeup_fd(self._write_fd, -1)

    def doRead(self) -> None:
        was_ours, self._was_ours = self._was_ours, self._is_ours()
        numbers = self._pipe.read(4096) or b""
        if signal.SIGTERM in numbers and was_ours and self._is_ours():
            self._reactor.callLater(_INTERVAL, self._report_unless_blocked)
        if self._is_listening and not (self._timer and self._timer.active()):
            self._timer = self._reactor.callLater(_INTERVAL, self.doRead)

    def _report_unless_blocked(self) -> None:
        # Do not look earlier: the kernel also blocks the signal while Python writes its number.
        if not _is_blocked():
            self._on_signal()

    def fileno(self) -> int:
        return self._pipe.fileno()

    def logPrefix(self) -> str:
        return "txserf"

    def connectionLost(self, reason: object) -> None:
        """Do nothing, because nobody closes the pipe."""


def _is_blocked() -> bool:
    """Return whether the main thread has put SIGTERM off with a signal mask. Only Linux tells."""
    with suppress(OSError):
        if match := re.search(rb"SigBlk:\s*(\w+)", Path("/proc/self/status").read_bytes()):
            return bool(int(match[1], 16) & 1 << (signal.SIGTERM - 1))
    return False


def _replace_wakeup_fd(old: int, new: int) -> bool:
    """Return whether the descriptor was *old*. If not, keep it; Python cannot just read it."""
    found = signal.set_wakeup_fd(new, warn_on_full_buffer=False)
    if found != old:
        with suppress(OSError, ValueError):  # its owner has closed it
            signal.set_wakeup_fd(found, warn_on_full_buffer=False)
    return found == old
