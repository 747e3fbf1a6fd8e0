"""The messages of a query, as they travel between nodes."""

from collections.abc import Callable, Mapping

import attrs

from txserf._core.rpc import arguments
from txserf.embedded._limits import QUERY_LIMIT, too_large
from txserf.embedded._re2 import compile_pattern

#: The prefix of Serf's internal queries. Streams do not contain them.
INTERNAL_PREFIX = "_serf_"

#: The only internal query that clients may send. Nodes acknowledge it, but do not respond.
PING = f"{INTERNAL_PREFIX}ping"


@attrs.frozen(kw_only=True)
class QueryMessage:
    """
    A query on its way to the nodes.

    :ivar ltime: the LTime, which identifies a query among those of the same node.
    :ivar timeout: the timeout in nanoseconds.
    :ivar filter_tags: Go regular expressions by tag. They may match any part of the value.
    """

    name: str
    payload: bytes
    ltime: int
    timeout: int
    request_ack: bool = False
    filter_nodes: tuple[str, ...] = ()
    filter_tags: Mapping[str, str] = attrs.field(factory=dict)

    @property
    def timeout_seconds(self) -> float:
        return self.timeout / arguments.SECOND

    def too_large(self, sender: str) -> bool:
        """Return whether the message exceeds the limit if the node *sender* sends it."""
        tag_filters = [{"Tag": tag, "Expr": pattern} for tag, pattern in self.filter_tags.items()]
        fields = {
            "LTime": self.ltime,
            "ID": 2**30,
            "Addr": bytes(4),
            "Port": 7946,
            "SourceNode": sender,
            "Filters": [self.filter_nodes, *tag_filters],
            "Flags": 0,
            "RelayFactor": 0,
            "Timeout": self.timeout,
            "Name": self.name,
            "Payload": self.payload,
        }
        return too_large(fields, QUERY_LIMIT)

    def selects(self, node: str, tags: Mapping[str, str]) -> bool:
        """Return whether a node passes the filters. Raise `BadPattern` for an invalid filter."""
        if self.filter_nodes and node not in self.filter_nodes:
            return False
        for tag, pattern in self.filter_tags.items():
            if not compile_pattern(pattern).matches(tags.get(tag, "")):
                return False
        return True


@attrs.frozen
class KeyResponse:
    """The response of a node to a key command. The *error* is empty on success."""

    error: str = ""
    keys: tuple[str, ...] = ()


ResponsePayload = bytes | KeyResponse

#: Sends an ``ack`` or a ``response``, with its payload, back to the node that sent a query.
ReplySender = Callable[[str, ResponsePayload], None]
