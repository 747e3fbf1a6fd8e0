"""Base classes for tests of embedded clusters under a `Clock`, and a minimal RPC client."""

import itertools
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import Clock, deferLater
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.in_reactor import reactor
from txserf import constant
from txserf._core.rpc import codec
from txserf.embedded import EmbeddedCluster

#: The Seqs of ordinary requests and of streams.
REQUEST_SEQ = 9
STREAM_SEQ = 5


def sleep(seconds: float) -> Deferred[None]:
    """Let real time pass."""
    return deferLater(reactor, seconds)


class RawClient(Protocol):
    """
    A connection to an agent.

    :ivar data: all bytes that were received.
    :ivar lost: the type of the error that ended the connection, or None while it is open.
    """

    transport: Any

    def __init__(self) -> None:
        self.data = b""
        self.lost: type[BaseException] | None = None
        self._unpacker = codec.Unpacker(constant.MESSAGE_SIZE_LIMIT)
        self._unread: list[Any] = []

    def dataReceived(self, data: bytes) -> None:
        self.data += data
        self._unread += self._unpacker.feed(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = reason.type
        self._unpacker.close()

    def send(self, *objects: Any) -> None:
        self.transport.write(b"".join(codec.pack(value) for value in objects))

    def request(self, command: str, *body: Any, seq: int = REQUEST_SEQ) -> None:
        self.send({"Command": command, "Seq": seq}, *body)

    def read(self) -> list[Any]:
        """Return the objects that were received since the last read."""
        objects = self._unread
        self._unread = []
        return objects

    def read_records(self, seq: int = STREAM_SEQ) -> list[Any]:
        """Read all objects, and return the records with this Seq."""
        records = []
        for header, body in itertools.pairwise(self.read()):
            if header.get("Seq") == seq and "Seq" not in body:
                records.append(body)
        return records


class ClusterTestCase(SynchronousTestCase):
    """
    A test with a `Clock` and embedded clusters.

    :cvar clock_class: the class of the clock.
    """

    clock_class: type[Clock] = Clock

    def setUp(self) -> None:
        self.clock = self.clock_class()

    def cluster(self, nodes: int = 3, **options: Any) -> EmbeddedCluster:
        """Return a new cluster, with the seed 1 unless *options* has another."""
        options.setdefault("seed", 1)
        return EmbeddedCluster(self.clock, nodes=nodes, **options)

    def run_for(self, seconds: float) -> None:
        """Advance the clock in small steps."""
        self.clock.pump([0.05] * round(seconds / 0.05))


class RPCTestCase(ClusterTestCase):
    """A test that talks to embedded agents through a `RawClient`."""

    def connect(self, cluster: EmbeddedCluster, name: str = "n1") -> RawClient:
        """Connect to an agent and make the handshake."""
        connecting = cluster.agents[name].endpoint().connect(Factory.forProtocol(RawClient))
        self.clock.advance(0)
        client = self.successResultOf(connecting)
        assert isinstance(client, RawClient)
        replies = self.call(client, "handshake", {"Version": 1})
        self.assertEqual(replies, [{"Error": "", "Seq": REQUEST_SEQ}])
        return client

    def call(self, client: RawClient, command: str, *body: Any, wait: float = 0.0) -> list[Any]:
        """Send a request, let *wait* seconds pass, and return all unread objects."""
        client.request(command, *body)
        self.clock.advance(0)
        if wait:
            self.run_for(wait)
        return client.read()

    def open_stream(self, client: RawClient, event_filter: str = "*") -> None:
        client.request("stream", {"Type": event_filter}, seq=STREAM_SEQ)
        self.clock.advance(0)
        self.assertEqual(client.read(), [{"Error": "", "Seq": STREAM_SEQ}])

    def statuses(self, client: RawClient) -> dict[str, str]:
        """Return the status of each member as an agent sees it. This discards unread objects."""
        body = self.call(client, "members")[-1]
        return {member["Name"]: member["Status"] for member in body["Members"]}

    def assertStatuses(self, client: RawClient, **expected: str) -> None:
        self.assertEqual(self.statuses(client), expected)

    def member_events(self, client: RawClient) -> list[tuple[str, list[str]]]:
        """Read all objects, and return the type and the member names of each member event."""
        events = []
        for record in client.read_records():
            if "Members" in record:
                names = sorted(member["Name"] for member in record["Members"])
                events.append((record["Event"], names))
        return events
