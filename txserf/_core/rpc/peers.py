"""
The meanings of "the agent is alone", which differ in how they count failed and left peers.

=========================================  =====  =========  ===========  ==========
true if the peers are                      none   all left   any failed   any alive
=========================================  =====  =========  ===========  ==========
`knows_only_itself`, `lists_only_itself`   yes    no         no           no
`all_peers_have_left`                      no     yes        no           no
`is_standalone`                            yes    yes        no           no
`may_have_live_peer`                       no     no         yes          yes
`has_live_peer`, `counts_live_peer`        no     no         no           yes
=========================================  =====  =========  ===========  ==========

Some read a list of members, and others ``stats``, which may be from another moment.
"""

from collections.abc import Collection, Iterable

from txserf._core.rpc.agent_stats import AgentStats
from txserf._core.rpc.model import Member, MemberStatus
from txserf.errors import ProtocolError


def knows_only_itself(stats: AgentStats) -> bool:
    """Return whether an agent counts no peer at all, as before its first join."""
    return stats.members == 1


def lists_only_itself(members: Collection[Member]) -> bool:
    """Return whether an agent lists no peer at all, as before its first join."""
    return len(members) == 1


def all_peers_have_left(members: Iterable[Member], own_name: str) -> bool:
    """Return whether an agent is the last of its cluster, because the others left on purpose."""
    statuses = {member.status for member in members if member.name != own_name}
    return statuses == {MemberStatus.LEFT}


def is_standalone(members: Iterable[Member], own_name: str) -> bool:
    """Return whether an agent lists no peer that is alive, or that has failed and may return."""
    statuses = (MemberStatus.ALIVE, MemberStatus.FAILED)
    return not any(each.status in statuses and each.name != own_name for each in members)


def may_have_live_peer(stats: AgentStats) -> bool:
    """Return whether any peer has not left. A failed one counts, because it may be cut off."""
    return stats.members is None or stats.left is None or stats.members - stats.left > 1


def has_live_peer(members: Iterable[Member], own_name: str) -> bool:
    """Return whether an agent lists another member as alive."""
    return any(each.status is MemberStatus.ALIVE and each.name != own_name for each in members)


def counts_live_peer(stats: AgentStats) -> bool:
    """Return whether an agent counts another member that has neither failed nor left."""
    return count_alive(stats) > 1


def count_alive(stats: AgentStats) -> int:
    """
    Return how many members have neither failed nor left, including the agent's own.

    :raises ProtocolError: if the agent has not reported all three numbers.
    """
    if stats.members is None or stats.failed is None or stats.left is None:
        raise ProtocolError("stats: the agent does not report how many members it has")
    return stats.members - stats.failed - stats.left
