"""
`MemberWatcher` polls the member list of an agent. Each answer is a *snapshot*.

The member list is the truth, and an event is only a hint to read it now. Agents send member events
up to three seconds late, and send none for a member that returns quickly, even with other tags.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Literal

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from txserf.callbacks import Callback
from txserf.cluster.isolation import IsolationDetector
from txserf.errors import Closed, SerfError, reason_text
from txserf.log import Logger
from txserf.rpc.model import MEMBER_KINDS, Event, Gap, Member, MemberEvent
from txserf.serf.serf import Serf
from txserf.serf.streams import EventStream

_log = Logger(namespace="txserf.cluster")

_MEMBER_EVENTS = ",".join(f"member-{kind}" for kind in MEMBER_KINDS)

#: The default seconds between two snapshots. See `scale_interval`.
DEFAULT_RESYNC = 5.0

#: The default seconds in which a restarted agent may not know all members yet.
DEFAULT_GRACE = 60.0

# After a snapshot, events are collected for this many seconds per 100 members. Reading 100 members
# takes about 0.6 ms, so a flood of events cannot cost more than a few percent of a core.
_COOLDOWN = 0.025

# Seconds until a failed poll is tried again. They double with every failure.
_MIN_BACKOFF = 1.0
_MAX_BACKOFF = 60.0


def scale_interval(interval: float, cluster_size: int) -> float:
    """Return an interval between snapshots, which grows in proportion above 1,000 members."""
    return interval * max(1, cluster_size / 1000)


class MemberWatcher:
    """
    Reads the members after member events and gaps, and regularly in between.

    :param isolation: checks every snapshot before *on_members* receives it.
    :param resync: see `ClusterView`, also for *grace* and *on_event*.
    :param on_members: called after every snapshot with the members that have changed, by name. A
        removed member is None.
    :param on_end: called with the reason if the stream ends without a call to `close`.
    :ivar stream: the stream of events, or None while there is none.
    :ivar ready: whether the members were read since the start.
    :ivar repairs: how many changes were found without an event or a gap.
    """

    def __init__(
        self,
        serf: Serf,
        isolation: IsolationDetector,
        *,
        resync: float | Literal["auto"] | None,
        grace: float,
        on_event: Callback[Event | Gap] | None,
        on_members: Callable[[dict[str, Member | None]], object],
        on_end: Callable[[SerfError], object],
    ) -> None:
        self.stream: EventStream | None = None
        self.ready = False
        self.repairs = 0

        self._serf = serf
        self._isolation = isolation
        self._resync = resync
        self._grace = grace
        self._on_event = on_event
        self._on_members = on_members
        self._on_end = on_end

        self._members: dict[str, Member] = {}
        self._synced = False  # whether the last poll succeeded, with no gap since then
        self._pending_events: list[MemberEvent] = []  # events that wait for a snapshot
        self._unlisted: set[str] = set()  # names that the agent has not listed since the gap
        self._grace_deadline = 0.0
        self._task: Deferred[Any] = succeed(None)  # polls, or opens a failed stream again
        self._wakeup: Deferred[None] = succeed(None)  # ends the pause between two snapshots
        self._held_event: Deferred[None] = succeed(None)  # lets `on_event` continue

    @property
    def stale(self) -> bool:
        """Whether changes may be missing, because of a loss or before the first snapshot."""
        if self.stream is None or not self.stream.is_active:
            return True
        return not self._synced

    def open(self) -> None:
        """Start to follow the members. Raise the same errors as `Serf.stream`."""
        if self._on_event is None:
            stream = self._serf.stream(_MEMBER_EVENTS, gaps=True)
        else:
            stream = self._serf.stream("*", gaps=True)
            stream.add_callback(self._hold_member_event, self._on_event)
            aiter(stream)  # Otherwise, only the callback would receive the events.

        # This stream need not prevent a failover, because every agent knows the members.
        self._serf.factory.pinned_by.discard(stream)
        self.stream = stream
        Deferred.fromCoroutine(self._consume_stream(stream)).addErrback(_log_unexpected)

    def close(self) -> Deferred[None]:
        """Stop following the members. The Deferred fires when the stream has ended."""
        stream = self.stream
        self.stream = None
        self.ready = False
        self._synced = False
        self._task.cancel()
        self._release_event()
        if stream is None:
            return succeed(None)
        return stream.stop()

    async def _consume_stream(self, stream: EventStream) -> None:
        """Turn events and gaps into snapshots, until the stream ends."""
        self._restart_polling(stream)
        reason: SerfError = Closed("the Serf of this ClusterView is closed")
        try:
            await stream.when_active(math.inf)
            async for item in stream:
                if isinstance(item, Gap):
                    self._restart_polling(stream)
                elif isinstance(item, MemberEvent):
                    self._pending_events.append(item)
                    if not self._wakeup.called:
                        self._wakeup.callback(None)
        except SerfError as error:
            if not isinstance(error, Closed):
                reason = error

        if stream is not self.stream:
            return  # `close` has ended it.
        self.close()
        self._reopen_later(reason)
        self._on_end(reason)

    def _reopen_later(self, reason: SerfError) -> None:
        """Open a new stream as soon as the `Serf` is running. After an error, wait first."""
        if isinstance(reason, Closed):
            self._task = succeed(None)
        else:
            _log.error("cannot follow the members: {reason}", reason=reason_text(reason))
            self._task = deferLater(self._serf.clock, _MAX_BACKOFF)
        self._task.addCallback(lambda _: self._serf.when_restarted())
        self._task.addCallback(lambda _: self.open())
        self._task.addErrback(_log_unexpected)

    def _hold_member_event(self, item: Event | Gap) -> Deferred[None] | None:
        """Delay a member event until its snapshot arrives, so that `on_event` finds the change."""
        if not isinstance(item, MemberEvent):
            return None

        async def hold() -> None:
            await deferLater(self._serf.clock, 0)  # Let `_consume_stream` receive the event.
            while not self.stale and any(event is item for event in self._pending_events):
                self._held_event = Deferred()
                await self._held_event
                await deferLater(self._serf.clock, 0)  # the view notifies its listeners first

        return Deferred.fromCoroutine(hold())

    def _release_event(self) -> None:
        if not self._held_event.called:
            self._held_event.callback(None)

    def _restart_polling(self, stream: EventStream) -> None:
        """Start from the beginning, because the agent may be another one, or was restarted."""
        self._task.cancel()
        self._synced = False
        self._release_event()
        self._unlisted = set(self._members)
        self._task = Deferred.fromCoroutine(self._poll(stream)).addErrback(_log_unexpected)

    async def _poll(self, stream: EventStream) -> None:
        """Read the members until the next gap."""
        await stream.when_active(math.inf)
        self._grace_deadline = self._serf.clock.seconds() + self._grace
        self._isolation.reset()
        backoff = _MIN_BACKOFF

        while stream.is_active:
            # Events that arrive from now on may be newer than this snapshot.
            covered_events = len(self._pending_events)
            try:
                members = await self._serf.members()
                await self._isolation.check(members)
            except SerfError as reason:
                if self._serf.connected_host is None:
                    self._release_event()
                    return  # the factory has logged the loss
                _log.warn("cannot read the members: {reason}", reason=reason_text(reason))
                self._synced = False
                delay = backoff
                backoff = min(2 * backoff, _MAX_BACKOFF)
            else:
                if stream.is_active:  # otherwise, the answer may come from the next agent
                    self._publish(members)
                backoff = _MIN_BACKOFF
                delay = self._next_delay()

            del self._pending_events[:covered_events]
            self._release_event()
            await self._wait_for_event(delay)

    def _publish(self, snapshot: list[Member]) -> None:
        """Report how a snapshot differs from the previous one."""
        old = self._members
        new = {member.name: member for member in snapshot}

        # During the grace period, keep the members that a restarted agent does not know yet.
        if self._serf.clock.seconds() >= self._grace_deadline:
            self._unlisted.clear()
        self._unlisted.difference_update(new)
        for name in self._unlisted:
            new[name] = old[name]

        changed: dict[str, Member | None] = dict.fromkeys(old.keys() - new.keys())
        for name, member in new.items():
            if old.get(name) == member:
                new[name] = old[name]  # the view holds this object, so do not keep a second one
            else:
                changed[name] = member

        if self._synced:
            unannounced = set(changed)
            for event in self._pending_events:
                unannounced.difference_update(member.name for member in event.members)
            self.repairs += len(unannounced)

        self._members = new
        self._synced = True
        self.ready = True
        self._on_members(changed)

    def _next_delay(self) -> float:
        """Return the seconds until the next snapshot, if no event arrives."""
        default = scale_interval(DEFAULT_RESYNC, len(self._members))
        delays = [math.inf]
        if self._resync == "auto":
            delays.append(default)
        elif self._resync is not None:
            delays.append(self._resync)
        if self._isolation.needs_polling:
            delays.append(default)
        if self._unlisted:
            delays.append(max(0, self._grace_deadline - self._serf.clock.seconds()))
        return min(delays)

    async def _wait_for_event(self, delay: float) -> None:
        """Wait for a member event, but at most *delay* seconds."""
        clock = self._serf.clock
        deadline = clock.seconds() + delay
        cooldown = min(delay, _COOLDOWN * (len(self._members) // 100))
        if cooldown:
            await deferLater(clock, cooldown)
        if self._pending_events:
            return

        self._wakeup = Deferred()
        if delay != math.inf:
            remaining = max(0, deadline - clock.seconds())
            self._wakeup.addTimeout(remaining, clock, onTimeoutCancel=lambda *_: None)
        await self._wakeup


def _log_unexpected(failure: Failure) -> None:
    """Log a failure, unless the task was cancelled, or the stream has ended and says why."""
    if not failure.check(CancelledError, SerfError):
        _log.failure("cannot follow the members", failure)
