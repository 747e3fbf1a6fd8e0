"""
Connections in memory, between two protocols in this process.

Bytes arrive in a later turn of the clock, so that no protocol is called during its own call. The transport supports
only what the protocols of txserf use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IDelayedCall,
    IProtocol,
    IProtocolFactory,
    IPushProducer,
    IReactorTime,
    IStreamClientEndpoint,
    ITransport,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from txserf.log import Logger

_log = Logger(namespace="txserf.embedded")

# At most this many bytes arrive in one turn. If more are waiting, the producer is paused. Sockets in Twisted do the
# same.
_BUFFER = 65536

# The address of every client, because a connection in memory does not use a port.
_CLIENT = IPv4Address("TCP", "127.0.0.1", 40000)


@implementer(ITransport)
class MemoryTransport:
    """
    One end of a connection.

    :ivar protocol: the protocol that uses this end.
    :ivar other: the other end.
    """

    def __init__(self, clock: IReactorTime, host: IPv4Address, peer: IPv4Address) -> None:
        self._clock = clock
        self._host, self._peer = host, peer
        self.protocol: Any = None
        self.other: MemoryTransport = self
        self.disconnecting: bool = False
        self._closed = False
        self._out = bytearray()
        self._turn: IDelayedCall | None = None  # the delayed call that delivers `_out`
        self._reading = True
        self._producer: IPushProducer | None = None

    def getHost(self) -> IPv4Address:
        return self._host

    def getPeer(self) -> IPv4Address:
        return self._peer

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing, because there is no TCP."""

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Do nothing, because there is no TCP."""

    # -- writing

    def write(self, data: bytes) -> None:
        if self.disconnecting or self._closed:
            return
        self._out += data
        self._wake()
        if self._producer is not None and len(self._out) > _BUFFER:
            self._producer.pauseProducing()

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def registerProducer(self, producer: IPushProducer, streaming: bool) -> None:
        self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None

    def loseConnection(self) -> None:
        """Close the connection after all written bytes were delivered."""
        self.disconnecting = True
        self._wake()

    def abortConnection(self) -> None:
        """Close the connection immediately."""
        self._close(error.ConnectionAborted())
        self.other._close(error.ConnectionLost())

    # -- reading

    def pauseProducing(self) -> None:
        self._reading = False

    def resumeProducing(self) -> None:
        self._reading = True
        self.other._wake()

    # -- delivery

    def _wake(self) -> None:
        if self._turn is None and not self._closed and (self._out or self.disconnecting):
            self._turn = self._clock.callLater(0, self._deliver)

    def _deliver(self) -> None:
        self._turn = None
        other = self.other
        if self._closed:
            return
        if self._out and other._reading:
            data = bytes(self._out[:_BUFFER])
            del self._out[:_BUFFER]
            if not other.disconnecting:
                other._receive(data)
            if self._producer is not None and not self._out:
                self._producer.resumeProducing()
            self._wake()
        elif self.disconnecting:
            # As with a socket, the side that closes does not wait until the other one has read everything.
            self._close(error.ConnectionDone())
            other._close(error.ConnectionDone())

    def _receive(self, data: bytes) -> None:
        try:
            self.protocol.dataReceived(data)
        except Exception:
            _log.failure("{protocol} failed while it received data", protocol=self.protocol)
            self.abortConnection()

    def _close(self, reason: Exception) -> None:
        """Close this end, and notify its protocol in a later turn."""
        if not self._closed:
            self._closed = True
            self._clock.callLater(0, self.protocol.connectionLost, Failure(reason))


@implementer(IStreamClientEndpoint)
class MemoryEndpoint:
    """
    An endpoint that connects to a server in this process.

    :param clock: returns the clock.
    :param address: the address of the server.
    :param accept: returns the server's protocol, or None to refuse the connection.
    :param name: the name of the server, for error messages and the log.
    :param auth_key: the key for the server, which replaces ``$SERF_RPC_AUTH``. None: that one.
    """

    # Tests can list all embedded agents as hosts without passing `any_node`.
    is_embedded = True

    def __init__(
        self,
        clock: Callable[[], IReactorTime],
        address: IPv4Address,
        accept: Callable[[], IProtocol | None],
        name: str = "",
        auth_key: str | None = None,
    ) -> None:
        self.auth_key = auth_key
        self._clock = clock
        self._address = address
        self._accept = accept
        self._name = name

    def __repr__(self) -> str:
        return f"{self._name or self._address} (embedded)"

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        """Connect soon, or fail with `ConnectionRefusedError` if *accept* refuses."""
        connecting: Deferred[IProtocol] = Deferred(lambda _: turn.cancel())
        turn = self._clock().callLater(0, self._connect, protocolFactory, connecting)
        return connecting

    def _connect(self, factory: IProtocolFactory, connecting: Deferred[IProtocol]) -> None:
        clock = self._clock()
        server = self._accept()
        if server is None:
            connecting.errback(error.ConnectionRefusedError())
            return
        client = factory.buildProtocol(self._address)
        assert client is not None
        near = MemoryTransport(clock, _CLIENT, self._address)
        far = MemoryTransport(clock, self._address, _CLIENT)
        near.other, far.other = far, near
        near.protocol, far.protocol = client, server
        server.makeConnection(far)
        client.makeConnection(near)
        connecting.callback(client)
