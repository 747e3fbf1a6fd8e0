"""Records the requests of clients and the events of an agent, without using any code of txserf."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import msgpack
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure

from tests.helpers.faults import Direction

#: For each command that changes something: the argument whose value a workload never repeats.
UNIQUE_ARGUMENTS = {
    "event": "Name",
    "query": "Name",
    "join": "Existing",
    "tags": "Tags",
    "force-leave": "Node",
    "install-key": "Key",
    "use-key": "Key",
    "remove-key": "Key",
    "respond": "Payload",
}


def new_unpacker() -> Any:
    # The default `read_size` allocates a megabyte, which would distort the fuzzers' measurements.
    return msgpack.Unpacker(
        raw=False, unicode_errors="surrogateescape", strict_map_key=False, read_size=4096
    )


def pack_all(*objects: object) -> bytes:
    packer = msgpack.Packer(unicode_errors="surrogateescape")
    return b"".join(packer.pack(value) for value in objects)


class TrafficLog:
    """
    What has passed the proxy, over all connections.

    :ivar changes: how often each change was sent, by command and unique argument.
    :ivar byte_counts: for each connection, how many bytes have passed in each direction.
    """

    def __init__(self) -> None:
        self.changes: Counter[tuple[str, str]] = Counter()
        self.byte_counts: list[Counter[Direction]] = []

    def reader(self, direction: Direction) -> Callable[[bytes], object]:
        """Return the function that reads one direction of a connection. `UP` must come first."""
        if direction is Direction.UP:
            self.byte_counts.append(Counter())
        byte_count = self.byte_counts[-1]
        unpacker = new_unpacker()
        command = ""

        def read(data: bytes) -> None:
            nonlocal command
            byte_count[direction] += len(data)
            if direction is Direction.DOWN:
                return

            unpacker.feed(data)
            for value in unpacker:
                is_header = isinstance(value, dict) and "Command" in value and "Seq" in value
                if is_header:
                    command = value["Command"]
                elif command in UNIQUE_ARGUMENTS:
                    argument = value[UNIQUE_ARGUMENTS[command]]
                    self.changes[command, repr(argument)] += 1

        return read

    @property
    def sent_twice(self) -> list[tuple[str, str]]:
        return [change for change, times in self.changes.items() if times > 1]


class EventRecorder(Protocol):
    """
    Records the user events of an agent, on a connection without faults.

    :ivar names: the names of the events, in order.
    :ivar ready: fires when the stream is active.
    :ivar lost: whether the connection is lost.
    """

    # The Seqs of the first requests.
    _HANDSHAKE = 0
    _AUTH = 1
    _STREAM = 2
    _CONFIRM = 3

    def __init__(self, auth_key: str | None) -> None:
        self._auth_key = auth_key
        self.names: list[str] = []
        self.ready: Deferred[None] = Deferred()
        self.lost = False
        self._unpacker = new_unpacker()
        self._seq = self._CONFIRM

    @classmethod
    async def connect(cls, agent: IStreamClientEndpoint, auth_key: str | None) -> EventRecorder:
        """Return a connected recorder, as soon as its stream is active."""
        recorder = await agent.connect(Factory.forProtocol(lambda: cls(auth_key)))
        assert isinstance(recorder, cls)
        await recorder.ready
        return recorder

    def connectionMade(self) -> None:
        self._write({"Command": "handshake", "Seq": self._HANDSHAKE}, {"Version": 1})
        if self._auth_key is not None:
            self._write({"Command": "auth", "Seq": self._AUTH}, {"AuthKey": self._auth_key})
        self._write({"Command": "stream", "Seq": self._STREAM}, {"Type": "user"})
        # An agent replies to `stream` before it registers the stream, so wait for another reply.
        self._write({"Command": "stop", "Seq": self._CONFIRM}, {"Stop": 2**63})

    def send_event(self, name: str) -> None:
        """Send a user event that is not coalesced."""
        self._seq += 1
        self._write(
            {"Command": "event", "Seq": self._seq},
            {"Name": name, "Payload": b"", "Coalesce": False},
        )

    def close(self) -> None:
        transport: Any = self.transport
        transport.abortConnection()

    def dataReceived(self, data: bytes) -> None:
        self._unpacker.feed(data)
        for value in self._unpacker:
            if "Event" in value:
                self.names.append(value["Name"])
            elif value.get("Seq") == self._CONFIRM:
                self.ready.callback(None)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = True

    def _write(self, *objects: object) -> None:
        assert self.transport is not None
        self.transport.write(pack_all(*objects))
