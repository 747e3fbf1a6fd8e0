"""Passes the log of the private reactor to the standard library's ``logging``."""

from __future__ import annotations

import logging
import queue
import threading

from twisted.logger import ILogObserver, LogEvent
from zope.interface import implementer

from txserf._support.log import make_record, write_record

# Seconds for which the reactor waits until a record is written.
_WRITE_TIMEOUT = 0.1


@implementer(ILogObserver)
class LoggingObserver:
    """
    Writes log events to the loggers of their namespaces.

    The handlers run in another thread. Otherwise, a blocking call in a signal handler would
    deadlock if the signal arrived while the program held the lock of a log handler.
    """

    def __init__(self) -> None:
        # Look up SimpleQueue only now, because gevent may have replaced it since the import.
        self._records: queue.SimpleQueue[tuple[logging.LogRecord, threading.Event]]
        self._records = queue.SimpleQueue()
        threading.Thread(target=self._write_records, name="txserf-log", daemon=True).start()

    def __call__(self, event: LogEvent) -> None:
        record = make_record(event)
        if record is None:
            return

        written = threading.Event()
        self._records.put((record, written))
        written.wait(_WRITE_TIMEOUT)

    def _write_records(self) -> None:
        while True:
            record, written = self._records.get()
            write_record(record)
            written.set()
