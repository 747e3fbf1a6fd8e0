"""
`IsolationDetector` notices that an agent is cut off from its cluster, and looks for a better one.

Such an agent reports that its peers fail, one by one. In a cluster of 8, we measured the first
failure after 25 s, with a health score of 7. When four of them really died, the score was 1 to 3.
"""

from __future__ import annotations

import math
from collections import deque

import attrs
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from txserf._core.connection.protocol import OpenConnection
from txserf._core.rpc.model import Member, MemberStatus
from txserf._core.serf.other_agents import stats_of_other_agents
from txserf._core.serf.serf import Serf, parts_of
from txserf._core.serf.watcher import Snapshot, Stats
from txserf._support.log import Logger
from txserf.errors import ConnectionLost

_log = Logger(namespace="txserf.cluster")

# An agent's health score grows from 0 to 7 while its probes get no answer (Lifeguard's local
# health multiplier). Below this score, a failure is believed without a ping.
_UNHEALTHY_SCORE = 5

# In a cluster of three, an agent fails its first peer so early that its score is still low.
_UNHEALTHY_SCORE_WITH_ONE_PEER = 2

# Seconds to wait after each attempt of a ping, while the snapshot is held back. There are several
# attempts, because a ping goes to a few random peers. If many have died, it can miss the survivors.
_PING_PAUSES = (0.25, 0.25, 0.25, 0.75)

# Seconds for which the result of a ping is trusted, because every ping goes to the whole cluster.
_PING_INTERVAL = 30.0

# Seconds between two searches for a better agent.
_SEARCH_INTERVAL = 5.0

# The score rises at most this many seconds after a cut: two probe intervals of the wan profile.
_SCORE_DELAY = 10.0

# Seconds after which the last failure that an isolated agent has reported is believed.
_CONFIRMATION_DELAY = 60.0


def enable_isolation_failover(serf: Serf) -> IsolationDetector:
    """
    Make *serf* switch to another agent if its own is cut off from the cluster.

    :returns: the detector that checks every snapshot from now on. A `Serf` has only one.
    """
    watcher = parts_of(serf).watcher
    if not isinstance(watcher.checker, IsolationDetector):
        watcher.checker = IsolationDetector(serf)
    return watcher.checker


def is_isolated(serf: Serf) -> bool:
    """Return whether the latest list of members has shown that the connected agent is isolated."""
    watcher = parts_of(serf).watcher
    if watcher.current is None or not isinstance(watcher.checker, IsolationDetector):
        return False
    return watcher.checker.isolated


@attrs.define
class IsolationPeriod:
    """An isolation, in seconds of the reactor's clock. *end* is None while it lasts."""

    start: float
    end: float | None = None


class IsolationDetector:
    """
    Decides whether the failures that an agent reports are real.

    :ivar periods: the latest isolations. Each lasts as long as it has unconfirmed failures.
    """

    def __init__(self, serf: Serf) -> None:
        self.periods: deque[IsolationPeriod] = deque(maxlen=20)
        self._serf = serf
        self._parts = parts_of(serf)
        self._cut_off = False  # whether the agent reaches none of the peers that it lists
        self._has_forgotten_peers = False  # whether it has not rejoined after a restart
        self._alive_count = 0  # includes the agent's own node
        self._joined_connection: OpenConnection | None = None  # the last one that listed a peer
        self._had_peers = False  # whether that one ended with a peer that may be alive
        self._failed: set[str] = set()
        self._predecessors: set[str] = set()  # had failed before the current peers were seen
        self._unconfirmed: set[str] = set()  # reported as failed during an isolation
        self._unconfirmed_until = 0.0
        self._connection: OpenConnection | None = None
        self._pinged_at = -math.inf
        self._acknowledged_at = -math.inf
        self._searched_at = -math.inf
        self._healthy_at = 0.0  # when the agent was last known to reach its cluster

    @property
    def isolated(self) -> bool:
        """Whether the agent reaches none of its peers, or has restarted and not rejoined them."""
        return self._cut_off or self._has_forgotten_peers

    @property
    def has_unconfirmed_failures(self) -> bool:
        """Whether members are probably listed as failed only because of an isolation."""
        if self._cut_off and self._alive_count > 1:
            return True  # the agent has not failed its last peer yet
        return bool(self._unconfirmed) and self._serf.clock.seconds() < self._unconfirmed_until

    @property
    def _standalone(self) -> bool:
        """Whether the agent has no peers, as after a restart without a join."""
        return self._alive_count == 1 and not self._failed

    def _reset(self, connection: OpenConnection) -> None:
        """Forget the previous agent, because there is a new connection."""
        self._cut_off = False
        self._connection = connection
        self._failed = set()
        self._acknowledged_at = -math.inf
        self._searched_at = -math.inf
        self._healthy_at = self._serf.clock.seconds()
        self._update_periods()

    async def check(self, snapshot: Snapshot) -> None:
        """
        Update the state from a snapshot of the members.

        :raises ConnectionLost: if the connection has ended, as after a switch to a better agent.
        """
        connection, members, stats = snapshot.connection, snapshot.members, snapshot.stats
        if connection is not self._connection:
            self._reset(connection)
        score = _health_score(stats)
        if score == 0:
            self._healthy_at = max(self._healthy_at, self._serf.clock.seconds() - _SCORE_DELAY)

        alive = _names_with(MemberStatus.ALIVE, members)
        alive_count = len(alive)
        failed = set(_names_with(MemberStatus.FAILED, members))
        newly_failed = failed - self._failed
        if alive_count <= 1:
            # One of two nodes cannot tell a cut from a death, and a death is more probable.
            cut_off = len(failed) > 1
        elif self._cut_off and self._alive_count <= 1:  # in the previous snapshot
            cut_off = False  # a peer has returned, but the score needs some time to fall
        elif (newly_failed or self._cut_off) and score >= _unhealthy_score(alive_count):
            cut_off = await self._peers_are_silent(stats["agent"]["name"])
        else:
            cut_off = False

        if cut_off and not self._cut_off:
            _log.warn("the agent reaches no other member; the failures it reports may not be real")
        elif self._cut_off and not cut_off:
            _log.info("the agent is no longer isolated")

        if self._alive_count <= 1 and alive_count > 1:
            self._peer_joined(failed)

        self._cut_off = cut_off
        self._alive_count = alive_count
        self._failed = failed
        self._predecessors &= failed
        self._update_forgotten_peers(snapshot, alive)
        self._update_unconfirmed(newly_failed)
        self._update_periods()
        await self._fail_over(connection)
        if not connection.is_open:
            raise ConnectionLost(f"left {connection.host}", host=connection.host)

    def _update_forgotten_peers(self, snapshot: Snapshot, alive: list[str]) -> None:
        """
        Notice an agent that had peers, but has listed only itself since we reconnected.

        The members alone cannot show this, because a cluster of one node looks the same.
        """
        if len(snapshot.members) > 1:
            self._joined_connection = snapshot.connection
        has_joined = snapshot.connection is self._joined_connection
        if has_joined:
            own_name = snapshot.stats.get("agent", {}).get("name")
            # The peers of an agent that is cut off may be alive, although it lists them as failed.
            self._had_peers = self._cut_off or any(name != own_name for name in alive)

        has_forgotten_peers = self._had_peers and not has_joined
        if has_forgotten_peers and not self._has_forgotten_peers:
            _log.warn("the agent has not rejoined its cluster yet, and lists only itself")
        elif self._has_forgotten_peers and not has_forgotten_peers:
            _log.info("the agent has rejoined its cluster")
        self._has_forgotten_peers = has_forgotten_peers

    def _peer_joined(self, failed: set[str]) -> None:
        """
        Believe the failure of the agent's last peer, if that peer has now been replaced.

        Suppose that web-1 dies, web-2 takes its place, and dies too. With two failed peers, the
        agent counts as isolated. If web-3 joins now, or web-1 comes back, that replaces web-2. But
        if web-1 had failed only after web-2 joined, its return could be the end of a cut.
        """
        returned = self._failed - failed
        cut_may_have_ended = bool(returned - self._predecessors)
        if len(self._unconfirmed) == 1 and not cut_may_have_ended:
            self._unconfirmed.clear()
        self._predecessors = set(failed)

    def _update_unconfirmed(self, newly_failed: set[str]) -> None:
        # An agent that was restarted during the cut knows nothing about the earlier failures.
        if not self._standalone:
            still_failed = self._failed - newly_failed
            self._unconfirmed &= still_failed
        if not self._cut_off and not self.has_unconfirmed_failures:
            self._unconfirmed.clear()  # they are believed by now

        if self._cut_off and newly_failed:
            self._unconfirmed |= newly_failed
            self._unconfirmed_until = self._serf.clock.seconds() + _CONFIRMATION_DELAY

    async def _peers_are_silent(self, own_name: str) -> bool:
        """Return whether the agent reaches none of the peers that it still lists as alive."""
        now = self._serf.clock.seconds()
        if now < self._acknowledged_at + _PING_INTERVAL:
            return False
        if self._cut_off and now < self._pinged_at + _PING_INTERVAL:
            return True

        self._pinged_at = now
        if await self._ping_peers(own_name):
            self._acknowledged_at = self._serf.clock.seconds()
            return False
        return True

    async def _ping_peers(self, own_name: str) -> bool:
        """Return whether any peer acknowledges the query that ``serf reachability`` sends."""
        timeout = sum(_PING_PAUSES)
        pauses = list(_PING_PAUSES)
        if self._cut_off:
            pauses = [timeout]  # this only confirms what is known

        nodes: set[str] = set()
        failures: list[Failure] = []
        for pause in pauses:
            ping = self._serf.query("_serf_ping", timeout=timeout)
            ping.on_item(lambda ack: nodes.add(ack.node))
            ping.when_done().addErrback(failures.append)  # with a waiter, it logs no failure
            await deferLater(self._serf.clock, pause)
            if failures:
                failures[0].raiseException()
            if nodes - {own_name}:
                return True
        return False

    def _update_periods(self) -> None:
        now = self._serf.clock.seconds()
        ongoing = bool(self.periods) and self.periods[-1].end is None
        if self.isolated and not ongoing:
            self.periods.append(IsolationPeriod(now))
        elif ongoing and not self.isolated and not self.has_unconfirmed_failures:
            self.periods[-1].end = now

    async def _fail_over(self, connection: OpenConnection) -> None:
        """Leave an isolated or standalone agent if another one reaches its cluster."""
        if not self._cut_off and not self._standalone:
            connection.multiplexer.isolated_since = None
            return
        if len(self._serf.hosts) == 1:
            return

        connection.multiplexer.isolated_since = self._healthy_at
        if self._cut_off and self._parts.pinned_by:
            return  # A stream would lose the events that this agent catches up on later.
        if self._serf.clock.seconds() < self._searched_at + _SEARCH_INTERVAL:
            return

        others = await stats_of_other_agents(self._parts.session)
        self._searched_at = self._serf.clock.seconds()
        better_hosts = [host for host, stats in others if _reaches_cluster(stats)]
        if not better_hosts:
            return

        await self._parts.session.script_guard.when_safe()
        if self._standalone and connection.is_open:
            members = await self._serf.members()
            if len(_names_with(MemberStatus.ALIVE, members)) > 1:
                return  # It has joined. Leaving would lose the events that it now replays.
        if connection.is_open:
            message = f"left {connection.host}, because it reaches no other member"
            reason = ConnectionLost(message, host=connection.host)
            self._parts.session.factory.switch_to(better_hosts[0], reason)


def _reaches_cluster(stats: Stats) -> bool:
    counts = stats["serf"]
    alive_count = int(counts["members"]) - int(counts["failed"]) - int(counts["left"])
    return alive_count > 1 and _health_score(stats) < _unhealthy_score(alive_count)


def _names_with(status: MemberStatus, members: list[Member]) -> list[str]:
    return [member.name for member in members if member.status is status]


def _unhealthy_score(alive_count: int) -> int:
    """Return the lowest score of an isolated agent that lists this many members as alive."""
    if alive_count <= 2:
        return _UNHEALTHY_SCORE_WITH_ONE_PEER
    return _UNHEALTHY_SCORE


def _health_score(stats: Stats) -> int:
    return int(stats.get("serf", {}).get("health_score", 0))
