"""
The arguments ``connect_timeout`` and ``heartbeat``.

They are passed on as None if the program has left them out, so that the constants are read only
when they are used.
"""

from __future__ import annotations

from txserf import constant
from txserf._support.checks import check_seconds, check_time_limit


def check_timeouts(connect_timeout: float | None, heartbeat: float | None) -> None:
    """Raise `InvalidRequest` if one of the arguments is not valid."""
    if connect_timeout is not None:
        check_seconds(connect_timeout, "connect_timeout")
    if heartbeat is not None:
        check_time_limit(heartbeat, "heartbeat")


def connect_timeout_or_default(seconds: float | None) -> float:
    """Return the argument if it was passed, else the constant."""
    return constant.CONNECT_TIMEOUT if seconds is None else seconds


def heartbeat_or_default(seconds: float | None) -> float:
    """Return the argument if it was passed, else the constant."""
    return constant.HEARTBEAT if seconds is None else seconds
