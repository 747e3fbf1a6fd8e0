"""
Combines events in the same way as Serf's agents (``serf/coalesce.go``).

Agents hold back member events, and user events with ``coalesce=True``, until a second has passed without another one.
They wait at most three seconds.
"""

from __future__ import annotations

from collections.abc import Callable

from txserf.embedded.queries import ReceivedQuery
from txserf.embedded.scheduler import Entry, Scheduler
from txserf.rpc.model import Member, MemberEvent, UserEvent

QUIET = 1.0
AT_MOST = 3.0

#: Everything that a stream can contain.
AgentEvent = UserEvent | MemberEvent | ReceivedQuery


def describe(event: AgentEvent) -> str:
    """Return the name of an event in the agent's log."""
    if isinstance(event, MemberEvent):
        return event.type
    return f"{'user-event' if event.type == UserEvent.type else event.type}: {event.name}"


class _Holder:
    """Calls *flush* after a second without events, but at most three after the first."""

    def __init__(self, scheduler: Scheduler, flush: Callable[[], None]) -> None:
        self._scheduler = scheduler
        self._flush = flush
        self._quiet: Entry | None = None
        self._latest: Entry | None = None

    def held(self) -> None:
        """Restart the second, because another event is held back."""
        if self._latest is None:
            self._latest = self._scheduler.later(AT_MOST, self._over)
        if self._quiet is not None:
            self._quiet.cancel()
        self._quiet = self._scheduler.later(QUIET, self._over)

    def _over(self) -> None:
        for entry in (self._quiet, self._latest):
            if entry is not None:
                entry.cancel()
        self._quiet = self._latest = None
        self._flush()


class MemberCoalescer:
    """
    Groups changes of members by kind. Only the latest change of each node counts.

    If it has the same kind as the last report about this node, it is left out, except for an update.

    :param emit: called with each event.
    :param reported: the kind of the last report about each node.
    """

    def __init__(
        self, scheduler: Scheduler, emit: Callable[[MemberEvent], None], reported: dict[str, str]
    ) -> None:
        self._holder = _Holder(scheduler, self._flush)
        self._emit = emit
        self._reported = reported
        self._changes: dict[str, tuple[str, Member]] = {}

    def hold(self, kind: str, member: Member) -> None:
        """Hold back a change of a member."""
        self._changes[member.name] = (kind, member)
        self._holder.held()

    def _flush(self) -> None:
        changes, self._changes = self._changes, {}
        groups: dict[str, list[Member]] = {}
        for name, (kind, member) in changes.items():
            if kind == self._reported.get(name) and kind != "update":
                continue
            self._reported[name] = kind
            groups.setdefault(kind, []).append(member)
        for kind, members in groups.items():
            self._emit(MemberEvent(kind, tuple(members)))


class UserCoalescer:
    """Reports only the latest user event with each name, by calling *emit*."""

    def __init__(self, scheduler: Scheduler, emit: Callable[[UserEvent], None]) -> None:
        self._holder = _Holder(scheduler, self._flush)
        self._emit = emit
        self._latest: dict[str, UserEvent] = {}

    def hold(self, event: UserEvent) -> None:
        """Hold back an event."""
        self._latest[event.name] = event
        self._holder.held()

    def _flush(self) -> None:
        latest, self._latest = self._latest, {}
        for event in latest.values():
            self._emit(event)
