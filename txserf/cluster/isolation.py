"""
`IsolationDetector` notices that an agent is cut off from its cluster, and looks for a better one.

Such an agent reports that its peers fail, one by one. ``docs/reliability.rst`` has measurements.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

import attrs
from twisted.internet.defer import Deferred, DeferredList

from txserf.connection.factory import SerfClientFactory
from txserf.connection.hosts import Host
from txserf.errors import ConnectionLost, StopReceiveData
from txserf.log import Logger
from txserf.rpc.model import Ack, Answer, Member, MemberStatus
from txserf.serf.serf import Serf

_log = Logger(namespace="txserf.cluster")

# An agent's health score grows from 0 to 7 while its probes get no answer (Lifeguard's local
# health multiplier). Below this score, a failure is believed without a ping.
_UNHEALTHY_SCORE = 5

# In a cluster of three, an agent fails its first peer so early that its score is still low.
_UNHEALTHY_SCORE_WITH_ONE_PEER = 2

# Seconds that peers have to acknowledge each attempt of a ping. There are several attempts, because
# a ping is gossiped to a few random peers. If many have died, it can miss the survivors.
_PING_TIMEOUTS = (0.5, 0.5, 0.5, 1.0)

# Seconds between two pings of an isolated agent.
_PING_INTERVAL = 30.0

# Seconds that another agent of the host list has to answer.
_STATS_TIMEOUT = 2.0

# The score rises at most this many seconds after a cut: two probe intervals of the wan profile.
_SCORE_DELAY = 10.0

# Seconds after which the last failure that an isolated agent has reported is believed.
_CONFIRMATION_DELAY = 60.0

_Stats = Mapping[str, Mapping[str, str]]


@attrs.define
class IsolationPeriod:
    """An isolation, in seconds of the reactor's clock. *end* is None while it lasts."""

    start: float
    end: float | None = None


class IsolationDetector:
    """
    Decides whether the failures that an agent reports are real.

    :ivar isolated: whether the agent reaches none of its peers.
    :ivar periods: the latest isolations. Each lasts as long as it has unconfirmed failures.
    """

    def __init__(self, serf: Serf) -> None:
        self.isolated = False
        self.periods: deque[IsolationPeriod] = deque(maxlen=20)
        self._serf = serf
        self._alive_count = 0  # includes the agent's own node
        self._failed: set[str] = set()
        self._unconfirmed: set[str] = set()  # reported as failed during an isolation
        self._unconfirmed_until = 0.0
        self._pinged_at = 0.0
        self._healthy_at = 0.0  # when the agent was last known to reach its cluster

    @property
    def has_unconfirmed_failures(self) -> bool:
        """Whether members are probably listed as failed only because of an isolation."""
        if self.isolated and self._alive_count > 1:
            return True  # the agent has not failed its last peer yet
        return bool(self._unconfirmed) and self._serf.clock.seconds() < self._unconfirmed_until

    @property
    def needs_polling(self) -> bool:
        """Whether `check` must be called again even without an event."""
        can_fail_over = len(self._serf.hosts) > 1
        return self.isolated or (self._standalone and can_fail_over)

    @property
    def _standalone(self) -> bool:
        """Whether the agent has no peers, as after a restart without a join."""
        return self._alive_count == 1 and not self._failed

    def reset(self) -> None:
        """Forget the previous agent, because there is a new connection."""
        self.isolated = False
        self._failed = set()
        self._healthy_at = self._serf.clock.seconds()
        self._update_periods()

    async def check(self, members: list[Member]) -> None:
        """
        Update the state from a snapshot of the members.

        :raises ConnectionLost: if this has switched to a better agent. Discard the snapshot then.
        """
        alive_count = sum(member.status == MemberStatus.ALIVE for member in members)
        failed = {member.name for member in members if member.status == MemberStatus.FAILED}
        newly_failed = failed - self._failed
        if alive_count <= 1:
            # One of two nodes cannot tell a cut from a death, and a death is more probable.
            isolated = len(failed) > 1
        elif self.isolated and self._alive_count <= 1:
            isolated = False  # a peer has returned, but the score needs some time to fall
        else:
            isolated = await self._peers_are_silent(alive_count, after_failure=bool(newly_failed))

        if isolated and not self.isolated:
            _log.warn("the agent reaches no other member; the failures it reports may not be real")
        elif self.isolated and not isolated:
            _log.info("the agent is no longer isolated")

        self.isolated = isolated
        self._alive_count = alive_count
        self._failed = failed
        self._update_unconfirmed(newly_failed)
        self._update_periods()
        await self._fail_over()

    def _update_unconfirmed(self, newly_failed: set[str]) -> None:
        # An agent that was restarted during the cut knows nothing about the earlier failures.
        if not self._standalone:
            still_failed = self._failed - newly_failed
            self._unconfirmed &= still_failed

        if self.isolated and newly_failed:
            self._unconfirmed |= newly_failed
            self._unconfirmed_until = self._serf.clock.seconds() + _CONFIRMATION_DELAY

    async def _peers_are_silent(self, alive_count: int, after_failure: bool) -> bool:
        """Return whether the agent reaches none of the peers that it still lists as alive."""
        suspicious = after_failure or self.isolated
        if not suspicious and len(self._serf.hosts) == 1:
            return False  # only a failover needs to know when the agent was last healthy

        stats = await self._serf.stats()
        now = self._serf.clock.seconds()
        score = _health_score(stats)
        if score == 0:
            self._healthy_at = max(self._healthy_at, now - _SCORE_DELAY)
        if not suspicious or score < _unhealthy_score(alive_count):
            return False
        if self.isolated and now < self._pinged_at + _PING_INTERVAL:
            return True

        self._pinged_at = now
        timeouts = list(_PING_TIMEOUTS)
        if self.isolated:
            timeouts = [max(timeouts)]  # this only confirms what is known
        for timeout in timeouts:
            if await self._ping_peers(stats["agent"]["name"], timeout):
                return False
        return True

    async def _ping_peers(self, own_name: str, timeout: float) -> bool:
        """Return whether any peer acknowledges the query that ``serf reachability`` sends."""

        def stop_at_first_peer(item: Ack | Answer) -> None:
            if item.node != own_name:
                raise StopReceiveData

        ping = self._serf.query("_serf_ping", timeout=timeout)
        result = await ping.add_callback(stop_at_first_peer)
        return any(node != own_name for node in result.acks)

    def _update_periods(self) -> None:
        now = self._serf.clock.seconds()
        ongoing = bool(self.periods) and self.periods[-1].end is None
        if self.isolated and not ongoing:
            self.periods.append(IsolationPeriod(now))
        elif ongoing and not self.isolated and not self.has_unconfirmed_failures:
            self.periods[-1].end = now

    async def _fail_over(self) -> None:
        """Leave an isolated or standalone agent if another one reaches its cluster."""
        factory = self._serf.factory
        connection = factory.open_connection
        if connection is None:
            return
        if not self.isolated and not self._standalone:
            connection.isolated_since = None
            return
        if not factory.other_hosts:
            return

        connection.isolated_since = self._healthy_at
        if self.isolated and factory.pinned_by:
            return  # Another stream would lose the events that this agent catches up on later.

        host = await _first_healthy_host(factory)
        if host is not None and self._standalone and connection.is_open:
            # If it has joined in the meantime, leaving would lose the events that it now replays.
            members = await self._serf.members(status=MemberStatus.ALIVE)
            if len(members) > 1:
                host = None
        if host is not None and connection.is_open:
            message = f"left {connection.host}, because it reaches no other member"
            reason = ConnectionLost(message, host=connection.host)
            factory.switch_to(host, reason)
        if not connection.is_open:
            raise ConnectionLost(f"left {connection.host}", host=connection.host)


async def _first_healthy_host(factory: SerfClientFactory) -> Host | None:
    """Ask the other agents at the same time, and return the first that reaches a cluster."""
    hosts = factory.other_hosts
    checks = [Deferred.fromCoroutine(_is_healthy(factory, host)) for host in hosts]
    for check in checks:
        check.addTimeout(_STATS_TIMEOUT, factory.time())

    # A cancelled DeferredList succeeds, so the caller would continue. This Deferred fails instead.
    done: Deferred[list[tuple[bool, bool]]] = Deferred()
    all_checks = DeferredList(checks, consumeErrors=True)
    all_checks.chainDeferred(done)
    try:
        outcomes = await done
    finally:
        all_checks.cancel()

    for host, (answered, healthy) in zip(hosts, outcomes, strict=True):
        if answered and healthy:
            return host
    return None


async def _is_healthy(factory: SerfClientFactory, host: Host) -> bool:
    connection = await factory.open_to(host)
    try:
        response = await connection.call("stats")
    finally:
        connection.close()

    stats = response.body
    if stats is None:
        return False
    counts = stats["serf"]
    alive_count = int(counts["members"]) - int(counts["failed"]) - int(counts["left"])
    return alive_count > 1 and _health_score(stats) < _unhealthy_score(alive_count)


def _unhealthy_score(alive_count: int) -> int:
    """Return the lowest score of an isolated agent that lists this many members as alive."""
    if alive_count <= 2:
        return _UNHEALTHY_SCORE_WITH_ONE_PEER
    return _UNHEALTHY_SCORE


def _health_score(stats: _Stats) -> int:
    return int(stats["serf"]["health_score"])
