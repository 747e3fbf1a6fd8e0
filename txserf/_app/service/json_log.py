"""The option ``--log-format json``: a log with one flat JSON object per line."""

import json
import math
import signal
from typing import Any

from twisted.logger import FileLogObserver, ILogObserver, LogEvent, LogLevel, formatEvent
from twisted.python import logfile

from txserf._app.formatting.records import iso_date
from txserf._support.reactors import reactor_or_global


def _flatten(event: LogEvent) -> dict[str, Any]:
    """
    Return the fields of a log event that fit into a flat JSON object.

    These are ``time`` (ISO 8601, UTC), ``level``, ``namespace`` and ``text``, the event's own
    fields with a simple value, and the ``traceback`` of a failure.
    """
    fields: dict[str, Any] = {
        "time": iso_date(event.get("log_time", 0.0)),
        "level": event.get("log_level", LogLevel.info).name,
        "namespace": event.get("log_namespace", ""),
        "text": formatEvent(event),
    }

    # The fields of an event from twisted.python.log would only repeat those above.
    is_legacy_event = "isError" in event
    if not is_legacy_event:
        for name, value in event.items():
            is_reserved = name.startswith("log_") or name in fields
            if not is_reserved and _is_scalar(value):
                fields[name] = value

    failure = event.get("log_failure")
    if failure is not None:
        fields["traceback"] = failure.getTraceback()
    return fields


def _is_scalar(value: object) -> bool:
    if isinstance(value, float):
        return math.isfinite(value)
    return value is None or isinstance(value, (str, int))


def format_line(event: LogEvent) -> str:
    """Return a log event as a line of JSON in ASCII."""
    return json.dumps(_flatten(event)) + "\n"


def file_observer(path: str) -> ILogObserver:
    """Return an observer for a log file, which SIGUSR1 rotates."""
    file = logfile.LogFile.fromFullPath(path)

    def rotate(*_: object) -> None:
        reactor_or_global().callFromThread(file.rotate)

    if hasattr(signal, "SIGUSR1") and not signal.getsignal(signal.SIGUSR1):
        signal.signal(signal.SIGUSR1, rotate)
    return FileLogObserver(file, format_line)
