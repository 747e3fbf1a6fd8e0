"""The service of a `Router`: it subscribes to events, and passes them to the dispatcher."""

from __future__ import annotations

import math
from collections.abc import Callable
from pathlib import Path
from typing import Literal

from twisted.application.service import Service
from twisted.internet.base import ReactorBase
from twisted.internet.defer import Deferred, TimeoutError, fail, succeed
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from txserf import constant
from txserf._cluster.handlers.deduplication import Deduplicator
from txserf._cluster.handlers.dispatcher import Dispatcher
from txserf._cluster.handlers.handler import Context
from txserf._cluster.handlers.observer import Observer, notify
from txserf._cluster.handlers.partitions import EVENT_BUFFER, PartitionDetector
from txserf._cluster.handlers.routes import Routes
from txserf._cluster.handlers.task import CLEANUP_TIMEOUT
from txserf._cluster.membership.isolation import enable_isolation_failover, is_isolated
from txserf._cluster.membership.tracker import MemberTracker, member_events
from txserf._core.connection.protocol import CLOSE_TIMEOUT, OpenConnection
from txserf._core.rpc.model import Event, Gap
from txserf._core.serf.durable_stream import DurableStream
from txserf._core.serf.serf import Serf, parts_of
from txserf._core.serf.watcher import Resync, Snapshot, Subscriber
from txserf._core.session.state import SerfState
from txserf._support.callbacks import close_at_exit
from txserf._support.checks import check_positive_int, check_time_limit
from txserf._support.log import Logger
from txserf._support.reactors import ShutdownTrigger
from txserf._support.reasons import reason_text
from txserf._support.waiters import Waiters, shield
from txserf.errors import Closed, Disconnected, SerfError

_log = Logger(namespace="txserf.handlers")

# Seconds after ``resumed()`` in which programs may send a burst to catch up. If that burst counted
# as a loss, it would cause the next ``resumed()``.
_CATCH_UP_TIME = 60.0


class RouterService(Service):
    """Runs the handlers of a router for the events of a cluster. See `Router.bind`."""

    def __init__(
        self,
        serf: Serf,
        routes: Routes,
        *,
        any_node: bool,
        concurrency: int,
        timeout: float,
        drain: float,
        buffer: int,
        report_status: bool,
        resync: float | Literal["auto"],
        state: Path | None,
        observer: Observer,
    ) -> None:
        self._serf = serf
        self._parts = parts_of(serf)
        self._on_failure: Callable[[BaseException], object] = lambda reason: None
        self._any_node = any_node
        self._check_routes(routes)
        self._drain_timeout = drain
        self._resync = resync
        self._stream = DurableStream(
            serf, self._event_received, self._interrupted, pins_agent=True, reports_late_start=True
        )
        self._subscriber = Subscriber(self._snapshot_received, self._interrupted, self._interval)
        self._connection: OpenConnection | None = None  # of the last snapshot, until stop or error
        self._has_logged_failure = False  # since the service was started or last ready
        self._resumed_at = -math.inf  # the time of the last ``resumed()``
        self._was_alone = False  # whether the agent knew only itself in the last snapshot
        self._next_snapshot: Waiters[None] = Waiters()
        self._drained: Deferred[None] = succeed(None)  # pending while a stop waits for handlers
        self._stopped: Deferred[None] = succeed(None)
        self._shutdown_trigger = ShutdownTrigger(self._before_shutdown)  # see `stop_at_shutdown`

        self._deduplicator = Deduplicator(serf, state)
        self._tracker = MemberTracker()
        self._partition_detector = PartitionDetector()
        self._context = Context(serf)
        self._dispatcher = Dispatcher(
            routes,
            context=self._context,
            deduplicator=self._deduplicator,
            concurrency=concurrency,
            timeout=timeout,
            buffer=buffer,
            report_status=report_status,
            observer=observer,
            on_progress=self._check_drained,
        )

    def __repr__(self) -> str:
        return f"<RouterService: {self._dispatcher.routes}>"

    # -- receiving events

    def startService(self) -> None:
        """
        Start to follow the events.

        :raises SerfError: if the state file is in use, is not writable, or has other content.
        """
        if self.running:
            return

        if not self._is_draining:  # otherwise, the previous stop has not closed the file yet
            self._deduplicator.open()
        super().startService()
        if self._is_draining:
            # The previous `stopService` no longer has to wait. Queued events are still handled.
            self._drained.callback(None)

        if not self._serf.running:
            self._serf.startService()
        self._parts.close_hooks.append(self._delay_close)

        enable_isolation_failover(self._serf)
        self._tracker = MemberTracker()
        self._has_logged_failure = False
        self._subscribe()

    def _subscribe(self) -> None:
        self._stream.follow(self._dispatcher.routes.stream_filter)
        self._parts.watcher.subscribe(self._subscriber)

    def _interval(self) -> Resync:
        """Return how often this service needs the members."""
        routes = self._dispatcher.routes
        may_fail_over = bool(routes.stream_filter) and len(self._serf.hosts) > 1
        if not routes.has_event_handlers and not may_fail_over:
            # Only a later list can show that an isolation has ended.
            return "auto" if is_isolated(self._serf) else math.inf
        if self._deduplicator.needs_polling:
            return "auto"
        return self._resync

    def _snapshot_received(self, snapshot: Snapshot) -> None:
        now = self._serf.clock.seconds()
        has_lost_events = self._partition_detector.update(snapshot, now, self._jump_counts(now))
        if snapshot.connection is not self._connection:  # the stream reports its own gap
            self._connection = snapshot.connection
            self._has_logged_failure = False
            _log.info("ready: handling events")
        elif self._was_alone and len(snapshot.members) > 1:
            self._agent_joined()
        elif has_lost_events:
            self._partition_healed()
        self._was_alone = len(snapshot.members) == 1
        self._context.local_node_cache.update(snapshot.stats)
        self._deduplicator.expire(snapshot)

        is_first = not self._tracker.members
        for event in member_events(self._tracker.update(snapshot)):
            if not is_first:
                self._dispatch(event)
            elif event.kind == "join":
                self._dispatch(event, is_existing=True)
        self._next_snapshot.fire(None)

    def _jump_counts(self, now: float) -> bool:
        """Return whether a jump of the event clock would be news."""
        if now < self._resumed_at + _CATCH_UP_TIME:
            return False
        interval = self._interval()
        return interval == "auto" or interval <= 1  # between rarer polls, normal traffic jumps too

    def _notify_resumed(self) -> None:
        self._resumed_at = self._serf.clock.seconds()
        notify(self.observer.resumed)

    def _agent_joined(self) -> None:
        """Report that events arrive from now on. A joining agent skips the earlier ones."""
        if self._dispatcher.routes.stream_filter:
            self._notify_resumed()
            _log.info("the agent has joined a cluster; earlier events may be missing")

    def _partition_healed(self) -> None:
        """Report that the agent cannot catch up on all events of a partition."""
        if self._dispatcher.routes.stream_filter:
            self._notify_resumed()
            _log.warn(
                "a partition or burst had more than {count} events, which is all that agents keep; "
                "events may be missing",
                count=EVENT_BUFFER,
            )

    def _event_received(self, event: Event | Gap) -> None:
        if isinstance(event, Gap):
            self._notify_resumed()
            _log.warn(
                "the stream was not open for up to {seconds:.3f} s; events may be missing",
                seconds=event.resumed_at - event.lost_at,
            )
        else:
            self._dispatch(event)

    def _dispatch(self, event: Event, *, is_existing: bool = False) -> None:
        if self.running:
            self._dispatcher.dispatch(event, is_existing)

    def _interrupted(self, reason: SerfError) -> None:
        self._connection = None
        self._next_snapshot.fail(reason)
        if isinstance(reason, Closed):
            return

        if not self._has_logged_failure:  # the factory logs every further attempt
            self._has_logged_failure = True
            _log.error("cannot follow the events: {reason}", reason=reason_text(reason))
        self._on_failure(reason)

    # -- stopping

    def stopService(self) -> Deferred[None]:
        """
        Stop following the events, and finish those that have arrived.

        After the *drain_timeout* of `Router.bind`, waiting events are dropped. Running handlers are
        cancelled, and have two more seconds to clean up. The `Serf` stays open.

        :returns: a Deferred that fires when the service has stopped. Cancelling it does not affect
            the service.
        """
        if self.running:
            super().stopService()
            if self.in_progress:
                message = "waiting up to {seconds:g} s for the handlers to finish"
                _log.info(message, seconds=self._drain_timeout)
            self._drained = Deferred()
            self._stopped = Deferred.fromCoroutine(self._drain_and_close())

            self._parts.watcher.unsubscribe(self._subscriber)
            self._stream.stop()
            self._interrupted(Closed("the service of the router was stopped"))
            self._dispatcher.process_queues()

        return shield(self._stopped)

    async def _drain_and_close(self) -> None:
        timer = self._serf.clock.callLater(self._drain_timeout, self._dispatcher.abort)
        await self._drained
        if timer.active():
            timer.cancel()

        self._parts.close_hooks.remove(self._delay_close)
        if self.running:  # the service was started again in the meantime
            return

        self._shutdown_trigger.remove()
        self._deduplicator.close()

    @property
    def _is_draining(self) -> bool:
        return not self._drained.called

    def _check_drained(self) -> None:
        if self._is_draining and not self.in_progress and not self.queued:
            self._drained.callback(None)

    async def _delay_close(self) -> None:
        """Keep the `Serf` open for the last handlers, if this service is stopped along with it."""
        if self.running and self.in_progress:
            # A MultiService stops all its services in one turn.
            await deferLater(self._serf.clock, 0)
        if self._is_draining:
            await shield(self._drained)

    # -- `Serf.handling`

    async def __aenter__(self) -> RouterService:
        self.startService()
        try:
            await self.when_active()
        except BaseException:
            self.stopService()
            raise
        stop_at_shutdown(self)
        return self

    async def __aexit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        await close_at_exit(self.stopService, exc_type)

    def _before_shutdown(self) -> Deferred[None]:
        if isinstance(self._serf.clock, ReactorBase) and not self._serf.clock.running:
            return succeed(None)  # trial is exiting, and the handlers of its tests may never end
        return Deferred.fromCoroutine(self._stop_for_shutdown())

    async def _stop_for_shutdown(self) -> None:
        """Stop as at the end of the block, which Ctrl-C and SIGTERM never reach."""
        # An agent holds events back while its own scripts run, so receive those before stopping.
        script_guard = self._parts.session.script_guard
        await script_guard.when_safe_to_exit()

        # An earlier stop may never end, because a trial test cancels its timers, even under pytest.
        limit = self._drain_timeout + CLEANUP_TIMEOUT + CLOSE_TIMEOUT
        stopped = self.stopService().addTimeout(limit, self._serf.clock)
        await stopped.addErrback(Failure.trap, TimeoutError)

        # The shutdown triggers of the `Serf` have already run, but the last handlers may have
        # advertised tags or sent events since then.
        await self._parts.advertiser.close()
        await script_guard.when_safe_to_exit()

    # -- settings

    def _check_routes(self, routes: Routes) -> None:
        if not self._any_node:
            routes.require_one_node(self._serf.hosts)

    @property
    def concurrency(self) -> int:
        """The *concurrency* of `Router.bind`. You can change it."""
        return self._dispatcher.concurrency

    @concurrency.setter
    def concurrency(self, concurrency: int) -> None:
        self._dispatcher.concurrency = check_positive_int(concurrency, "concurrency")
        self._dispatcher.process_queues()

    @property
    def handler_timeout(self) -> float:
        """The *handler_timeout* of `Router.bind`. You can change it."""
        return self._dispatcher.timeout

    @handler_timeout.setter
    def handler_timeout(self, timeout: float | None) -> None:
        if timeout is None:
            timeout = constant.HANDLER_TIMEOUT
        self._dispatcher.timeout = check_time_limit(timeout, "handler_timeout")

    @property
    def observer(self) -> Observer:
        """The object that receives reports about events and handlers."""
        return self._dispatcher.observer

    @observer.setter
    def observer(self, observer: Observer) -> None:
        self._dispatcher.observer = observer

    # -- status

    @property
    def queued(self) -> int:
        """How many events wait for their handlers."""
        return self._dispatcher.queued

    @property
    def in_progress(self) -> int:
        """How many events are being handled."""
        return self._dispatcher.in_progress

    @property
    def dropped(self) -> int:
        """How many events were dropped, because the queue was full or time ran out."""
        return self._dispatcher.dropped

    @property
    def unreadable(self) -> int:
        """How many events were skipped because txserf could not read them."""
        if self._stream.current is None:
            return 0
        return self._stream.current.unreadable

    @property
    def why_not_ready(self) -> str | None:
        """The reason why events may be missed at the moment, or None."""
        if not self.running:
            return "not running"
        stream = self._stream.current
        if stream is not None and stream.error is not None:
            return reason_text(stream.error)
        if self._serf.why_disconnected:
            return self._serf.why_disconnected
        if not self._stream.is_active or self._connection is None:
            return "not subscribed"
        return None

    def when_active(self, timeout: float | None = None) -> Deferred[None]:
        """
        Wait until the service receives the agent's events, and every change of a member.

        :param timeout: seconds. The default is the timeout of the `Serf`, and ``math.inf`` means no
            limit.
        :returns: a Deferred, which you can cancel. It fails with `RequestTimeout` if no agent
            answers in time, with `RpcError` if the agent refuses the stream, and with
            `Disconnected` if the service is not running.
        """
        if not self.running:
            message = "the service of the router is not running; call startService() first"
            return fail(Disconnected(message))
        if self._serf.state is SerfState.CLOSED:
            return fail(Closed("the Serf of this router is closed"))

        async def wait() -> None:
            if self._connection is None or not self._connection.is_open:
                await self._next_snapshot.wait()
            if self._stream.current is not None:
                await self._stream.current.when_active(math.inf)

        waiting = Deferred.fromCoroutine(wait())
        return self._parts.session.add_timeout(waiting, timeout, f"{self!r}: not subscribed")


def stop_at_shutdown(service: RouterService) -> None:
    """Let the reactor's shutdown wait for the handlers of a service that no application stops."""
    service._shutdown_trigger.add_to(service._serf.clock)


def replace_routes(service: RouterService, routes: Routes) -> None:
    """
    Let a service use other handlers from now on, also for the events that wait.

    Events that both the old and the new handlers select are neither lost nor repeated. Others
    arrive as soon as `RouterService.when_active` fires.

    :raises InvalidRequest: if they need *any_node*. The old handlers then stay in use.
    """
    service._check_routes(routes)
    if not service._dispatcher.routes.has_event_handlers:  # so it has not followed the members
        service._tracker = MemberTracker()
        service._partition_detector = PartitionDetector()
    service._dispatcher.routes = routes
    if service.running:
        service._subscribe()


def handler_labels(service: RouterService) -> list[str]:
    """Return the names by which an `Observer` knows the handlers of *service*."""
    return [route.handler.label for route in service._dispatcher.routes]


def call_on_failure(service: RouterService, function: Callable[[BaseException], object]) -> None:
    """
    Call a function with the reason if all agents refuse the RPC key, or one refuses the stream.

    The service continues if a later connection succeeds.
    """
    service._on_failure = function
