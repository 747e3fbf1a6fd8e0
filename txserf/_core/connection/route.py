"""The three ways in which a program can connect a factory, and the hosts that each of them uses."""

from __future__ import annotations

from typing import Any

import attrs

from txserf._core.connection.connector import FailoverConnector
from txserf._core.connection.hosts import Host, dialled_host, uses_tls


@attrs.frozen
class Route:
    """
    Where a factory connects.

    :ivar hosts: the hosts of one round. Only ``start()`` uses more than one.
    :ivar current_host: the host of the latest attempt.
    :ivar needs_tls: whether the RPC key may only be sent over TLS.
    :ivar has_connector: whether Twisted's hooks are called, and so the factory's ``retry``.
    """

    hosts: tuple[Host, ...]
    current_host: Host
    needs_tls: bool
    has_connector: bool = True


def find_route(connector: Any, hosts: tuple[Host, ...]) -> Route:
    """Return the route of a factory that has this connector and these hosts."""
    if isinstance(connector, FailoverConnector):  # factory.start()
        return Route(hosts, connector.target, needs_tls=uses_tls(connector.target))

    # The program has chosen the address, which may lead to any of the hosts.
    needs_tls = any(uses_tls(host) for host in hosts)
    if connector is None:  # endpoint.connect(), which does not tell its address, or no start yet
        return Route(hosts[:1], hosts[0], needs_tls, has_connector=False)

    host = dialled_host(connector.getDestination(), hosts[0].auth_key)  # reactor.connectTCP()
    return Route((host,), host, needs_tls)
