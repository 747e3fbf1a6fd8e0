"""Hosts that the private reactor can connect to."""

from collections.abc import Callable, Iterable
from typing import cast

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IStreamClientEndpoint
from zope.interface import implementer

from txserf._core.connection.hosts import UNNAMED_ENDPOINT, Host
from txserf._support.reactors import IReactor
from txserf.blocking._thread import reactor_thread
from txserf.embedded._memory import MemoryEndpoint
from txserf.errors import InvalidHostURL


@implementer(IStreamClientEndpoint)
class Endpoint:
    """
    An agent that you reach through one of Twisted's endpoints, such as a UNIX socket.

    :param create: receives txserf's reactor, and returns an `IStreamClientEndpoint`.
    :param name: the host in error messages and in the log. Endpoints with the same name count as
        one agent. By default, every endpoint has its own name.
    :param auth_key: the RPC key; the default is ``$SERF_RPC_AUTH``.
    :ivar auth_key: that RPC key, or None.
    """

    def __init__(
        self,
        create: Callable[[IReactor], IStreamClientEndpoint],
        name: str | None = None,
        auth_key: str | None = None,
    ) -> None:
        self.auth_key = auth_key
        self._create = create
        self._name = name or f"{UNNAMED_ENDPOINT} at {id(self):#x}"

    def __repr__(self) -> str:
        return self._name

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        """Connect on the private reactor. txserf calls this, as with every endpoint."""
        thread = reactor_thread()
        if not thread.is_current:
            return fail(InvalidHostURL("only the classes of txserf.blocking can use this host"))
        return self._create(cast(IReactor, thread.reactor)).connect(protocolFactory)


def check_hosts(hosts: Iterable[Host]) -> None:
    """Raise `InvalidHostURL` for an endpoint of another reactor, which would never connect."""
    for host in hosts:
        if isinstance(host.endpoint, MemoryEndpoint):
            raise InvalidHostURL(
                f"{host.label} is on another reactor; use txserf.blocking.EmbeddedCluster"
            )
        if host.endpoint is not None and not isinstance(host.endpoint, Endpoint):
            raise InvalidHostURL(
                f"{host.label} is on another reactor; use txserf.blocking.Endpoint"
            )
