"""The part of the factory that does not reconnect: its settings, protocols and connection."""

from __future__ import annotations

import copy
import itertools
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Protocol

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import ClientFactory

from txserf import constant
from txserf.connection.exchange import Exchange
from txserf.connection.hooks import OptionalInit
from txserf.connection.hosts import Host, Hosts, parse_hosts, peer_label
from txserf.connection.protocol import SerfProtocol
from txserf.errors import (
    InvalidRequest,
    SerfError,
    hides_arguments,
    reason_text,
)
from txserf.log import Logger
from txserf.rpc import commands
from txserf.rpc.arguments import check_seconds
from txserf.system.reactors import IReactor, ReactorLike, reactor_or_global
from txserf.waiters import Waiters

_log = Logger(namespace="txserf.connection")


class ConnectionListener(Protocol):
    """The receiver of a factory's notifications, which is a ``Session``."""

    def connection_made(self) -> None:
        """Handle a new connection, after its handshake."""

    def connection_lost(self, reason: SerfError, unanswered: Sequence[Exchange]) -> None:
        """Handle the end of a connection."""

    def connection_failed(self, reason: SerfError) -> None:
        """Handle the end of all attempts to connect."""


class ProtocolFactory(OptionalInit, ClientFactory):
    """Builds protocols and knows which one is open. `SerfClientFactory` documents its members."""

    protocol: Callable[..., SerfProtocol] = SerfProtocol
    noisy = False
    clock: Any = None
    connect_timeout: float = constant.CONNECT_TIMEOUT
    heartbeat: float | None = constant.HEARTBEAT
    _auth_key: str | None = None
    _reactor: ReactorLike | None = None
    _listener: ConnectionListener | None = None

    @hides_arguments
    def __init__(
        self,
        hosts: Hosts = None,
        *,
        reactor: ReactorLike | None = None,
        connect_timeout: float | None = None,
        heartbeat: float | None = constant.HEARTBEAT,
        listener: ConnectionListener | None = None,
    ) -> None:
        if connect_timeout is None:
            connect_timeout = constant.CONNECT_TIMEOUT
        else:
            connect_timeout = check_seconds(connect_timeout, "connect_timeout")
        if heartbeat is not None and check_seconds(heartbeat, "heartbeat") == 0:
            raise InvalidRequest(
                "heartbeat must be more than 0 seconds, or None for no regular checks"
            )

        self.hosts = parse_hosts(hosts)
        self.connect_timeout = connect_timeout
        self.heartbeat = heartbeat
        self._reactor = reactor
        self._listener = listener

    def _set_up(self) -> None:
        self.connection: SerfProtocol | None = None
        self.connections = 0
        self.failovers = 0
        self.final_error: SerfError | None = None
        self.next_seq: Callable[[], int] = itertools.count().__next__

        self._last_host: Host  # that of the latest connection
        self._protocols: set[SerfProtocol] = set()  # all connections that are not closed yet
        self._waiters: Waiters[SerfProtocol] = Waiters()

    # A connection, from its protocol to its loss

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Return a new instance of ``protocol``, with the settings of this factory."""
        protocol = self.protocol()
        self._protocol_built(protocol, addr)  # a subclass may return it inside a wrapper
        return protocol

    def _protocol_built(self, protocol: object, addr: IAddress | None) -> None:
        if isinstance(protocol, SerfProtocol) and protocol not in self._protocols:
            self._protocol_added(protocol, addr)

    def _protocol_added(self, protocol: SerfProtocol, addr: IAddress | None) -> None:
        """Use a protocol that the program's own endpoint connects."""
        self._use(protocol, self.hosts[0])
        protocol.opened.addCallback(_log_refusal)
        if addr is not None:
            protocol.host = peer_label(addr)

    def _use(self, protocol: SerfProtocol, host: Host) -> None:
        """Make *protocol* the factory's connection once its handshake has succeeded."""

        def handshake_ended(error: SerfError | None) -> SerfError | None:
            if error is None:
                self._connection_made(protocol, host)
            return error

        self._adopt(protocol, host)
        protocol.opened.addCallback(handshake_ended)

    def _adopt(self, protocol: SerfProtocol, host: Host) -> None:
        protocol.factory = self
        protocol.host = host.label
        protocol.set_defaults(
            auth_key=self._auth_key or host.auth_key,
            reactor=self.time(),
            connect_timeout=self.connect_timeout,
            heartbeat=self.heartbeat,
            next_seq=self.next_seq,
        )
        self._protocols.add(protocol)
        protocol.when_closed().addCallback(lambda _: self._protocols.discard(protocol))

    def _connection_made(self, connection: SerfProtocol, host: Host) -> None:
        # Compare the labels, because a reload may have changed the RPC key or the certificates.
        if self.connections > 0 and host.label != self._last_host.label:
            self.failovers += 1
        self.connections += 1
        self.connection = connection
        self.final_error = None
        self._last_host = host
        connection.when_closed().addCallback(self._connection_lost, connection)

        _log.info("connected to {host}", host=connection.host)
        if self._listener is not None:
            self._listener.connection_made()
        if connection.is_open:
            self._waiters.fire(connection)

    def _connection_lost(self, reason: SerfError, connection: SerfProtocol) -> None:
        if connection is self.connection:
            self.connection = None
        _log.info("{reason}", reason=reason_text(reason))
        if self._listener is not None:
            self._listener.connection_lost(reason, connection.unanswered)

    def _give_up(self, reason: SerfError) -> None:
        self.final_error = reason
        waiters, self._waiters = self._waiters, Waiters()  # the listener may start again
        if self._listener is not None:
            self._listener.connection_failed(reason)
        waiters.fail(reason)

    # State and settings

    def when_connected(self) -> Deferred[SerfProtocol]:
        """
        Wait for an open connection. This does not start the factory.

        :returns: a Deferred of the `SerfProtocol`, which you can cancel. It fails with
            `ConnectError`, `AuthenticationError` or `Disconnected` if the factory gives up or has
            given up.
        """
        if self.open_connection is not None:
            return succeed(self.open_connection)
        if self.final_error is not None:
            return fail(copy.copy(self.final_error))
        return self._waiters.wait()

    @property
    def open_connection(self) -> SerfProtocol | None:
        """The connection if it is open, else None."""
        if self.connection is not None and self.connection.is_open:
            return self.connection
        return None

    @property
    def connected_host(self) -> Host | None:
        """The host of `open_connection`, or None."""
        return None if self.open_connection is None else self._last_host

    @cached_property
    def hosts(self) -> tuple[Host, ...]:
        """The hosts. A subclass that does not call ``__init__`` gets the default."""
        return parse_hosts()

    @property
    def auth_key(self) -> str | None:
        """An RPC key that replaces those of the hosts; None to use theirs."""
        return self._auth_key

    @auth_key.setter
    @hides_arguments
    def auth_key(self, key: str | None) -> None:
        if key is not None:
            commands.AUTH.body(commands.AUTH.arguments({"AuthKey": key}))  # checks the RPC key
        self._auth_key = key

    def time(self) -> IReactor:
        """Return the source of time: the reactor, or ``clock`` if it is set."""
        if self.clock is not None:
            return reactor_or_global(self.clock)
        return reactor_or_global(self._reactor)


def _log_refusal(error: SerfError | None) -> SerfError | None:
    if error is not None:
        _log.warn("{reason}", reason=reason_text(error))
    return error
