"""`txserf.Serf` with blocking calls."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from txserf import constant
from txserf.blocking.endpoint import check_hosts
from txserf.blocking.proxy import ForwardedAttribute, Proxy, forward_and_wait, proxy_of
from txserf.blocking.streams import Stream, wrap_in_worker
from txserf.blocking.thread import reactor_thread
from txserf.blocking.workers import WorkerPool, is_worker_thread
from txserf.connection.hosts import Hosts
from txserf.errors import hides_arguments
from txserf.handlers import service as router_service
from txserf.handlers.router import Router
from txserf.rpc.model import LogLine
from txserf.serf import advertise, serf

if TYPE_CHECKING:
    from typing_extensions import Self


class Advertisement:
    """Tags that the agent's node keeps, with the methods of `txserf.Advertisement`."""

    def __init__(self, target: advertise.Advertisement) -> None:
        self.proxy = proxy_of(target)
        self.tags = target.tags

    is_set = ForwardedAttribute[bool]()
    when_set = forward_and_wait(advertise.Advertisement.when_set)
    withdraw = forward_and_wait(advertise.Advertisement.withdraw)


class RouterService:
    """The state of running handlers: ``queued``, ``working``, ``dropped`` and ``unready``."""

    def __init__(self, target: router_service.RouterService) -> None:
        self.proxy = proxy_of(target)

    queued = ForwardedAttribute[int]()
    working = ForwardedAttribute[int]()
    dropped = ForwardedAttribute[int]()
    unready = ForwardedAttribute[str | None]()
    when_active = forward_and_wait(router_service.RouterService.when_active)


class Serf:
    """
    A client for Serf agents, with blocking calls.

    ::

        with txserf.blocking.Serf("10.0.0.1,10.0.0.2") as serf:
            print(serf.members(status="alive"))

    It has the methods of `txserf.Serf`, with the same arguments and errors. Methods that return a
    Deferred there wait and return its result, so ``query()`` returns the `QueryResult`.

    Creating it starts nothing. The first call of a process opens a connection, which all its
    threads share.

    :param hosts: a host list, see :doc:`/hosts`; the default is ``$SERF_RPC_ADDR`` or
        ``127.0.0.1:7373``.
    :param auth_key: the RPC key for hosts without their own; the default is ``$SERF_RPC_AUTH``.
    :param timeout: seconds for each call, unless you pass ``timeout`` to the call.
    :param connect_timeout: seconds to connect, and again for the handshake.
    :param heartbeat: seconds between two checks of the connection; None for no regular checks.
    :raises InvalidHostURL: if the host list is not valid.
    """

    @hides_arguments
    def __init__(
        self,
        hosts: Hosts = None,
        *,
        auth_key: str | None = None,
        timeout: float = constant.SERF_TIMEOUT,
        connect_timeout: float = constant.CONNECT_TIMEOUT,
        heartbeat: float | None = constant.HEARTBEAT,
    ) -> None:
        create = partial(
            serf.Serf, timeout=timeout, connect_timeout=connect_timeout, heartbeat=heartbeat
        )
        parsed_hosts = create(hosts, auth_key=auth_key).hosts  # this checks all arguments
        check_hosts(parsed_hosts)
        self._hosts = parsed_hosts
        self.proxy = Proxy(lambda reactor: create(parsed_hosts, reactor=reactor), serf.Serf.close)

    def __repr__(self) -> str:
        hosts = ",".join(host.label for host in self._hosts)
        return f"<blocking.Serf: {hosts}>"

    def __enter__(self) -> Self:
        self.proxy.call(serf.Serf.startService)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """
        Withdraw the tags that this process advertises, and close its connection.

        Streams end, and calls raise `Disconnected` until the next ``with``.
        During `handling`, a call from a handler or callback only starts the closing.
        """
        may_be_handler = is_worker_thread()

        def close(target: serf.Serf) -> object:
            closed = self._close_on_reactor()
            if may_be_handler and target.close_hooks:
                return None  # the closing may wait for the caller
            return closed

        self.proxy.call(close)

    def _close_on_reactor(self) -> Deferred[None]:
        target = self.proxy.target()

        def remove_exit_hook(_: None) -> None:
            if not target.running:  # another thread may have opened it again
                reactor_thread().at_exit.discard(self._close_on_reactor)

        return target.close().addCallback(remove_exit_hook)

    def when_connected(self, timeout: float | None = None) -> Self:
        """Connect, and wait until the agent answers; see `txserf.Serf.when_connected`."""
        self.ping(timeout=timeout)
        return self

    why_disconnected = ForwardedAttribute[str | None]()

    members = forward_and_wait(serf.Serf.members)
    me = forward_and_wait(serf.Serf.me)
    join = forward_and_wait(serf.Serf.join)
    leave = forward_and_wait(serf.Serf.leave)
    force_leave = forward_and_wait(serf.Serf.force_leave)
    set_tags = forward_and_wait(serf.Serf.set_tags)
    event = forward_and_wait(serf.Serf.event)
    query = forward_and_wait(serf.Serf.query)
    install_key = hides_arguments(forward_and_wait(serf.Serf.install_key))
    use_key = hides_arguments(forward_and_wait(serf.Serf.use_key))
    remove_key = hides_arguments(forward_and_wait(serf.Serf.remove_key))
    list_keys = forward_and_wait(serf.Serf.list_keys)
    stats = forward_and_wait(serf.Serf.stats)
    coordinate = forward_and_wait(serf.Serf.coordinate)
    rtt = forward_and_wait(serf.Serf.rtt)
    ping = forward_and_wait(serf.Serf.ping)

    def advertise(self, tags: Mapping[str, str], *, any_node: bool = False) -> Advertisement:
        """Keep tags until `close`, or until this process exits; see `txserf.Serf.advertise`."""

        def start(target: serf.Serf) -> Advertisement:
            advertisement = Advertisement(target.advertise(tags, any_node=any_node))
            reactor_thread().at_exit.add(self._close_on_reactor)
            return advertisement

        return self.proxy.call(start)

    def stream(
        self,
        type: str = "*",
        *,
        buffer: int | None = None,
        gaps: bool = False,
        timeout: float | None = None,
    ) -> Stream[Any]:
        """
        Follow events; see `txserf.Serf.stream`.

        :param timeout: seconds to wait for each event; see `Feed`.
        """

        def start(target: serf.Serf) -> Stream[Any]:
            return Stream(self, target.stream(type, buffer=buffer, gaps=gaps), timeout)

        return self.proxy.call(start)

    def monitor(
        self, level: str = "INFO", *, buffer: int | None = None, timeout: float | None = None
    ) -> Stream[LogLine]:
        """
        Follow the agent's log; see `txserf.Serf.monitor`.

        :param timeout: seconds to wait for each line; see `Feed`.
        """

        def start(target: serf.Serf) -> Stream[LogLine]:
            return Stream(self, target.monitor(level, buffer=buffer), timeout)

        return self.proxy.call(start)

    @contextmanager
    def handling(self, router: Router, **options: Any) -> Iterator[RouterService]:
        """
        Run the handlers of a router in worker threads, during a ``with`` block.

        The block begins when they receive every event, and its end waits for them.
        ``router.serf`` also blocks. A function that exceeds its timeout continues, because
        Python cannot stop a thread, but its result is ignored.

        :param options: the other arguments of `Router.bind`, such as ``concurrency=4``.
        :raises InvalidRequest: for an invalid option, and if a handler is a coroutine function.
        """
        workers = WorkerPool()
        routes = router.routes().with_wrapper(partial(wrap_in_worker, workers))

        def bind(target: serf.Serf) -> RouterService:
            service = router.bind(target, **options)
            service.replace(routes)
            # The handlers run in worker threads, which must not call the Twisted `Serf`.
            router.serf = self._wrap_router_serf(router.serf)
            return RouterService(service)

        def stop(service: router_service.RouterService) -> Deferred[None]:
            workers.close()
            return service.stopService()

        service = self.proxy.call(bind)
        self.when_connected()
        try:
            service.proxy.call(router_service.RouterService.startService)
            service.when_active()
            yield service
        finally:
            if not service.proxy.is_inherited:
                service.proxy.call(stop)

    def _wrap_router_serf(self, target: serf.Serf) -> Serf:
        """Return a blocking version of a router's `Serf`, which may refuse some calls."""
        if target is self.proxy.target():
            return self
        restricted = copy.copy(self)
        restricted.proxy = proxy_of(target)
        return restricted
