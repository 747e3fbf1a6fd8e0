"""
Combines events in the same way as Serf's agents (``serf/coalesce.go``).

Agents hold back member events, and user events with ``coalesce=True``, until a second has passed
without another one. They wait at most three seconds.
"""

from collections.abc import Callable, Iterable

from txserf._core.rpc.model import Member, MemberEvent, MemberStatus, UserEvent
from txserf.embedded._scheduler import ScheduledCall, Scheduler

_QUIESCENT_PERIOD = 1.0
_COALESCE_PERIOD = 3.0


class _Debouncer:
    """Calls *flush* a second after the last trigger, but at most three after the first."""

    def __init__(self, scheduler: Scheduler, flush: Callable[[], None]) -> None:
        self._scheduler = scheduler
        self._flush = flush
        self._quiescent_timer: ScheduledCall | None = None
        self._deadline_timer: ScheduledCall | None = None

    def trigger(self) -> None:
        if self._deadline_timer is None:
            self._deadline_timer = self._scheduler.call_later(_COALESCE_PERIOD, self._expired)
        if self._quiescent_timer is not None:
            self._quiescent_timer.cancel()
        self._quiescent_timer = self._scheduler.call_later(_QUIESCENT_PERIOD, self._expired)

    def _expired(self) -> None:
        for timer in (self._quiescent_timer, self._deadline_timer):
            if timer is not None:
                timer.cancel()
        self._quiescent_timer = None
        self._deadline_timer = None
        self._flush()


class MemberCoalescer:
    """
    Groups changes of members by kind. Only the latest change of each node counts.

    A change is left out if the last event about its node had the same kind, unless it is an update.
    Serf keeps the changes after it has reported them, so it repeats an update with every later
    event, until that node has another change.

    :param emit: called with each event.
    :param members: the members whose current status counts as reported.
    """

    def __init__(
        self, scheduler: Scheduler, emit: Callable[[MemberEvent], None], members: Iterable[Member]
    ) -> None:
        self._debouncer = _Debouncer(scheduler, self._flush)
        self._emit = emit
        self._last_kinds = {member.name: _kind_of_last_event(member) for member in members}
        self._changes: dict[str, tuple[str, Member]] = {}

    def add(self, kind: str, member: Member) -> None:
        self._changes[member.name] = (kind, member)
        self._debouncer.trigger()

    def _flush(self) -> None:
        members_by_kind: dict[str, list[Member]] = {}
        for kind, member in self._changes.values():
            repeated = kind == self._last_kinds.get(member.name)
            if repeated and kind != "update":
                continue
            self._last_kinds[member.name] = kind
            members_by_kind.setdefault(kind, []).append(member)

        for kind, members in members_by_kind.items():
            self._emit(MemberEvent(kind, tuple(members)))


def _kind_of_last_event(member: Member) -> str:
    if member.status == MemberStatus.FAILED:
        return "failed"
    if member.status == MemberStatus.LEFT:
        return "leave"
    return "join"


class UserCoalescer:
    """Reports only the latest user event with each name, by calling *emit*."""

    def __init__(self, scheduler: Scheduler, emit: Callable[[UserEvent], None]) -> None:
        self._debouncer = _Debouncer(scheduler, self._flush)
        self._emit = emit
        self._latest: dict[str, UserEvent] = {}

    def add(self, event: UserEvent) -> None:
        self._latest[event.name] = event
        self._debouncer.trigger()

    def _flush(self) -> None:
        events = list(self._latest.values())
        self._latest.clear()
        for event in events:
            self._emit(event)
