"""The size of messages in Serf's gossip, and their limits in bytes."""

from collections.abc import Mapping
from typing import Any

from txserf._core.rpc.codec import pack

EVENT_LIMIT = 512
QUERY_LIMIT = 1024
RESPONSE_LIMIT = 1024


def too_large(fields: Mapping[str, Any], limit: int) -> bool:
    """
    Return whether a message with these fields exceeds a limit.

    The gossip uses an older version of MessagePack, so the result can be wrong by a few bytes.
    """
    return len(pack(fields)) >= limit  # One more byte contains the type of the message.
