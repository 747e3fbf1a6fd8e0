"""Adapts the connector of ``reactor.connectTCP()`` to the interface of an endpoint."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import NotConnectingError
from twisted.internet.interfaces import (
    IConnector,
    IProtocol,
    IProtocolFactory,
    IStreamClientEndpoint,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from txserf.connection.hosts import peer_label


@implementer(IStreamClientEndpoint)
class ConnectorEndpoint:
    """
    An endpoint that connects with an existing connector.

    A connector reports only to its own factory. That factory has to forward the reports to
    `build_protocol`, `connection_failed` and `connection_lost`.
    """

    def __init__(self, connector: IConnector) -> None:
        self._connector = connector
        self._is_idle = False  # whether the connector is neither connecting nor connected
        self._factory: IProtocolFactory  # the factory of the latest attempt
        self._attempt: Deferred[Any] | None = None

    def __repr__(self) -> str:
        return peer_label(self._connector.getDestination())

    def connect(self, factory: IProtocolFactory) -> Deferred[IProtocol]:
        self._factory = factory
        self._attempt = Deferred(self._cancel)
        self._connect_if_idle()
        return self._attempt

    def _connect_if_idle(self) -> None:
        if self._attempt is not None and self._is_idle:
            self._is_idle = False
            self._connector.connect()

    def _cancel(self, _: object) -> None:
        self._attempt = None
        with suppress(NotConnectingError):
            self._connector.stopConnecting()

    def build_protocol(self, address: Any) -> IProtocol | None:
        """Complete the attempt. Return None if it was cancelled."""
        attempt = self._attempt
        if attempt is None:
            return None

        self._attempt = None
        protocol = self._factory.buildProtocol(address)
        attempt.callback(protocol)
        return protocol

    def connection_failed(self, reason: Failure) -> None:
        """Fail the attempt, unless it was cancelled."""
        attempt = self._attempt
        self._attempt = None
        self._is_idle = True
        if attempt is not None:
            attempt.errback(reason)

    def connection_lost(self) -> None:
        """Start an attempt that had to wait for the end of the previous connection."""
        self._is_idle = True
        self._connect_if_idle()
