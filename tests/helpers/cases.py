"""Helpers for any test case: its log, a temporary folder, and names for the cases of a loop."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from twisted.logger import ILogObserver, LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer


@implementer(ILogObserver)
class Log:
    """The log events emitted while *case* runs."""

    def __init__(self, case: SynchronousTestCase) -> None:
        self.events: list[LogEvent] = []
        globalLogPublisher.addObserver(self)
        case.addCleanup(globalLogPublisher.removeObserver, self)

    def __call__(self, event: LogEvent) -> None:
        self.events.append(event)

    @property
    def texts(self) -> list[str]:
        """The text of each event."""
        return [formatEvent(event) for event in self.events]

    @property
    def everything(self) -> str:
        """Everything that a log observer could show: texts, fields and tracebacks."""
        parts = list(self.texts)
        for event in self.events:
            parts.append(repr(event))
            if "log_failure" in event:
                parts.append(event["log_failure"].getTraceback())
        return "\n".join(parts)


def new_folder(case: SynchronousTestCase) -> Path:
    """Make a folder that is deleted at the end of the test."""
    folder = tempfile.TemporaryDirectory(prefix="txserf-test-")
    case.addCleanup(folder.cleanup)
    return Path(folder.name)


@contextmanager
def case(*values: object) -> Iterator[None]:
    """
    Name the case of a loop that fails in this block. In trial, ``subTest`` does not do that.

    A skip inside the block counts as a failure.
    """
    try:
        yield
    except (KeyboardInterrupt, GeneratorExit):
        raise
    except BaseException as failure:  # a failure of pytest.raises is not an Exception
        named = AssertionError(f"in the case {values!r}: {failure!r}")
        # Trial does not print the cause, so the line that failed must be in this traceback.
        raise named.with_traceback(failure.__traceback__) from failure
