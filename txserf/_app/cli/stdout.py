"""Standard output, whose errors can be told from all others."""

import contextlib
import io
import os
import sys
from typing import Any, TextIO


class OutputError(OSError):
    """The output cannot be written."""


class _OutputFile(io.FileIO):
    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            raise OutputError(*error.args) from None


def make_reliable(stream: TextIO) -> TextIO:
    """Return a stream that writes everything or raises `OutputError`."""
    if not isinstance(stream, io.TextIOWrapper):
        return stream

    # The names of members may contain characters that the stream's encoding lacks.
    stream.reconfigure(errors="backslashreplace")

    if not isinstance(getattr(stream.buffer, "raw", stream.buffer), io.FileIO):
        return stream

    # Without a buffer, Python does not notice that a full disk accepted only part of a text.
    buffer = io.BufferedWriter(_OutputFile(stream.fileno(), "w", closefd=False))
    return io.TextIOWrapper(buffer, stream.encoding, stream.errors, line_buffering=True)


def discard_output() -> None:
    """Discard the rest of the output, so that it causes no further errors at exit."""
    with contextlib.suppress(OSError, ValueError, AttributeError):
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, sys.stdout.fileno())
