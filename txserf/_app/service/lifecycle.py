"""Start and stop the parts of the service, in somebody's application or in a process of its own."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.error import CannotListenError, ReactorNotRunning
from twisted.logger import ILogObserver

from txserf._app.config.settings import ConfigError
from txserf._app.service.context import ServiceContext
from txserf._support import output
from txserf._support.clocks import use_steady_clock
from txserf._support.log import Logger
from txserf._support.reactors import reactor_or_global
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
    The service of a process that runs nothing else. It sets the clock and the log.

    :param make_observer: returns the log observer. None keeps the observer of ``twistd``.
    """

    def __init__(
        self, context: ServiceContext, make_observer: Callable[[], ILogObserver] | None
    ) -> None:
        super().__init__()
        self._context = context
        self._make_observer = make_observer

    def setServiceParent(self, parent: Any) -> None:
        """Add this service to an application, and set the application's log observer."""
        super().setServiceParent(parent)
        if self._make_observer is not None:
            parent.setComponent(ILogObserver, self._make_observer())

    def privilegedStartService(self) -> None:
        reactor = reactor_or_global()
        use_steady_clock(reactor)
        reactor.addSystemEventTrigger("after", "shutdown", output.flush_all)
        with self._exit_on_error():
            super().privilegedStartService()

    def startService(self) -> None:
        with self._exit_on_error():
            self._context.check_access()  # twistd has changed the user by now
            super().startService()

    @contextmanager
    def _exit_on_error(self) -> Iterator[None]:
        try:
            yield
        except (CannotListenError, ConfigError, OSError, SerfError) as error:
            raise StartError(reason_text(error)) from None

    def fail(self, reason: BaseException) -> None:
        """Stop the reactor, so that the process exits with 1."""
        super().fail(reason)
        if self.running:
            self._context.has_failed = True
            with suppress(ReactorNotRunning):  # it is already stopping
                reactor_or_global().stop()
