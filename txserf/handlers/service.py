"""The service of a `Router`: it subscribes to events, and passes them to the dispatcher."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Literal

from twisted.application.service import Service
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from txserf.callbacks import wait_at_exit
from txserf.errors import Closed, Disconnected, reason_text
from txserf.handlers.deduplication import Deduplicator
from txserf.handlers.dispatcher import Dispatcher
from txserf.handlers.handler import Audience
from txserf.handlers.local_node import LocalNode, LocalNodeCache
from txserf.handlers.membership import MemberTracker
from txserf.handlers.observer import Observer, notify
from txserf.handlers.poller import MemberPoller
from txserf.handlers.routes import Routes
from txserf.log import Logger
from txserf.rpc.model import Event, Gap, MemberEvent
from txserf.serf.serf import Serf
from txserf.serf.streams import EventStream

_log = Logger(namespace="txserf.handlers")


class RouterService(Service):
    """
    Runs the handlers of a router for the events of a cluster. See `Router.bind`.

    :ivar serf: the connection to the agent.
    :ivar clock: the source of time. It is available after the start.
    :ivar failed: called with the reason if no more events will arrive, for example because every
        agent refuses the key.
    """

    clock: IReactorTime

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
        report_status: bool,
        resync: float | Literal["auto"],
        state: Path | None,
        observer: Observer,
    ) -> None:
        self.serf = serf
        self.failed: Callable[[BaseException], object] = lambda reason: None
        self._any_node = any_node
        self._check_routes(routes)
        self._drain_timeout = drain
        self._stream: EventStream | None = None
        self._drained: Deferred[None] = succeed(None)  # pending while a stop waits for handlers
        self._stopped: Deferred[None] = succeed(None)

        self._deduplicator = Deduplicator(serf, state)
        self._tracker = MemberTracker(self._dispatch)
        self._local_node = LocalNodeCache(serf)
        self._dispatcher = Dispatcher(
            routes,
            context=self,
            deduplicator=self._deduplicator,
            concurrency=concurrency,
            timeout=timeout,
            buffer=buffer,
            report_status=report_status,
            observer=observer,
            on_progress=self._check_drained,
        )
        self._poller = MemberPoller(
            serf,
            self._tracker,
            self._deduplicator,
            self._local_node,
            resync=resync,
            has_event_handlers=lambda: self._dispatcher.routes.has_event_handlers,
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
        super().startService()  # type: ignore[no-untyped-call]  # Twisted's own
        if self._is_draining:
            # This ends the previous stop. Its events are still handled.
            self._drained.callback(None)

        self.clock = self.serf.clock
        if not self.serf.running:
            self.serf.startService()
        self.serf.close_hooks.append(self._delay_close)

        self._tracker.reset()
        Deferred.fromCoroutine(self._subscribe())

    async def _subscribe(self) -> None:
        """Subscribe to the events, and again whenever the `Serf` is closed and restarted."""
        stream = None
        while stream is self._stream:  # until the service is stopped
            # The stream contains all events, so that `replace` does not need a new one.
            stream = self.serf.stream("*", gaps=True)
            stream.add_callback(self._event_received)
            self._stream = stream
            self._agent_changed()

            await stream.finished
            self._poller.stop()
            if isinstance(stream.error, Closed):
                await self.serf.when_restarted()
            elif stream.error is not None:
                _log.error("cannot follow the events: {reason}", reason=reason_text(stream.error))
                self.failed(stream.error)
                return

    def _event_received(self, event: Event | Gap) -> None:
        if isinstance(event, Gap):
            notify(self.observer.resumed)
            _log.warn(
                "the stream was interrupted for up to {seconds:.3f} s; events may be missing",
                seconds=event.resumed_at - event.lost_at,
            )
            self._agent_changed()
        elif isinstance(event, MemberEvent):
            self._deduplicator.update_members(event.members)
            self._tracker.event_received(event)  # dispatches the changes that are new
        else:
            self._dispatch(event, Audience.ALL)

    def _dispatch(self, event: Event, audience: Audience) -> None:
        if self.running:
            self._dispatcher.dispatch(event, audience)

    def _agent_changed(self) -> None:
        """Read the members again, because events now arrive through another connection."""
        self._poller.stop()
        self._tracker.agent_changed()
        self._deduplicator.agent_changed()
        if self._stream is not None:
            self._poller.start(self._stream)

    # -- stopping

    def stopService(self) -> Deferred[None]:
        """
        Stop following the events, and finish those that have arrived.

        After *drain* seconds (see `Router.bind`), running handlers are cancelled, and waiting
        events are dropped. The `Serf` stays open.

        :returns: a Deferred that fires when the service has stopped. Cancelling it does not affect
            the service.
        """
        if self.running:
            super().stopService()  # type: ignore[no-untyped-call]  # Twisted's own
            self._drained = Deferred()
            self._stopped = Deferred.fromCoroutine(self._drain_and_close())

            stream = self._stream
            assert stream is not None
            self._stream = None
            stream.stop()
            self._dispatcher.process_queues()

        stopped: Deferred[None] = Deferred()
        self._stopped.addCallback(stopped.callback)
        return stopped

    async def _drain_and_close(self) -> None:
        timer = self.clock.callLater(self._drain_timeout, self._dispatcher.abort)
        await self._drained
        if timer.active():
            timer.cancel()

        self.serf.close_hooks.remove(self._delay_close)
        if self.running:  # the service was started again in the meantime
            return

        self._deduplicator.close()

    @property
    def _is_draining(self) -> bool:
        return not self._drained.called

    def _check_drained(self) -> None:
        if self._is_draining and not self.working and not self.queued:
            self._drained.callback(None)

    async def _delay_close(self) -> None:
        """Keep the `Serf` open for the last handlers, if this service is stopped along with it."""
        if self.running and self.working:
            await deferLater(self.clock, 0)  # a MultiService stops all its services in one turn
        if self._is_draining:
            drained: Deferred[None] = Deferred()
            self._drained.addCallback(drained.callback)
            await drained

    # -- `Serf.handling`

    async def __aenter__(self) -> RouterService:
        self.startService()
        try:
            await self.when_active()
        except BaseException:
            self.stopService()
            raise
        return self

    async def __aexit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        await wait_at_exit(self.stopService(), exc_type)

    # -- settings

    def replace(self, routes: Routes) -> None:
        """
        Use other handlers from now on, also for the events that wait.

        :param routes: the new handlers, from ``router.routes()``.
        :raises InvalidRequest: if they need *any_node*. The old handlers then stay in use.
        """
        self._check_routes(routes)
        self._dispatcher.routes = routes
        self._dispatcher.process_queues()  # in case `concurrency` has increased

    def _check_routes(self, routes: Routes) -> None:
        if not self._any_node:
            routes.require_one_node(self.serf.hosts)

    @property
    def concurrency(self) -> int:
        """The *concurrency* of `Router.bind`. You can change it."""
        return self._dispatcher.concurrency

    @concurrency.setter
    def concurrency(self, concurrency: int) -> None:
        self._dispatcher.concurrency = concurrency

    @property
    def handler_timeout(self) -> float | None:
        """Seconds for each handler, or None for no limit. You can change it."""
        return self._dispatcher.timeout

    @handler_timeout.setter
    def handler_timeout(self, timeout: float | None) -> None:
        self._dispatcher.timeout = timeout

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
    def working(self) -> int:
        """How many events are being handled."""
        return self._dispatcher.in_progress

    @property
    def dropped(self) -> int:
        """How many events were dropped, because the queue was full or time ran out."""
        return self._dispatcher.dropped

    @property
    def unreadable(self) -> int:
        """How many events were skipped because txserf could not read them."""
        if self._stream is None:
            return 0
        return self._stream.unreadable

    @property
    def unready(self) -> str | None:
        """The reason why events may be missed at the moment, or None."""
        if self._stream is None:
            return "not running"
        if self._stream.error is not None:
            return reason_text(self._stream.error)
        if self.serf.why_disconnected:
            return self.serf.why_disconnected
        if not self._stream.is_active:
            return "not subscribed"
        return None

    def local_node(self) -> Deferred[LocalNode]:
        """Return the name and tags of the agent's node. See `LocalNodeCache.get`."""
        return Deferred.fromCoroutine(self._local_node.get())

    def when_active(self, timeout: float | None = None) -> Deferred[None]:
        """
        Wait until the service receives every event that is sent.

        :param timeout: seconds. The default is the timeout of the `Serf`, and ``math.inf`` means no
            limit.
        :returns: a Deferred, which you can cancel. It fails with `RequestTimeout` if no agent
            answers in time, with `RpcError` if the agent refuses the stream, and with
            `Disconnected` if the service is not running.
        """
        if self._stream is None:
            message = "the service of the router is not running; call startService() first"
            return fail(Disconnected(message))
        return self._stream.when_active(timeout)
