"""
Give a real agent thousands of members, without running thousands of processes.

One socket speaks memberlist's protocol for all fake members, each of which has its own address in
127.0.0.0/8. This needs Linux, and an agent without compression and without a gossip key.
The messages are those of memberlist's ``net.go``.
"""

import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from ipaddress import IPv4Address
from queue import SimpleQueue
from socketserver import BaseRequestHandler, UDPServer
from typing import Any

import attrs
import msgpack

from tests.helpers.agents import HANG_TIMEOUT

_FIRST_ADDRESS = IPv4Address("127.16.0.1")
_ROLES = ("web", "web", "worker", "worker", "worker", "api", "api", "cache", "db", "batch")
_VERSIONS = bytes([1, 5, 2, 2, 5, 4])  # lowest, highest and current, of memberlist and of Serf
_TAGS_PREFIX = b"\xff"
_PINGS_IN_FLIGHT = 32


class MessageType(IntEnum):
    """The first byte of a message."""

    PING = 0
    ACK = 2
    SUSPECT = 3
    ALIVE = 4
    DEAD = 5
    PUSH_PULL = 6
    COMPOUND = 7
    COMPRESSED = 9
    CHECKSUM = 12


@attrs.define
class FakeMember:
    name: str
    address: IPv4Address
    tags: dict[str, str]
    incarnation: int = 1
    is_alive: bool = True


def make_member(number: int) -> FakeMember:
    """Return a member with a name and six tags, as in a real cluster."""
    role = _ROLES[number % len(_ROLES)]
    tags = {
        "role": role,
        "dc": f"eu-west-{number % 3 + 1}",
        "rack": f"r{number // 40:03}",
        "version": "2026.12.1-4f9c2ab",
        "port": "8080",
        "env": "production",
    }
    return FakeMember(f"{role}-{number:05}.example.net", _FIRST_ADDRESS + number, tags)


class FakeMembers(UDPServer):
    """
    Members that answer an agent's pings. They ignore events and queries.

    :param agent: the agent's gossip address, as ``host:port``.
    """

    def __init__(self, count: int, agent: str) -> None:
        super().__init__(("0.0.0.0", 0), BaseRequestHandler)
        self.members = {member.name: member for member in map(make_member, range(count))}
        host, _, port = agent.rpartition(":")
        self._agent = (host, int(port))
        self._ack_has_gossip: SimpleQueue[bool] = SimpleQueue()

    def server_bind(self) -> None:
        """Listen on all addresses of the loopback interface, and on no others."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        super().server_bind()

    @contextmanager
    def joined(self) -> Iterator[None]:
        """Join the agent, and answer it in a thread until the end of the block."""
        threading.Thread(target=self.serve_forever).start()
        try:
            self._push_members()
            self._drain_gossip()
            yield
        finally:
            self.shutdown()
            self.server_close()

    def fail(self, member: FakeMember) -> None:
        """Tell the agent that a member is dead, without the usual seconds of suspicion."""
        member.is_alive = False
        self._send(MessageType.DEAD, Node=member.name, Incarnation=member.incarnation, From="peer")

    def _push_members(self) -> None:
        states = [
            _pack({"Name": member.name, "State": 0, **self._describe(member)})
            for member in self.members.values()
        ]
        header = _encode(MessageType.PUSH_PULL, Nodes=len(states), UserStateLen=0, Join=False)
        with socket.create_connection(self._agent, HANG_TIMEOUT) as connection:
            connection.sendall(header + b"".join(states))
            while connection.recv(65_536):  # The agent closes it when it has merged the members.
                pass

    def _drain_gossip(self) -> None:
        """Ping until the acks carry no gossip. Otherwise, the agent stays busy for minutes."""
        while True:
            for _ in range(_PINGS_IN_FLIGHT):
                self._send(MessageType.PING, SeqNo=1)
            acks = [self._ack_has_gossip.get(timeout=HANG_TIMEOUT) for _ in range(_PINGS_IN_FLIGHT)]
            if not any(acks):
                return

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Handle a packet from the agent."""
        packet, _ = request
        messages = list(_split(packet))
        for message_type, body in messages:
            if message_type == MessageType.ACK:
                self._ack_has_gossip.put(len(messages) > 1)
            elif message_type == MessageType.PING:
                self._answer_ping(msgpack.unpackb(body, raw=True))
            elif message_type == MessageType.SUSPECT:  # On a busy machine, an ack can be late.
                self._refute(msgpack.unpackb(body, raw=True))

    def _answer_ping(self, ping: dict[bytes, Any]) -> None:
        if self.members[ping[b"Node"].decode()].is_alive:
            self._send(MessageType.ACK, SeqNo=ping[b"SeqNo"])

    def _refute(self, suspicion: dict[bytes, Any]) -> None:
        member = self.members[suspicion[b"Node"].decode()]
        if member.is_alive and suspicion[b"Incarnation"] >= member.incarnation:
            member.incarnation += 1
            self._send(MessageType.ALIVE, Node=member.name, **self._describe(member))

    def _describe(self, member: FakeMember) -> dict[str, object]:
        return {
            "Addr": member.address.packed,
            "Port": self.server_address[1],
            "Incarnation": member.incarnation,
            "Meta": _TAGS_PREFIX + _pack(member.tags),
            "Vsn": _VERSIONS,
        }

    def _send(self, message_type: MessageType, **fields: object) -> None:
        self.socket.sendto(_encode(message_type, **fields), self._agent)


def _pack(value: object) -> bytes:
    return bytes(msgpack.packb(value, use_bin_type=False))


def _encode(message_type: MessageType, **fields: object) -> bytes:
    return bytes([message_type]) + _pack(fields)


def _split(packet: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the body of every message in a packet."""
    message_type, body = packet[0], packet[1:]
    if message_type == MessageType.COMPRESSED:
        raise ValueError("start the agent with -disable-compression")

    if message_type == MessageType.CHECKSUM:
        yield from _split(body[4:])
    elif message_type == MessageType.COMPOUND:
        count = body[0]
        start = 1 + 2 * count
        for length in struct.unpack(f">{count}H", body[1:start]):
            yield from _split(body[start : start + length])
            start += length
    else:
        yield message_type, body
