"""
Notices that the agent itself has missed user events, although the stream from it stayed open.

An agent that joins a cluster skips the earlier events, as after a reboot with a late network.

When a partition heals, the agents exchange the events that they have missed. But they keep and
accept only those of the last 512 LTimes. For example, n1 is cut off while the *event clock*, the
LTime of the next event, is 100. Then n1 sends one event, and n2 sends 700.

- n1 gets only the last 512 events of n2. Its event clock jumps from 101 to 800.
- n2 discards the event of n1, because LTime 100 is too old by now. Its event clock does not jump,
  but has advanced by 700 while n1 was unreachable.

So `LossDetector` looks for both signs of a partition. It cannot know whether the other side has
sent anything, so it also reports a member that has only crashed and returns after 512 events.
"""

import math
from collections import deque
from typing import NamedTuple

from txserf._core.rpc.model import Gap, Member, MemberStatus
from txserf._core.rpc.peers import lists_only_itself
from txserf._core.serf.watcher import Resync, Snapshot

#: The number of LTimes whose events an agent keeps (``EventBuffer`` in Serf's ``config.go``).
EVENT_BUFFER = 512

# A partition begins up to this many seconds before the agent lists a member as failed.
_DETECTION_TIME = 60.0

# The events of the other side can arrive up to this many seconds after its members have returned.
_EXCHANGE_TIME = 60.0

# Seconds after a gap in which programs may send a burst to catch up. If that burst counted as a
# loss, it would cause the next gap.
_CATCH_UP_TIME = 60.0


class _Reading(NamedTuple):
    """The event clock at a time of the reactor."""

    time: float
    event_clock: int


class LossDetector:
    """
    Follows the members and the event clock of an agent. See the module's docstring.

    :ivar last_gap_at: when the program last got a gap of any kind. The owner sets this.
    :ivar returned_at: when a failed member last returned, or a lone agent joined a cluster.
    """

    def __init__(self) -> None:
        self.last_gap_at = -math.inf
        self.returned_at = -math.inf
        self._connection: object = None  # of the last snapshot
        self._alone_since: float | None = None
        self._readings: deque[_Reading] = deque()  # those of the last minute, and one before it
        self._failed: dict[str, _Reading] = {}  # for every failed member, a reading before that
        # When a member returns, its reading moves here for a minute, with the time of the return.
        self._returned: dict[_Reading, float] = {}

    def update(self, snapshot: Snapshot, now: float, resync: Resync) -> Gap | None:
        """Return the gap that ends now, if any. *resync* is the interval of the snapshots."""
        if join := self._find_join(snapshot, now):
            self.returned_at = now
            self._readings.clear()  # a lone agent's event clock says nothing about its cluster's
        partition = self._find_partition(snapshot, now, resync)
        if snapshot.connection is self._connection:
            return join or partition

        # The stream reports its own gap, which also covers what happened without a connection.
        self._connection = snapshot.connection
        self._returned.clear()
        return None

    def forget_partitions(self) -> None:
        """Forget all readings, because the snapshots were too rare to interpret them."""
        self._readings.clear()
        self._failed.clear()
        self._returned.clear()

    def _find_join(self, snapshot: Snapshot, now: float) -> Gap | None:
        if lists_only_itself(snapshot.members):
            if self._alone_since is None:
                self._alone_since = now
            return None
        alone_since, self._alone_since = self._alone_since, None
        return None if alone_since is None else Gap(alone_since, now, "join")

    def _find_partition(self, snapshot: Snapshot, now: float, resync: Resync) -> Gap | None:
        event_clock = snapshot.stats.event_clock
        if event_clock is None:
            return None
        if not self._readings:
            self._readings.append(_Reading(now, event_clock))
        self._update_members(snapshot.members, now)

        # The readings at which a partition that ends now may have begun.
        starts = list(self._returned)
        polls_often = resync == "auto" or resync <= 1  # otherwise, normal traffic is a jump, too
        if polls_often and now >= self.last_gap_at + _CATCH_UP_TIME:
            starts.append(self._readings[-1])

        gap = None
        if any(event_clock - start.event_clock > EVENT_BUFFER for start in starts):
            earliest = min(self._readings[0], *starts)  # a short partition fails no member
            gap = Gap(earliest.time, now, "partition")
            self._readings.clear()  # these events must not count for the next partition, too
            self._returned.clear()
        self._remember_reading(_Reading(now, event_clock))
        return gap

    def _update_members(self, members: list[Member], now: float) -> None:
        """Remember who has failed, and who has returned in the last minute."""
        failed = {}
        returned = {start: at for start, at in self._returned.items() if now < at + _EXCHANGE_TIME}
        for member in members:
            if member.name not in self._failed:
                if member.status is MemberStatus.FAILED:
                    failed[member.name] = self._readings[0]
            elif member.status is MemberStatus.ALIVE:
                returned[self._failed[member.name]] = now
                self.returned_at = now
            else:  # it can also return after a force-leave
                failed[member.name] = self._failed[member.name]
        self._failed = failed
        self._returned = returned

    def _remember_reading(self, reading: _Reading) -> None:
        self._readings.append(reading)
        while len(self._readings) > 1 and self._readings[1].time <= reading.time - _DETECTION_TIME:
            self._readings.popleft()
