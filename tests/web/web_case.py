"""The base class for tests of ``--http``: a site on an embedded cluster, requested in memory."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from tests.cluster.view_case import ViewCase
from txserf.web.app import WebApp
from txserf.web.server import LimitedSite


class Response(NamedTuple):
    """An answer: its status, its headers by their names in lower case, and its body."""

    status: int
    headers: dict[str, str]
    body: str

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class AbortableTransport(StringTransport):
    """
    The connection of a client.

    :ivar aborted: whether it was cut off.
    """

    aborted = False

    def __init__(self, address: str = "127.0.0.1") -> None:
        here = IPv4Address("TCP", address, 9100)
        super().__init__(hostAddress=here, peerAddress=IPv4Address("TCP", address, 40000))

    def abortConnection(self) -> None:
        self.aborted = True


class MemoryClient:
    """A connection to a site, by the address that the site listens on."""

    def __init__(self, site: LimitedSite, address: str = "127.0.0.1") -> None:
        self.transport = AbortableTransport(address)
        self.protocol: Any = site.buildProtocol(None)
        self.protocol.makeConnection(self.transport)
        self.is_open = True

    def send(self, data: bytes | str) -> None:
        self.protocol.dataReceived(data.encode("latin-1") if isinstance(data, str) else data)

    def request(self, path: str, method: str = "GET", body: str = "", **headers: str) -> None:
        """Send a request of HTTP/1.0, whose answer is not chunked."""
        if body:
            headers = {"Content-Length": str(len(body)), **headers}
        lines = [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        self.send("\r\n".join([f"{method} {path} HTTP/1.0", *lines, "", body]))

    @property
    def text(self) -> str:
        """All that came."""
        return str(self.transport.value().decode())

    @property
    def response(self) -> Response:
        head, _, body = self.text.partition("\r\n\r\n")
        status, *rest = head.split("\r\n")
        pairs = (line.split(": ", 1) for line in rest)
        return Response(
            int(status.split()[1]), {name.lower(): value for name, value in pairs}, body
        )

    @property
    def events(self) -> list[tuple[str, Any]]:
        """The server-sent events: their types, ``message`` for plain ones, and their data."""
        found = []
        for block in self.response.body.split("\n\n"):
            fields = dict(
                line.split(": ", 1)
                for line in block.split("\n")
                if not line.startswith(":") and line
            )
            if "data" in fields:
                found.append((fields.get("event", "message"), json.loads(fields["data"])))
        return found

    def disconnect(self) -> None:
        if self.is_open:
            self.is_open = False
            self.protocol.connectionLost(Failure(ConnectionDone()))


class WebCase(ViewCase):
    """
    A test with a cluster of three and a site for it, whose view has been read.

    :ivar live: the view and the stream of the site.
    """

    starts_monitor = True
    token: bytes | None = None
    allowed_hosts: tuple[str, ...] = ()

    def setUp(self) -> None:
        super().setUp()
        self.clients: list[MemoryClient] = []
        self.app = self.make_app()
        self.monitor = self.app.monitor
        self.views.append(self.monitor.view)
        self.site = self.app.site
        if self.starts_monitor:
            self.monitor.startService()
            self.run_for(0.5)

    def make_app(self, **options: Any) -> WebApp:
        return WebApp(
            self.serf, token=lambda: self.token, allowed_hosts=lambda: self.allowed_hosts, **options
        )

    def close_and_check_timers(self, serf: Any) -> None:
        if self.monitor.running:
            self.monitor.stopService()
        self.site.close()
        for client in self.clients:
            client.disconnect()
        super().close_and_check_timers(serf)

    def new_client(self, address: str = "127.0.0.1") -> MemoryClient:
        self.clients.append(MemoryClient(self.site, address))
        return self.clients[-1]

    def start_request(self, path: str = "/events", **headers: str) -> MemoryClient:
        """Begin to read server-sent events."""
        client = self.new_client()
        client.request(path, **headers)
        return client

    def get(
        self,
        path: str,
        method: str = "GET",
        body: str = "",
        *,
        address: str = "127.0.0.1",
        **headers: str,
    ) -> Response:
        """Send a request, and return its answer, which has to come at once."""
        client = self.new_client(address)
        client.request(path, method, body, **headers)
        return client.response

    def member_names(self, path: str) -> list[str]:
        response = self.get(path)
        self.assertEqual(response.status, 200, response.body)
        return [member["name"] for member in response.json]
