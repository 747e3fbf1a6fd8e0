"""Write to standard output and standard error without blocking the reactor."""

import io
import os
import threading
from collections.abc import Callable
from typing import Any

from txserf._support.log import Logger
from txserf._support.reactors import reactor_or_global

_log = Logger(namespace="txserf.system")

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

    A blocked reactor would stop reading from its agent, which then floods its own log.

    :param stream: standard output or standard error, or None if it is closed.
    :param limit: how many characters can wait for the reader. Further lines are left out.
    :param warn: called in the thread, with a message that says how many lines were left out.
    :param on_error: called in the thread as soon as a text cannot be written.
    :ivar is_complete: whether no line was left out so far.
    """

    def __init__(
        self,
        stream: Any,
        *,
        limit: int = 1 << 20,
        warn: Callable[[str], object] = _log.warn,
        on_error: Callable[[OSError], object] = lambda _: None,
    ) -> None:
        self.is_complete = True
        self._stream = stream
        self._limit = limit
        self._warn = warn
        self._on_error = on_error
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
            if self._dropped_lines or self._unwritten > self._limit:
                self.is_complete = False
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
                self._condition.wait_for(lambda: self._buffer)
                text = "".join(self._buffer)
                self._buffer.clear()

            error = self._try_write(text)
            if error is not None:
                self._on_error(error)
            with self._condition:
                self._error = error or self._error
                self._unwritten -= len(text)
                if self._dropped_lines and not self._unwritten:
                    count = self._dropped_lines
                    self._dropped_lines = 0
                    self._warn(f"{count} lines were left out, because nobody read the output")
                self._condition.notify_all()

    def _try_write(self, text: str) -> OSError | None:
        """Write *text*, and return the error if that fails."""
        # Names and payloads may contain characters that the stream's encoding lacks.
        data = memoryview(text.encode(self._stream.encoding or "utf-8", "backslashreplace"))
        try:
            while data:
                # Bypass the stream's buffer, because Python needs its lock when the program ends.
                written = os.write(self._stream.fileno(), data)
                data = data[written:]
        except io.UnsupportedOperation:  # the stream was redirected into memory
            self._stream.write(text)
        except OSError as error:
            return error
        return None
