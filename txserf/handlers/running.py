"""The service of a `Router`, which follows the events and runs their handlers."""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import deferLater

from txserf.errors import Disconnected, SerfError, reason_text
from txserf.handlers.agent import Identity
from txserf.handlers.handled import Handled, Key, key_of
from txserf.handlers.routes import Handler, Routes
from txserf.handlers.scripts import Myself
from txserf.handlers.work import Observer, Outcome, Work, describe, tell
from txserf.log import Logger
from txserf.model import Event, Gap, QueryEvent, UserEvent
from txserf.serf.serf import Serf
from txserf.serf.streams import EventStream

_log = Logger(namespace="txserf.handlers")

_SEVERITY = list(Outcome)


class Lane:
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
        self._events: deque[Event] = deque()
        self._overflows = False

    def __len__(self) -> int:
        return len(self._events)

    def put(self, event: Event) -> None:
        """Add an event at the end of the queue."""
        self._events.append(event)
        if len(self._events) > self._size:
            self._drop(self._events.popleft())

    def next(self) -> Event | None:
        """Remove and return the oldest event, or None if the queue is empty."""
        if not self._events:
            return None
        self._overflows = False
        return self._events.popleft()

    def drop_all(self) -> None:
        """Drop all events, because the time for stopping is over."""
        if self._events:
            self.dropped += len(self._events)
            _log.error("time ran out while stopping; events dropped: {count}", count=len(self._events))
            self._events.clear()

    def _drop(self, event: Event) -> None:
        self.dropped += 1
        if not self._overflows:  # logged once until an event is taken out, or a flood could fill the log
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
        self._stream: EventStream | None = None
        self._started_serf = False
        self._events = Lane(buffer)
        # By the label of the handler. Queries do not wait for events, and "load" does not wait for "deploy".
        self._queries: defaultdict[str, Lane] = defaultdict(partial(Lane, buffer))
        self._works: set[Work] = set()
        self._since = 0.0  # when events began to arrive from the current agent
        self._looking: Deferred[None] = succeed(None)  # events wait while this asks the agent if they are new
        self._all_handled: Deferred[None] = succeed(None)  # fires during a stop, after the last event
        self._stopped: Deferred[None] = succeed(None)
        self._handled = Handled(state)
        self._identity = Identity(serf)

    def __repr__(self) -> str:
        return f"<RouterService: {self._routes}>"

    @property
    def _lanes(self) -> list[Lane]:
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

    def myself(self) -> Deferred[Myself]:
        """Return the name and tags of the agent's node. See `Identity.myself`."""
        return self._identity.myself()

    def when_active(self, timeout: float | None = None) -> Deferred[None]:
        """
        Wait until the service receives every event that is sent.

        :param timeout: seconds. The default is the timeout of the `Serf`, and ``math.inf`` means no limit.
        :returns: a Deferred, which you can cancel. It fails with `RequestTimeout` if no agent answers in time, with
            `RpcError` if the agent refuses the stream, and with `Disconnected` if the service is not running.
        """
        if self._stream is None:
            return fail(Disconnected("the service of the router is not running; call startService() first"))
        return self._stream.when_active(timeout)

    # -- start and stop

    def startService(self) -> None:
        """Start to follow the events."""
        if self.running:
            return
        super().startService()  # type: ignore[no-untyped-call]  # Twisted's own
        if not self._all_handled.called:
            self._all_handled.callback(None)  # this ends the previous stop, and its events are still handled
        self.clock = self.serf.clock
        if not self.serf.running:
            self._started_serf = True
            self.serf.startService()
        self.serf.close_hooks.append(self._delay_close)
        self._handled.load()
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
        if self._started_serf and not self.running:  # it runs if it was started again in the meantime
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
        for work in list(self._works):
            work.cancel(Outcome.CANCELLED)
        self._looking.cancel()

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
            self._stream = stream = self.serf.stream("*", gaps=True).add_callback(self._take)
            Deferred.fromCoroutine(self._expect_events())
            await stream.finished
            if type(stream.error) is Disconnected:
                await self.serf._session.when_started_again()
            elif stream.error is not None:
                _log.error("cannot follow the events: {reason}", reason=reason_text(stream.error))
                self.failed(stream.error)
                return

    async def _expect_events(self) -> None:
        """Wait until events arrive from an agent, which may be another one than before."""
        self._since = self.clock.seconds()
        try:
            await self.when_active(math.inf)
        except SerfError:  # `_follow` knows the reason, too
            return
        _log.info("ready: handling events")
        self._look(self._forget_old_cluster())

    def _look(self, looking: Coroutine[Any, Any, None]) -> None:
        """Let events wait until a coroutine has asked the agent."""
        self._looking = Deferred.fromCoroutine(looking)
        self._looking.addErrback(lambda failure: failure.trap(CancelledError))
        self._looking.addCallback(lambda _: self._handle_next(self._events))

    async def _forget_old_cluster(self) -> None:
        if await self._identity.is_in_new_cluster(self._handled):
            _log.warn(
                "all agents were restarted and count their events from 1 again; they are handled as new ones"
            )
            self._handled.forget_from(1)

    def _take(self, item: Event | Gap) -> None:
        if isinstance(item, Gap):
            tell(self.observer.resumed)
            seconds = item.resumed_at - item.lost_at
            _log.warn(
                "the stream was interrupted for up to {seconds:.3f} s; events may be missing", seconds=seconds
            )
            Deferred.fromCoroutine(self._expect_events())
        elif handlers := self._routes.matching(item):
            lane = self._queries[handlers[0].label] if isinstance(item, QueryEvent) else self._events
            lane.put(item)
            self._handle_next(lane)

    def _handle_all(self) -> None:
        for lane in self._lanes:
            self._handle_next(lane)

    def _handle_next(self, lane: Lane) -> None:
        """Start the handlers of waiting events, as many as *concurrency* allows."""
        if lane.is_starting:
            return  # a handler has ended inside the loop below, which continues anyway
        lane.is_starting = True
        try:
            while lane.working < self.concurrency and (self._looking.called or lane is not self._events):
                event = lane.next()
                if event is None:
                    break
                self._begin(event, lane)
        finally:
            lane.is_starting = False
        if self._looking.called and not (
            self.running or self.working or self._all_handled.called or self.queued
        ):
            self._all_handled.callback(None)

    def _begin(self, event: Event, lane: Lane) -> None:
        handlers = self._routes.handlers(event)
        if not handlers:
            return
        key = key_of(event) if isinstance(event, UserEvent) else None
        if key is not None and key in self._handled:
            self._look(self._check(event, handlers, key))
        else:
            Deferred.fromCoroutine(self._run(event, handlers, key, lane))

    async def _check(self, event: Event, handlers: Sequence[Handler], key: Key) -> None:
        """Skip an event that was already handled."""
        if await self._identity.is_new(key, self._handled, self._since):
            Deferred.fromCoroutine(self._run(event, handlers, key, self._events))
        else:
            tell(self.observer.duplicate, event.type)
            _log.info("{event} was already handled", event=describe(event))

    async def _run(self, event: Event, handlers: Sequence[Handler], key: Key | None, lane: Lane) -> None:
        """Run the handlers of an event, one after the other."""
        if key is not None:
            self._handled.begin(key)
        lane.working += 1
        tell(self.observer.arrived, event.type)
        began_at = self.clock.seconds()
        result = Outcome.OK
        for handler in handlers:
            work = Work(handler, event, self)
            self._works.add(work)
            outcome, duration = await work.run(self.handler_timeout)
            self._works.remove(work)
            tell(self.observer.ended, event.type, handler.label, outcome, duration)
            result = max(result, outcome, key=_SEVERITY.index)
            if outcome is Outcome.CANCELLED:
                break
        lane.working -= 1
        if key is not None:
            if result is Outcome.CANCELLED:
                self._handled.discard(key)
            else:
                self._handled.finish(key)
        _log.info(
            "{event} handled in {duration:.6f} s: {result}",
            event=describe(event),
            type=event.type,
            duration=self.clock.seconds() - began_at,
            result=result.value,
        )
        self._handle_next(lane)
