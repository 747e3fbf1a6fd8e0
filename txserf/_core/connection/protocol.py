"""
A connection to an agent. Its methods are in the order in which they are called.

`makeConnection` starts `_serve`, which shakes hands and then lets the `Heartbeat` check the agent.
`call` and `dataReceived` leave the requests and their answers to the `Multiplexer`. However the
connection ends, `connectionLost` fails the pending calls, or returns them to their session.
Methods such as ``members`` and ``stream`` only wrap `call`, and txserf itself never uses them.

Private names avoid those that subclasses often use, such as ``_heartbeat`` and ``_clock``.
"""

from __future__ import annotations

import copy
import itertools
import math
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any
from weakref import WeakSet

import attrs
from twisted.internet import error as network
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import (
    IHandshakeListener,
    IReactorTime,
    ISSLTransport,
    ITCPTransport,
    ITransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.protocols.policies import WrappingFactory
from twisted.python.failure import Failure
from zope.interface import implementer

from txserf import constant
from txserf._core.connection.certificates import require_alt_name
from txserf._core.connection.exchange import Exchange, RawCall, RawQuery, Reply
from txserf._core.connection.heartbeat import Heartbeat, connection_lost_error
from txserf._core.connection.multiplexer import Multiplexer
from txserf._core.connection.timeouts import (
    HostTimer,
    check_timeouts,
    connect_timeout_or_default,
    heartbeat_or_default,
    mark_as_timeout,
)
from txserf._core.rpc import commands
from txserf._core.rpc.arguments import check_query_filters, timeout_to_nanoseconds
from txserf._core.rpc.commands import Command
from txserf._support.callbacks import Callback, check_callables
from txserf._support.checks import check_seconds
from txserf._support.log import Logger
from txserf._support.reactors import ReactorLike, time_source
from txserf._support.reasons import reason_text
from txserf._support.text import did_you_mean
from txserf._support.tracebacks import hides_arguments
from txserf._support.waiters import Waiters
from txserf.errors import (
    AuthenticationError,
    Closed,
    ConnectionLost,
    Disconnected,
    InvalidRequest,
    Overloaded,
    ProtocolError,
    RequestTimeout,
    RpcError,
    SerfError,
)

_log = Logger(namespace="txserf.connection")

#: A function that receives every record, or a chain of them.
OnRecord = Callback[dict[str, Any]] | Sequence[Callback[dict[str, Any]]]

#: Seconds that closing a connection or stopping a stream waits for the agent, which may be
#: unreachable.
CLOSE_TIMEOUT = 1.0

# How other servers begin their answer to a handshake. Most of them send nothing or close the
# connection.
_OTHER_PROTOCOLS = {b"HTTP/": "HTTP", b"SSH-": "SSH", b"\x15\x03": "TLS", b"-": "Redis"}

_NOT_SERF_HINT = "is it another program or a TLS proxy?"


@attrs.frozen
class ProtocolSettings:
    """What a factory passes to its protocols. The defaults are for a protocol without a factory."""

    auth_key: str | None = attrs.field(default=None, repr=False)
    reactor: ReactorLike | None = None
    connect_timeout: float | None = None
    heartbeat: float | None = None
    # All connections share the counter, because a request keeps its Seq when it is sent again.
    next_seq: Callable[[], int] = attrs.Factory(lambda: itertools.count().__next__)
    key_advice: str = "pass it as auth_key="  # only a factory reads $SERF_RPC_AUTH
    can_fail_over: Callable[[], bool] = lambda: False  # the hosts may change at any time
    handshake_share: float = 1  # the part of ``connect_timeout`` for the handshake
    needs_tls: bool = False


class OpenConnection:
    """
    A protocol whose handshake has succeeded, as a session sees it.

    A session uses this instead of the protocol, because it also needs parts that programs must not
    see, such as the multiplexer.

    :ivar host: the agent's host, as errors and log lines show it.
    :ivar opened_at: when the handshake succeeded, by the reactor's clock.
    :ivar handshake_calls: ``handshake``, and ``auth`` if there is an RPC key.
    """

    def __init__(
        self, protocol: SerfProtocol, opened_at: float, handshake_calls: Sequence[RawCall]
    ) -> None:
        self._protocol = protocol
        self.host = protocol.host
        self.multiplexer = protocol._multiplexer
        self.heartbeat = protocol._agent_heartbeat
        self.opened_at = opened_at
        self.handshake_calls = handshake_calls

    @property
    def is_open(self) -> bool:
        """Whether the connection is neither closing nor closed."""
        return self._protocol.close_reason is None

    def call(
        self,
        command: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        on_record: OnRecord | None = None,
    ) -> Deferred[Reply]:
        """Send a command that is not repeated after a loss. See `SerfProtocol.call`."""
        return self._protocol.call(command, arguments, on_record=on_record)

    def close(self) -> None:
        """Close the connection after sending all data."""
        self._protocol.close()

    def abort(self, reason: SerfError) -> None:
        """Close the connection immediately. Pending calls fail with *reason*."""
        self._protocol._abort_with(reason)

    def when_closed(self) -> Deferred[SerfError]:
        """Wait until the socket is closed, and return the reason."""
        return self._protocol.when_closed()


class ProtocolOwner(typing.Protocol):
    """The methods of ``SerfClientFactory`` that a protocol calls. An import would be a cycle."""

    def _add_protocol(self, protocol: SerfProtocol) -> None: ...

    def _protocol_closed(
        self, protocol: SerfProtocol, reason: SerfError, unanswered: Sequence[Exchange]
    ) -> None: ...


@implementer(IHandshakeListener)
class SerfProtocol(Protocol):
    """
    A connection to an agent, as returned by ``SerfClientFactory.when_connected()``.

    Serf's commands are methods, such as `members` and `stream`. You can call them as soon as the
    protocol is connected, also in ``connectionMade``. Each returns a Deferred of the `Reply`, whose
    ``body`` is a dict, or None if the agent sends no data. Only `query` gives you a list of records
    instead. *timeout* is in seconds, and None means no limit. See `call` for *on_record* and for
    the errors.

    The factory supplies the settings that you do not pass. See :doc:`/protocol` for subclasses.

    :param host: the agent's host, for errors and log lines.
    :param auth_key: the RPC key; None if the agent requires none.
    :param reactor: measures time; the default is the global reactor.
    :param connect_timeout: seconds for the handshake, and for the answer to a heartbeat. The
        default is `constant.CONNECT_TIMEOUT`.
    :param heartbeat: seconds between two checks of the connection. The default is
        `constant.HEARTBEAT`, or a tenth of it with several hosts. ``math.inf`` turns the regular
        checks off, but the connection is still checked when a call times out.
    """

    transport: Any
    factory: Any = None

    @hides_arguments
    def __init__(
        self,
        *,
        host: str = "the agent",
        auth_key: str | None = None,
        reactor: ReactorLike | None = None,
        connect_timeout: float | None = None,
        heartbeat: float | None = None,
    ) -> None:
        check_timeouts(connect_timeout, heartbeat)
        #: The agent's host, as errors and log lines show it.
        self.host = host
        #: The RPC key that the handshake sends, or None.
        self.auth_key = auth_key
        #: Why the connection is closing or closed, as a `SerfError`; None before that.
        self.close_reason: SerfError | None = None

        # Only `_take_settings` changes these.
        self._reactor = reactor
        self._connect_timeout = connect_timeout
        self._heartbeat_interval = heartbeat
        self._factory_settings = ProtocolSettings()

        # Fires after the handshake, or with the reason why the connection ended first.
        self._handshake_result: Deferred[OpenConnection | SerfError] = Deferred()
        self._opened_at: float | None = None  # when the handshake succeeded
        self._early_calls: list[Exchange] = []  # these wait for the end of the handshake
        self._calls_with_records: WeakSet[RawCall] = WeakSet()  # also after their end
        self._close_waiters: Waiters[SerfError] = Waiters()
        self._socket_timer = HostTimer()  # limits the handshake, and later the closing
        self._has_socket = False  # like ``connected``, which subclasses often set themselves
        self._reactor_was_running = False
        self._ended_at_exit = False
        self._ended_idle = False  # whether the agent has closed it, with every call answered
        self._reports_to: ProtocolOwner | None = None  # the SerfClientFactory that has built it

    @property
    def is_open(self) -> bool:
        """Whether the handshake has succeeded, and the connection is not closing or closed."""
        return self._opened_at is not None and self.close_reason is None

    # Connecting

    def makeConnection(self, transport: ITransport) -> None:
        """Take the settings of the factory, call ``connectionMade``, and begin the handshake."""
        require_init(self, "_handshake_result")
        if self._handshake_result.called:
            # This does not raise, because an endpoint would then wait forever.
            message = "every connection needs a new {name}; create it in buildProtocol()"
            _log.error(message, name=type(self).__name__)
            self.close()  # its first connection may still be open
            transport.loseConnection()
            return

        self.transport = transport
        if self.factory is None:  # ``buildProtocol`` of a subclass may omit the factory
            self.factory = factory_of(transport)
        if hasattr(self.factory, "_add_protocol"):  # any other factory can build this protocol, too
            owner: ProtocolOwner = self.factory
            owner._add_protocol(self)

        self._time_source: IReactorTime = time_source(self._reactor)
        if self.close_reason is not None:  # `close` was called while we were still connecting
            self._abort_transport()
            return

        next_seq = self._factory_settings.next_seq
        self._multiplexer = Multiplexer(transport, self.host, self._time_source, next_seq)
        self._agent_heartbeat = Heartbeat(
            self._multiplexer,
            abort=self._abort_with,
            clock=self._time_source,
            get_interval=self._get_heartbeat_interval,
            timeout=self._connect_timeout,
        )
        self._reactor_was_running = getattr(self._time_source, "running", False)
        if ITCPTransport.providedBy(transport):
            transport.setTcpNoDelay(True)

        self._has_socket = True
        super().makeConnection(transport)
        # ``connectionMade`` may have rejected the peer. A socket still sends what is written after
        # ``loseConnection()``, and the handshake contains the RPC key.
        is_closing = getattr(transport, "disconnecting", 0) == 1  # a user's Mock is true, but not 1
        if self.close_reason is None and not is_closing:
            Deferred.fromCoroutine(self._serve())

    def _take_settings(self, settings: ProtocolSettings) -> None:
        """Take the settings of a factory, except where the protocol has its own."""
        self._factory_settings = settings
        if self.auth_key is None:
            self.auth_key = settings.auth_key
        if self._reactor is None:
            self._reactor = settings.reactor
        if self._connect_timeout is None:
            self._connect_timeout = settings.connect_timeout
        if self._heartbeat_interval is None:
            self._heartbeat_interval = settings.heartbeat

    def _get_heartbeat_interval(self) -> float:
        can_fail_over = self._factory_settings.can_fail_over()
        return heartbeat_or_default(self._heartbeat_interval, can_fail_over=can_fail_over)

    async def _serve(self) -> None:
        """Shake hands, then check regularly that the agent still answers."""
        try:
            handshake_calls = await self._handshake()
            self._opened_at = self._time_source.seconds()
            self._multiplexer.open()
            early_calls, self._early_calls = self._early_calls, []
            self._multiplexer.send(early_calls)
            self._handshake_result.callback(OpenConnection(self, self._opened_at, handshake_calls))
            await self._agent_heartbeat.check_periodically()
        except SerfError as reason:
            self._abort_with(reason)

    async def _handshake(self) -> list[RawCall]:
        """Send the handshake and the RPC key together, and return them when both are accepted."""
        settings = self._factory_settings
        if settings.needs_tls and not ISSLTransport.providedBy(self.transport):
            message = f"the connection to {self.host} has no TLS; only start() uses Host(tls=)"
            raise AuthenticationError(message, host=self.host)

        timeout = connect_timeout_or_default(self._connect_timeout) * settings.handshake_share
        self._socket_timer.start(
            self._time_source, timeout, partial(self._abort_handshake, timeout)
        )

        calls = [RawCall(commands.HANDSHAKE, {"Version": 1})]
        if self.auth_key is not None:
            calls.append(RawCall(commands.AUTH, {"AuthKey": self.auth_key}))
        self._multiplexer.send(calls)

        try:
            for call in calls:
                await call.result
        except RpcError as refusal:
            raise self._handshake_error(refusal) from None
        finally:
            for call in calls:  # after the first error, nobody awaits the rest
                call.result.addErrback(lambda _: None)
        self._socket_timer.cancel()
        return calls

    def handshakeCompleted(self) -> None:
        """Check the certificate. Twisted calls this after TLS's handshake, before it sends data."""
        require_alt_name(self.transport)

    def _abort_handshake(self, timeout: float) -> None:
        message = f"no answer to the handshake within {timeout} s"
        message += f"; is the agent frozen, or {_NOT_SERF_HINT}"
        self._abort_with(mark_as_timeout(connection_lost_error(self.host, message)))

    def _handshake_error(self, refusal: RpcError) -> SerfError:
        message = commands.AUTH.redact_message(refusal.message, {"AuthKey": self.auth_key})
        if refusal.command == commands.HANDSHAKE.name:
            return ProtocolError(f"{self.host} refused the handshake: {message}")
        return AuthenticationError(f"{self.host} refused the RPC key: {message}", host=self.host)

    # Commands

    def event(
        self,
        Name: str,
        Payload: bytes | str = b"",
        *,
        Coalesce: bool = False,
        timeout: float | None = None,
    ) -> Deferred[Reply]:
        """
        Send a user event to all nodes.

        With *Coalesce*, agents may deliver only one of several events with this name.
        """
        arguments = {"Name": Name, "Payload": Payload, "Coalesce": Coalesce}
        return self.call("event", arguments, timeout=timeout)

    def force_leave(
        self, Node: str, *, Prune: bool = False, timeout: float | None = None
    ) -> Deferred[Reply]:
        """Mark a failed member as left, or remove it with *Prune*."""
        return self.call("force-leave", {"Node": Node, "Prune": Prune}, timeout=timeout)

    def join(
        self, Existing: Iterable[str], *, Replay: bool = False, timeout: float | None = None
    ) -> Deferred[Reply]:
        """
        Make the agent join a cluster. ``reply.body["Num"]`` is the number of joined addresses.

        Give the factory only one host, because another agent would join after a failover.

        :param Existing: the ``-bind`` addresses of some members, as ``HOST:PORT``.
        :param Replay: whether the agent also delivers recent user events from before the join.
        """
        return self.call("join", {"Existing": Existing, "Replay": Replay}, timeout=timeout)

    def members(
        self,
        *,
        Name: str = "",
        Status: str = "",
        Tags: Mapping[str, str] = {},
        timeout: float | None = None,
    ) -> Deferred[Reply]:
        """
        List the members that match all filters, in ``reply.body["Members"]``.

        The filters are regular expressions (Go's RE2). The agent adds ``^`` and ``$``, so put
        alternatives in parentheses: ``Status="(left|failed)"``. If a filter does not compile, the
        agent closes the connection.
        """
        if Name == "" and Status == "" and Tags == {}:
            return self.call("members", timeout=timeout)
        arguments = {"Name": Name, "Status": Status, "Tags": Tags}
        return self.call("members-filtered", arguments, timeout=timeout)

    def tags(
        self,
        Tags: Mapping[str, str] = {},
        *,
        DeleteTags: Iterable[str] = (),
        timeout: float | None = None,
    ) -> Deferred[Reply]:
        """
        Delete *DeleteTags* from the agent's node, then set *Tags*. Its other tags stay.

        Give the factory only one host, because this would change another node after a failover.

        After the `RpcError` "timeout waiting for update broadcast", the tags are set nevertheless.
        """
        return self.call("tags", {"Tags": Tags, "DeleteTags": DeleteTags}, timeout=timeout)

    def stream(
        self, Type: str = "*", *, on_record: OnRecord, timeout: float | None = None
    ) -> Deferred[Reply]:
        """
        Pass events to *on_record*. The Deferred fires when the agent has accepted the stream.

        :param Type: ``*`` for all events, or some of these, with commas and without spaces:
            ``user``, ``user:NAME``, ``query``, ``query:NAME``, ``member-join``, ``member-leave``,
            ``member-failed``, ``member-update`` and ``member-reap``.
        """
        return self.call("stream", {"Type": Type}, on_record=on_record, timeout=timeout)

    def monitor(
        self, LogLevel: str, *, on_record: OnRecord, timeout: float | None = None
    ) -> Deferred[Reply]:
        """
        Pass the agent's log to *on_record*, with one line in every ``record["Log"]``.

        :param LogLevel: the lowest level: ``TRACE``, ``DEBUG``, ``INFO``, ``WARN`` or ``ERR``.
        """
        return self.call("monitor", {"LogLevel": LogLevel}, on_record=on_record, timeout=timeout)

    def stop(self, Stop: int, *, timeout: float | None = None) -> Deferred[Reply]:
        """
        End a stream or monitor. *Stop* is the ``seq`` of its `Reply`.

        Records that still wait for *on_record* are discarded immediately, also after a loss.
        """
        return self.call("stop", {"Stop": Stop}, timeout=timeout)

    def leave(self, *, timeout: float | None = None) -> Deferred[Reply]:
        """
        Make the agent leave its cluster and exit.

        Give the factory only one host, because this would stop another agent after a failover.
        """
        return self.call("leave", timeout=timeout)

    def query(
        self,
        Name: str,
        Payload: bytes | str = b"",
        *,
        FilterNodes: Iterable[str] | None = None,
        FilterTags: Mapping[str, str] = {},
        RequestAck: bool = True,
        RelayFactor: int = 0,
        on_record: OnRecord | None = None,
        timeout: float | None = None,
    ) -> Deferred[list[dict[str, Any]]]:
        """
        Send a query, and collect its acks and answers until *timeout*.

        :param FilterNodes: the names of the nodes to ask; None for all.
        :param FilterTags: a regular expression for each tag. It matches any part of the value, so
            write ``^web$`` for the whole value. An invalid pattern selects no node.
        :param RequestAck: whether the nodes acknowledge the query.
        :param RelayFactor: through how many other nodes each answer is also sent.
        :param on_record: receives every record as it arrives, see `call`. Raise `StopReceiveData`
            there to end the query with the records so far.
        :param timeout: seconds in which the nodes may answer; None for the agent's default. If you
            pass it, a frozen agent fails the query with `RequestTimeout` a few seconds later.
        :returns: a Deferred of the list of records, which fires when *on_record* has received the
            last one. Records are dicts with ``Type`` (``ack``, ``response``, and finally ``done``),
            ``From`` (the node) and ``Payload`` (bytes, or None if it is empty). The Deferred fails
            if the connection ends before ``done`` arrives, or if `close` discards records that
            still wait for *on_record*.
        :raises InvalidRequest: immediately, if *FilterNodes* or a pattern in *FilterTags* is empty.
        """
        arguments: dict[str, Any] = {
            "Name": Name,
            "Payload": Payload,
            "FilterTags": FilterTags,
            "RequestAck": RequestAck,
            "Timeout": timeout_to_nanoseconds(timeout),
            "RelayFactor": RelayFactor,
        }
        if FilterNodes is not None:
            arguments["FilterNodes"] = FilterNodes
        if timeout is not None:
            # The agent sends ``done`` only after the timeout. Wait for that as for a heartbeat.
            timeout += connect_timeout_or_default(self._connect_timeout)

        records: list[dict[str, Any]] = []
        callbacks = [records.append, *_callback_chain(on_record)]
        done = self.call("query", arguments, on_record=callbacks, timeout=timeout)
        return done.addCallback(lambda _: records)

    def respond(
        self, ID: int, Payload: bytes | str = b"", *, timeout: float | None = None
    ) -> Deferred[Reply]:
        """Answer a query. Take the *ID* from a stream of this connection."""
        return self.call("respond", {"ID": ID, "Payload": Payload}, timeout=timeout)

    @hides_arguments
    def install_key(self, Key: str, *, timeout: float | None = None) -> Deferred[Reply]:
        """Add a gossip key (base64) to the keyring of every node."""
        return self.call("install-key", {"Key": Key}, timeout=timeout)

    @hides_arguments
    def use_key(self, Key: str, *, timeout: float | None = None) -> Deferred[Reply]:
        """Encrypt with this gossip key from now on."""
        return self.call("use-key", {"Key": Key}, timeout=timeout)

    @hides_arguments
    def remove_key(self, Key: str, *, timeout: float | None = None) -> Deferred[Reply]:
        """Remove a gossip key from the keyring of every node."""
        return self.call("remove-key", {"Key": Key}, timeout=timeout)

    def list_keys(self, *, timeout: float | None = None) -> Deferred[Reply]:
        """
        List the gossip keys. ``reply.body["Keys"]`` maps each to the number of nodes that have it.

        With 20 or more gossip keys, this crashes agents older than 0.9.8.
        """
        return self.call("list-keys", timeout=timeout)

    def stats(self, *, timeout: float | None = None) -> Deferred[Reply]:
        """Get information about the agent. ``reply.body`` is ``{section: {name: text}}``."""
        return self.call("stats", timeout=timeout)

    def get_coordinate(self, Node: str, *, timeout: float | None = None) -> Deferred[Reply]:
        """Get a coordinate. ``reply.body`` has ``Ok`` (whether it is known) and ``Coord``."""
        return self.call("get-coordinate", {"Node": Node}, timeout=timeout)

    # Requests and answers

    @hides_arguments
    def call(
        self,
        command: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        timeout: float | None = None,
        on_record: OnRecord | None = None,
    ) -> Deferred[Reply]:
        """
        Send a command by its name. It waits until the agent has accepted the handshake and RPC key.

        :param command: the name of the :ref:`command <commands>` in Serf's RPC.
        :param arguments: the arguments, with Serf's own names.
        :param timeout: seconds to wait for the reply, or for the last record of a query. By
            default, there is no limit.
        :param on_record: a function, or a list of functions that are called in order with every
            :ref:`record <stream-records>`. ``stream``, ``monitor`` and ``query`` require it, and
            other commands refuse it. If a function returns a Deferred or is a coroutine function,
            the next function and the next record wait. Beyond `constant.STREAM_BUFFER` waiting
            records of a stream, the oldest is discarded with a warning. `StopReceiveData` stops the
            stream, or ends the query early. Any other exception is logged, and the later functions
            do not receive that record.
        :returns: a Deferred of the `Reply`. For ``query``, it fires only after the last record. It
            fails with `RpcError` if the agent refuses the command, or with `RequestTimeout`,
            `AuthenticationError`, `ProtocolError`, `Overloaded` or `Disconnected` (also as
            `ConnectionLost` or `Closed`). If you cancel it, the connection remains usable and the
            records end. To end an open stream, call `stop` with the ``seq`` of its reply.
        :raises InvalidRequest: immediately, if the command or an argument is not valid.
        """
        known = _find_command(command)
        values = _convert_arguments(known, arguments or {})
        if timeout is not None:
            check_seconds(timeout, "timeout")
        callbacks = _callback_chain(on_record)
        _check_callbacks(known, callbacks)
        call_class = RawQuery if known is commands.QUERY else RawCall
        call = call_class(known, values, callbacks, self._cancel_call)
        if known is commands.STOP:
            self._discard_records(values["Stop"])
        if not callbacks:
            return self._send_call(call, timeout)

        self._calls_with_records.add(call)
        # Twisted logs a failed Deferred only when it is freed, but this call and its callback chain
        # refer to each other. So return a Deferred that the call does not keep.
        sent = self._send_call(call, timeout)
        result: Deferred[Reply] = Deferred(lambda _: sent.cancel())
        sent.chainDeferred(result)
        return result

    def _send_call(self, call: RawCall, timeout: float | None) -> Deferred[Reply]:
        if self.close_reason is not None:
            return fail(Disconnected(f"not connected: {self.close_reason}"))
        if self.transport is None:
            return fail(Disconnected(f"not connected to {self.host}"))
        limit = constant.CALLS_LIMIT
        if limit is not None and len(self._multiplexer.calls) + len(self._early_calls) >= limit:
            message = f"{limit} calls to {self.host} are pending; the limit is constant.CALLS_LIMIT"
            return fail(Overloaded(message))

        def timeout_error() -> RequestTimeout:
            self._agent_heartbeat.wake_up()  # find out whether the agent is still there
            message = f"no answer from {self.host} within {timeout} s"
            return RequestTimeout(f"{call.command.name}: {message}")

        if self.is_open:
            self._multiplexer.send([call])
        else:  # an agent that refuses the RPC key misreads the requests that follow it
            self._early_calls.append(call)
        if timeout is not None and timeout != math.inf:
            call.add_timeout(timeout, self._time_source, timeout_error)
        return call.result

    def _discard_records(self, seq: int) -> None:
        """Stop the callbacks of a stream now, although the agent may be slow or gone."""
        for call in self._calls_with_records:
            if call.seq == seq:
                call.stopped()

    def _cancel_call(self, call: RawCall) -> None:
        if call in self._early_calls:
            self._early_calls.remove(call)
        else:
            self._multiplexer.drop(call)

    def dataReceived(self, data: bytes) -> None:
        """Pass the answers in *data* to their calls."""
        try:
            self._multiplexer.receive(data)
        except AuthenticationError as error:
            message = f"{error}; {self._factory_settings.key_advice}"
            self._abort_with(AuthenticationError(message, host=self.host))
        except ProtocolError as error:
            self._handle_protocol_error(data, str(error))

    def _handle_protocol_error(self, data: bytes, message: str) -> None:
        """Close the connection, because *data* breaks the rules of the protocol."""
        if not self._handshake_result.called:
            for prefix, protocol_name in _OTHER_PROTOCOLS.items():
                if data.startswith(prefix):
                    message = f"the server speaks {protocol_name}"
            message += "; it is not a Serf agent"
        self._abort_with(ProtocolError(f"{self.host}: {message}"))

    # Closing

    def close(self) -> None:
        """
        Close the connection. Pending calls and queries fail with `Closed`.

        A command that still waits for the handshake is never sent. So ``event()`` and then
        ``close()`` in ``connectionMade`` sends nothing; wait for the reply before you close.
        """
        if self.close_reason is not None:
            return

        self.close_reason = Closed(f"this program closed the connection to {self.host}")
        if self.transport is None:  # never connected
            self._close_waiters.fire(self.close_reason)
            return

        calls = list(self._calls_with_records)
        for call in calls:  # first, because an errback below could let another callback continue
            call.before_close()
        self._multiplexer.flush()
        self._multiplexer.close()
        # An unreachable agent never takes the remaining data, so the socket would stay open.
        self._socket_timer.start(self._time_source, CLOSE_TIMEOUT, self._abort_transport)
        self.transport.loseConnection()
        for call in calls:
            call.after_close(copy.copy(self.close_reason))

    def _abort_with(self, reason: SerfError) -> None:
        """Close the connection immediately. Pending calls fail with *reason*."""
        if self.transport is None:  # never connected, so there are no calls
            self.close()
        elif self.close_reason is None:
            self.close_reason = reason
            self._multiplexer.close()
            self._abort_transport()

    def _abort_transport(self) -> None:
        try:
            self.transport.abortConnection()
        except AttributeError:
            # The transport of a process, such as an SSH tunnel, cannot abort and may never close.
            self.transport.loseConnection()
            self._time_source.callLater(0, self.connectionLost, connectionDone)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Fail the pending calls, and fire `when_closed`. A subclass has to call this."""
        if not self._has_socket:  # `_abort_transport` has called this, or `close` came first
            return

        if self.close_reason is None:
            self.close_reason = self._explain_loss(reason)
            self._ended_idle = not self._multiplexer.calls
        self._multiplexer.close()
        self._socket_timer.cancel()
        self._agent_heartbeat.wake_up()  # the heartbeat then ends, so `_serve` returns

        if self._reactor_was_running and not getattr(self._time_source, "running", False):
            # The program is exiting, as after Ctrl-C. Failed calls would only print tracebacks.
            self._ended_at_exit = True
            self.connected = self._has_socket = False
            return

        # The requests of `call` fail. Those of a `Serf` or `Client` are returned for a retry.
        unanswered = self._multiplexer.end_pending_calls(self.close_reason)
        while self._early_calls:
            self._early_calls.pop(0).lost(copy.copy(self.close_reason))
        if not self._handshake_result.called:
            self._handshake_result.callback(self.close_reason)
        self.connected = self._has_socket = False
        if self._reports_to is not None:
            self._reports_to._protocol_closed(self, self.close_reason, unanswered)
        # A traceback may keep this frame, and Twisted logs a failed call only when it is freed.
        del unanswered
        self._close_waiters.fire(self.close_reason)

    def _require_connection_lost(self) -> None:
        """Log an error if the socket is closed, but a subclass has not passed that on."""
        if self._has_socket:
            name = type(self).__name__
            _log.error("{name}.connectionLost() has to call its base class", name=name)
            SerfProtocol.connectionLost(self)

    def _explain_loss(self, reason: Failure) -> ConnectionLost:
        message = reason_text(reason)
        # Other failures, such as those of TLS, explain themselves.
        closed_by_peer = reason.check(network.ConnectionDone, network.ConnectionLost)
        if closed_by_peer and not self._handshake_result.called:
            # A proxy such as Docker's accepts connections even while its agent is down.
            message += f"; is the agent behind it down, or {_NOT_SERF_HINT}"
        return connection_lost_error(self.host, message)

    def when_closed(self) -> Deferred[SerfError]:
        """
        Wait until the socket is closed.

        :returns: a Deferred of `close_reason`. Like pending calls, it does not fire if the reactor
            stops first.
        """
        if self.close_reason is not None and not self._has_socket:
            return succeed(self.close_reason)

        return self._close_waiters.wait()


def require_init(instance: object, attribute: str) -> None:
    """Raise a clear error if a subclass has not called ``__init__``, which sets *attribute*."""
    if not hasattr(instance, attribute):
        raise TypeError(f"{type(instance).__name__}.__init__() has to call its base class")


def factory_of(transport: Any) -> Any:
    """
    Return the factory that ``connectTCP()`` or the like has received, or None.

    Twisted's how-to returns a protocol from ``buildProtocol`` without setting its ``factory``.
    Such a protocol can find its factory only through the transport.
    """
    factory: Any = getattr(getattr(transport, "connector", None), "factory", None)
    while isinstance(factory, WrappingFactory):  # as for TLS
        factory = factory.wrappedFactory
    return factory


def _find_command(command: str) -> Command:
    if command not in commands.BY_NAME:
        choices = ", ".join(commands.BY_NAME)
        hint = did_you_mean(str(command), commands.BY_NAME) or f"; use {choices}"
        raise InvalidRequest(f"unknown command: {command!r}{hint}")
    return commands.BY_NAME[command]


def _callback_chain(on_record: OnRecord | None) -> tuple[Callback[Any], ...]:
    if on_record is None:
        return ()
    if callable(on_record):  # even if it is also a list, as a recorder in a test may be
        return (on_record,)
    callbacks = tuple(on_record) if isinstance(on_record, Sequence) else (on_record,)
    check_callables(callbacks)
    return callbacks


def _check_callbacks(command: Command, callbacks: Sequence[Callback[Any]]) -> None:
    if command.streams and not callbacks:
        raise InvalidRequest(f"{command.name}: pass on_record=, a function for its records")
    if callbacks and not command.streams:
        message = "only stream, monitor and query take on_record=; add a callback to the Deferred"
        raise InvalidRequest(f"{command.name}: {message}")


def _convert_arguments(command: Command, arguments: Mapping[str, Any]) -> dict[str, Any]:
    if not isinstance(arguments, Mapping):  # otherwise, an error could quote a key as a name
        given = type(arguments).__name__
        raise InvalidRequest(f"{command.name}: the arguments must be a dict, not {given}")
    if command is commands.MEMBERS and arguments:
        raise InvalidRequest("members: to filter, use members() or the command members-filtered")

    values = command.arguments(arguments)
    if command is commands.QUERY:
        nodes = values["FilterNodes"] if "FilterNodes" in arguments else None
        check_query_filters(nodes, values["FilterTags"])
    return values
