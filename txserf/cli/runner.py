"""Run a command in the reactor, and cancel it on SIGINT or SIGTERM."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Coroutine, Mapping
from typing import Any

import click
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import LogLevel, globalLogBeginner
from twisted.python.failure import Failure

from txserf.cli.context import Command, CommandContext
from txserf.cli.output import CommandOutput, StderrLog
from txserf.config.agents import read_agents
from txserf.config.profiles import resolve_agent_options
from txserf.config.settings import ConfigError
from txserf.system.reactors import IReactor, reactor_or_global, use_steady_clock

# Seconds that the reactor has to react to a signal. It is blocked if nobody reads the output.
_WATCHDOG_TIMEOUT = 1.0


def run_in_reactor(command: Command, options: Mapping[str, Any]) -> int:
    """
    Run a command, and return the exit code.

    :param options: the values of the common options, by name.
    :raises click.UsageError: if the options do not name valid agents.
    """
    agent, key_file = resolve_agent_options(options)
    try:
        hosts = read_agents(agent, key_file)
    except ConfigError as error:
        raise click.UsageError(str(error)) from None

    reactor = reactor_or_global()
    use_steady_clock(reactor)

    log = StderrLog(reactor, sys.stderr)
    log.level = LogLevel.warn  # shows warnings about the options, which have been logged already
    globalLogBeginner.beginLoggingTo([log], redirectStandardIO=False)
    log.level = LogLevel.error

    output = CommandOutput(reactor, sys.stdout, options["output"])
    context = CommandContext(reactor, hosts, options["timeout"], output, log)
    return _Runner(reactor, log).run_until_complete(context.execute(command))


class _Runner:
    """
    Runs the reactor until a coroutine has returned its exit code.

    SIGINT and SIGTERM cancel the coroutine. The exit code is then 128 plus the number of the
    signal. A second signal ends the process immediately.
    """

    _task: Deferred[int]
    _result: int | Failure

    def __init__(self, reactor: IReactor, log: StderrLog) -> None:
        self._reactor = reactor
        self._log = log
        self._signal_exit_code: int | None = None

    def run_until_complete(self, coroutine: Coroutine[Any, Any, int]) -> int:
        self._reactor.callWhenRunning(self._start, coroutine)
        self._reactor.run()

        if not isinstance(self._result, Failure):
            return self._result
        if self._signal_exit_code is not None and self._result.check(CancelledError):
            return self._signal_exit_code
        self._result.raiseException()

    def _start(self, coroutine: Coroutine[Any, Any, int]) -> None:
        self._task = Deferred.fromCoroutine(coroutine)
        signal.signal(signal.SIGINT, self._signal_received)
        signal.signal(signal.SIGTERM, self._signal_received)
        self._task.addBoth(self._stop)

    def _signal_received(self, number: int, frame: object) -> None:
        exit_code = 128 + number
        if self._signal_exit_code is not None:
            os._exit(exit_code)
        self._signal_exit_code = exit_code

        watchdog = threading.Timer(_WATCHDOG_TIMEOUT, os._exit, [exit_code])
        watchdog.daemon = True
        watchdog.start()

        self._reactor.callFromThread(watchdog.cancel)
        self._reactor.callFromThread(self._task.cancel)

    def _stop(self, result: int | Failure) -> None:
        self._result = result
        self._log.flush()
        self._reactor.stop()
