"""
A reactor that runs beside the global one.

This is the only module of `txserf.blocking` that uses private names of Twisted:
``_registerAsIOThread``, ``_poller`` and ``waker.o``.
"""

import os
import select
import sys
import threading
from contextlib import suppress
from importlib import import_module
from typing import Any

from twisted.internet.posixbase import PosixReactorBase

from txserf._support.clocks import use_steady_clock

if sys.platform != "win32":
    import posix

# In seconds. poll() refuses a timeout of more than 24 days.
_MAX_POLL_TIMEOUT = 3600.0


class PrivateReactor(PosixReactorBase):
    """A reactor that is never installed, and that a forked child can abandon."""

    _registerAsIOThread = False  # isInIOThread() belongs to the global reactor
    _abandoned = False

    def installWaker(self) -> None:
        if hasattr(select, "poll"):
            # gevent may have patched poll() since Twisted imported it, as in gunicorn --preload.
            self._poller = select.poll()
        super().installWaker()

    if sys.platform != "win32":

        def wakeUp(self) -> None:
            # Twisted uses os.write(), which eventlet refuses to run in two threads at a time.
            waker: Any = self.waker
            with suppress(BlockingIOError):  # the pipe is full, so the reactor wakes up anyway
                posix.write(waker.o, b"x")

    def timeout(self) -> float:
        delay = super().timeout()
        if delay is None:
            return _MAX_POLL_TIMEOUT
        return min(delay, _MAX_POLL_TIMEOUT)

    def runUntilCurrent(self) -> None:
        if self._abandoned:
            # Under gevent, this thread is a greenlet and survives the fork. If it ended, the
            # threading module would raise KeyError, because it has forgotten the thread.
            threading.Event().wait()
        super().runUntilCurrent()

    def abandon(self) -> None:
        """In a forked child, release the parent's connections without shutting them down."""
        self._abandoned = True
        with open(os.devnull, "rb") as null:
            selectables: set[Any] = {*self.getReaders(), *self.getWriters()}
            for selectable in selectables:
                self.removeReader(selectable)
                self.removeWriter(selectable)
                # Do not close the descriptor, because its Python object still owns the number.
                with suppress(OSError):  # the parent was just closing the descriptor
                    os.dup2(null.fileno(), selectable.fileno(), inheritable=False)


def create_reactor() -> PrivateReactor:
    """Return a new reactor. Its base class is chosen late, because eventlet removes poll()."""
    base: type[PosixReactorBase]
    if hasattr(select, "poll"):
        # Unlike epoll and kqueue, poll has no state in the kernel that a forked child would share.
        base = import_module("twisted.internet.pollreactor").PollReactor
    else:
        base = import_module("twisted.internet.selectreactor").SelectReactor

    reactor: PrivateReactor = type("PrivateReactor", (PrivateReactor, base), {})()
    use_steady_clock(reactor)
    return reactor
