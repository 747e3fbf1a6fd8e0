"""
Recognizes user events that were already handled, also after a restart.

The same user event can arrive twice: from an agent that has rejoined its cluster, or from the next agent after a
failover. Queries never arrive twice, because agents do not replay them.
"""

from __future__ import annotations

import os
import re
import zlib
from pathlib import Path

from txserf.arguments import what_it_is
from txserf.errors import reason_text
from txserf.log import Logger
from txserf.model import UserEvent
from txserf.newfile import NewFile
from txserf.wire import as_bytes

_log = Logger(namespace="txserf.handlers")

# How many events are remembered. Agents replay the events of 512 LTimes, and several events can have the same LTime.
_KEPT = 2048

# The first line of a state file. Every other line is the key of an event.
_TITLE = b"user events that txserf has handled"

Key = tuple[int, int]


def key_of(event: UserEvent) -> Key:
    """Return the values that identify an event: its LTime, and a checksum of its name and payload."""
    return event.ltime, zlib.crc32(event.payload, zlib.crc32(as_bytes(f"{event.name}\0")))


class Handled:
    """
    The last 2,048 user events that arrived, identified by `key_of`.

    :param path: the file to which every handled event is added immediately, so that even a killed process loses none. None:
        no file.
    """

    def __init__(self, path: Path | None = None) -> None:
        self._path = path
        self._lines = 0  # in the file
        # From the oldest to the newest. The value is False while the handlers of the event are running.
        self._keys: dict[Key, bool] = {}

    def __contains__(self, key: Key) -> bool:
        return key in self._keys

    @property
    def last(self) -> int:
        """The highest LTime, or 0."""
        return max((ltime for ltime, _ in self._keys), default=0)

    def begin(self, key: Key) -> None:
        """Remember an event whose handlers are starting."""
        self._keys[key] = False
        if len(self._keys) > _KEPT:
            del self._keys[next(iter(self._keys))]

    def finish(self, key: Key) -> None:
        """Mark an event as handled, and write it to the file."""
        if key in self._keys:
            self._keys[key] = True
            self._write(key)

    def discard(self, key: Key) -> None:
        """Forget an event whose handlers were cancelled, so that it can be repeated."""
        self._keys.pop(key, None)

    def forget_from(self, ltime: int) -> None:
        """Forget all events from this LTime on, because a restarted cluster counts from 1 again."""
        self._keys = {key: handled for key, handled in self._keys.items() if key[0] < ltime}
        self._write()

    def load(self) -> None:
        """Read the file. If that fails, log an error and do not use it, because it may belong to another program."""
        if self._path is None:
            return
        try:
            kind = what_it_is(self._path)
            content = self._path.read_bytes() if kind is None else b""
            why = kind and f"it is {kind}"
        except FileNotFoundError:
            return
        except OSError as error:
            why = reason_text(error)
        if why is None and content and not content.startswith(_TITLE):
            why = "it is not a state file of txserf; choose another file name"
        if why is not None:
            _log.error(
                "handled events will not be saved in {path}: {reason}", path=str(self._path), reason=why
            )
            self._path = None
            return
        # A line that is incomplete, because the disk was full, is skipped.
        for ltime, checksum in re.findall(rb"^(\d{1,20}) (\d{1,10})$", content, re.MULTILINE):
            self.begin((int(ltime), int(checksum)))
        self._keys = dict.fromkeys(self._keys, True)
        self._lines = content.count(b"\n")

    def _write(self, key: Key | None = None) -> None:
        """Add an event to the file. Without one, or if the file is long, write a new file."""
        if self._path is None:
            return
        try:
            if key is None or not 0 < self._lines < 2 * _KEPT or not self._path.exists():
                self._write_all(self._path)
                return
            file = os.open(self._path, os.O_WRONLY | os.O_APPEND)
            try:
                os.write(file, b"\n%d %d" % key)
            finally:
                os.close(file)
            self._lines += 1
        except OSError as error:
            _log.error(
                "cannot save handled events in {path}: {reason}",
                path=str(self._path),
                reason=reason_text(error),
            )

    def _write_all(self, path: Path) -> None:
        lines = [_TITLE, *(b"%d %d" % key for key, handled in self._keys.items() if handled)]
        new = NewFile(path, b"\n".join(lines), 0o600, keeps_owner=False)
        try:
            if new.differs:
                new.replace()
        finally:
            new.drop()
        self._lines = len(lines)
