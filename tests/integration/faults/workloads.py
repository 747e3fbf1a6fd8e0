"""The operations that the tests run on a `Serf` or a `Client` while its connections fail."""

import base64
import itertools
import math
import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred

import txserf
from tests.integration.faults.checker import Checker, DeliberateError, Operation
from tests.integration.faults.environments import ANSWERED_QUERY, Environment
from txserf import Gap, QueryEvent

CALL_TIMEOUT = 3.0
CONNECT_TIMEOUT = 0.5
HEARTBEAT = 0.4

#: Seconds until a stream must be active again. This covers a heartbeat, a handshake with each host,
#: and twice `CALL_TIMEOUT`, after which a `Serf` repeats the confirmation of a stream.
RECONNECT_TIMEOUT = 10.0

#: Seconds until a query without a timeout must have ended. The agent needs up to two of them.
QUERY_LIMIT = CALL_TIMEOUT + 2.0 + RECONNECT_TIMEOUT

_RAW_KEY_PREFIX = b"KEY-OF-A-TEST"

#: The beginning of all keys in key commands.
KEY_PREFIX = base64.b64encode(_RAW_KEY_PREFIX).decode()[:16]

#: Marks the position at which a stream reported a gap.
GAP = "<gap>"


class Workload(ABC):
    """
    The operations of one API of txserf, and a main stream that stays open during them.

    :param prefix: the beginning of the names of its events.
    :param force_timeouts: give every query a timeout, because its end may be lost or very late.
    :ivar operations: the functions that start an operation, by name.
    :ivar delivered: the names of the events from the main stream, and `GAP`.
    :ivar attempted: the names of the events that it tried to send.
    :ivar confirmed: the names of the events that it sent successfully.
    """

    def __init__(
        self,
        env: Environment,
        checker: Checker,
        rng: random.Random,
        prefix: str,
        force_timeouts: bool,
    ) -> None:
        self.env = env
        self.checker = checker
        self.prefix = prefix
        self.operations: dict[str, Callable[[], object]] = {}
        self.delivered: list[str] = []
        self.attempted: list[str] = []
        self.confirmed: list[str] = []
        self._rng = rng
        self._force_timeouts = force_timeouts
        self._counter = itertools.count()
        self._cancellable: list[tuple[Deferred[Any], Operation]] = []
        self._set_up()

    @abstractmethod
    def _set_up(self) -> None:
        """Create the clients, and fill `operations`."""

    @abstractmethod
    def start(self) -> None:
        """Connect, and open the main stream."""

    @abstractmethod
    def when_active(self) -> Deferred[Any]:
        """Wait until the main stream receives all events."""

    @abstractmethod
    def close(self) -> Deferred[Any]:
        """Close all connections."""

    async def run_steps(self, steps: Sequence[str]) -> None:
        """
        Start operations, and check that those with a deadline end.

        :param steps: names of operations, ``wait MILLISECONDS``, or ``freeze`` to hang the agent.
        """
        for step in steps:
            if step.startswith("wait "):
                milliseconds = int(step.removeprefix("wait "))
                await self.env.sleep(milliseconds / 1000)
            elif step == "freeze":
                self.env.injector.freeze()
            else:
                self.checker.call(step, self.operations[step])

        await self.env.wait_with_grace(self.checker.timed_operations_fired, timeout=QUERY_LIMIT)
        self.checker.check_timed_operations_fired()

    def _track(
        self,
        name: str,
        deferred: Deferred[Any],
        *,
        timeout: float,
        on_success: Callable[[Any], object] | None = None,
    ) -> None:
        """Watch an operation, and let `_cancel` choose it."""
        operation = self.checker.watch(name, deferred, timeout=timeout, on_success=on_success)
        self._cancellable.append((deferred, operation))

    def _cancel(self) -> None:
        """Cancel one of the last operations, if it is still running."""
        if self._cancellable:
            deferred, operation = self._rng.choice(self._cancellable[-5:])
            operation.cancelled = True
            deferred.cancel()

    def _new_name(self) -> str:
        return f"{self.prefix}-{next(self._counter)}"

    def _new_event_name(self) -> str:
        name = self._new_name()
        self.attempted.append(name)
        return name

    def _new_key(self) -> str:
        suffix = b"%03d" % next(self._counter)
        return base64.b64encode(_RAW_KEY_PREFIX + suffix).decode()

    def _new_address(self) -> str:
        return f"{self._new_name()}/{self.env.unused_address}"

    def _random_query_name(self) -> str:
        return self._rng.choice((ANSWERED_QUERY, self._new_name()))

    def _random_payload(self) -> bytes:
        return b"x" * self._rng.randrange(50)

    def _random_timeout(self) -> float:
        return self._rng.choice((CALL_TIMEOUT, CALL_TIMEOUT, CALL_TIMEOUT, 0.3, 0.05))


class SerfWorkload(Workload):
    """The workload for a `Serf`."""

    def _set_up(self) -> None:
        serf = txserf.Serf(
            self.env.hosts,
            reactor=self.env.clock,
            timeout=CALL_TIMEOUT,
            connect_timeout=CONNECT_TIMEOUT,
            heartbeat=HEARTBEAT,
        )
        serf.factory.maxDelay = 0.2
        self._serf = serf
        self._streams: list[Any] = []

        calls: dict[str, Callable[..., Deferred[Any]]] = {
            "members": serf.members,
            "filtered members": partial(serf.members, name="n[12]{1}", status="alive"),
            "stats": serf.stats,
            "coordinate": partial(serf.coordinate, "n1"),
            "rtt": partial(serf.rtt, "n1", "n1"),
            "ping": serf.ping,
            "set_tags": lambda timeout: serf.set_tags({"t": self._new_name()}, timeout=timeout),
            "join": lambda timeout: serf.join([self._new_address()], timeout=timeout),
            "force_leave": lambda timeout: serf.force_leave(self._new_name(), timeout=timeout),
            "list_keys": serf.list_keys,
            "install_key": lambda timeout: serf.install_key(self._new_key(), timeout=timeout),
            "use_key": lambda timeout: serf.use_key(self._new_key(), timeout=timeout),
            "remove_key": lambda timeout: serf.remove_key(self._new_key(), timeout=timeout),
        }
        for name, call in calls.items():
            self.operations[name] = partial(self._call, name, call)
        self.operations |= {
            "event": self._send_event,
            "query": self._send_query,
            "query for one response": partial(self._send_query, expect=1),
            "stream": self._open_stream,
            "monitor": self._open_monitor,
            "stop": self._stop_stream,
            "cancel": self._cancel,
        }

    def start(self) -> None:
        self._events = self._serf.stream("user", gaps=True)
        self.checker.watch(
            "the main stream", Deferred.fromCoroutine(self._read_events()), timeout=None
        )
        self._queries = self._serf.stream("query").add_callback(self._respond)

    def when_active(self) -> Deferred[Any]:
        return self._events.when_active()

    def close(self) -> Deferred[Any]:
        return self._serf.close()

    async def _read_events(self) -> None:
        # Without this wait, the iteration would end if no agent answers in time.
        await self._events.when_active(math.inf)
        async for event in self._events:
            if isinstance(event, Gap):
                self.delivered.append(GAP)
            else:
                # A hostile agent also sends events that have no name.
                self.delivered.append(getattr(event, "name", repr(event)))

    def _respond(self, event: object) -> None:
        if isinstance(event, QueryEvent):
            self._track("respond", event.respond(self._new_name().encode()), timeout=CALL_TIMEOUT)

    def _call(self, name: str, call: Callable[..., Deferred[Any]]) -> None:
        timeout = self._random_timeout()
        self._track(name, call(timeout=timeout), timeout=timeout)

    def _send_event(self) -> None:
        name = self._new_event_name()
        timeout = self._random_timeout()
        sent = self._serf.event(name, self._random_payload(), coalesce=False, timeout=timeout)
        self._track(
            "event", sent, timeout=timeout, on_success=lambda _: self.confirmed.append(name)
        )

    def _send_query(self, expect: int | None = None) -> None:
        timeout = None
        limit = QUERY_LIMIT
        if self._force_timeouts or self._rng.random() < 0.8:
            timeout = 0.3
            limit = timeout + 2 * CALL_TIMEOUT
        query = self._serf.query(self._random_query_name(), expect=expect, timeout=timeout)

        operations = [self.checker.watch_awaitable("query", query, limit)]
        if self._rng.random() < 0.3:
            operations.append(self.checker.watch_iteration("the responses of a query", query))
        if self._rng.random() < 0.1:
            for operation in operations:
                operation.cancelled = True
            query.cancel()

    def _open_stream(self) -> None:
        event_filter = self._rng.choice(("*", "user:x,query", "member-join", "no such type"))
        stream = self._serf.stream(event_filter)
        self._streams.append(stream)
        self.checker.watch_iteration("another stream", stream)
        self.checker.watch("when_active", stream.when_active(), timeout=None)

    def _open_monitor(self) -> None:
        def stop_at_random(line: object) -> None:
            if self._rng.random() < 0.05:
                raise txserf.StopReceiveData

        level = self._rng.choice(("DEBUG", "WARN"))
        self._streams.append(self._serf.monitor(level).add_callback(stop_at_random))

    def _stop_stream(self) -> None:
        if self._streams:
            stream = self._streams.pop(0)
            self._track("stop", stream.stop(), timeout=CALL_TIMEOUT)


class ClientWorkload(Workload):
    """The workload for two `Client` objects, of which only the main one reconnects by itself."""

    def _set_up(self) -> None:
        self._last_connection = 0
        self._main_client = self._create_client(auto_reconnect=True)
        self._main_client.factory.maxDelay = 0.2
        self._other_client = self._create_client(auto_reconnect=False)

        bad_arguments: dict[str, Any] = {"Name": 7, "Payload": 1.5}
        chains: dict[str, Callable[[txserf.Client], txserf.Client]] = {
            "members": lambda client: client.members(),
            "many": _queue_many_commands,
            "mixed": lambda client: client.members().tags(Tags={"t": self._new_name()}).stats(),
            "join": lambda client: client.join(Existing=[self._new_address()]),
            "force-leave": lambda client: client.force_leave(Node=self._new_name()),
            "keys": lambda client: client.list_keys().install_key(Key=self._new_key()),
            "collect": lambda client: client.stream().monitor(LogLevel="DEBUG"),
            "bad filter": lambda client: client.members(Name="(").members(),
            "bad arguments": lambda client: client.event(**bad_arguments),
            "bad callback": lambda client: client.members().add_callback(_raise_deliberately),
        }
        for name, queue_commands in chains.items():
            self.operations[name] = partial(self._request, name, queue_commands)
        self.operations |= {
            "event": self._send_event,
            "query": self._send_query,
            "watch": self._watch,
            "cancel": self._cancel,
        }

    def _create_client(self, *, auto_reconnect: bool) -> txserf.Client:
        return txserf.Client(
            self.env.hosts,
            auto_reconnect=auto_reconnect,
            reactor=self.env.clock,
            connect_timeout=CONNECT_TIMEOUT,
            heartbeat=HEARTBEAT,
        )

    def start(self) -> None:
        watching = self._main_client.stream(Type="user").add_callback(self._event_received).watch()
        self.checker.watch("the main stream", watching.addCallback(_raise_if_refused), timeout=None)

    def when_active(self) -> Deferred[Any]:
        # The agent answers this request only after it has registered the stream.
        return self._main_client.stop(Stop=2**63).request(timeout=RECONNECT_TIMEOUT)

    def close(self) -> Deferred[Any]:
        self._main_client.disconnect()
        self._other_client.disconnect()
        main_closed = self._main_client.disconnect(wait=True).request()
        other_closed = self._other_client.disconnect(wait=True).request()
        return main_closed.addCallback(lambda _: other_closed)

    def _event_received(self, response: Any) -> None:
        if response.error:
            return  # `_raise_if_refused` reports it

        # Callbacks are not notified of gaps, but events may only be missing between connections.
        connection = self._main_client.factory.connections
        if connection != self._last_connection:
            self._last_connection = connection
            self.delivered.append(GAP)
        self.delivered.append(response.body.get("Name"))

    def _random_client(self) -> txserf.Client:
        return self._rng.choice((self._main_client, self._main_client, self._other_client))

    def _request(self, name: str, queue_commands: Callable[[txserf.Client], txserf.Client]) -> None:
        timeout = self._random_timeout()
        client = queue_commands(self._random_client())
        self._track(name, client.request(timeout=timeout), timeout=timeout)

    def _send_event(self) -> None:
        name = self._new_event_name()
        timeout = self._random_timeout()

        def confirm(responses: txserf.Responses) -> None:
            if responses.is_success:
                self.confirmed.append(name)

        client = self._random_client()
        client.event(Name=name, Payload=self._random_payload(), Coalesce=False)
        self._track("event", client.request(timeout=timeout), timeout=timeout, on_success=confirm)

    def _send_query(self) -> None:
        name = self._random_query_name()
        client = self._random_client().query(Name=name, Timeout=timedelta(seconds=0.3))
        if self._force_timeouts or self._rng.random() < 0.5:
            self._track("query", client.request(timeout=1.0), timeout=1.0)
        else:
            self._track("query", client.request(timeout=None), timeout=QUERY_LIMIT)

    def _watch(self) -> None:
        def stop(response: object) -> None:
            raise txserf.StopReceiveData

        client = self._random_client().stream(Type="user,query").add_callback(stop)
        self.checker.watch("watch", client.watch(), timeout=None)


def _queue_many_commands(client: txserf.Client) -> txserf.Client:
    return client.members().stats().get_coordinate(Node="n1").members(Name="n[12]{1}")


def _raise_deliberately(response: object) -> None:
    raise DeliberateError


def _raise_if_refused(responses: txserf.Responses) -> None:
    for response in responses:
        if response.error:
            raise txserf.RpcError(response.error, command="stream")


WORKLOADS: dict[str, type[Workload]] = {"serf": SerfWorkload, "client": ClientWorkload}
