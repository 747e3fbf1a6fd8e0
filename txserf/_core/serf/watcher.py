"""
`MemberWatcher` polls the member list of a `Serf`, for everything that follows the members.

It does not subscribe to member events. They are late and incomplete, and the end of such a stream
can crash an agent that has scripts of its own.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Literal, Protocol

import attrs
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from txserf._core.connection.factory import SerfClientFactory
from txserf._core.connection.protocol import SerfProtocol
from txserf._core.connection.state import SerfState
from txserf._core.rpc.model import Member
from txserf._support.callbacks import Callback
from txserf._support.log import Logger
from txserf._support.reactors import MayRunEarly
from txserf._support.reasons import reason_text
from txserf.errors import Closed, ConnectionLost, SerfError

_log = Logger(namespace="txserf.serf")

#: Seconds between two polls. With ``math.inf``, there is one poll for every connection.
Resync = float | Literal["auto"]

# "auto" means one poll a second up to this many members, and fewer in proportion above.
_MEMBERS_PER_SECOND = 1000

# Seconds until a failed poll is tried again. The delay doubles with every failure.
_MIN_BACKOFF = 1.0
_MAX_BACKOFF = 60.0

Stats = Mapping[str, Mapping[str, str]]


class SerfLike(Protocol):
    """The part of `Serf` that its watcher uses. Importing `Serf` here would be a cycle."""

    @property
    def clock(self) -> IReactorTime: ...
    @property
    def factory(self) -> SerfClientFactory: ...
    @property
    def state(self) -> SerfState: ...
    def on_state_change(self, function: Callback[SerfState]) -> Callable[[], None]: ...
    def members(self) -> Deferred[list[Member]]: ...
    def stats(self) -> Deferred[dict[str, dict[str, str]]]: ...


@attrs.frozen
class Snapshot:
    """
    The result of one poll.

    :ivar members: the members, sorted by name.
    :ivar stats: the agent's reply to ``stats``.
    :ivar connection: after a change of this, the agent may be another one, or was restarted.
    :ivar uptime: the seconds since the first snapshot of this connection.
    """

    members: list[Member]
    stats: Stats
    connection: SerfProtocol
    uptime: float


class Checker(Protocol):
    """Sees every snapshot before the subscribers, and holds it back until `check` returns."""

    async def check(self, snapshot: Snapshot) -> None: ...


@attrs.frozen(eq=False)
class Subscriber:
    """
    A user of a `MemberWatcher`.

    :ivar on_snapshot: called after every poll.
    :ivar on_error: called when the `Serf` is closed or has given up. Snapshots follow if it
        connects again.
    :ivar resync: returns the interval that this subscriber needs now. The shortest one counts.
    """

    on_snapshot: Callable[[Snapshot], object]
    on_error: Callable[[SerfError], object] = lambda reason: None
    resync: Callable[[], Resync] = lambda: "auto"


class MemberWatcher:
    """
    Polls the members while it has subscribers. Its polls also reconnect a `Serf` that has given up.

    :ivar checker: the `IsolationDetector`, as soon as a view or router has asked for one.
    """

    def __init__(self, serf: SerfLike) -> None:
        self.checker: Checker | None = None
        self._serf = serf
        self._subscribers: list[Subscriber] = []
        self._stop_listening: Callable[[], None] = lambda: None
        self._snapshot: Snapshot | None = None
        self._first_snapshot_at = 0.0  # of the last snapshot's connection
        self._backoff = 0.0  # zero unless the last poll has failed
        self._polling: Deferred[Snapshot] | Deferred[None] = succeed(None)
        self._timer: IDelayedCall | None = None

    @property
    def current(self) -> Snapshot | None:
        """The last snapshot, or None if its connection is lost or a later poll has failed."""
        snapshot = self._snapshot  # read once, because a blocking view asks from other threads
        if snapshot is None or not snapshot.connection.is_open or self._backoff:
            return None
        return snapshot

    def subscribe(self, subscriber: Subscriber) -> None:
        """Add a subscriber if it is new, and poll now. Subscribers are called in this order."""
        if not self._subscribers:
            self._stop_listening = self._serf.on_state_change(self._state_changed)
        if subscriber not in self._subscribers:
            self._subscribers.append(subscriber)
        self.poll()

    def unsubscribe(self, subscriber: Subscriber) -> None:
        """Remove a subscriber if it is there. Polling ends with the last one."""
        if subscriber in self._subscribers:
            self._subscribers.remove(subscriber)
        if not self._subscribers:
            self._stop_listening()
            self._stop_polling()

    def poll(self) -> None:
        """Read the members now, unless that is already under way."""
        if not self._polling.called:
            return
        self._cancel_timer()
        started_at = self._serf.clock.seconds()
        self._polling = Deferred.fromCoroutine(self._read())
        self._polling.addCallbacks(self._publish, self._poll_failed, callbackArgs=(started_at,))

    async def _read(self) -> Snapshot:
        members = await self._serf.members()
        connection = self._serf.factory.open_connection
        stats = await self._serf.stats()
        if connection is None or not connection.is_open:
            raise ConnectionLost("the two answers may come from different agents")

        now = self._serf.clock.seconds()
        if self._snapshot is None or self._snapshot.connection is not connection:
            self._first_snapshot_at = now
        snapshot = Snapshot(members, stats, connection, uptime=now - self._first_snapshot_at)
        if self.checker is not None:
            await self.checker.check(snapshot)
        return snapshot

    def _publish(self, snapshot: Snapshot, started_at: float) -> None:
        self._snapshot = snapshot
        self._backoff = 0.0
        self._notify(lambda subscriber: subscriber.on_snapshot(snapshot))

        elapsed = self._serf.clock.seconds() - started_at
        self._poll_later(self._interval(len(snapshot.members)) - elapsed)

    def _interval(self, cluster_size: int) -> float:
        """Return the shortest interval that a subscriber needs."""
        intervals = [math.inf]
        for subscriber in self._subscribers:
            resync = subscriber.resync()
            if isinstance(resync, str):
                intervals.append(max(1.0, cluster_size / _MEMBERS_PER_SECOND))
            else:
                intervals.append(resync)
        return min(intervals)

    def _poll_failed(self, failure: Failure) -> None:
        state = self._serf.state
        if failure.check(CancelledError) or state is SerfState.CLOSED:
            return
        if failure.check(ConnectionLost) and state is not SerfState.FAILED:
            self._poll_later(0)  # the new poll waits for the next connection
            return

        self._backoff = min(max(2 * self._backoff, _MIN_BACKOFF), _MAX_BACKOFF)
        self._poll_later(self._backoff)

        reason = failure.value
        if not isinstance(reason, SerfError):
            _log.failure("cannot read the members", failure)
        elif state is SerfState.FAILED:
            _log.error("cannot follow the members: {reason}", reason=reason_text(reason))
            self._notify(lambda subscriber: subscriber.on_error(reason))
        elif state is SerfState.CONNECTED:  # otherwise, the factory has logged the loss
            _log.warn("cannot read the members: {reason}", reason=reason_text(reason))

    def _state_changed(self, _: SerfState) -> None:
        state = self._serf.state  # not the argument, because the state may have changed again
        waits_for_retry = state is SerfState.FAILED and self._backoff > 0
        if state is SerfState.CLOSED:
            self._stop_polling()
            self._notify(lambda subscriber: subscriber.on_error(Closed("the Serf is closed")))
        elif self.current is None and not waits_for_retry:
            self.poll()

    def _notify(self, call: Callable[[Subscriber], object]) -> None:
        for subscriber in list(self._subscribers):
            if subscriber not in self._subscribers:
                continue  # an earlier subscriber has removed this one
            try:
                call(subscriber)
            except Exception:
                _log.failure("cannot follow the members")

    def _poll_later(self, delay: float) -> None:
        self._cancel_timer()
        if delay != math.inf:
            self._timer = self._serf.clock.callLater(max(0.0, delay), MayRunEarly(self.poll))

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _stop_polling(self) -> None:
        self._polling.cancel()
        self._cancel_timer()
        self._snapshot = None
        self._backoff = 0.0
