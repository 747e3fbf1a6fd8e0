"""
Recognizes user events that were already handled, also after a restart.

Agents replay user events after a failover or when they rejoin their cluster. But a restarted
cluster counts LTimes from 1 again, so that a new event can look exactly like an old one.

The rule: an event is forgotten when, for a minute, every member that may know it has been alive or
has left, and the agent's event clock has still not passed its LTime. If the agent is the only such
member, nobody can replay anything, so every event is new.
"""

from __future__ import annotations

import os
import re
import stat
import sys
import zlib
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from io import FileIO
from pathlib import Path
from typing import NamedTuple

from txserf.errors import SerfError, reason_text
from txserf.log import Logger
from txserf.rpc.codec import as_bytes
from txserf.rpc.model import Member, MemberStatus, UserEvent
from txserf.serf.serf import Serf

_log = Logger(namespace="txserf.handlers")

# Agents replay the events of 512 LTimes, and several events can have the same LTime.
_MAX_EVENTS = 2048

# Seconds in which an agent learns the event clock of its cluster. Agents compare it every 30 s.
_SYNC_PERIOD = 60.0

# Seconds for which a repeated event waits for the member list.
_MEMBERS_TIMEOUT = 2.0

# The first line of a state file.
_HEADER = b"user events that txserf has handled"

# A state file is compacted when it has grown by this many bytes.
_MAX_GROWTH = 65536


class EventKey(NamedTuple):
    """Identifies a user event without revealing its name or payload."""

    ltime: int
    checksum: int

    @classmethod
    def of(cls, event: UserEvent) -> EventKey:
        return cls(event.ltime, zlib.crc32(as_bytes(event.name) + b"\0" + event.payload))


class Deduplicator:
    """
    The last 2,048 user events, and the members that could replay them.

    :param path: the state file, or None to remember them only in memory.
    """

    def __init__(self, serf: Serf, path: Path | None) -> None:
        self._serf = serf
        self._path = path
        self._file: StateFile | None = None
        # From the oldest to the newest. The value says whether the handlers have finished.
        self._events: dict[EventKey, bool] = {}
        self._members: set[int] = set()  # checksums of their names
        self._unconfirmed: set[EventKey] = set()  # the agent's event clock has not passed these
        self._connected_at = 0.0
        self._all_alive_since: float | None = None

    def open(self) -> None:
        """Lock and read the state file. Raise `SerfError` if it cannot be used."""
        if self._path is None:
            return
        try:
            self._file = StateFile(self._path)
            keys, members = self._file.read()
        except OSError as error:
            reason = error.strerror or error
            raise SerfError(f"cannot use the state file {self._path}: {reason}") from None
        self._events.update(dict.fromkeys(keys[-_MAX_EVENTS:], True))
        self._members |= members

    def close(self) -> None:
        """Release the state file."""
        if self._file is not None:
            self._file.close()
            self._file = None

    # -- remembering

    async def is_duplicate(self, event: UserEvent) -> bool:
        """Return whether this event must be skipped. In doubt, it must."""
        if EventKey.of(event) not in self._events:
            return False
        if len(self._members) <= 1:
            # The agent may just have joined a cluster, which it reports up to three seconds late.
            try:
                self.update_members(await self._serf.members(timeout=_MEMBERS_TIMEOUT))
            except SerfError:
                return True
        return len(self._members) > 1

    def begin(self, event: UserEvent) -> None:
        """Remember an event whose handlers are starting."""
        self._events[EventKey.of(event)] = False
        while len(self._events) > _MAX_EVENTS:
            del self._events[next(iter(self._events))]

    def finish(self, event: UserEvent) -> None:
        """Save an event immediately, so that even a killed process does not repeat it."""
        key = EventKey.of(event)
        if key in self._events:
            self._events[key] = True
            self._save(_event_line(key))

    def discard(self, event: UserEvent) -> None:
        """Forget an event whose handlers were cancelled, so that it can be repeated."""
        self._events.pop(EventKey.of(event), None)

    def update_members(self, members: Sequence[Member]) -> None:
        """Remember these members, except for those that have left."""
        left = _checksums(member for member in members if member.status == MemberStatus.LEFT)
        self._set_members((self._members | _checksums(members)) - left)

    # -- forgetting

    @property
    def needs_polling(self) -> bool:
        """Whether events may have to be forgotten, so that `expire` is due every few seconds."""
        return bool(self._unconfirmed)

    def agent_changed(self) -> None:
        """Collect evidence from the beginning, because the agent may have been restarted."""
        self._unconfirmed = set(self._events)
        self._connected_at = self._serf.clock.seconds()
        self._all_alive_since = None

    def expire(self, members: Sequence[Member], event_clock: int) -> None:
        """
        Apply the rule of this module.

        :param members: all members that the agent lists.
        :param event_clock: the LTime that the agent will give to its next event.
        """
        now = self._serf.clock.seconds()
        self._unconfirmed = {key for key in self._unconfirmed if key.ltime >= event_clock}

        # A machine that is gone for good must not count as a missing member forever.
        in_sync = not self._unconfirmed and now >= self._connected_at + _SYNC_PERIOD
        always_alone = len(members) == len(self._members) == 1
        if in_sync or always_alone:
            self._set_members(self._members & _checksums(members))
        self.update_members(members)

        alive = _checksums(member for member in members if member.status == MemberStatus.ALIVE)
        if not self._members <= alive:
            self._all_alive_since = None
        elif self._all_alive_since is None:
            self._all_alive_since = now
        elif self._unconfirmed and now >= self._all_alive_since + _SYNC_PERIOD:
            _log.warn(
                "all agents were restarted: events from LTime {ltime} on count as new again",
                ltime=event_clock,
            )
            for key in self._unconfirmed:
                self._events.pop(key, None)
            self._unconfirmed.clear()
            self._save()

    # -- saving

    def _set_members(self, members: set[int]) -> None:
        if members != self._members:
            self._members = members
            self._save(_members_line(members))

    def _save(self, new_line: bytes | None = None) -> None:
        """Append a line to the state file, or else write the whole state."""
        if self._file is None:
            return
        try:
            if new_line is None or self._file.needs_rewrite():
                lines = [_event_line(key) for key, finished in self._events.items() if finished]
                self._file.rewrite([_members_line(self._members), *lines])
            else:
                self._file.append(new_line)
        except OSError as error:
            _log.error(
                "cannot save handled events in {path}: {reason}",
                path=str(self._path),
                reason=reason_text(error),
            )


def _checksums(members: Iterable[Member]) -> set[int]:
    return {zlib.crc32(as_bytes(member.name)) for member in members}


def _event_line(key: EventKey) -> bytes:
    return b"%d %d" % key


def _members_line(members: set[int]) -> bytes:
    return b"members [%s]" % b" ".join(b"%d" % member for member in members)


class StateFile:
    """
    An open and locked file with a line for every event, and for every change of the members.

    It stays open and is never replaced, so that a link that appears later cannot redirect a write.
    All methods can raise `OSError`.
    """

    def __init__(self, path: Path) -> None:
        is_posix_link = sys.platform != "win32" and path.is_symlink()
        if is_posix_link and path.lstat().st_uid not in (0, os.geteuid()):
            raise OSError("it is a link of another user; choose another file")
        self._path = os.path.realpath(path)
        with ExitStack() as on_error:
            self._file = on_error.enter_context(_open_state(self._path))
            # The lock is a separate file, so that it still holds if somebody deletes the state.
            self._lock_file = on_error.enter_context(_open(f"{self._path}.lock"))
            _lock(self._lock_file)
            on_error.pop_all()
        self._size_limit = 0  # the first change writes the header and compacts the file

    def close(self) -> None:
        self._file.close()
        self._lock_file.close()

    def read(self) -> tuple[list[EventKey], set[int]]:
        """Return the events and the members. Skip lines that a crash has left incomplete."""
        keys = []
        members: set[int] = set()
        self._file.seek(0)
        for line in self._file.readall().splitlines():
            if match := re.fullmatch(rb"(\d{1,20}) (\d{1,10})", line):
                keys.append(EventKey(int(match[1]), int(match[2])))
            elif match := re.fullmatch(rb"members \[([\d ]*)\]", line):
                members = set(map(int, match[1].split()))
        return keys, members

    def needs_rewrite(self) -> bool:
        """Return whether the file has grown too large, or was deleted."""
        status = os.fstat(self._file.fileno())
        return status.st_size >= self._size_limit or status.st_nlink == 0

    def append(self, line: bytes) -> None:
        self._file.seek(0, os.SEEK_END)
        self._write(b"\n" + line)

    def rewrite(self, lines: Iterable[bytes]) -> None:
        if os.fstat(self._file.fileno()).st_nlink == 0:
            new_file = _open_state(self._path)
            self._file.close()
            self._file = new_file
        # Truncating last means that a kill in between leaves too many events, and not too few.
        self._file.seek(0)
        self._write(b"\n".join([_HEADER, *lines]) + b"\n")
        self._size_limit = self._file.truncate() + _MAX_GROWTH

    def _write(self, data: bytes) -> None:
        if self._file.write(data) != len(data):
            raise OSError("the disk is full")


def _open(path: str) -> FileIO:
    """Open or create a file, but never through a link."""

    def opener(path: str, flags: int) -> int:
        return os.open(path, flags | os.O_CREAT | getattr(os, "O_NOFOLLOW", 0), 0o600)

    if os.path.realpath(path) != path:  # O_NOFOLLOW does not apply to the folders
        raise OSError("a link has appeared in its path; remove the link")
    return FileIO(path, "r+", opener=opener)


def _open_state(path: str) -> FileIO:
    """Open or create a state file, but never another kind of file."""
    file = _open(path)
    try:
        is_regular = stat.S_ISREG(os.fstat(file.fileno()).st_mode)
        if not is_regular or file.read(len(_HEADER)) not in (b"", _HEADER):
            raise OSError("it is not a state file of txserf; choose another file")
    except OSError:
        file.close()
        raise
    return file


def _lock(file: FileIO) -> None:
    try:
        import fcntl  # only on POSIX systems

        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise OSError("it is already used by another program; choose another file") from None
    except (ImportError, OSError) as error:  # the system or the file system has no such locks
        _log.warn("the state file {path} is not locked: {why}", path=file.name, why=str(error))
