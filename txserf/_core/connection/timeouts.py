"""
The arguments ``connect_timeout`` and ``heartbeat``.

They are passed on as ``UNSET`` if the program has left them out, so that the constants are read
only when they are used. None cannot serve for that, because ``heartbeat=None`` means "never".
"""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from txserf import constant
from txserf._support.checks import check_seconds
from txserf.errors import InvalidRequest


def check_timeouts(connect_timeout: float | UnsetType, heartbeat: float | UnsetType | None) -> None:
    """Raise `InvalidRequest` if one of the arguments is not valid."""
    if connect_timeout is not UNSET:
        check_seconds(connect_timeout, "connect_timeout")
    if heartbeat not in (UNSET, None) and check_seconds(heartbeat, "heartbeat") == 0:
        raise InvalidRequest("heartbeat must be more than 0 seconds, or None for no regular checks")


def connect_timeout_or_default(seconds: float | UnsetType) -> float:
    """Return the argument if it was passed, else the constant."""
    return constant.CONNECT_TIMEOUT if seconds is UNSET else seconds


def heartbeat_or_default(seconds: float | UnsetType | None) -> float | None:
    """Return the argument if it was passed, else the constant."""
    return constant.HEARTBEAT if seconds is UNSET else seconds
