"""Start and stop the parts of the service, in somebody's application or in a process of its own."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.logger import ILogObserver

from txserf._app.config.settings import ConfigError
from txserf._app.service.signals import exit_with_failure
from txserf._app.service.watchdog import ThreadWatchdog
from txserf._support import output
from txserf._support.log import Logger
from txserf._support.reactors import reactor_or_global, use_steady_clock
from txserf._support.reasons import reason_text
from txserf.errors import SerfError

_log = Logger(namespace="txserf.service")


class SequentialMultiService(MultiService):
    """Services that start in order or not at all, and stop one after the other in reverse order."""

    def __init__(self) -> None:
        super().__init__()
        self._has_opened_ports = False
        self._error: BaseException | None = None

    def privilegedStartService(self) -> None:
        """Open the ports, or raise the reason why that is not possible."""
        self._has_opened_ports = True
        for child in self:
            self._start(child.privilegedStartService)

    def startService(self) -> None:
        """Start all children. If one fails, stop the others and raise its error."""
        if not self._has_opened_ports:  # twist leaves this step out
            self.privilegedStartService()
        for child in self:
            self._start(child.startService)
        Service.startService(self)

    def _start(self, step: Callable[[], object]) -> None:
        self._error = None
        try:
            step()
            if self._error is not None:
                raise self._error
        except Exception:
            self.stopService()
            raise

    def fail(self, reason: BaseException) -> None:
        """Report that a child cannot work. During the start, this fails the start."""
        self._error = reason

    def stopService(self) -> Deferred[None]:
        """Stop every child after the ones that were added later."""
        Service.stopService(self)
        self._has_opened_ports = False
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        for child in reversed(list(self)):
            if not child.running:
                continue
            try:
                await maybeDeferred(child.stopService)
            except Exception:
                _log.failure("{part} failed to stop", part=child)


class StartError(SystemExit, Exception):
    """
    Ends the process with one line and exit code 1.

    It is also an `Exception`, because only then does a daemon report it to its parent process.
    """

    __module__ = "txserf"  # twistd shows only 100 characters, including the name of the class


class MainService(SequentialMultiService):
    """
    The service of a process that runs nothing else. It sets the clock, the log and the exit code.

    :param make_observer: returns the log observer. None keeps the observer of ``twistd``.
    :param check_access: called after ``twistd`` has changed the user. It may raise `ConfigError`.
    :param watchdog: limits the wait for threads at the end.
    """

    def __init__(
        self,
        make_observer: Callable[[], ILogObserver] | None,
        check_access: Callable[[], None],
        watchdog: ThreadWatchdog,
    ) -> None:
        super().__init__()
        self._make_observer = make_observer
        self._check_access = check_access
        self._watchdog = watchdog

    def setServiceParent(self, parent: Any) -> None:
        """Add this service to an application, and set the application's log observer."""
        super().setServiceParent(parent)
        if self._make_observer is not None:
            parent.setComponent(ILogObserver, self._make_observer())

    def privilegedStartService(self) -> None:
        reactor = reactor_or_global()
        use_steady_clock(reactor)
        reactor.addSystemEventTrigger("before", "shutdown", self._watchdog.stop_began)
        # Added only during the shutdown, `_finish` follows the application's own triggers.
        add_finish = partial(reactor.addSystemEventTrigger, "after", "shutdown", self._finish)
        reactor.addSystemEventTrigger("during", "shutdown", add_finish)
        with self._exit_on_error():
            super().privilegedStartService()

    def startService(self) -> None:
        with self._exit_on_error():
            self._check_access()
            super().startService()

    @contextmanager
    def _exit_on_error(self) -> Iterator[None]:
        try:
            yield
        except (CannotListenError, ConfigError, OSError, SerfError) as error:
            self._watchdog.start_failed(1)
            raise StartError(reason_text(error)) from None

    def stopService(self) -> Deferred[None]:
        """Stop the children, and then limit the wait for threads."""
        reactor: Any = reactor_or_global()
        stopped = super().stopService()
        return stopped.addCallback(lambda _: self._watchdog.service_stopped(reactor.threadpool))

    def fail(self, reason: BaseException) -> None:
        """End the process with exit code 1."""
        super().fail(reason)
        if self.running:
            self._watchdog.exit_code = 1
            self._watchdog.stop_began()
            exit_with_failure(reactor_or_global())

    def _finish(self) -> None:
        self._watchdog.wait_for_threads()
        output.flush_all()
