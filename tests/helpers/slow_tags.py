"""An endpoint behind which ``tags`` takes as long, or fails, as in a large cluster."""

from collections import deque
from typing import Any

from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from zope.interface import implementer

from txserf import constant
from txserf._core.rpc import codec


@implementer(IStreamClientEndpoint)
class SlowTagsEndpoint:
    """
    Connects to an embedded agent.

    :ivar delay: the seconds for which the agent seems busy after it has changed its tags.
    :ivar error: the error in its answers to ``tags``, although it changes them.
    :ivar requests: the number of ``tags`` requests so far.
    """

    def __init__(self, agent, clock) -> None:
        self.delay = 0.0
        self.error = ""
        self.requests = 0
        self.clock = clock
        self._endpoint = agent.endpoint()

    def connect(self, factory):
        wrapping = WrappingFactory(factory)
        wrapping.protocol = lambda *arguments: _SlowProtocol(self, *arguments)
        return self._endpoint.connect(wrapping).addCallback(lambda slow: slow.wrappedProtocol)


class _SlowProtocol(ProtocolWrapper):
    def __init__(self, endpoint: SlowTagsEndpoint, factory, protocol) -> None:
        super().__init__(factory, protocol)
        self._endpoint = endpoint
        self._sent = codec.Unpacker(constant.MESSAGE_SIZE_LIMIT)
        self._received = codec.Unpacker(constant.MESSAGE_SIZE_LIMIT)
        self._unread: deque[Any] = deque()  # headers and bodies that the agent has not read yet
        self._tags_seq: int | None = None  # while the agent is busy with that request
        self._timer: Any = None

    def write(self, data: bytes) -> None:
        self._unread.extend(self._sent.feed(data))
        while self._unread and self._tags_seq is None:
            message = self._unread.popleft()
            super().write(codec.pack(message))
            if message.get("Command") == "tags":
                self._endpoint.requests += 1
                self._tags_seq = message["Seq"]
                super().write(codec.pack(self._unread.popleft()))

    def dataReceived(self, data: bytes) -> None:
        message: Any
        for message in self._received.feed(data):
            if self._tags_seq is not None and message.get("Seq") == self._tags_seq:
                endpoint = self._endpoint
                self._timer = endpoint.clock.callLater(endpoint.delay, self._answer, message)
            else:
                super().dataReceived(codec.pack(message))

    def _answer(self, header: dict[str, Any]) -> None:
        self._tags_seq = None
        self.write(b"")
        super().dataReceived(
            codec.pack(header | {"Error": header["Error"] or self._endpoint.error})
        )

    def connectionLost(self, reason: Any = None) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        super().connectionLost(reason)
