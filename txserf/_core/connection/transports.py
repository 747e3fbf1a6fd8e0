"""What txserf needs from a transport, although not every kind of transport offers it."""

from typing import Any

from twisted.protocols.policies import WrappingFactory


def factory_of(transport: Any) -> Any:
    """Return the factory that ``connectTCP()`` or the like has received, or None."""
    # ``connector`` is not documented, but nothing else leads from a transport to its factory.
    factory: Any = getattr(getattr(transport, "connector", None), "factory", None)
    while isinstance(factory, WrappingFactory):  # as for TLS
        factory = factory.wrappedFactory
    return factory


def peer_of(transport: Any, default: object) -> object:
    """Return the address of the other side, or *default* if the transport has none."""
    try:
        return transport.getPeer()
    except NotImplementedError:  # the transport of a process, such as an SSH tunnel
        return default


def is_disconnecting(transport: Any) -> bool:
    """Return whether somebody has called ``loseConnection()``."""
    return getattr(transport, "disconnecting", 0) == 1  # a test double may return any object
