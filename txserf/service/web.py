"""Check and parse the requests to ``--http``, and send the responses."""

from __future__ import annotations

import hmac
import ipaddress
import json
import re
from typing import Any
from urllib.parse import parse_qsl

from twisted.internet.defer import CancelledError
from twisted.internet.interfaces import IPushProducer
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure
from twisted.web import http, server
from zope.interface import implementer

from txserf.arguments import did_you_mean
from txserf.errors import InvalidRequest, RequestTimeout, RpcError, SerfError, hides_arguments, reason_text
from txserf.log import Logger

_log = Logger(namespace="txserf.service")

#: The largest body of a request in bytes.
BODY_LIMIT = 1 << 16

#: The highest number of parameters in a request, and of filters for events.
PARAMETERS_LIMIT = 32

#: A reader of server-sent events is disconnected when more than this many bytes wait for it.
WAITING_LIMIT = 1 << 20

#: Seconds between two comments, which tell a reader that the connection is alive.
COMMENT_EVERY = 15.0

_STATUSES = {  # the HTTP status for errors of a call to the agent; all other errors have 503
    InvalidRequest: http.BAD_REQUEST,
    UnicodeEncodeError: http.BAD_REQUEST,
    RpcError: http.BAD_GATEWAY,
    RequestTimeout: http.GATEWAY_TIMEOUT,
}


class Refusal(Exception):
    """
    An error response. The text tells the client why the request failed.

    :ivar status: the HTTP status.
    :ivar headers: additional headers.
    """

    def __init__(self, status: int, text: str, **headers: str) -> None:
        super().__init__(text)
        self.status = status
        self.headers = headers


class SiteRequest(server.Request):
    """A request with a limited body, which only `fields` reads."""

    content: Any

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        # Without this, Twisted would parse forms before txserf checks the token.
        self.requestHeaders.removeHeader(b"content-type")
        super().requestReceived(command, path, version)  # type: ignore[no-untyped-call]  # Twisted's own

    def handleContentChunk(self, data: bytes) -> None:
        if self.content.tell() <= BODY_LIMIT:
            super().handleContentChunk(data)  # type: ignore[no-untyped-call]  # Twisted's own


# -- Checks


def check_sender(request: server.Request) -> None:
    """Refuse requests that another website sends through a user's browser."""
    is_visit = request.path == b"/" and request.getHeader(b"sec-fetch-mode") == b"navigate"
    if request.getHeader(b"sec-fetch-site") == b"cross-site" and not is_visit:
        raise Refusal(http.FORBIDDEN, "requests from other websites are not allowed")
    # A website can let its own name resolve to 127.0.0.1 (DNS rebinding), so that the browser trusts its requests.
    if _is_loopback(getattr(request.getHost(), "host", "")):
        for named in request.requestHeaders.getRawHeaders(b"host", ()):
            host = re.sub(r":\d*$", "", named.decode("latin-1")).casefold()
            if host != "localhost" and not _is_loopback(host.removeprefix("[").removesuffix("]")):
                raise Refusal(http.FORBIDDEN, f"Host must be localhost or a loopback address, not {host!r}")


def _is_loopback(address: str) -> bool:
    try:
        found = ipaddress.ip_address(address)
    except ValueError:
        return False
    # An IPv6 socket that also accepts IPv4 has addresses such as ::ffff:127.0.0.1.
    return (getattr(found, "ipv4_mapped", None) or found).is_loopback


@hides_arguments
def check_token(request: server.Request, wanted: bytes | None) -> None:
    if wanted is None:
        raise Refusal(http.FORBIDDEN, "actions are off; start txserf with --http-token-file to allow them")
    scheme, _, token = (request.getHeader(b"authorization") or b"").partition(b" ")
    if scheme.lower() != b"bearer" or not hmac.compare_digest(token.strip(), wanted):
        why = "missing or wrong token; send 'Authorization: Bearer TOKEN' with the token of --http-token-file"
        raise Refusal(http.UNAUTHORIZED, why, www_authenticate="Bearer")


def parameters(request: server.Request, *known: str) -> dict[str, list[str]]:
    """Return the values of every parameter. ``tag.`` allows all names after it."""
    found: dict[str, list[str]] = {}
    query = request.uri.partition(b"?")[2].decode("ascii", "surrogateescape")
    try:
        pairs = parse_qsl(
            query,
            keep_blank_values=True,
            strict_parsing=bool(query),
            errors="surrogateescape",
            max_num_fields=PARAMETERS_LIMIT,
        )
    except ValueError:
        why = f"invalid parameters; use NAME=VALUE&NAME=VALUE with at most {PARAMETERS_LIMIT} parameters"
        raise Refusal(http.BAD_REQUEST, why) from None
    for name, value in pairs:
        if name not in known and not (name.startswith("tag.") and "tag." in known):
            names = ", ".join(known).replace("tag.", "tag.NAME")
            hint = did_you_mean(name, known) or (f"; use {names}" if names else "; this path has none")
            raise Refusal(http.BAD_REQUEST, f"there is no parameter {name!r}{hint}")
        found.setdefault(name, []).append(value)
    return found


def fields(request: server.Request, *known: str) -> dict[str, Any]:
    """Return the fields of the JSON body. The first known field is a required text."""
    parameters(request)
    content: Any = request.content
    body = content.read()
    if len(body) > BODY_LIMIT:
        raise Refusal(http.REQUEST_ENTITY_TOO_LARGE, f"the body is larger than {BODY_LIMIT} bytes")
    try:
        found = json.loads(body)
    except (ValueError, RecursionError):
        raise Refusal(http.BAD_REQUEST, "the body is not JSON") from None
    if not isinstance(found, dict) or not isinstance(found.get(known[0]), str):
        raise Refusal(http.BAD_REQUEST, f"the body must be a JSON object, in which {known[0]!r} is a text")
    for name in found.keys() - set(known):
        hint = did_you_mean(name, known) or f"; use {', '.join(known)}"
        raise Refusal(http.BAD_REQUEST, f"there is no field {name!r}{hint}")
    if "payload" in known:
        try:
            found["payload"] = found.get("payload", "").encode("utf-8", "surrogateescape")
        except (AttributeError, UnicodeEncodeError):
            why = r"payload must be text; write other bytes as \udc80 to \udcff"
            raise Refusal(http.BAD_REQUEST, why) from None
    return found


def peer_of(request: server.Request) -> str:
    peer = request.getClientAddress()
    return str(getattr(peer, "host", peer))  # UNIX sockets have no host


# -- Responses


def refuse(failure: Failure, request: server.Request) -> Any:
    """Return the response to a failed request."""
    error = failure.value
    if request.startedWriting or isinstance(error, CancelledError):
        return None  # the response has already begun, or the client has disconnected
    if isinstance(error, (SerfError, UnicodeEncodeError)):
        statuses = (status for kind, status in _STATUSES.items() if isinstance(error, kind))
        error = Refusal(next(statuses, http.SERVICE_UNAVAILABLE), reason_text(error))
    if not isinstance(error, Refusal):
        _log.failure("the request to {path} failed", failure, path=request.path)
        error = Refusal(http.INTERNAL_SERVER_ERROR, "internal error; see the log of txserf")
    request.setResponseCode(error.status)
    for name, value in error.headers.items():
        request.setHeader(name.replace("_", "-"), value)
    return {"error": str(error)}


def as_json(answer: object) -> bytes:
    """Return JSON in ASCII, because some names are not valid in UTF-8."""
    return json.dumps(answer).encode("ascii") + b"\n"


def send(answer: Any, request: server.Request) -> None:
    """Send bytes unchanged, and other values as JSON. None sends nothing."""
    if answer is None:
        return
    if not isinstance(answer, bytes):
        answer = as_json(answer)
    if request.code != http.NOT_MODIFIED:
        request.setHeader("content-length", str(len(answer)))
    request.write(answer)
    request.finish()


def sent(fields: object, kind: str = "message") -> bytes:
    """Return a server-sent event."""
    head = "" if kind == "message" else f"event: {kind}\n"
    return f"{head}data: {json.dumps(fields)}\n\n".encode("ascii")


@implementer(IPushProducer)
class Reader:
    """
    A client that reads server-sent events, and is disconnected if too slow.

    :param clock: the clock for the comments.
    :ivar is_cut_off: whether the client was disconnected because it was too slow.
    """

    def __init__(self, request: server.Request, clock: Any) -> None:
        self.is_cut_off = False
        self._request = request
        self._behind: int | None = None  # bytes written since the connection's buffer became full
        request.setHeader("content-type", "text/event-stream; charset=utf-8")
        request.setHeader("x-accel-buffering", "no")  # otherwise nginx delays events
        request.registerProducer(self, True)
        # The first comment tells the reader that it will receive all later events.
        self._comments = LoopingCall(self.write, b":\n\n")
        self._comments.clock = clock
        self._comments.start(COMMENT_EVERY)

    def write(self, data: bytes) -> None:
        """Write an event, unless the reader is too slow. A single event may exceed the limit."""
        if self.is_cut_off:
            return
        if (self._behind or 0) <= WAITING_LIMIT:
            self._request.write(data)
            if self._behind is not None:
                self._behind += len(data)
            return
        self.is_cut_off = True
        _log.warn(
            "disconnected {address}, because it reads events too slowly", address=peer_of(self._request)
        )
        transport: Any = self._request.channel.transport
        transport.abortConnection()

    def finish(self) -> None:
        """End the response if the reader is still connected."""
        self._comments.stop()
        if self._request.channel is not None:
            self._request.unregisterProducer()
            self._request.finish()

    def pauseProducing(self) -> None:
        """Start to count the bytes that wait for the reader."""
        self._behind = self._behind or 0  # Twisted calls this at every write until the reader has caught up

    def resumeProducing(self) -> None:
        """Stop counting, because the reader has caught up."""
        self._behind = None

    def stopProducing(self) -> None:
        """Do nothing, because `Request.notifyFinish` already reports a lost connection."""
