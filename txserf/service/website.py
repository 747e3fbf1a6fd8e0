"""The paths of ``--http``, and the service that serves them."""

from __future__ import annotations

import math
import mimetypes
import re
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from importlib.resources import files
from typing import TYPE_CHECKING, Any

import attrs
import msgspec
from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.endpoints import serverFromString
from twisted.internet.interfaces import IListeningPort, IStreamServerEndpoint
from twisted.python.failure import Failure
from twisted.web import http, resource, server

from txserf import wire
from txserf.connection.hosts import address_label, port_number
from txserf.errors import InvalidRequest, SerfError, reason_text
from txserf.filters import parse_filter
from txserf.log import Logger
from txserf.model import Gap, Member, MemberStatus
from txserf.reactors import time_of_day
from txserf.service import web
from txserf.service.lines import iso_date, record_fields
from txserf.service.live import Live
from txserf.service.members import target
from txserf.service.settings import ConfigError

if TYPE_CHECKING:
    from txserf.service.metrics import Metrics

_log = Logger(namespace="txserf.service")

#: An idle connection is closed after this many seconds.
IDLE_LIMIT = 30.0

#: The highest number of clients that read events. A process can usually open 1,024 files, and also needs some for other
#: requests and for the agent.
READERS_LIMIT = 500

# The patterns that a client may send. Others, such as "(a+)+", could block the process.
_TEXT = r"(?:[^\\*+?(){}\[\]|^$]|\\\W)*"
_WILD = rf"\.([*+])({_TEXT})"
_QUICK = re.compile(rf"{_TEXT}(?:{_WILD})?(?:\|{_TEXT}(?:{_WILD})?)*")

_HEADERS = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",  # so that names and payloads cannot become HTML
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
    "content-type": "application/json",  # unless a path says otherwise; Prometheus wants it without a charset
}


class Pages(resource.Resource):
    """
    All paths. Their methods return JSON, bytes, or None after sending a response.

    :param live: the members and events.
    :param unready: returns the reason why handlers may miss events at the moment, or None.
    :param metrics: the metrics, or None if ``prometheus_client`` is missing.
    :param token: returns the token for actions. None turns them off.
    """

    isLeaf = True

    def __init__(
        self,
        live: Live,
        unready: Callable[[], str | None],
        metrics: Metrics | None,
        token: Callable[[], bytes | None],
    ) -> None:
        super().__init__()  # type: ignore[no-untyped-call]  # Twisted's own
        self.readers: dict[web.Reader, Callable[[str, str | None], bool]] = {}
        self.cut_off = 0
        self._live, self._unready, self._metrics, self._token = live, unready, metrics, token
        self._started = self._now()
        # The last events, for readers that come back: their id, type, name and data. Earlier ones are forgotten.
        self._recent: deque[tuple[int, str, str | None, bytes]] = deque()
        self._recent_size = 0  # the length of that data
        self._last_id = self._forgotten_id = int(self._started * 1000)
        self._answering: set[Deferred[Any]] = set()
        self._listed: tuple[object, bytes] = (None, b"")  # what was asked of /members last, and the answer
        page = files("txserf.service") / "page"
        self._files = {
            f"/{each.name}".encode(): each.read_bytes() for each in page.iterdir() if each.is_file()
        }
        self._files[b"/"] = self._files[b"/index.html"]
        self.reads: dict[bytes, Callable[[server.Request], Any]] = {
            b"/members": self._members,
            b"/history": self._history,
            b"/events": self._events,
            b"/sd": self._targets,
            b"/coordinates": self._coordinates,
            b"/metrics": self._exposed,
            b"/health": self._health,
            b"/state": self._state,
        }
        self.acts: dict[bytes, Callable[[server.Request], Any]] = {
            b"/event": self._event,
            b"/query": self._query,
            b"/force-leave": self._force_leave,
        }
        live.history.tell = self._tell

    def render(self, request: server.Request) -> int:
        """Answer a request."""
        for name, value in _HEADERS.items():
            request.setHeader(name, value)
        answering: Deferred[Any] = Deferred.fromCoroutine(self._answer(request))
        self._answering.add(answering)
        request.notifyFinish().addErrback(lambda _: answering.cancel())
        answering.addErrback(web.refuse, request).addCallback(web.send, request)
        answering.addBoth(lambda _: self._answering.discard(answering))
        return server.NOT_DONE_YET

    async def _answer(self, request: server.Request) -> Any:
        web.check_sender(request)
        path = request.path
        act, read = self.acts.get(path), self.reads.get(path, self._file if path in self._files else None)
        handler = act or read
        if handler is None:
            known = b", ".join(sorted({**self.reads, **self.acts})).decode()
            raise web.Refusal(http.NOT_FOUND, f"there is no such path; use {known}")
        allowed = "POST" if act else "GET, HEAD"
        if request.method.decode("latin-1") not in allowed.split(", "):
            raise web.Refusal(http.NOT_ALLOWED, f"this path only accepts {allowed}", allow=allowed)
        if act:
            web.check_token(request, self._token())
        answer = handler(request)
        return await answer if isinstance(answer, Awaitable) else answer

    def close(self) -> None:
        """End all responses."""
        for answering in list(self._answering):
            answering.cancel()

    def _now(self) -> float:
        return time_of_day(self._live.serf.clock)

    def _is_known(self, request: server.Request, version: int = 0) -> bool:
        """Return whether the client already has this version of a response."""
        request.setHeader("cache-control", "no-cache")  # store it, but ask every time whether it has changed
        # The ETag is weak, because proxies that compress a response require this.
        return request.setETag(f'W/"{self._started:.3f}-{version}"'.encode()) is http.CACHED

    def _file(self, request: server.Request) -> bytes:
        kind = mimetypes.guess_type(request.path.decode())[0] or "text/html"
        request.setHeader("content-type", f"{kind}; charset=utf-8" if kind.startswith("text/") else kind)
        return b"" if self._is_known(request) else self._files[request.path]

    # -- members

    def _members(self, request: server.Request) -> Any:
        members = self._select(web.parameters(request, "status", "name", "tag."))
        if self._is_known(request, self._live.version):
            return b""
        # After a gap, all open pages ask at the same time: for 50,000 members, one answer takes 0.6 s of CPU.
        asked = (self._live.version, request.uri)
        if asked != self._listed[0]:
            last = self._live.history.last
            fields = [{**member.as_dict(), "last": last.get(member.name)} for member in members]
            self._listed = asked, web.as_json(fields)
        return self._listed[1]

    def _targets(self, request: server.Request) -> Any:
        values = web.parameters(request, "port", "port_tag", "status", "name", "tag.")
        port, tag = values.pop("port", []), values.pop("port_tag", [])
        if len(port + tag) != 1 or (port and port_number(port[0]) is None):
            why = "missing port of the targets; add either port=NUMBER or port_tag=TAG"
            raise web.Refusal(http.BAD_REQUEST, why)
        members = self._select({"status": ["alive"], **values})
        found = (
            target(each, port_number(port[0] if port else each.tags.get(tag[0], ""))) for each in members
        )
        return [entry for entry in found if entry is not None]

    async def _coordinates(self, request: server.Request) -> Any:
        members = self._select({"status": ["alive"], **web.parameters(request, "status", "name", "tag.")})
        found = await self._live.coordinates.of(member.name for member in members)
        return [
            {"name": name, **msgspec.structs.asdict(place)}
            for name, place in found.items()
            # A faulty agent can send infinite numbers, which JSON does not allow.
            if place and all(map(math.isfinite, (*place.vec, place.height, place.adjustment, place.error)))
        ]

    def _select(self, values: Mapping[str, Collection[str]]) -> list[Member]:
        """Return the members that match one pattern of every parameter."""
        if not self._live.is_read:
            why = self._live.unready or "txserf is reading them"
            raise web.Refusal(
                http.SERVICE_UNAVAILABLE, f"the members are not known yet: {why}", retry_after="1"
            )
        wanted = {key: "|".join(patterns) for key, patterns in values.items()}
        for key, pattern in wanted.items():
            if pattern.count("|") >= web.PARAMETERS_LIMIT or _QUICK.fullmatch(pattern) is None:
                why = f"{key}: this pattern is too complex; use plain text, '|' and '.', and '.*' once in each part"
                raise web.Refusal(http.BAD_REQUEST, why)
            wanted[key] = re.sub(_WILD, _without_retries, pattern)
        name, status = wanted.pop("name", ".*"), wanted.pop("status", ".*")
        if not any(re.fullmatch(status, each) for each in MemberStatus):
            raise web.Refusal(http.BAD_REQUEST, f"unknown status; use {', '.join(MemberStatus)}")
        tags = {key.removeprefix("tag."): pattern for key, pattern in wanted.items()}
        members = self._live.view.select(status=status, tags=tags)
        return [member for member in members if re.fullmatch(name, wire.readable(member.name), re.DOTALL)]

    # -- state

    def _history(self, request: server.Request) -> Any:
        web.parameters(request)
        history = self._live.history
        return {"began": history.began, "records": history.records, "samples": history.samples}

    def _health(self, request: server.Request) -> Any:
        web.parameters(request)
        reason = self._unready() or self._live.unready
        request.setResponseCode(http.OK if reason is None else http.SERVICE_UNAVAILABLE)
        since = iso_date(time_of_day(self._live.serf.clock, self._live.since))
        return {"healthy": reason is None, "agent": self._live.agent, "since": since, "reason": reason}

    def _state(self, request: server.Request) -> Any:
        live, factory, stream = self._live, self._live.serf.factory, self._live.view.stream
        health = self._health(request)
        request.setResponseCode(http.OK)
        return {
            **health,
            "since": int(time_of_day(live.serf.clock, live.since) * 1000),
            "node": live.node,
            "agents": [host.label for host in factory.hosts],
            "txserf": import_module("txserf").__version__,  # a layer above this one
            "started": int(time_of_day(live.serf.clock, live.started_at) * 1000),
            "connections": factory.connections,
            "failovers": factory.failovers,
            "gaps": live.gaps,
            "dropped": stream.dropped if stream else 0,
            "unreadable": stream.unreadable if stream else 0,
            "now": int(self._now() * 1000),
            "stale": live.view.stale,
            "isolated": live.view.isolated,
            "repairs": live.view.repairs,
            "members": live.by_status(),
            "events": live.counts,
            "readers": len(self.readers),
            "cut_off": self.cut_off,
            "actions": self._token() is not None,
        }

    def _exposed(self, request: server.Request) -> bytes:
        if self._metrics is None:
            why = "metrics need prometheus_client; run: pip install prometheus_client"
            raise web.Refusal(http.NOT_IMPLEMENTED, why)
        body, kind = self._metrics.exposition((request.getHeader(b"accept") or b"").decode("latin-1"))
        request.setHeader("content-type", kind)
        return body

    # -- server-sent events

    async def _events(self, request: server.Request) -> Any:
        try:
            filters = parse_filter(",".join(web.parameters(request, "type").get("type", ["*"])))
        except InvalidRequest as error:
            raise web.Refusal(http.BAD_REQUEST, f"type: {error}") from None
        if len(filters) > web.PARAMETERS_LIMIT:
            raise web.Refusal(http.BAD_REQUEST, f"type: use at most {web.PARAMETERS_LIMIT} filters")
        self._check_room(request)

        def wants(kind: str, name: str | None) -> bool:
            return kind == "gap" or any(each.matches(kind, name) for each in filters)

        with self._sending(request, wants) as reader:
            last = request.getHeader(b"last-event-id") or b""
            if last.isdigit():
                reader.write(self._missed(int(last), wants))
            if request.method != b"HEAD":
                await Deferred()  # until the reader disconnects or the site is closed

    def _missed(self, last: int, wants: Callable[[str, str | None], bool]) -> bytes:
        """Return the events after the one with this id, or a gap if some of them are forgotten."""
        if self._forgotten_id <= last <= self._last_id:
            return b"".join(data for id, kind, name, data in self._recent if id > last and wants(kind, name))
        now = self._now()
        return _event(
            {**record_fields(Gap(min(last / 1000, now), now), now), "id": self._last_id}, self._last_id
        )

    def _tell(self, record: dict[str, Any]) -> None:
        # All records of a query have the same id, but a reader that comes back needs its place among all events.
        self._last_id = max(record["id"], self._last_id + 1)
        kind, name, data = record["type"], record.get("name"), _event(record, self._last_id)
        self._recent.append((self._last_id, kind, name, data))
        self._recent_size += len(data)
        while self._recent_size > web.WAITING_LIMIT:
            self._forgotten_id, _, _, forgotten = self._recent.popleft()
            self._recent_size -= len(forgotten)
        for reader, wants in list(self.readers.items()):
            if wants(kind, name):
                reader.write(data)

    def _check_room(self, request: server.Request) -> None:
        if len(self.readers) >= READERS_LIMIT:
            request.channel.persistent = False  # so that the connection is closed after the response
            why = f"there are already {READERS_LIMIT} readers; try again later"
            raise web.Refusal(http.SERVICE_UNAVAILABLE, why, connection="close")

    @contextmanager
    def _sending(
        self, request: server.Request, wants: Callable[[str, str | None], bool]
    ) -> Iterator[web.Reader]:
        """Send server-sent events until the end of the block."""
        reader = web.Reader(request, self._live.serf.clock)
        self.readers[reader] = wants
        try:
            yield reader
        finally:
            del self.readers[reader]
            self.cut_off += reader.is_cut_off
            reader.finish()

    # -- actions

    async def _event(self, request: server.Request) -> Any:
        values = web.fields(request, "name", "payload", "coalesce")
        with _noted(request, values["name"]):
            await self._live.serf.event(**values)
        return {}

    async def _force_leave(self, request: server.Request) -> Any:
        values = web.fields(request, "node", "prune")
        node = values["node"]
        with _noted(request, node):
            member = next(iter(self._select({"name": [re.escape(node)]})), None)
            if member is None:
                raise web.Refusal(http.NOT_FOUND, f"there is no member {node!r}")
            if member.status == MemberStatus.ALIVE:
                raise web.Refusal(
                    http.CONFLICT, f"{node!r} is alive and would join again; stop its agent first"
                )
            await self._live.serf.force_leave(**{**values, "node": member.name})
        return {}

    async def _query(self, request: server.Request) -> None:
        known = ("name", "payload", "nodes", "tags", "acks", "timeout", "relay_factor", "expect")
        values = web.fields(request, *known)
        with _noted(request, values["name"]):
            self._check_room(request)  # before the query is sent
            query = self._live.serf.query(**values)
            asking = self._live.history.asking(query.name, values["payload"])
            with self._sending(request, lambda *event: False) as reader, asking as take:
                try:
                    async for record in query:
                        reader.write(web.sent(record_fields(record, self._now())))
                        take(record)
                    result = await query
                    take(result.missing)
                except (SerfError, CancelledError) as error:
                    query.cancel()
                    why = "txserf is stopping" if isinstance(error, CancelledError) else reason_text(error)
                    reader.write(web.sent({"error": why}, "error"))
                    raise
                responses = {node: wire.readable(payload) for node, payload in result.responses.items()}
                reader.write(web.sent({**attrs.asdict(result), "responses": responses}, "result"))


def _event(record: dict[str, Any], id: int) -> bytes:
    return f"id: {id}\n".encode() + web.sent(record, "gap" if record["type"] == "gap" else "message")


def _without_retries(wild: re.Match[str]) -> str:
    """
    Return an equal pattern for ``.*`` and the text after it, up to the end of the value.

    ``.*`` alone would try that text at every position: 1,000 long tags that were made for it took 30 s.
    """
    text = wild[2]
    least = len(re.sub(r"\\(.)", r"\1", text, flags=re.DOTALL)) + (wild[1] == "+")
    return rf"(?=(?P<_{wild.start()}>.{{{least},}}))(?P=_{wild.start()})(?<={text})"


@contextmanager
def _noted(request: server.Request, target: object) -> Iterator[None]:
    """Log an action, with the client's address and the result."""
    outcome = "done"
    try:
        yield
    except BaseException as error:
        outcome = "interrupted" if isinstance(error, CancelledError) else reason_text(error)
        raise
    finally:
        _log.info(
            "{peer} requested {action} {target!r}: {outcome}",
            peer=web.peer_of(request),
            action=request.path[1:].decode(),
            target=target,
            outcome=outcome,
        )


class Site(server.Site):
    """
    The HTTP server. The first parameters are those of `Pages`.

    :param reactor: the reactor, which closes idle connections. None means the global one.
    """

    noisy = False
    protocol = http.HTTPChannel  # type: ignore[assignment]  # this turns off HTTP/2
    requestFactory = web.SiteRequest

    def __init__(
        self,
        live: Live,
        unready: Callable[[], str | None] = lambda: None,
        metrics: Metrics | None = None,
        token: Callable[[], bytes | None] = lambda: None,
        reactor: object = None,
    ) -> None:
        self.pages = Pages(live, unready, metrics, token)
        self._channels: weakref.WeakSet[Any] = weakref.WeakSet()
        super().__init__(self.pages, timeout=IDLE_LIMIT, reactor=reactor)  # type: ignore[no-untyped-call]  # Twisted's own

    def buildProtocol(self, addr: Any) -> Any:
        channel = super().buildProtocol(addr)  # type: ignore[no-untyped-call]  # Twisted's own
        self._channels.add(channel)
        return channel

    def log(self, request: http.Request) -> None:
        """Log nothing, because Prometheus sends a request every few seconds."""

    def acceptableProtocols(self) -> list[bytes]:
        """Return the protocols for TLS connections."""
        return [b"http/1.1"]

    def close(self) -> None:
        """End all responses, and close the connections."""
        self.pages.close()
        for channel in list(self._channels):
            if not channel.transport.disconnecting:
                channel.loseConnection()


def parse_endpoint(reactor: object, text: str) -> IStreamServerEndpoint:
    """
    Return the endpoint for the value of ``--http``.

    :param text: a port of 127.0.0.1, or a server endpoint such as ``unix:/run/txserf.http``.
    :raises ConfigError: for any other text.
    """
    if text.isdecimal():
        if port_number(text) is None:
            raise ConfigError(f"--http must be a port from 1 to 65535, not {text}")
        text = f"tcp:{text}:interface=127.0.0.1"
    try:
        endpoint: IStreamServerEndpoint = serverFromString(reactor, text)
    except Exception as error:  # a plugin can raise anything
        raise ConfigError(f"--http: {text!r} is not a server endpoint: {error}") from None
    return endpoint


class WebService(Service):
    """
    A service that serves a `Site`, and listens before ``twistd`` drops privileges.

    :param failed: called with the reason if it cannot listen.
    :ivar address: the address such as ``http://127.0.0.1:9100/``, or None while the service does not listen.
    """

    def __init__(
        self, endpoint: IStreamServerEndpoint, site: Site, failed: Callable[[BaseException], object]
    ) -> None:
        self._endpoint = endpoint
        self._site = site
        self._failed = failed
        self._listening: Deferred[Any] | None = None
        self.address: str | None = None

    def privilegedStartService(self) -> None:
        super().privilegedStartService()  # type: ignore[no-untyped-call]  # Twisted's own
        self._listening = maybeDeferred(self._endpoint.listen, self._site)
        self._listening.addCallbacks(self._opened, self._not_opened)

    def startService(self) -> None:
        """Start to listen, unless `privilegedStartService` was called."""
        super().startService()  # type: ignore[no-untyped-call]  # Twisted's own
        if self._listening is None:
            self.privilegedStartService()

    def stopService(self) -> Deferred[None]:
        """Stop listening, and close all connections."""
        super().stopService()  # type: ignore[no-untyped-call]  # Twisted's own
        listening, self._listening = self._listening, None
        assert listening is not None
        listening.cancel()
        self._site.close()
        return listening.addCallback(lambda port: port and port.stopListening())

    def _opened(self, port: IListeningPort) -> IListeningPort:
        host: Any = port.getHost()
        self.address = (
            f"http://{address_label(host.host, host.port)}/" if hasattr(host, "port") else str(host)
        )
        _log.info("serving the cluster on {address}", address=self.address)
        return port

    def _not_opened(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            _log.error("--http: {reason}", reason=failure.getErrorMessage())
            self._failed(failure.value or AssertionError())
