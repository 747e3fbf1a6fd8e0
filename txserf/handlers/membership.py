"""Reports every change of a member to the handlers once, even if the agent sends no event."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from txserf.cluster.watcher import DEFAULT_GRACE
from txserf.handlers.handler import Audience
from txserf.rpc.model import Member, MemberEvent, MemberStatus

_KIND_BY_STATUS = {
    MemberStatus.ALIVE: "join",
    MemberStatus.LEFT: "leave",
    MemberStatus.FAILED: "failed",
}

# The kind of a member event, and the new state of one member.
_Change = tuple[str, Member]


class MemberTracker:
    """
    Compares what the handlers have received with the agent's events and its member list.

    :param publish: called with every event for the handlers.
    """

    def __init__(self, publish: Callable[[MemberEvent, Audience], None]) -> None:
        self._publish = publish
        self.reset()

    def reset(self) -> None:
        """Forget all members, so that the next member list is the first one."""
        self._known: dict[str, Member] = {}  # empty until the first member list
        self._unannounced: set[str] = set()  # in the first list; their event may still arrive
        self._pending: set[_Change] = set()  # in the previous list, but without an event so far
        self._listed_since: float | None = None  # the time of the first list after a gap

    @property
    def has_pending(self) -> bool:
        """Whether changes wait for the next list, which must be over three seconds newer."""
        return bool(self._pending)

    def agent_changed(self) -> None:
        """Expect no events for the changes in the next member list."""
        self._unannounced.clear()
        self._listed_since = None

    def event_received(self, event: MemberEvent) -> None:
        """Publish an event of the agent, without the changes that were already published."""
        changes: list[_Change] = []
        first_joins: list[_Change] = []
        for member in event.members:
            old = self._known.get(member.name)
            is_first_event = member.name in self._unannounced or not self._known
            self._unannounced.discard(member.name)
            kind = _kind_of_change(old, member)

            if event.kind == "reap":
                if old is not None or is_first_event:
                    changes.append(("reap", member))
            elif self._known and kind is not None:
                # Agents merge a join and an update into one event, which can be of either kind.
                changes.append((kind, member))
                if kind != event.kind:
                    changes.append((event.kind, member))
            elif is_first_event and event.kind == "join":
                first_joins.append(("join", member))
            elif is_first_event:
                changes.append((event.kind, member))

        if self._known:
            self._remember(changes)
        self._publish_all(first_joins, Audience.CHANGES_ONLY)
        self._publish_all(changes, Audience.ALL)

    def list_received(self, members: Sequence[Member], now: float) -> None:
        """Publish what a member list shows."""
        after_gap = self._listed_since is None
        if self._listed_since is None:
            self._listed_since = now
        if not self._known:
            self._known = {member.name: member for member in members}
            self._unannounced = set(self._known)
            joins = [("join", member) for member in members if member.status == MemberStatus.ALIVE]
            self._publish_all(joins, Audience.EXISTING)
            return

        changes = []
        for member in members:
            kind = _kind_of_change(self._known.get(member.name), member)
            if kind is not None:
                changes.append((kind, member))
        if now >= self._listed_since + DEFAULT_GRACE:
            changes += self._missing_from(members)

        # The agent's own event comes up to three seconds late, so a change waits for one more list.
        overdue = [change for change in changes if after_gap or change in self._pending]
        self._pending = set(changes) - set(overdue)
        self._remember(overdue)
        self._publish_all(overdue, Audience.ALL)

    def _missing_from(self, members: Sequence[Member]) -> Iterable[_Change]:
        """Let the members that the agent does not know fail first, and reap them afterwards."""
        listed = {member.name for member in members}
        for name in sorted(self._known.keys() - listed):
            member = self._known[name]
            if member.status == MemberStatus.ALIVE:
                yield "failed", replace(member, status=MemberStatus.FAILED)
            else:
                yield "reap", member

    def _remember(self, changes: Sequence[_Change]) -> None:
        for kind, member in changes:
            self._unannounced.discard(member.name)
            if kind == "reap":
                self._known.pop(member.name, None)
            else:
                self._known[member.name] = member

    def _publish_all(self, changes: Sequence[_Change], audience: Audience) -> None:
        by_kind = defaultdict(list)
        for kind, member in changes:
            by_kind[kind].append(member)
        for kind in sorted(by_kind, key=_departures_first):
            self._publish(MemberEvent(kind, tuple(by_kind[kind])), audience)


def _departures_first(kind: str) -> tuple[bool, str]:
    """Sort departures first, because a new member may have the address of an old one."""
    is_alive = kind in ("join", "update")
    return is_alive, kind


def _kind_of_change(old: Member | None, new: Member) -> str | None:
    """Return the kind of event that reports this difference, or None if there is none."""
    if old is None or old.status != new.status:
        return _KIND_BY_STATUS.get(new.status)
    if old == new or new.status != MemberStatus.ALIVE:
        return None
    # Agents send the same address in 4 or in 16 bytes, which is not a change.
    if (old.address, old.port, old.tags) == (new.address, new.port, new.tags):
        return None
    return "update"
