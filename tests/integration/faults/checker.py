"""Checks that Deferreds fire once and in time, and that errors and logs reveal no keys."""

from collections.abc import AsyncIterable, Awaitable, Callable

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import ILogObserver, LogEvent, formatEvent, globalLogPublisher
from twisted.python.failure import Failure
from zope.interface import implementer

import txserf

#: Seconds that a Deferred may fire late, because deadlines are rounded up.
SLACK = 1.0


class DeliberateError(Exception):
    """The error that a callback of a workload raises on purpose."""


@attrs.define
class Operation:
    """
    A Deferred that a `Checker` watches.

    :ivar deadline: the time by which it must have fired, or None.
    :ivar fired: how often it has fired.
    :ivar outcome: ``success``, or the class name of its error.
    """

    name: str
    deadline: float | None
    fired: int = 0
    cancelled: bool = False
    outcome: str = ""


@implementer(ILogObserver)
class Checker:
    """
    Watches Deferreds and the log until it is stopped.

    :param secrets: the texts that no error and no log event may contain.
    :param grace: seconds that are added to every timeout, for a run in real time.
    :ivar violations: a description of everything that went wrong.
    :ivar agent_failure: how the agent itself failed. The run then proves nothing.
    """

    def __init__(
        self, clock: IReactorTime, secrets: tuple[str, ...] = (), *, grace: float = 0.0
    ) -> None:
        self.violations: list[str] = []
        self.operations: list[Operation] = []
        self.agent_failure = ""
        self._clock = clock
        self._secrets = secrets
        self._grace = grace
        globalLogPublisher.addObserver(self)

    def stop(self) -> None:
        globalLogPublisher.removeObserver(self)

    def add_violation(self, description: str) -> None:
        self.violations.append(description)

    def __call__(self, event: LogEvent) -> None:
        """Check an event of the log."""
        text = formatEvent(event)
        failure: Failure | None = event.get("log_failure")
        if failure is not None and not failure.check(DeliberateError):
            self.add_violation(f"logged: {text}\n{failure.getTraceback()}")
        self._check_secrets(f"{text} {event!r}", f"the log: {event.get('log_format')}")

    def call(self, name: str, function: Callable[[], object]) -> None:
        """Call a function, which may only raise the errors of txserf."""
        try:
            function()
        except Exception as error:
            if not isinstance(error, txserf.SerfError):
                self.add_violation(f"{name} raised an unexpected error: {Failure().getTraceback()}")

    def watch[T](
        self,
        name: str,
        deferred: Deferred[T],
        *,
        timeout: float | None,
        on_success: Callable[[T], object] | None = None,
    ) -> Operation:
        """
        Check that a Deferred fires once.

        :param timeout: seconds that it may take. None: until everything is closed.
        :param on_success: called with its result.
        """
        deadline = None
        if timeout is not None:
            deadline = self._clock.seconds() + timeout + SLACK + self._grace
        operation = Operation(name, deadline)
        self.operations.append(operation)

        def fired(result: T | Failure) -> None:
            operation.fired += 1
            self._check_timing(operation)
            if isinstance(result, Failure):
                operation.outcome = type(result.value).__name__
                self._check_failure(operation, result)
                return
            operation.outcome = "success"
            if on_success is not None:
                on_success(result)

        deferred.addBoth(fired)
        return operation

    def watch_awaitable(self, name: str, awaitable: Awaitable[object], timeout: float) -> Operation:
        async def wait() -> None:
            await awaitable

        return self.watch(name, Deferred.fromCoroutine(wait()), timeout=timeout)

    def watch_iteration(self, name: str, items: AsyncIterable[object]) -> Operation:
        """Iterate to the end, which may take until everything is closed."""

        async def iterate() -> None:
            async for _ in items:
                pass

        return self.watch(name, Deferred.fromCoroutine(iterate()), timeout=None)

    def all_fired(self) -> bool:
        return all(operation.fired for operation in self.operations)

    def timed_operations_fired(self) -> bool:
        return all(operation.fired for operation in self._timed_operations())

    def check_all_fired(self) -> None:
        self._check_fired(self.operations)

    def check_timed_operations_fired(self) -> None:
        self._check_fired(self._timed_operations())

    def _timed_operations(self) -> list[Operation]:
        return [operation for operation in self.operations if operation.deadline is not None]

    def _check_fired(self, operations: list[Operation]) -> None:
        for operation in operations:
            if not operation.fired:
                self.add_violation(f"{operation.name} never fired")

    def _check_timing(self, operation: Operation) -> None:
        if operation.fired > 1:
            self.add_violation(f"{operation.name} fired {operation.fired} times")
        now = self._clock.seconds()
        if operation.deadline is not None and now > operation.deadline:
            self.add_violation(f"{operation.name} fired {now - operation.deadline:.2f} s too late")

    def _check_failure(self, operation: Operation, failure: Failure) -> None:
        expected: list[type[Exception]] = [txserf.SerfError, DeliberateError]
        if operation.cancelled:
            expected.append(CancelledError)

        traceback = failure.getTraceback()
        if not failure.check(*expected):
            self.add_violation(f"{operation.name} failed with an unexpected error: {traceback}")
        text = f"{failure.value} {failure.value!r} {traceback}"
        self._check_secrets(text, f"the error of {operation.name}")

    def _check_secrets(self, text: str, source: str) -> None:
        if any(secret in text for secret in self._secrets):
            self.add_violation(f"a key in {source}")
