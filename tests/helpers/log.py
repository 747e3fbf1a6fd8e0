"""Record what is logged during a test case."""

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
