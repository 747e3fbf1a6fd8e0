"""An endpoint that shows what a client and its agent exchange."""

from typing import Any

from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from zope.interface import implementer

from tests.helpers.fakes import ReceivedRequest, read_requests
from txserf import constant
from txserf._core.rpc import codec


@implementer(IStreamClientEndpoint)
class Wiretap:
    """
    Connects to an embedded agent, whose lists of members it can make outdated.

    :ivar members_read: the number of members in all lists so far.
    :ivar outdated: by name, the fields of the wire that the lists show instead of the true ones.
    :ivar unlisted: the names that the lists leave out.
    """

    def __init__(self, agent) -> None:
        self.members_read = 0
        self.outdated: dict[str, dict[str, Any]] = {}
        self.unlisted: set[str] = set()
        self.sent = b""
        self._endpoint = agent.endpoint()

    @property
    def requests(self) -> list[ReceivedRequest]:
        return read_requests(self.sent)

    def connect(self, factory):
        wrapping = WrappingFactory(factory)
        wrapping.protocol = lambda *arguments: _TappedProtocol(self, *arguments)
        return self._endpoint.connect(wrapping).addCallback(lambda tapped: tapped.wrappedProtocol)

    def edit(self, message: dict[str, Any]) -> dict[str, Any]:
        if "Members" not in message:
            return message
        listed = [each for each in message["Members"] or [] if each["Name"] not in self.unlisted]
        self.members_read += len(listed)
        return {"Members": [each | self.outdated.get(each["Name"], {}) for each in listed]}


class _TappedProtocol(ProtocolWrapper):
    def __init__(self, wiretap: Wiretap, factory, protocol) -> None:
        super().__init__(factory, protocol)
        self._wiretap = wiretap
        self._sent = codec.Unpacker(constant.MESSAGE_SIZE_LIMIT)
        self._received = codec.Unpacker(constant.MESSAGE_SIZE_LIMIT)

    def write(self, data: bytes) -> None:
        self._wiretap.sent += data
        super().write(b"".join(map(codec.pack, map(self._widen, self._sent.feed(data)))))

    def _widen(self, message: dict[str, Any]) -> dict[str, Any]:
        """Let a lookup by name and tags find an outdated member, although its true tags differ."""
        is_outdated = any(name in message.get("Name", "") for name in self._wiretap.outdated)
        return message | {"Tags": {}} if is_outdated and "Status" in message else message

    def dataReceived(self, data: bytes) -> None:
        messages = map(self._wiretap.edit, self._received.feed(data))
        super().dataReceived(b"".join(map(codec.pack, messages)))
