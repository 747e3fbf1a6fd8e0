"""Runs a handler for an event, with a time limit."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from inspect import iscoroutine
from types import coroutine
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.python.reflect import safe_str

from txserf.callbacks import as_deferred
from txserf.errors import SerfError, reason_text
from txserf.handlers.observer import Outcome
from txserf.handlers.routes import RESPONSES, Context, Handler, never_ran
from txserf.log import Logger
from txserf.rpc.model import Event, MemberEvent, QueryEvent
from txserf.system.processes import ScriptFailed

_log = Logger(namespace="txserf.handlers")

# How many members of a member event are named in a log line.
_NAMED = 5

# Seconds for which a handler may block the reactor without a warning.
_BLOCKING = 1.0


class HandlerFailed(SerfError):
    """A handler returned something invalid."""


class ResponseFailed(SerfError):
    """The answer to a query could not be sent, for example because it was not the first one."""


def describe(event: Event) -> str:
    """Return text that identifies an event in the log, without its payload."""
    if isinstance(event, MemberEvent):
        names = [repr(member.name) for member in event.members[:_NAMED]]
        if (more := len(event.members) - len(names)) > 0:
            names.append(f"{more} more")
        return f"{event.type} of {', '.join(names)}"
    return f"{event.type} {event.name!r} (LTime {event.ltime})"


class HandlerTask:
    """A handler that runs for an event."""

    def __init__(self, handler: Handler, event: Event, context: Context) -> None:
        self._handler, self._event, self._context = handler, event, context
        self._failure: Failure | None = None
        self._early: Outcome | None = None  # why the handler was cancelled
        self._over: Deferred[None] = Deferred()

    async def run(self, timeout: float | None) -> tuple[Outcome, float]:
        """
        Run the handler, and log its errors.

        :param timeout: cancel the handler after this many seconds. None: no limit.
        :returns: the result, and the duration in seconds.
        """
        clock = self._context.clock
        began_at = clock.seconds()
        self._handling = Deferred.fromCoroutine(self._handle())
        self._handling.addBoth(self._ended)
        if not self._over.called:
            timer = (
                None if timeout is None else clock.callLater(timeout, self.cancel, Outcome.TIMEOUT)
            )
            await self._over
            if timer is not None and timer.active():
                timer.cancel()
        duration = clock.seconds() - began_at
        outcome = self._early or (Outcome.OK if self._failure is None else Outcome.FAILED)
        if outcome is not Outcome.OK:
            self._log(outcome, duration)
        return outcome, duration

    async def _handle(self) -> None:
        """Call the handler, wait for its result, and answer a query with it."""
        handler, event, clock = self._handler, self._event, self._context.clock
        began_at = clock.seconds()
        value = handler.start(event, self._context)
        _check_blocking(handler, clock.seconds() - began_at)
        if iscoroutine(value):
            value = _checked(value, handler, clock)
        waiting = as_deferred(value)
        if waiting is not None:
            value = await waiting
        if value is None or self._early is not None:
            return
        if not isinstance(event, QueryEvent):
            if never_ran(value):
                raise HandlerFailed(
                    "returned a generator, which did not run; use 'await', not 'yield'"
                )
        elif isinstance(value, RESPONSES):
            try:
                await event.respond(value)
            except SerfError as error:
                raise ResponseFailed(f"not answered: {reason_text(error)}") from None
        else:
            raise HandlerFailed(
                f"returned {type(value).__name__}; an answer must be bytes, str or None"
            )

    def _ended(self, result: object) -> None:
        if (
            not self._over.called
        ):  # otherwise, the handler was cancelled, but has continued until now
            self._failure = result if isinstance(result, Failure) else None
            self._over.callback(None)

    def cancel(self, outcome: Outcome) -> None:
        """Cancel the handler. If it continues anyway, ignore its result."""
        self._early = outcome
        self._handling.cancel()
        if not self._over.called:
            self._over.callback(None)

    def _log(self, outcome: Outcome, duration: float) -> None:
        failure = self._failure
        fields: dict[str, Any] = {
            "event": describe(self._event),
            "handler": self._handler.label,
            "duration": duration,
        }
        if outcome is not Outcome.FAILED:
            why = "" if failure is None else safe_str(failure.value)
            _log.error(
                "{event}: {handler} {what} after {duration:.3f} s{why}",
                what=_WHAT[outcome],
                why=why and f": {why}",
                **fields,
            )
            return
        assert failure is not None
        if isinstance(failure.value, ScriptFailed | ResponseFailed):
            # No Python code of the user has failed, so a traceback would not help.
            _log.error("{event}: {handler}: {reason}", reason=reason_text(failure), **fields)
        elif isinstance(failure.value, SerfError):
            fields["reason"] = reason_text(failure)
            _log.failure("{event}: {handler}: {reason}", failure, **fields)
        else:
            _log.failure("{event}: {handler} failed", failure, **fields)


def _check_blocking(handler: Handler, duration: float) -> None:
    """Log a warning if a handler has blocked the reactor for too long."""
    if duration > _BLOCKING:
        _log.warn(
            "{handler} blocked the reactor for {duration:.1f} s; use deferToThread() for slow calls",
            handler=handler.label,
            duration=duration,
        )


@coroutine
def _checked(
    steps: Coroutine[Any, Any, Any], handler: Handler, clock: Any
) -> Generator[Any, Any, Any]:
    """Run a handler's coroutine, and check how long it blocks between two awaits."""
    step: Callable[[Any], Any] = steps.send
    given: Any = None
    while True:
        began_at = clock.seconds()
        try:
            awaited = step(given)
        except StopIteration as end:
            return end.value
        finally:
            _check_blocking(handler, clock.seconds() - began_at)
        try:
            step, given = steps.send, (yield awaited)
        except GeneratorExit:  # nothing will ever resume the handler
            steps.close()
            raise
        except BaseException as error:
            step, given = steps.throw, error


_WHAT = {Outcome.TIMEOUT: "took too long and was cancelled", Outcome.CANCELLED: "was cancelled"}
