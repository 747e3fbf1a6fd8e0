"""The errors by their names in serf-python, whose programs use ``serf._exceptions``."""

from txserf.errors import (
    AuthenticationError,
    ConnectError,
    ConnectionLost,
    Disconnected,
    InvalidHostURL,
    InvalidRequest,
    RpcError,
    StopReceiveData,
)

__all__ = [
    "AuthenticationError",
    "ConnectionError",
    "ConnectionLost",
    "Disconnected",
    "InvalidHostURL",
    "InvalidRequest",
    "RpcError",
    "StopReceiveData",
]

ConnectionError = ConnectError
