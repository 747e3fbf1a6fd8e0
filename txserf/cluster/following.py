"""How a view follows its cluster: by reading all members, and by their events."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater

from txserf import constant
from txserf.callbacks import Callback
from txserf.errors import ConnectionLost, Disconnected, SerfError, reason_text
from txserf.log import Logger
from txserf.model import MEMBER_KINDS, Event, Gap, MemberEvent, MemberStatus
from txserf.serf.streams import EventStream

if TYPE_CHECKING:
    from txserf.cluster.view import ClusterView

_log = Logger(namespace="txserf.cluster")

_EVENTS = ",".join(f"member-{kind}" for kind in MEMBER_KINDS)

# If the members cannot be read, seconds until the next attempt. They double with every failure, up to the second value.
_RETRY, _LAST_RETRY = 1.0, 60.0

# After this many seconds, the first reading is repeated. Agents list a failure up to three seconds before they report it,
# and report nothing if the member returns in between.
_REPEAT = 4.0


class Following:
    """
    Opens a stream, then reads the members, and reads them again after each gap.

    :param view: the view to keep up to date.
    :param resync: read the members again after this many seconds. None: only after a gap.
    :param grace: for this many seconds after a gap, the agent may have forgotten members.
    :param on_event: a callback for all events and gaps, or None.
    :ivar stream: the stream of events, or None while there is none.
    :ivar live: whether the events are applied, because the members were read since the last gap.
    :ivar read_at: when the members were last read, in seconds of the clock. None if they were not read since the start.
    :ivar repairs: how many differences the readings every *resync* seconds have found.
    """

    def __init__(
        self,
        view: ClusterView,
        resync: float | None,
        grace: float,
        on_event: Callback[Event | Gap] | None,
    ) -> None:
        self.stream: EventStream | None = None
        self.live = False
        self.read_at: float | None = None
        self.repairs = 0
        self._view, self._serf = view, view.serf
        self._resync = math.inf if resync is None else resync
        self._grace = grace
        self._on_event = on_event
        self._held: list[MemberEvent] | None = None  # events that arrive while the members are read
        # The names of all members in these states, also of those that the view leaves out.
        self._alive: set[str] = set()
        self._failed_names: set[str] = set()
        self._cut_off: set[str] = set()  # hosts of isolated agents, until an agent reaches other members
        self._reading: Deferred[Any] = succeed(None)  # reads the members, or opens a failed stream again

    @property
    def stale(self) -> bool:
        """Whether changes may be missing, because of a loss or before the first reading."""
        return not (self.live and self.stream and self.stream.is_active)

    @property
    def isolated(self) -> bool:
        """Whether the agent reports that all other members have failed, and that there are at least two."""
        return len(self._alive) <= 1 < len(self._failed_names)

    def open(self) -> None:
        """Start to follow the members. Raise the same errors as `Serf.stream`."""
        self.stream = stream = self._serf.stream(_EVENTS if self._on_event is None else "*", gaps=True)
        if self._on_event is not None:
            stream.add_callback(self._on_event)
            aiter(stream)  # otherwise, the callback would take the events from `_follow`
        following = Deferred.fromCoroutine(self._follow(stream))
        following.addErrback(
            lambda failure: _log.failure("{stream!r}: an event could not be handled", failure, stream=stream)
        )

    def close(self) -> Deferred[None] | None:
        """Stop following. Return a Deferred of the stream's end, or None without a stream."""
        stream, self.stream = self.stream, None
        self.live, self.read_at = False, None
        self._reading.cancel()
        return None if stream is None else stream.stop()

    async def _follow(self, stream: EventStream) -> None:
        """Read the members now and after every gap, and apply the events in between."""
        self._read_members(stream)
        reason: SerfError = Disconnected("the Serf of this ClusterView is closed")
        try:
            await stream.when_active(math.inf)
            async for item in stream:
                if isinstance(item, Gap):
                    self._read_members(stream)
                elif isinstance(item, MemberEvent):
                    self._take(stream, item)
        except SerfError as error:
            reason = reason if type(error) is Disconnected else error
        if stream is not self.stream:
            return  # `close` has ended it
        self.close()
        self._reading = succeed(None)
        if type(reason) is not Disconnected:
            _log.error("cannot follow the members: {reason}", reason=reason_text(reason))
            self._reading = deferLater(self._serf.clock, _LAST_RETRY)
        self._reading.addCallback(lambda _: self._serf._session.when_started_again())
        self._reading.addCallback(lambda _: self.open()).addErrback(_expected)
        self._view._end_all(reason)

    def _take(self, stream: EventStream, event: MemberEvent) -> None:
        if self._held is not None:
            self._held.append(event)
            if len(self._held) > constant.STREAM_BUFFER:
                self._read_members(stream)
        elif self.live:  # otherwise, the members that will be read include this change
            self._apply_all([event])

    def _read_members(self, stream: EventStream) -> None:
        """Read the members from the beginning, because the view may have missed changes."""
        self._reading.cancel()
        self.live, self._held = False, None
        self._reading = Deferred.fromCoroutine(self._keep_read(stream)).addErrback(_expected)

    async def _keep_read(self, stream: EventStream) -> None:
        """Read the members as soon as the stream is open, soon once more, and then every *resync* seconds."""
        retry, complete_at, was_live = _RETRY, math.nan, False
        while True:
            # The first repetition does not count, because it finds changes whose events are still under way.
            counts, was_live = was_live, self.live
            await stream.when_active(math.inf)
            self._held = []
            try:
                # If the connection is lost now, a change could be missing here. But the stream then reports a gap.
                members = await self._serf.members()
            except SerfError as reason:
                _log.warn("cannot read the members: {reason}", reason=reason_text(reason))
                delay, retry = retry, min(2 * retry, _LAST_RETRY)
                self._apply_held()
            else:
                self._alive = {member.name for member in members if member.status == MemberStatus.ALIVE}
                self._failed_names = {each.name for each in members if each.status == MemberStatus.FAILED}
                self.read_at = now = self._serf.clock.seconds()
                delay = self._resync
                if not self.live:
                    delay = min(delay, _REPEAT)
                    complete_at = now + self._grace  # from then on, the agent should know all members again
                found, forgotten = self._view._compare(members, now < complete_at)
                if counts and found:
                    self.repairs += found
                    _log.info("resync: updated {count} members whose changes were missed", count=found)
                self.live, retry = True, _RETRY
                if forgotten:
                    delay = min(delay, complete_at - now)
                self._apply_held()
                self._view._schedule()
            if delay == math.inf:
                return
            await deferLater(self._serf.clock, delay)

    def _apply_held(self) -> None:
        held, self._held = self._held or [], None
        if self.live:
            self._apply_all(held)  # even without events, because this also notices an isolated agent

    def _apply_all(self, events: list[MemberEvent]) -> None:
        for event in events:
            names = {member.name for member in event.members}
            self._alive -= names
            self._failed_names -= names
            if event.kind == "failed":
                self._failed_names |= names
            elif event.kind in ("join", "update"):
                self._alive |= names
            self._view._apply(event)
        if self.isolated:
            self._try_next_agent()
        else:
            self._cut_off.clear()

    def _try_next_agent(self) -> None:
        """Switch to the next agent. If all of them are isolated, stay with the first one."""
        connection = self._serf.factory.open_connection
        if connection is None or connection.host in self._cut_off or len(self._serf.factory.hosts) == 1:
            return
        self._cut_off.add(connection.host)
        message = f"left {connection.host}, because it reaches no other member"
        connection.give_up(ConnectionLost(message, host=connection.host))


def _expected(failure: Any) -> None:
    """Ignore the end of a reading: it was cancelled, or the stream has ended and says why."""
    failure.trap(CancelledError, SerfError)
