"""
Notices that a partition has lost user events, although the router's stream stayed open.

When a partition heals, the agents exchange the events that they have missed. But they keep and
accept only those of the last 512 LTimes. For example, n1 is cut off while the *event clock*, the
LTime of the next event, is 100. Then n1 sends one event, and n2 sends 700.

- n1 gets only the last 512 events of n2. Its event clock jumps from 101 to 800.
- n2 discards the event of n1, because LTime 100 is too old by now. Its event clock does not jump,
  but has advanced by 700 while n1 was unreachable.

So `PartitionDetector` looks for both signs. It cannot know whether the other side has sent
anything, so it also reports a member that has only crashed and returns after 512 events.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from txserf._core.rpc.model import Member, MemberStatus
from txserf._core.serf.watcher import Snapshot

#: The number of LTimes whose events an agent keeps (``EventBuffer`` in Serf's ``config.go``).
EVENT_BUFFER = 512

# A partition begins up to this many seconds before the agent lists a member as failed.
_DETECTION_TIME = 60.0


class _Reading(NamedTuple):
    """The event clock at a time of the reactor."""

    time: float
    event_clock: int


class PartitionDetector:
    """Follows the members and the event clock of an agent. See the module's docstring."""

    def __init__(self) -> None:
        self._readings: deque[_Reading] = deque()  # those of the last minute, and one before it
        self._failed: dict[str, int] = {}  # for every failed member, the event clock before that

    def update(self, snapshot: Snapshot, now: float, report_jump: bool) -> bool:
        """
        Return whether a partition has just healed, and may have lost events.

        :param report_jump: whether to report a jump of the event clock since the last snapshot.
        """
        event_clock = snapshot.event_clock
        if event_clock is None:
            return False
        if not self._readings:
            self._readings.append(_Reading(now, event_clock))

        # The event clocks at which a partition that ends now may have begun.
        starts = self._update_failed(snapshot.members)
        if report_jump:
            starts.append(self._readings[-1].event_clock)
        has_lost_events = any(event_clock - start > EVENT_BUFFER for start in starts)

        if has_lost_events:
            self._readings.clear()  # these events must not count for the next partition, too
        self._remember_reading(_Reading(now, event_clock))
        return has_lost_events

    def _update_failed(self, members: list[Member]) -> list[int]:
        """Remember who has failed. For those who are back, return the event clock before that."""
        failed = {}
        returned = []
        for member in members:
            if member.name not in self._failed:
                if member.status is MemberStatus.FAILED:
                    failed[member.name] = self._readings[0].event_clock
            elif member.status is MemberStatus.ALIVE:
                returned.append(self._failed[member.name])
            else:  # it can also return after a force-leave
                failed[member.name] = self._failed[member.name]
        self._failed = failed
        return returned

    def _remember_reading(self, reading: _Reading) -> None:
        self._readings.append(reading)
        while len(self._readings) > 1 and self._readings[1].time <= reading.time - _DETECTION_TIME:
            self._readings.popleft()
