"""Write to standard output and standard error without blocking the reactor."""

from __future__ import annotations

import os
import threading
from typing import Any

from txserf.log import Logger
from txserf.system.reactors import reactor_or_global

_log = Logger(namespace="txserf.service")

# This many characters can wait for a reader.
_BUFFER_SIZE = 1 << 20

# When the program ends, it waits this many seconds for a reader.
_FLUSH_TIMEOUT = 1.0

_active_writers: list[BackgroundWriter] = []


def flush_all() -> None:
    """Write the remaining output. Wait for at most a second if nobody reads it."""
    for writer in list(_active_writers):
        if not writer.wait_until_written(_FLUSH_TIMEOUT):
            _active_writers.remove(writer)  # so that later calls do not wait for it again


class BackgroundWriter:
    """
    Writes text to a stream in a thread, so that the reactor never waits.

    About a million characters can wait. Lines beyond this limit are left out, and the log says how
    many.

    :param stream: standard output or standard error, or None if it is closed.
    """

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._condition = threading.Condition()
        self._buffer: list[str] = []
        self._unwritten = 0  # characters that are waiting or being written
        self._dropped_lines = 0
        self._error: OSError | None = None
        self._thread: threading.Thread | None = None

    def write(self, text: str) -> None:
        """
        Write *text* in the background.

        :raises OSError: if an earlier text could not be written, for example because the reader has
            exited. *text* is then left out, but you can try again with the next text.
        """
        if self._stream is None:
            return
        with self._condition:
            if self._error is not None:
                error = self._error
                self._error = None
                raise error
            if self._dropped_lines or self._unwritten > _BUFFER_SIZE:
                self._dropped_lines += text.count("\n")
                return

            if self._thread is None:
                self._thread = threading.Thread(target=self._write_loop, daemon=True)
                self._thread.start()
                _active_writers.append(self)
            self._buffer.append(text)
            self._unwritten += len(text)
            self._condition.notify_all()

    def flush(self) -> None:
        """
        Wait until everything is written, unless the reactor is running.

        Log observers call this after every line, because ``twistd`` may exit immediately after the
        last one.
        """
        if not reactor_or_global().running:
            flush_all()

    def wait_until_written(self, timeout: float) -> bool:
        """Wait for at most *timeout* seconds, and return whether everything is written."""
        with self._condition:
            return self._condition.wait_for(lambda: not self._unwritten, timeout)

    def _write_loop(self) -> None:
        while True:
            with self._condition:
                self._condition.wait_for(lambda: self._buffer or self._dropped_lines)
                text = "".join(self._buffer)
                dropped_lines = self._dropped_lines
                self._buffer.clear()
                self._dropped_lines = 0

            error = self._try_write(text)
            with self._condition:
                self._error = error or self._error
                self._unwritten -= len(text)
                self._condition.notify_all()

            if dropped_lines:
                _log.warn(
                    "{count} lines were left out, because nobody read the output",
                    count=dropped_lines,
                )

    def _try_write(self, text: str) -> OSError | None:
        """Write *text*, and return the error if that fails."""
        # Names and payloads may contain characters that the stream's encoding lacks.
        data = memoryview(text.encode(self._stream.encoding, "backslashreplace"))
        try:
            while data:
                # Bypass the stream's buffer, because Python needs its lock when the program ends.
                written = os.write(self._stream.fileno(), data)
                data = data[written:]
        except OSError as error:
            return error
        return None
