"""Reads the member list regularly, to find the changes for which Serf sends no event."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Literal

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from txserf.cluster.isolation import IsolationDetector
from txserf.cluster.watcher import DEFAULT_RESYNC, scale_interval
from txserf.errors import SerfError, reason_text
from txserf.handlers.deduplication import Deduplicator
from txserf.handlers.local_node import LocalNodeCache
from txserf.handlers.membership import MemberTracker
from txserf.log import Logger
from txserf.rpc.model import Member
from txserf.serf.serf import Serf
from txserf.serf.streams import EventStream

_log = Logger(namespace="txserf.handlers")

# Seconds after which an agent's event for a change in its member list is overdue.
_EVENT_DELAY = 3.5


class MemberPoller:
    """
    Reads the agent's members and statistics for as long as an event stream is open.

    :param resync: the interval. See `Router.bind`.
    :param has_event_handlers: returns whether any handler depends on the members.
    """

    def __init__(
        self,
        serf: Serf,
        tracker: MemberTracker,
        deduplicator: Deduplicator,
        local_node: LocalNodeCache,
        *,
        resync: float | Literal["auto"],
        has_event_handlers: Callable[[], bool],
    ) -> None:
        self._serf = serf
        self._tracker = tracker
        self._deduplicator = deduplicator
        self._local_node = local_node
        self._resync = resync
        self._has_event_handlers = has_event_handlers
        self._polling: Deferred[None] = succeed(None)

    def start(self, stream: EventStream) -> None:
        """Poll as soon as *stream* is open, and then regularly until it is interrupted."""
        self._polling = Deferred.fromCoroutine(self._poll(stream))
        # A SerfError means that the stream has ended, which the service reports.
        self._polling.addErrback(Failure.trap, CancelledError, SerfError)

    def stop(self) -> None:
        self._polling.cancel()

    async def _poll(self, stream: EventStream) -> None:
        await stream.when_active(math.inf)
        _log.info("ready: handling events")

        can_fail_over = len(self._serf.hosts) > 1
        isolation = IsolationDetector(self._serf)
        isolation.reset()
        while stream.is_active:
            members = []
            if self._has_event_handlers() or can_fail_over:
                try:
                    members = await self._serf.members()
                    has_no_peers = len(members) == 1
                    if can_fail_over and has_no_peers and stream.is_active:
                        # Leave an isolated agent before the handlers see its member list.
                        await isolation.check(members)
                    await self._members_received(members, stream)
                    if can_fail_over and not has_no_peers and stream.is_active:
                        # This check comes last, because it can take seconds.
                        await isolation.check(members)
                except SerfError as error:
                    if self._serf.connected_host is not None:
                        _log.warn("cannot read the members: {reason}", reason=reason_text(error))

            if stream.is_active:  # a handler may have stopped the service
                await deferLater(self._serf.clock, self._next_delay(members, isolation))

    def _next_delay(self, members: list[Member], isolation: IsolationDetector) -> float:
        """Return the seconds until the next poll. *members* is empty if none were read."""
        if self._tracker.has_pending:
            return scale_interval(_EVENT_DELAY, len(members))

        default = scale_interval(DEFAULT_RESYNC, len(members))
        if self._resync == "auto":
            return default
        if not members or isolation.needs_polling or self._deduplicator.needs_polling:
            return min(self._resync, default)
        return self._resync

    async def _members_received(self, members: list[Member], stream: EventStream) -> None:
        """Pass on the agent's members, and then its node and its event clock."""
        # After a loss, the next agent answers calls before the stream reports its gap.
        if stream.is_active:
            self._tracker.list_received(members, self._serf.clock.seconds())

        stats = await self._serf.stats()
        self._local_node.update(stats)
        event_clock = stats.get("serf", {}).get("event_time", "")
        if stream.is_active and event_clock.isdecimal():
            self._deduplicator.expire(members, int(event_clock))
