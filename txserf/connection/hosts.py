"""
Host lists and ``serf://`` URLs.

A host is the address of an agent's RPC, or any client endpoint of Twisted, together with the agent's key.
"""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeAlias
from urllib.parse import unquote

import attrs
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.python.reflect import safe_repr

from txserf import constant
from txserf.errors import InvalidHostURL, InvalidRequest, hides_arguments

# An entry of a host list. Only a URL can contain a key, whose special characters must be percent-encoded.
_ENTRY = r"""(?xs)
    (?P<scheme> (?i:serf):// )?
    (?: \[ (?P<ipv6> [0-9A-Fa-f]* : [\w.:%-]+ ) \] | (?P<name> [\w.-]+ ) )
    (?: : (?P<port> [0-9]{1,5} ) )?
    /?
    (?(scheme) (?: \?AuthKey= (?P<key> (?: [^%&\#] | %[0-9A-Fa-f]{2} )* ) )? )
"""
# The beginning of an invalid entry that cannot belong to a key: its scheme, host and port.
_SHOWN = r"(?:\w+://)?(?:(?:\[[\w.:%-]+\]|[\w.-]+)(?=[:/?#;&\s]|$)(?::[0-9]{1,5}\b)?)?"


@attrs.frozen
class Host:
    """
    The address of an agent's RPC.

    :ivar address: a host name, or an IP address without brackets.
    :ivar port: the TCP port, from 1 to 65535.
    :ivar auth_key: the agent's key; None if it requires none. It is never shown.
    :ivar endpoint: an ``IStreamClientEndpoint`` that replaces address and port.
    """

    address: str = constant.DEFAULT_HOST
    port: int = constant.DEFAULT_PORT
    auth_key: str | None = attrs.field(
        default=None, repr=lambda key: "None" if key is None else "'***'"
    )
    endpoint: IStreamClientEndpoint | None = attrs.field(default=None, kw_only=True, repr=safe_repr)

    def __attrs_post_init__(self) -> None:
        # These messages hide everything that may be a key in the wrong place.
        if self.endpoint is not None and not IStreamClientEndpoint.providedBy(self.endpoint):
            raise InvalidHostURL(
                f"{_shown(self.endpoint)} is not an endpoint; use an IStreamClientEndpoint"
            )
        if not isinstance(self.address, str) or not _is_address(self.address):
            raise InvalidHostURL(
                f"{_shown(self.address)} is not an address; use a host name or IP address"
            )
        if type(self.port) is not int or not 1 <= self.port <= 65535:
            raise InvalidHostURL(
                f"the port of {self.address} is not valid; use a number from 1 to 65535"
            )
        try:
            str.encode("" if self.auth_key is None else self.auth_key, "utf-8", "surrogateescape")
        except (TypeError, UnicodeEncodeError):
            raise InvalidHostURL(
                f"the AuthKey of {self.label} is not text; use a valid str"
            ) from None

    @property
    def label(self) -> str:
        """The host as shown in errors and log lines, without its key."""
        if self.endpoint is not None:
            return _endpoint_label(self.endpoint)
        return address_label(self.address, self.port)

    def make_endpoint(self, reactor: Any, timeout: float) -> IStreamClientEndpoint:
        """Return an endpoint for this host. Your own endpoint ignores *timeout*."""
        if self.endpoint is not None:
            return self.endpoint
        # Imported here, because it also loads everything for TLS.
        from twisted.internet.endpoints import (
            HostnameEndpoint,
            TCP4ClientEndpoint,
            TCP6ClientEndpoint,
        )

        try:
            version = ipaddress.ip_address(self.address).version
        except ValueError:
            return HostnameEndpoint(reactor, self.address, self.port, timeout)
        kind = TCP4ClientEndpoint if version == 4 else TCP6ClientEndpoint
        return kind(reactor, self.address, self.port, timeout)


# The arguments of an invalid host never appear in a traceback.
Host.__init__ = hides_arguments(Host.__init__)  # type: ignore[method-assign]


# How to show Twisted's endpoints. Most have no repr, and only private attributes contain the address.
_ENDPOINTS = {
    "TCP4ClientEndpoint": "tcp:{0._host}:{0._port}",
    "TCP6ClientEndpoint": "tcp:[{0._host}]:{0._port}",
    "HostnameEndpoint": "tcp:{0._hostText}:{0._port}",
    "SSL4ClientEndpoint": "ssl:{0._host}:{0._port}",
    "UNIXClientEndpoint": "unix:{0._path}",
}


def _endpoint_label(endpoint: object) -> str:
    """Return an endpoint in the form of Twisted's endpoint strings, or else its repr."""
    wrapped = getattr(endpoint, "_wrappedEndpoint", None)
    if wrapped is not None:
        return f"tls:{_endpoint_label(wrapped).removeprefix('tcp:')}"
    try:
        return _ENDPOINTS[type(endpoint).__name__].format(endpoint)
    except (KeyError, AttributeError):
        return str(safe_repr(endpoint))


def may_switch_nodes(hosts: Sequence[Host]) -> bool:
    """Return whether a failover can lead to another real node. Embedded agents do not count."""
    embedded = all(getattr(host.endpoint, "is_embedded", False) for host in hosts)
    return len(hosts) > 1 and not embedded


def several_hosts_error(what: str) -> InvalidRequest:
    """Return the error for something that must not follow a failover to another node."""
    return InvalidRequest(
        f"{what} acts for one node, but there are several hosts; name only the local agent, "
        "or pass any_node=True (--any-node) if any node will do"
    )


def port_number(text: str) -> int | None:
    """Return the port number in *text*, or None if *text* is anything else."""
    # int() would also accept blanks, signs, underscores and the digits of other scripts.
    port = int(text) if re.fullmatch("[0-9]{1,5}", text) else 0
    return port if 0 < port <= 65535 else None


def address_label(address: str, port: int) -> str:
    """Return ``ADDRESS:PORT``, with an IPv6 address in brackets."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _is_address(text: str) -> bool:
    if ":" not in text:
        return re.fullmatch(r"[\w.-]+", text) is not None
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return re.fullmatch(r"[\w.:%-]+", text) is not None  # IPv6Address accepts any text as a zone


def _shown(value: object) -> str:
    """Return an invalid value for an error message, with ``***`` for a possible key."""
    if not isinstance(value, str):
        return type(value).__name__
    found = re.match(_SHOWN, value)
    start = found[0] if found and "@" not in value else ""
    return repr(value if start == value or _is_address(value) else f"{start}***")


#: One item of a host list, and a host list: see `parse_hosts`.
HostItem: TypeAlias = "str | Host | IStreamClientEndpoint"
Hosts: TypeAlias = "HostItem | Iterable[HostItem] | None"


@hides_arguments
def parse_hosts(hosts: Hosts = None, environ: Mapping[str, str] | None = None) -> tuple[Host, ...]:
    """
    Parse a host list.

    :param hosts: comma-separated entries in a str, or a sequence of such strings, `Host` objects and endpoints. The
        default is ``$SERF_RPC_ADDR`` or ``127.0.0.1:7373``.
    :param environ: the environment; None for that of this process. A host without a key uses ``$SERF_RPC_AUTH``.
    :returns: at least one host, in the order of the list.
    :raises InvalidHostURL: if an entry is not valid. The message shows the entry without its key.
    """
    environ = os.environ if environ is None else environ
    if hosts is not None:
        found = list(_read(hosts))
    else:
        try:
            found = list(_read(environ.get("SERF_RPC_ADDR") or Host()))
        except InvalidHostURL as error:
            raise InvalidHostURL(f"$SERF_RPC_ADDR: {error}") from None
    if not found:
        raise InvalidHostURL("the host list is empty; omit it to use the agent on this machine")
    key = environ.get("SERF_RPC_AUTH") or None
    return tuple(
        attrs.evolve(host, auth_key=key) if host.auth_key is None else host for host in found
    )


def _read(hosts: HostItem | Iterable[HostItem]) -> Iterator[Host]:
    if isinstance(hosts, Host):
        yield hosts
    elif isinstance(hosts, str):
        yield from _read_text(hosts)
    elif IStreamClientEndpoint.providedBy(hosts):
        yield Host(
            endpoint=hosts, auth_key=getattr(hosts, "auth_key", None)
        )  # embedded agents have one
    elif isinstance(hosts, Iterable):
        for item in hosts:
            yield from _read(item)
    else:
        raise InvalidHostURL(
            f"{_shown(hosts)} is not a host; use a str, a Host or an IStreamClientEndpoint"
        )


def _read_text(text: str) -> Iterator[Host]:
    with_key = ""
    for entry in map(str.strip, text.split(",")):
        found = re.fullmatch(_ENTRY, entry)
        if found is None:
            # After an entry with a key, this one may be the rest of that key.
            what = f"what follows {_shown(with_key)}" if with_key else _shown(entry)
            forms = "HOST, HOST:PORT, [IPV6]:PORT or serf://HOST:PORT?AuthKey=KEY"
            if with_key or "?" in entry:
                forms = "serf://HOST:PORT?AuthKey=KEY, and %25 %26 %23 %2C for % & # , in KEY"
            raise InvalidHostURL(f"{what} is not a host; use {forms}")
        if "?" in entry:
            with_key = entry
        address = found["name"] or found["ipv6"]
        if found["scheme"]:
            address = address.replace("%25", "%")  # RFC 6874
        key = None if found["key"] is None else unquote(found["key"], errors="surrogateescape")
        yield Host(address, int(found["port"] or constant.DEFAULT_PORT), key)
