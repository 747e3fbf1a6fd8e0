"""Lock the file of ``--state``, so that only one program uses it."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from twisted.application.service import Service

from txserf.errors import SerfError
from txserf.log import Logger

_log = Logger(namespace="txserf.service")


class StateLock(Service):
    """
    A service that locks a state file while it runs.

    It locks a second file next to the state file, because txserf replaces the state file whenever it saves the state.

    :param state: the state file.
    :param failed: called with the reason if another program holds the lock.
    """

    def __init__(self, state: Path, failed: Callable[[BaseException], object]) -> None:
        self.path = Path(f"{os.path.realpath(state)}.lock")  # so that links to the same file share one lock
        self._state = state
        self._failed = failed
        self._held: int | None = None

    def startService(self) -> None:
        """Take the lock."""
        super().startService()  # type: ignore[no-untyped-call]  # Twisted's own
        try:
            import fcntl  # only on POSIX systems

            self._held = os.open(self.path, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
            fcntl.flock(self._held, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            reason = SerfError(
                f"--state {self._state} is already used by another program; choose another file"
            )
            _log.error("{reason}", reason=str(reason))
            self._failed(reason)
        except (ImportError, OSError) as error:  # the operating system or the file system has no such locks
            _log.warn("--state {path} is not locked: {reason}", path=str(self._state), reason=str(error))

    def stopService(self) -> None:
        """Release the lock."""
        super().stopService()  # type: ignore[no-untyped-call]  # Twisted's own
        held, self._held = self._held, None
        if held is not None:
            os.close(held)
