"""What Twisted's endpoints and address objects reveal, mostly through private attributes."""

from typing import Any

from twisted.python.reflect import qual, safe_repr

from txserf._core.rpc.codec import as_text
from txserf._support.addresses import address_label

# Twisted's endpoints for TLS: that of ``ssl:``, and that of ``tls:`` and ``wrapClientTLS()``. These
# are names, because the second class is private, and importing either loads everything for TLS.
_TLS_ENDPOINTS = {
    "twisted.internet.endpoints.SSL4ClientEndpoint",
    "twisted.internet.endpoints._WrapperEndpoint",
}


def is_tls_endpoint(endpoint: object) -> bool:
    """Return whether *endpoint* is one of Twisted's endpoints for TLS."""
    return any(qual(cls) in _TLS_ENDPOINTS for cls in type(endpoint).__mro__)


def without_tls(endpoint: object) -> object:
    """Return the endpoint inside a result of ``wrapClientTLS()``, or else *endpoint* itself."""
    return getattr(endpoint, "_wrappedEndpoint", endpoint)


# How to show Twisted's endpoints. Most have no repr, and only private attributes contain the
# address.
_ENDPOINT_FORMATS = {
    "TCP4ClientEndpoint": "tcp:{0._host}:{0._port}",
    "TCP6ClientEndpoint": "tcp:[{0._host}]:{0._port}",
    "HostnameEndpoint": "tcp:{0._hostText}:{0._port}",
    "SSL4ClientEndpoint": "ssl:{0._host}:{0._port}",
    "UNIXClientEndpoint": "unix:{0._path}",
}


def endpoint_label(endpoint: object) -> str:
    """Return an endpoint in the form of Twisted's endpoint strings, or else its repr."""
    wrapped = without_tls(endpoint)
    if wrapped is not endpoint:
        return f"tls:{endpoint_label(wrapped).removeprefix('tcp:')}"
    try:
        return _ENDPOINT_FORMATS[type(endpoint).__name__].format(endpoint)
    except KeyError, AttributeError:
        return str(safe_repr(endpoint))


def endpoint_address(endpoint: object) -> object:
    """Return the host name or IP address in one of Twisted's endpoints, and otherwise None."""
    endpoint = without_tls(endpoint)
    return getattr(endpoint, "_hostText", getattr(endpoint, "_host", None))


def peer_label(address: Any) -> str:
    """Return one of Twisted's address objects as text."""
    if hasattr(address, "port"):
        return address_label(peer_name(address), address.port)
    return str(address)


def peer_name(address: Any) -> str:
    """Return the host name or IP address in an address object. Twisted also accepts bytes."""
    name = getattr(address, "host", getattr(address, "hostname", ""))
    return as_text(name) if isinstance(name, bytes) else str(name)
