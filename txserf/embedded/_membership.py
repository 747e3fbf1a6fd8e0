"""
What a node knows about its cluster, and how messages change that.

There are two layers, as in Serf (``serf/serf.go`` and ``serf/delegate.go``). The lower one,
memberlist, knows which nodes are reachable. The upper one knows which nodes intend to leave, and so
distinguishes a leave from a failure.
"""

import attrs
from msgspec.structs import replace

from txserf._core.rpc.model import Member, MemberStatus, UserEvent

#: This many user events are kept, to recognize duplicates and to replay them.
EVENT_BUFFER = 512


@attrs.frozen(eq=False)
class NodeRecord:
    """What a node reports about itself. A newer record has a higher *incarnation*."""

    member: Member
    incarnation: int


class MembershipListener:
    """An observer of a `MembershipState`. This base class ignores all changes."""

    def member_changed(self, kind: str, member: Member) -> None:
        """Called when a member joined, left, failed, was updated or was reaped."""

    def user_event_received(self, event: UserEvent) -> None:
        """Called when a new user event arrived."""

    def refute_leave(self) -> None:
        """Called when another node wrongly reports that this one is leaving."""


class MembershipState:
    """
    What a node knows about its cluster.

    The nodes that have joined each other form a gossip *pool*, which also has such a state.

    :param local_name: the name of the node. None: this is the shared state of a pool.
    :ivar leaving: whether the local node is leaving. Otherwise, it refutes such reports.
    :ivar members: all members by name.
    :ivar records: the latest record of each node.
    :ivar reachable: the names of the nodes that seem to be reachable, in the order of their joins.
    :ivar recent_events: the last user events, oldest first.
    :ivar member_clock: the Lamport clock of joins and leaves. Events and queries have their own.
    """

    def __init__(
        self, local_name: str | None = None, listener: MembershipListener | None = None
    ) -> None:
        self.leaving = False
        self.members: dict[str, Member] = {}
        self.records: dict[str, NodeRecord] = {}
        self.reachable: dict[str, None] = {}
        self.recent_events: dict[UserEvent, None] = {}
        self.member_clock = 1
        self.event_clock = 1
        self.query_clock = 1
        self._local_name = local_name
        self._listener = listener or MembershipListener()

    def copy(self, local_name: str, listener: MembershipListener) -> MembershipState:
        state = MembershipState(local_name, listener)
        state.members = dict(self.members)
        state.records = dict(self.records)
        state.reachable = dict(self.reachable)
        state.recent_events = dict(self.recent_events)
        state.member_clock = self.member_clock
        state.event_clock = self.event_clock
        state.query_clock = self.query_clock
        return state

    def merge(self, other: MembershipState, *, replay: bool = True) -> None:
        """Learn everything that another node knows. With *replay*, report its past user events."""
        for name in tuple(other.reachable):
            self.handle_alive(other.records[name])
        for name, member in tuple(other.members.items()):
            if member.status == MemberStatus.LEFT and name not in self.reachable:
                self.handle_leave_intent(name)
        for event in tuple(other.recent_events):
            self.handle_user_event(event, report=replay)

    def forget(self, name: str) -> None:
        """Remove all knowledge of a node, without any event."""
        for known in (self.members, self.records, self.reachable):
            known.pop(name, None)

    def has_alive_peers(self) -> bool:
        return any(
            member.status == MemberStatus.ALIVE and member.name != self._local_name
            for member in self.members.values()
        )

    def has_reachable_peers(self) -> bool:
        return any(name != self._local_name for name in self.reachable)

    def _update(self, kind: str, member: Member) -> None:
        self.members[member.name] = member
        self._listener.member_changed(kind, member)

    # -- the lower layer: memberlist

    def handle_alive(self, record: NodeRecord) -> None:
        """Handle a message in which a node reports that it is alive."""
        member = record.member
        previous = self.records.get(member.name)
        if previous is not None and record.incarnation <= previous.incarnation:
            return
        self.records[member.name] = record

        if member.name not in self.reachable:
            self.reachable[member.name] = None
            self._update("join", member)
            return

        # A node that was pruned is not a member, but may still be running.
        known = self.members.get(member.name)
        if known is not None and known.tags != member.tags:
            self._update("update", replace(member, status=known.status))

    def handle_dead(self, name: str, incarnation: int | None = None) -> None:
        """
        Handle a message that a node has failed or left.

        :param incarnation: the latest incarnation that the sender knew. The message is ignored if
            a newer one is known. None: never ignore it.
        """
        if name not in self.reachable:
            return
        if incarnation is not None and incarnation < self.records[name].incarnation:
            return
        del self.reachable[name]

        member = self.members.get(name)
        if member is None:
            return
        if member.status == MemberStatus.LEAVING:
            self._update("leave", replace(member, status=MemberStatus.LEFT))
        else:
            self._update("failed", replace(member, status=MemberStatus.FAILED))

    # -- the upper layer: Serf

    def handle_leave_intent(self, name: str, prune: bool = False) -> None:
        """Handle a message that a node is leaving, or is forced to leave."""
        self.member_clock += 1
        member = self.members.get(name)
        if member is None:
            return
        if name == self._local_name and not self.leaving:
            self._listener.refute_leave()
            return

        if member.status == MemberStatus.ALIVE:
            self.members[name] = replace(member, status=MemberStatus.LEAVING)
        elif member.status == MemberStatus.FAILED:
            self._update("leave", replace(member, status=MemberStatus.LEFT))
        if prune:
            self._listener.member_changed("reap", self.members.pop(name))

    def handle_join_intent(self, name: str) -> None:
        """Handle a message that a node has joined, or is not leaving."""
        self.member_clock += 1
        member = self.members.get(name)
        if member is not None:
            self.members[name] = replace(member, status=MemberStatus.ALIVE)

    def handle_user_event(self, event: UserEvent, *, report: bool = True) -> None:
        """Handle a user event, unless it is a duplicate. Without *report*, only remember it."""
        self.event_clock = max(self.event_clock, event.ltime + 1)

        # Replayed events are never coalesced, so that flag is not stored.
        stored = UserEvent(event.name, event.payload, event.ltime)
        too_old = event.ltime < self.event_clock - EVENT_BUFFER
        if too_old or stored in self.recent_events:
            return

        self.recent_events[stored] = None
        if len(self.recent_events) > EVENT_BUFFER:
            oldest = next(iter(self.recent_events))
            del self.recent_events[oldest]
        if report:
            self._listener.user_event_received(event)
