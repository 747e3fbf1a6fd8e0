"""Connections that a session opens for one task, beside its shared one. They never reconnect."""

from __future__ import annotations

import math

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IProtocol
from twisted.python.failure import Failure

from txserf._core.connection.connector import attempt_limit, connect_to
from txserf._core.connection.factory import SerfClientFactory
from txserf._core.connection.hosts import Host
from txserf._core.connection.protocol import SerfProtocol
from txserf._core.connection.timeouts import HostTimer, connect_timeout_or_default
from txserf.errors import SerfError


class DedicatedConnections:
    """Opens connections with the settings of a factory. The caller closes them after use."""

    def __init__(self, factory: SerfClientFactory) -> None:
        self._factory = factory
        self._protocols: set[SerfProtocol] = set()  # the connections that are not closed yet

    def open(self) -> Deferred[SerfProtocol]:
        """Open a connection to the agent of the shared connection, which has to be open."""
        host, shared = self._factory.connected_host, self._factory.open_connection
        assert host is not None and shared is not None
        may_be_host_name = host.endpoint is None and ":" not in host.address
        if may_be_host_name:  # a name may resolve to several agents
            peer = shared.transport.getPeer()
            if isinstance(peer, (IPv4Address, IPv6Address)):
                host = Host(peer.host, host.port, host.auth_key, tls=host.tls)
        return self.open_to(host)

    def open_to(self, host: Host) -> Deferred[SerfProtocol]:
        """Open a connection to any host."""
        factory = self._factory
        protocol = SerfProtocol(host=host.label, heartbeat=math.inf)
        factory._configure_protocol(protocol, factory._assigned_key or host.auth_key)
        self._protocols.add(protocol)
        protocol.when_closed().addCallback(lambda _: self._protocols.discard(protocol))

        return Deferred.fromCoroutine(_wait_until_open(protocol, self._connect(protocol, host)))

    def _connect(self, protocol: SerfProtocol, host: Host) -> Deferred[IProtocol]:
        """Connect the protocol. The timeout is a `HostTimer`, because the reactor may block."""
        timeout = connect_timeout_or_default(self._factory.connect_timeout)
        limit, timeout_error = attempt_limit(host, timeout)
        attempt = connect_to(host, self._factory._reactor, lambda _: protocol)
        timer = HostTimer()
        timer.start(self._factory._get_clock(), limit, attempt.cancel)

        def finish(result: IProtocol | Failure) -> IProtocol | Failure:
            if not timer.is_running:
                return Failure(timeout_error)
            timer.cancel()
            return result

        return attempt.addBoth(finish)

    def abort(self, reason: SerfError) -> None:
        """End all connections after the loss of the shared one, which alone has a heartbeat."""
        for protocol in self._protocols:
            if protocol.close_reason is None:
                # An answer may be waiting in the socket, so give the reactor a turn to read it.
                self._factory._get_clock().callLater(0, protocol._abort_with, reason)

    def close(self) -> Deferred[list[SerfError]]:
        """Close all connections. The Deferred fires when they are closed."""
        protocols = list(self._protocols)
        for protocol in protocols:
            protocol.close()
        return gatherResults([protocol.when_closed() for protocol in protocols])


async def _wait_until_open(protocol: SerfProtocol, attempt: Deferred[IProtocol]) -> SerfProtocol:
    """Wait for a connection and its handshake. Closing the protocol cancels the attempt."""
    protocol.when_closed().addCallback(lambda _: attempt.cancel())
    try:
        await attempt
        reason = await protocol._handshake_result
    except Exception:
        protocol.close()  # the endpoint may still connect the protocol
        raise
    if reason is not None:
        raise reason
    return protocol
