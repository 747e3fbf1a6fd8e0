"""Run a command in the reactor, and end it on SIGINT or SIGTERM."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Mapping
from typing import IO, Any

import click
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent, globalLogBeginner
from twisted.python.failure import Failure
from zope.interface import implementer

from txserf.cli.context import Command, Invocation
from txserf.config.agents import read_agents
from txserf.config.profiles import resolve_agent_options
from txserf.config.settings import ConfigError
from txserf.formatting.console import printable
from txserf.system.reactors import use_steady_clock

# Seconds before a line of the log is written.
_DELAY = 0.1

# If nobody reads the output, the reactor hangs. A signal then ends the process after this many seconds.
_PATIENCE = 1.0

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@implementer(ILogObserver)
class StderrLog:
    """
    An observer that writes log events to a stream after a short delay.

    A command that fails prints its own error. In the meantime, the log may have received the same error, which `drop`
    then discards.

    :param clock: the reactor.
    :param stream: standard error, or None if it is closed.
    :ivar level: the lowest level that is written.
    """

    def __init__(self, clock: Any, stream: IO[str] | None) -> None:
        self.level = LogLevel.error
        self._clock = clock
        self._stream = stream
        self._lines: list[str] = []

    def __call__(self, event: LogEvent) -> None:
        if event["log_level"] >= self.level:
            failure: Failure | None = event.get("log_failure")
            reason = "" if failure is None else f": {failure.getErrorMessage()}"
            self._lines.append(f"{formatEvent(event)}{reason}")
            self._clock.callLater(_DELAY, self.flush)

    def flush(self) -> None:
        """Write the waiting lines now."""
        while self._lines:
            self.write(self._lines.pop(0))

    def write(self, text: str) -> None:
        """Write a line immediately. Control characters are escaped."""
        if self._stream is not None:
            self._stream.write(f"txserf: {printable(text)}\n")
            self._stream.flush()

    def drop(self) -> None:
        """Discard the waiting lines."""
        self._lines.clear()


def run_in_reactor(command: Command, options: Mapping[str, Any]) -> int:
    """
    Run a command, and return the exit code.

    SIGINT and SIGTERM cancel the command. The exit code is then 128 plus the number of the signal. A second signal ends the
    process immediately.

    :param options: the values of the common options, by name.
    :raises click.UsageError: if the options do not name valid agents.
    """
    agent, key = resolve_agent_options(options)
    try:
        hosts = read_agents(agent, key)
    except ConfigError as error:
        raise click.UsageError(str(error)) from None
    from twisted.internet import reactor

    use_steady_clock(reactor)
    log = StderrLog(reactor, sys.stderr)
    log.level = LogLevel.warn  # shows warnings about the options, which have been logged already
    globalLogBeginner.beginLoggingTo([log], redirectStandardIO=False)
    log.level = LogLevel.error
    run = Invocation(options, hosts, reactor, sys.stdout, log)
    outcome: list[Any] = []
    signals: list[int] = []

    def start() -> None:
        doing = Deferred.fromCoroutine(run.exit_code(command))
        for number in _SIGNALS:
            signal.signal(number, lambda number, _: interrupt(number, doing))
        doing.addBoth(done)

    def interrupt(number: int, doing: Deferred[Any]) -> None:
        if signals:
            os._exit(128 + number)
        signals.append(number)
        hanging = threading.Timer(_PATIENCE, os._exit, (128 + number,))
        hanging.daemon = True
        hanging.start()
        reactor.callFromThread(hanging.cancel)  # type: ignore[attr-defined]  # its type lacks this method
        reactor.callFromThread(doing.cancel)  # type: ignore[attr-defined]  # its type lacks this method

    def done(result: Any) -> None:
        outcome.append(result)
        log.flush()
        reactor.stop()

    reactor.callWhenRunning(start)
    reactor.run()
    (result,) = outcome
    if signals and isinstance(result, Failure) and result.check(CancelledError):
        return 128 + signals[0]
    if isinstance(result, Failure):
        result.raiseException()
    code: int = result
    return code
