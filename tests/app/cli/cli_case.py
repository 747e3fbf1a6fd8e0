"""The base class for tests that run commands in memory, on an embedded cluster and a `Clock`."""

import io
import json
import sys
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.logger import globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import LateClock
from tests.helpers.wiretap import Wiretap
from txserf._app.cli import runner
from txserf._app.cli.context import Command, CommandContext
from txserf._app.cli.main import main
from txserf._app.cli.output import CommandOutput, StderrLog
from txserf._app.formatting.console import Console
from txserf.embedded import EmbeddedCluster

Execution = Coroutine[Any, Any, int]


class Terminal(io.StringIO):
    """A stream that pretends to be a terminal."""

    def isatty(self) -> bool:
        return True


class StartedCommand:
    """The output and the exit code of a command that was started."""

    def __init__(
        self, case: CliCase, out: io.StringIO, coroutine: Execution, err: io.StringIO
    ) -> None:
        self._case = case
        self._out = out
        self._err = err
        self._coroutine = coroutine
        self._result: Deferred[int] = Deferred.fromCoroutine(coroutine)

    @property
    def output(self) -> str:
        return self._out.getvalue()

    @property
    def lines(self) -> list[str]:
        return self.output.splitlines()

    @property
    def errors(self) -> str:
        return self._err.getvalue()

    @property
    def json(self) -> Any:
        return json.loads(self.output)

    @property
    def has_ended(self) -> bool:
        return self._result.called

    def exit_code(self, *, within: float = 0.0) -> int:
        """Return the exit code. The command must end within this many seconds."""
        self._case.advance(within)
        return self._case.successResultOf(self._result)

    def cancel(self) -> Deferred[int]:
        self._result.cancel()
        self._case.advance(0)
        return self._result

    def discard(self) -> None:
        """Do what the garbage collector does to a command that has not ended."""
        self._out.close()
        self._err.close()
        self._result.addErrback(lambda failure: failure.trap(RuntimeError))  # if it is resumed
        self._coroutine.close()


class CliCase(SynchronousTestCase):
    """
    A test of commands on three nodes, ``n1`` to ``n3``.

    :ivar hosts: the agents that commands connect to, beginning with ``n1``.
    """

    hosts: Sequence[IStreamClientEndpoint]

    def setUp(self) -> None:
        self.clock = LateClock()
        self.cluster = EmbeddedCluster(self.clock, nodes=3, seed=1)
        self.hosts = self.cluster.endpoints()
        self.addCleanup(self._close)

    def _close(self) -> None:
        self.cluster.close()
        self.advance(1)

    def advance(self, seconds: float) -> None:
        """Let time pass, in steps."""
        steps = [0.05] * round(seconds / 0.05)
        self.clock.pump([0.0, *steps, 0.0])

    def cut_off(self, *names: str) -> None:
        """Let members miss queries while they still count as alive."""
        self.cluster.failure_detection = 1000
        self.cluster.partition(names)

    def tap(self, name: str = "n1") -> Wiretap:
        """Let commands use only this agent, through a `Wiretap`."""
        wiretap = Wiretap(self.cluster.agents[name])
        self.hosts = [wiretap]
        return wiretap

    def set_stdin(self, data: bytes) -> None:
        self.patch(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))

    def start(
        self,
        *argv: str,
        out: io.StringIO | None = None,
        log: StderrLog | None = None,
        shows_log: bool = False,
    ) -> StartedCommand:
        """Start a command. With *shows_log*, its standard error also receives the log."""
        if out is None:
            out = io.StringIO()
        err = io.StringIO()

        def run_on_clock(command: Command, options: Mapping[str, Any]) -> Execution:
            output = CommandOutput(self.clock, Console(out), out.write, options["output"])
            stderr_log = log or StderrLog(self.clock, err.write)
            if shows_log:
                globalLogPublisher.addObserver(stderr_log)
                self.addCleanup(globalLogPublisher.removeObserver, stderr_log)
            context = CommandContext(self.clock, self.hosts, options["timeout"], output, stderr_log)
            return context.execute(command)

        self.patch(runner, "run_in_reactor", run_on_clock)
        coroutine: Any = main(argv)
        command = StartedCommand(self, out, coroutine, err)
        self.advance(0)
        return command

    def run_command(self, *argv: str, within: float = 0.2) -> StartedCommand:
        """Run a command that has to succeed within this many seconds."""
        command = self.start(*argv)
        self.assertEqual(command.exit_code(within=within), 0, command.errors)
        self.assertEqual(command.errors, "")
        return command
