"""Run a command of ``txserf`` in the test's own process and reactor."""

import io
import os
import sys
from collections.abc import Coroutine, Mapping
from contextlib import redirect_stderr, redirect_stdout
from subprocess import CompletedProcess
from typing import Any
from unittest.mock import Mock, patch

from twisted.internet.task import deferLater
from twisted.logger import globalLogPublisher

from tests.helpers.in_reactor import reactor
from txserf._app.cli import runner
from txserf._app.cli.main import main
from txserf._app.cli.output import _LOG_DELAY, CommandOutput, StderrLog
from txserf._app.formatting.console import Console


class _GuestRunner:
    """Like the command's own runner, but it leaves the signals alone, and the reactor running."""

    def __init__(self, _reactor: object, format: str | None) -> None:
        self.log = StderrLog(reactor, sys.stderr.write)
        self.output = CommandOutput(reactor, Console(sys.stdout), sys.stdout.write, format)

    async def run_until_complete(self, coroutine: Coroutine[Any, Any, int]) -> int:
        globalLogPublisher.addObserver(self.log)
        try:
            return await coroutine
        finally:
            globalLogPublisher.removeObserver(self.log)
            await deferLater(reactor, _LOG_DELAY)  # for the last lines of the log


async def run_command(
    *argv: str, exit_code: int | None = 0, environ: Mapping[str, str] = frozendict()
) -> CompletedProcess[str]:
    """
    Run a command without the cost of a process. It sees no terminal, and cannot get a signal.

    :param exit_code: the expected exit code, or None for any.
    :param environ: additional environment variables.
    """
    with (
        patch.multiple(
            runner,
            _Runner=_GuestRunner,
            # These would change the whole process for good.
            gc=Mock(),
            globalLogBeginner=Mock(),
            use_steady_clock=Mock(),
        ),
        patch.dict(os.environ, environ),
        redirect_stdout(io.StringIO()) as stdout,
        redirect_stderr(io.StringIO()) as stderr,
    ):
        outcome: Any = main(argv)
        returncode = outcome if isinstance(outcome, int) else await outcome

    result = CompletedProcess(argv, returncode, stdout.getvalue(), stderr.getvalue())
    if exit_code is not None:
        assert returncode == exit_code, result
    return result
