"""
The values that programs receive: members, events and results.

They are immutable and can be compared. Their fields and the names on the wire are those of Serf's
``client/const.go``. Import them from this package, whose name is also in stored pickles.
"""

from txserf._core.rpc.model.events import (
    EVENT_TYPES,
    MEMBER_KINDS,
    Event,
    Gap,
    LogLine,
    MemberEvent,
    QueryEvent,
    UserEvent,
    is_relay_error,
    parse_log_line,
    send_response,
    with_responder,
)
from txserf._core.rpc.model.members import (
    Member,
    MemberStatus,
    Tags,
    check_status,
    get_tag,
    packed_size,
    unsorted_tags,
)
from txserf._core.rpc.model.results import (
    ERROR_PREFIX,
    Ack,
    Answer,
    Coordinate,
    KeyReply,
    QueryResult,
)
from txserf._core.rpc.model.wire import coordinate_to_wire, to_wire

__all__ = [
    "ERROR_PREFIX",
    "EVENT_TYPES",
    "MEMBER_KINDS",
    "Ack",
    "Answer",
    "Coordinate",
    "Event",
    "Gap",
    "KeyReply",
    "LogLine",
    "Member",
    "MemberEvent",
    "MemberStatus",
    "QueryEvent",
    "QueryResult",
    "Tags",
    "UserEvent",
    "check_status",
    "coordinate_to_wire",
    "get_tag",
    "is_relay_error",
    "packed_size",
    "parse_log_line",
    "send_response",
    "to_wire",
    "unsorted_tags",
    "with_responder",
]
