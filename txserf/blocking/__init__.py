"""
txserf with blocking calls, for scripts, Django, Flask, Celery and the REPL.

These classes pass their calls to the Twisted classes of the same name, which run on a private
reactor in a background thread. You can share them between threads, and use them after a fork.
"""

from txserf import constant
from txserf._core.session.state import SerfState
from txserf.blocking import _exceptions
from txserf.blocking import _exceptions as _exception  # as serf-python's manual spells it
from txserf.blocking._client import Client
from txserf.blocking._embedded import EmbeddedAgent, EmbeddedCluster
from txserf.blocking._endpoint import Endpoint
from txserf.blocking._exceptions import ConnectionError
from txserf.blocking._query_event import QueryEvent
from txserf.blocking._serf import Advertisement, RouterService, Serf
from txserf.blocking._streams import EventStream, Feed, LogStream, Stream
from txserf.blocking._view import ClusterView
from txserf.errors import (
    AuthenticationError,
    Closed,
    ConnectError,
    ConnectionLost,
    Disconnected,
    InvalidHostURL,
    InvalidRequest,
    JoinError,
    KeyringError,
    NoMember,
    Overloaded,
    ProtocolError,
    QueryError,
    RequestTimeout,
    RpcError,
    SerfError,
    StopReceiveData,
)

__all__ = [
    "Advertisement",
    "AuthenticationError",
    "Client",
    "Closed",
    "ClusterView",
    "ConnectError",
    "ConnectionError",
    "ConnectionLost",
    "Disconnected",
    "EmbeddedAgent",
    "EmbeddedCluster",
    "Endpoint",
    "EventStream",
    "Feed",
    "InvalidHostURL",
    "InvalidRequest",
    "JoinError",
    "KeyringError",
    "LogStream",
    "NoMember",
    "Overloaded",
    "ProtocolError",
    "QueryError",
    "QueryEvent",
    "RequestTimeout",
    "RouterService",
    "RpcError",
    "Serf",
    "SerfError",
    "SerfState",
    "StopReceiveData",
    "Stream",
    "_exception",
    "_exceptions",
    "constant",
]
