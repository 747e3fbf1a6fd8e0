"""The stream of an agent's log lines."""

from collections import deque

from txserf._core.rpc import commands
from txserf._core.rpc.model import LogLine
from txserf._core.serf.streams import Stream
from txserf._core.session.session import Session


class LogStream(Stream[LogLine]):
    """
    The lines of the agent's log at or above a level, in order; see `Serf.monitor`.

    Iterate over them with ``async for``, or add callbacks.

    :ivar level: the lowest level, such as ``INFO``.
    """

    def __init__(self, session: Session, level: str, buffer: int) -> None:
        super().__init__(session, commands.MONITOR, {"LogLevel": level}, buffer)
        self.level: str = level
        self._recent_lines: deque[str] = deque(maxlen=commands.REPLAYED_LINES)
        # The lines that the agent may send again after a loss, oldest first.
        self._expected_replay: deque[str] = deque()
        session.submit([self._subscription])

    def __repr__(self) -> str:
        return f"<LogStream: {self.level}>"

    def _interrupted(self, gap_start: float) -> None:
        self._expected_replay = self._recent_lines.copy()
        super()._interrupted(gap_start)

    def _records_received(self, *records: LogLine) -> None:
        new_records = [record for record in records if self._is_new(record.line)]
        self._deliver(*new_records)

    def _is_new(self, line: str) -> bool:
        """Remember a new line and return True. Return False for a line that is being replayed."""
        if line in self._expected_replay:
            while self._expected_replay.popleft() != line:
                pass
            return False
        # Old lines arrive in order, so after the first new line all are new.
        self._expected_replay.clear()
        self._recent_lines.append(line)
        return True
