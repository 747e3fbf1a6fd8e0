"""The one place that decides whether the members that an agent has listed can be trusted."""

from __future__ import annotations

import enum

from txserf._cluster.membership.isolation import IsolationDetector
from txserf._core.serf.watcher import Snapshot

# Seconds that an agent has to join its cluster, for example after a restart of the machine.
_JOIN_TIMEOUT = 60.0


class Trust(enum.IntEnum):
    """How far the members can be trusted, from the worst to the best."""

    STALE = enum.auto()  # the agent is unreachable, or the last poll has failed
    ISOLATED = enum.auto()  # members may be listed as failed only because the agent was cut off
    NOT_JOINED = enum.auto()  # the agent knows only itself, but may still join its cluster
    FULL = enum.auto()


def trust_in(snapshot: Snapshot | None, isolation: IsolationDetector) -> Trust:
    """Return how far the current snapshot of a `MemberWatcher` can be trusted."""
    if snapshot is None:
        return Trust.STALE
    if isolation.has_unconfirmed_failures:
        return Trust.ISOLATED
    if len(snapshot.members) == 1 and snapshot.uptime < _JOIN_TIMEOUT:
        return Trust.NOT_JOINED
    return Trust.FULL
