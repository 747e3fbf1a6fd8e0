"""The service of a `Router`, which follows the events and runs their handlers."""

from __future__ import annotations

import math
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Literal, TypeVar

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from txserf.cluster.isolation import IsolationDetector
from txserf.cluster.watcher import DEFAULT_RESYNC, scale_interval
from txserf.errors import Disconnected, SerfError, reason_text
from txserf.handlers.deduplication import Deduplicator
from txserf.handlers.local_node import LocalNodeCache
from txserf.handlers.membership import MemberTracker
from txserf.handlers.observer import Observer, Outcome, tell
from txserf.handlers.routes import Audience, Handler, Routes
from txserf.handlers.scripts import LocalNode
from txserf.handlers.task import HandlerTask, describe
from txserf.log import Logger
from txserf.rpc.model import Event, Gap, Member, MemberEvent, QueryEvent, UserEvent
from txserf.serf.serf import Serf
from txserf.serf.streams import EventStream

_log = Logger(namespace="txserf.handlers")

_SEVERITY = list(Outcome)

# Seconds after which an agent's event for a change in its member list is overdue.
_EVENT_DELAY = 3.5

_T = TypeVar("_T")


class EventQueue:
    """
    A queue of events that are handled in order. When it is full, the oldest event is dropped.

    :param size: how many events may wait.
    :ivar dropped: how many events were dropped.
    :ivar working: how many events are being handled.
    :ivar is_starting: whether the handlers of an event are being started.
    """

    def __init__(self, size: int) -> None:
        self.dropped: int = 0
        self.working: int = 0
        self.is_starting: bool = False
        self._size = size
        self._events: deque[tuple[Event, Audience]] = deque()
        self._overflows = False

    def __len__(self) -> int:
        return len(self._events)

    def put(self, event: Event, audience: Audience) -> None:
        """Add an event at the end of the queue."""
        self._events.append((event, audience))
        if len(self._events) > self._size:
            oldest, _ = self._events.popleft()
            self._drop(oldest)

    def next(self) -> tuple[Event, Audience]:
        """Remove and return the oldest event."""
        self._overflows = False
        return self._events.popleft()

    def drop_all(self) -> None:
        """Drop all events, because the time for stopping is over."""
        if self._events:
            self.dropped += len(self._events)
            _log.error(
                "time ran out while stopping; events dropped: {count}", count=len(self._events)
            )
            self._events.clear()

    def _drop(self, event: Event) -> None:
        self.dropped += 1
        if (
            not self._overflows
        ):  # logged once until an event is taken out, or a flood could fill the log
            self._overflows = True
            _log.error(
                "handlers are too slow: {count} events wait, dropping the oldest ones, beginning with {event}",
                event=describe(event),
                count=self._size,
            )


class RouterService(Service):
    """
    Runs the handlers of a router for the events of a cluster. See `Router.bind`.

    :ivar serf: the connection to the agent.
    :ivar clock: the source of time. It is available after the start.
    :ivar concurrency: how many events may be handled at the same time, and how many queries by each handler. You can change it.
    :ivar handler_timeout: seconds for each handler. None: no limit. You can change it, too.
    :ivar observer: receives reports about events and handlers.
    :ivar failed: called with the reason if no more events will arrive, for example because every agent refuses the key.
    """

    clock: Any

    def __init__(
        self,
        serf: Serf,
        routes: Routes,
        *,
        any_node: bool,
        concurrency: int,
        timeout: float | None,
        drain: float,
        buffer: int,
        resync: float | Literal["auto"],
        state: Path | None,
        observer: Observer,
    ) -> None:
        self.serf = serf
        self.concurrency: int = concurrency
        self.handler_timeout = timeout
        self.observer = observer
        self.failed: Callable[[BaseException], object] = lambda reason: None
        self._any_node = any_node
        self._check_routes(routes)
        self._routes = routes
        self._drain = drain
        self._resync = resync
        self._stream: EventStream | None = None
        self._started_serf = False
        self._events = EventQueue(buffer)
        # By the keys of all their handlers, so that "load" does not wait for "deploy".
        self._queries: defaultdict[Hashable, EventQueue] = defaultdict(partial(EventQueue, buffer))
        # Several of these queues can share a handler, for which *concurrency* still holds.
        self._running_queries: Counter[Hashable] = Counter()
        self._blocked_queries: defaultdict[Hashable, deque[Deferred[None]]] = defaultdict(deque)
        self._works: set[HandlerTask] = set()
        self._waiting: set[Deferred[Any]] = set()  # what events wait for before a handler starts
        self._resyncing: Deferred[None] = succeed(None)
        self._all_handled: Deferred[None] = succeed(
            None
        )  # fires during a stop, after the last event
        self._stopped: Deferred[None] = succeed(None)
        self._deduplicator = Deduplicator(serf, state)
        self._members = MemberTracker(self._enqueue)
        self._local_node = LocalNodeCache(serf)

    def __repr__(self) -> str:
        return f"<RouterService: {self._routes}>"

    @property
    def _lanes(self) -> list[EventQueue]:
        return [self._events, *self._queries.values()]

    # -- status

    @property
    def queued(self) -> int:
        """How many events wait for their handlers."""
        return sum(map(len, self._lanes))

    @property
    def working(self) -> int:
        """How many events are being handled."""
        return sum(lane.working for lane in self._lanes)

    @property
    def dropped(self) -> int:
        """How many events were dropped, because the queue was full or time ran out."""
        return sum(lane.dropped for lane in self._lanes)

    @property
    def unreadable(self) -> int:
        """How many events were skipped because txserf could not read them."""
        return 0 if self._stream is None else self._stream.unreadable

    @property
    def unready(self) -> str | None:
        """The reason why events may be missed at the moment, or None."""
        if self._stream is None:
            return "not running"
        if self._stream.error is not None:
            return reason_text(self._stream.error)
        return self.serf.why_disconnected or (None if self._stream.is_active else "not subscribed")

    def myself(self) -> Deferred[LocalNode]:
        """Return the name and tags of the agent's node. See `LocalNodeCache.get`."""
        return Deferred.fromCoroutine(self._local_node.get())

    def when_active(self, timeout: float | None = None) -> Deferred[None]:
        """
        Wait until the service receives every event that is sent.

        :param timeout: seconds. The default is the timeout of the `Serf`, and ``math.inf`` means no limit.
        :returns: a Deferred, which you can cancel. It fails with `RequestTimeout` if no agent answers in time, with
            `RpcError` if the agent refuses the stream, and with `Disconnected` if the service is not running.
        """
        if self._stream is None:
            return fail(
                Disconnected("the service of the router is not running; call startService() first")
            )
        return self._stream.when_active(timeout)

    # -- start and stop

    def startService(self) -> None:
        """
        Start to follow the events.

        :raises SerfError: if the state file is in use, is not writable, or has other content.
        """
        if self.running:
            return
        if self._all_handled.called:  # otherwise, the previous stop has not closed it yet
            self._deduplicator.open()
        super().startService()  # type: ignore[no-untyped-call]  # Twisted's own
        if not self._all_handled.called:
            self._all_handled.callback(
                None
            )  # this ends the previous stop, and its events are still handled
        self.clock = self.serf.clock
        if not self.serf.running:
            self._started_serf = True
            self.serf.startService()
        self.serf.close_hooks.append(self._delay_close)
        self._members = MemberTracker(self._enqueue)
        Deferred.fromCoroutine(self._follow())

    def stopService(self) -> Deferred[None]:
        """
        Stop following the events, and finish those that have arrived.

        After *drain* seconds (see `Router.bind`), running handlers are cancelled, and waiting events are dropped.
        Finally, the service closes its `Serf` if it has started it.

        :returns: a Deferred that fires when the service has stopped. Cancelling it does not affect the service.
        """
        if self.running:
            super().stopService()  # type: ignore[no-untyped-call]  # Twisted's own
            self._all_handled = Deferred()
            self._stopped = Deferred.fromCoroutine(self._stop(self._all_handled))
            stream, self._stream = self._stream, None
            assert stream is not None
            stream.stop()
            self._handle_all()
        waiting: Deferred[None] = Deferred()
        self._stopped.addCallback(waiting.callback)
        return waiting

    async def _stop(self, all_handled: Deferred[None]) -> None:
        deadline = self.clock.callLater(self._drain, self._give_up)
        await all_handled
        if deadline.active():
            deadline.cancel()
        self.serf.close_hooks.remove(self._delay_close)
        if self.running:  # it was started again in the meantime
            return
        self._deduplicator.close()
        if self._started_serf:
            self._started_serf = False
            await self.serf.stopService()

    async def _delay_close(self) -> None:
        """Keep the `Serf` open for the last handlers, if this service is stopped along with it."""
        if self.running and self.working:
            await deferLater(self.clock, 0)  # a MultiService stops all its services in one turn
        if not self._all_handled.called:
            drained: Deferred[None] = Deferred()
            self._all_handled.addCallback(drained.callback)
            await drained

    def _check_routes(self, routes: Routes) -> None:
        if not self._any_node:
            routes.require_one_node(self.serf.factory.hosts)

    def _give_up(self) -> None:
        for lane in self._lanes:
            lane.drop_all()
        for waiting in list(self._waiting):
            waiting.cancel()
        for work in list(self._works):
            work.cancel(Outcome.CANCELLED)

    def replace(self, routes: Routes) -> None:
        """
        Use other handlers from now on, also for the events that wait.

        :param routes: the new handlers, from ``router.routes()``.
        :raises InvalidRequest: if they need *any_node*. The old handlers then stay in use.
        """
        self._check_routes(routes)
        self._routes = routes
        self._handle_all()  # in case `concurrency` has increased

    # -- events

    async def _follow(self) -> None:
        """Follow the events, also after the `Serf` was closed and started again."""
        stream = None
        while stream is self._stream:
            # The stream contains all events, so that `replace` needs no new one.
            self._stream = stream = self.serf.stream("*", gaps=True).add_callback(
                self._event_received
            )
            self._agent_changed()
            await stream.finished
            self._resyncing.cancel()
            if type(stream.error) is Disconnected:
                await self.serf.session.when_restarted()
            elif stream.error is not None:
                _log.error("cannot follow the events: {reason}", reason=reason_text(stream.error))
                self.failed(stream.error)
                return

    def _event_received(self, item: Event | Gap) -> None:
        if isinstance(item, Gap):
            tell(self.observer.resumed)
            _log.warn(
                "the stream was interrupted for up to {seconds:.3f} s; events may be missing",
                seconds=item.resumed_at - item.lost_at,
            )
            self._agent_changed()
        elif isinstance(item, MemberEvent):
            self._deduplicator.update_members(item.members)
            self._members.event_received(item)
        else:
            self._enqueue(item)

    def _agent_changed(self) -> None:
        """Read the members again, because events now arrive through another connection."""
        self._resyncing.cancel()
        self._members.agent_changed()
        self._deduplicator.agent_changed()
        self._resyncing = Deferred.fromCoroutine(self._poll())
        # A SerfError is the end of the stream, which `_follow` reports.
        self._resyncing.addErrback(Failure.trap, CancelledError, SerfError)

    async def _poll(self) -> None:
        """Read the members and the event clock when the stream opens, and then regularly."""
        stream = self._stream
        await self.when_active(math.inf)
        assert stream is not None
        _log.info("ready: handling events")
        can_fail_over = len(self.serf.factory.hosts) > 1
        isolation = IsolationDetector(self.serf)
        isolation.reset()
        while stream.is_active:
            members = []
            if self._routes.has_event_handlers or can_fail_over:
                try:
                    members = await self.serf.members()
                    is_lonely = len(members) == 1
                    if can_fail_over and is_lonely and stream.is_active:
                        await isolation.check(members)  # leaves it before handlers see its list
                    await self._members_received(members, stream)
                    if can_fail_over and not is_lonely and stream.is_active:
                        await isolation.check(members)  # comes last, because it can take seconds
                except SerfError as error:
                    if self.serf.factory.open_connection is not None:
                        _log.warn("cannot read the members: {reason}", reason=reason_text(error))
            if stream.is_active:  # a handler may have stopped the service
                await deferLater(self.clock, self._next_delay(members, isolation))

    def _next_delay(self, members: list[Member], isolation: IsolationDetector) -> float:
        """Return the seconds until the next reading. *members* is empty if none were read."""
        if self._members.has_pending:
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
            self._members.list_received(members, self.clock.seconds())
        stats = await self.serf.stats()
        self._local_node.update(stats)
        event_clock = stats.get("serf", {}).get("event_time", "")
        if stream.is_active and event_clock.isdecimal():
            self._deduplicator.expire(members, int(event_clock))

    # -- handlers

    def _enqueue(self, event: Event, audience: Audience = Audience.ALL) -> None:
        handlers = self._routes.matching(event)
        if not handlers or not self.running:
            return
        lane = self._events
        if isinstance(event, QueryEvent):
            lane = self._queries[tuple(handler.key for handler in handlers)]
        lane.put(event, audience)
        self._handle_next(lane)

    def _handle_all(self) -> None:
        for lane in self._lanes:
            self._handle_next(lane)

    def _handle_next(self, lane: EventQueue) -> None:
        """Start the handlers of waiting events, as many as *concurrency* allows."""
        if lane.is_starting:
            return  # a handler has ended inside the loop below, which continues anyway
        lane.is_starting = True
        try:
            while lane and lane.working < self.concurrency:
                event, audience = lane.next()
                if handlers := self._routes.handlers(event, audience):
                    Deferred.fromCoroutine(self._handle(event, handlers, lane))
        finally:
            lane.is_starting = False
        draining = not self.running and not self._all_handled.called
        if draining and not self.working and not self.queued:
            self._all_handled.callback(None)

    async def _handle(self, event: Event, handlers: Sequence[Handler], lane: EventQueue) -> None:
        lane.working += 1
        try:
            if isinstance(event, UserEvent):
                await self._run_once(event, handlers)
            else:
                await self._run_handlers(event, handlers)
        except CancelledError:
            lane.dropped += 1
            _log.error("time ran out while stopping; dropped {event}", event=describe(event))
        lane.working -= 1
        self._handle_next(lane)

    async def _run_once(self, event: UserEvent, handlers: Sequence[Handler]) -> None:
        """Run the handlers of a user event, unless it is a duplicate."""
        if await self._wait(Deferred.fromCoroutine(self._deduplicator.is_duplicate(event))):
            tell(self.observer.duplicate, event.type)
            _log.warn(
                "{event} was already handled and is skipped; if it is new, change its payload",
                event=describe(event),
            )
            return
        self._deduplicator.begin(event)
        await self._run_handlers(event, handlers)

    async def _run_handlers(self, event: Event, handlers: Sequence[Handler]) -> None:
        """Run the handlers of an event, one after the other, and record the worst result."""
        tell(self.observer.arrived, event.type)
        began_at = self.clock.seconds()
        result = Outcome.OK
        for handler in handlers:
            if isinstance(event, QueryEvent):
                outcome = await self._run_query_handler(event, handler)
            else:
                outcome = await self._run_handler(event, handler)
            result = max(result, outcome, key=_SEVERITY.index)
            if outcome is Outcome.CANCELLED:
                break
        if isinstance(event, UserEvent):
            if result is Outcome.CANCELLED:
                self._deduplicator.discard(event)
            else:
                self._deduplicator.finish(event)
        _log.info(
            "{event} handled in {duration:.6f} s: {result}",
            event=describe(event),
            type=event.type,
            duration=self.clock.seconds() - began_at,
            result=result.value,
        )

    async def _run_query_handler(self, event: QueryEvent, handler: Handler) -> Outcome:
        """Run a handler as soon as it works on fewer queries than *concurrency*."""
        blocked = self._blocked_queries[handler.key]
        if self._running_queries[handler.key] >= self.concurrency:
            blocked.append(Deferred(blocked.remove))
            await self._wait(blocked[-1])
        self._running_queries[handler.key] += 1
        outcome = await self._run_handler(event, handler)
        self._running_queries[handler.key] -= 1
        if blocked:
            blocked.popleft().callback(None)
        return outcome

    async def _run_handler(self, event: Event, handler: Handler) -> Outcome:
        work = HandlerTask(handler, event, self)
        self._works.add(work)
        outcome, duration = await work.run(self.handler_timeout)
        self._works.remove(work)
        tell(self.observer.ended, event.type, handler.label, outcome, duration)
        return outcome

    async def _wait(self, deferred: Deferred[_T]) -> _T:
        """Wait for a Deferred, which is cancelled when the time for stopping is over."""
        self._waiting.add(deferred)
        try:
            return await deferred
        finally:
            self._waiting.remove(deferred)
