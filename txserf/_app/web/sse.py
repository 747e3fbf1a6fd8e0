"""Send server-sent events to many HTTP clients."""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

import attrs
from twisted.internet.interfaces import IPushProducer, IReactorTime
from twisted.internet.task import LoopingCall
from twisted.web import http
from twisted.web.server import Request
from zope.interface import implementer

from txserf._app.formatting.records import record_fields
from txserf._app.web.history import Record, without_answers
from txserf._app.web.messages import HTTPError, client_address
from txserf._app.web.security import AccessControl
from txserf._app.web.server import OUTPUT_HIGH_WATER_MARK, OUTPUT_LIMIT, LimitedChannel
from txserf._core.rpc.filters import EventFilter
from txserf._core.rpc.model import Gap
from txserf._support.log import Logger
from txserf._support.reactors import time_of_day

_log = Logger(namespace="txserf.service")

#: The highest number of clients that read events.
SUBSCRIBERS_LIMIT = 500

#: The most bytes of events that are kept for clients that reconnect or read slowly.
BACKLOG_LIMIT = 1 << 20

#: Seconds for which more than that may wait for a client.
CATCH_UP_TIMEOUT = 10.0

# A little less than the 128 KiB that Twisted sends in one turn, so that every turn empties it.
_MAX_BUFFER_SIZE = 120_000

# Seconds between two comments, which tell a client that the connection is alive.
_KEEPALIVE_INTERVAL = 15.0


def encode_sse(data: object, event_type: str = "message") -> bytes:
    """Return a server-sent event."""
    text = f"data: {json.dumps(data)}\n\n"
    if event_type != "message":
        text = f"event: {event_type}\n{text}"
    return text.encode("ascii")


def _encode_record(record: Record, event_id: int) -> bytes:
    id_line = f"id: {event_id}\n".encode()
    if record["type"] == "gap":
        return id_line + encode_sse(record, "gap")
    return id_line + encode_sse(record)


@attrs.frozen
class _EncodedEvent:
    """
    A record of the history, ready to be sent.

    :ivar public: the event for everybody.
    :ivar private: the event for clients with the token, or nothing if it is the same.
    """

    id: int
    type: str
    name: str | None
    public: bytes
    private: bytes

    @property
    def size(self) -> int:
        return len(self.public) + len(self.private)


@implementer(IPushProducer)
class SSESubscriber:
    """
    A client that reads server-sent events, and is disconnected if it is too slow.

    If 10,000 members fail, the event has 4 MB. A transport would copy it, so events wait in a
    queue instead, where all subscribers share the same bytes.

    :param filters: select the events of the cluster that it receives.
    :param buffer_limit: returns how many bytes may wait in its transport.
    """

    def __init__(
        self,
        request: Request,
        filters: Iterable[EventFilter],
        buffer_limit: Callable[[], int],
        clock: IReactorTime,
    ) -> None:
        assert isinstance(request.channel, LimitedChannel)
        self.request = request
        self._channel = request.channel
        self._filters = {(event_filter.type, event_filter.name) for event_filter in filters}
        self._buffer_limit = buffer_limit
        self._clock = clock
        self._queue: deque[bytes | memoryview] = deque()
        self._queued_size = 0
        self._behind_since = clock.seconds()
        request.registerProducer(self, streaming=True)
        request.setHeader("content-type", "text/event-stream; charset=utf-8")
        request.setHeader("x-accel-buffering", "no")  # otherwise nginx delays events
        # The first comment tells the client that it will receive all later events.
        self._keepalive = LoopingCall(self._write_keepalive)
        self._keepalive.clock = clock
        self._keepalive.start(_KEEPALIVE_INTERVAL)

    @property
    def is_cut_off(self) -> bool:
        """Whether the client was disconnected because it was too slow."""
        return self._channel.is_aborted and self._channel.stalled_since is not None

    def matches(self, event_type: str, name: str | None) -> bool:
        # A lookup, so that a client cannot make every event expensive by sending many filters.
        matching_filters = [("*", None), (event_type, None), (event_type, name)]
        return not self._filters.isdisjoint(matching_filters)

    def enqueue(self, events: list[bytes]) -> None:
        """Add events to the queue, or disconnect the client if it is too slow."""
        if self._channel.is_aborted:
            return

        now = self._clock.seconds()
        if self._queued_size <= BACKLOG_LIMIT:
            self._behind_since = now
        if now - self._behind_since > CATCH_UP_TIMEOUT or self._queued_size > OUTPUT_LIMIT:
            self._channel.abort()
            return

        self._queue.extend(events)
        self._queued_size += sum(map(len, events))
        self.resumeProducing()

    def write_unqueued(self, event: bytes) -> None:
        """Write to the transport at once, however full it is. The queue must be empty."""
        if not self._channel.is_aborted:
            self.request.write(event)

    def _write_keepalive(self) -> None:
        if self._queue:
            self.enqueue([])  # disconnects a slow client even if no more events come
        else:
            self.write_unqueued(b":\n\n")

    def resumeProducing(self) -> None:
        """Write from the queue until the transport is full."""
        limit = self._buffer_limit()
        while self._queue and self._channel.buffered < limit:
            self.request.write(self._dequeue(limit - self._channel.buffered))

    def _dequeue(self, size: int) -> bytes:
        """Take at most *size* bytes from the queue."""
        parts = []
        while self._queue and size > 0:
            part = self._queue.popleft()
            if len(part) > size:
                self._queue.appendleft(memoryview(part)[size:])
                part = part[:size]
            parts.append(part)
            size -= len(part)
            self._queued_size -= len(part)
        return b"".join(parts)

    def pauseProducing(self) -> None:
        """Do nothing, because the channel knows that it is stalled."""

    def stopProducing(self) -> None:
        self._queue.clear()

    def finish(self) -> None:
        """End the response if the client is still connected."""
        self._keepalive.stop()
        if self.is_cut_off:
            address = client_address(self.request)
            _log.warn("disconnected {address}, because it reads events too slowly", address=address)
        if self.request.channel is not None:
            if self._queue and not self._channel.is_aborted:
                self._channel.abort()  # a clean end would hide that events are missing
            self.request.unregisterProducer()
            self.request.finish()


class SSEBroadcaster:
    """
    All subscribers, and the last events for those that reconnect.

    :ivar cut_off: how many subscribers were disconnected because they were too far behind.
    """

    def __init__(self, access: AccessControl, clock: IReactorTime) -> None:
        self.subscribers: list[SSESubscriber] = []
        self.cut_off = 0
        self._access = access
        self._clock = clock
        self._backlog: deque[_EncodedEvent] = deque()
        self._backlog_size = 0
        self._last_id = int(time_of_day(clock) * 1000)
        self._last_discarded_id = self._last_id

    def check_capacity(self, request: Request) -> None:
        """Refuse a request if there are too many subscribers."""
        if len(self.subscribers) >= SUBSCRIBERS_LIMIT:
            request.channel.persistent = False
            reason = f"there are already {SUBSCRIBERS_LIMIT} readers; try again later"
            raise HTTPError(http.SERVICE_UNAVAILABLE, reason, connection="close")

    @contextmanager
    def subscribe(
        self,
        request: Request,
        filters: Iterable[EventFilter] = (),
    ) -> Iterator[SSESubscriber]:
        """Send server-sent events until the end of the block."""
        subscriber = SSESubscriber(request, filters, self._buffer_limit, self._clock)
        self.subscribers.append(subscriber)
        try:
            yield subscriber
        finally:
            self.subscribers.remove(subscriber)
            if subscriber.is_cut_off:
                self.cut_off += 1
            subscriber.finish()

    def publish(self, record: Record) -> None:
        """Send a record of the history to the subscribers whose filters match it."""
        # All records of a query have the same id, but each event needs one of its own.
        self._last_id = max(record["id"], self._last_id + 1)
        public = _encode_record(without_answers(record), self._last_id)
        private = b""
        if "answers" in record:
            private = _encode_record(record, self._last_id)
        event = _EncodedEvent(self._last_id, record["type"], record.get("name"), public, private)

        self._backlog.append(event)
        self._backlog_size += event.size
        while self._backlog_size > BACKLOG_LIMIT:
            discarded = self._backlog.popleft()
            self._backlog_size -= discarded.size
            self._last_discarded_id = discarded.id

        for subscriber in list(self.subscribers):
            if subscriber.matches(event.type, event.name):
                subscriber.enqueue([self._data_for(subscriber, event)])

    def replay(self, subscriber: SSESubscriber) -> None:
        """Send the events after a client's ``Last-Event-ID``, or a gap if some were discarded."""
        header = subscriber.request.getHeader(b"last-event-id") or b""
        if not re.fullmatch(rb"\d{1,20}", header):
            return

        seen_id = int(header)
        if self._last_discarded_id <= seen_id <= self._last_id:
            missed = [
                self._data_for(subscriber, event)
                for event in self._backlog
                if event.id > seen_id and subscriber.matches(event.type, event.name)
            ]
            subscriber.enqueue(missed)
        else:
            now = time_of_day(self._clock)
            gap = Gap(min(seen_id / 1000, now), now)
            record = {**record_fields(gap, now), "id": self._last_id}
            subscriber.enqueue([_encode_record(record, self._last_id)])

    def _data_for(self, subscriber: SSESubscriber, event: _EncodedEvent) -> bytes:
        # The token is checked for every event, because a reload can revoke it.
        if event.private and self._access.is_authorized(subscriber.request):
            return event.private
        return event.public

    def _buffer_limit(self) -> int:
        """Return a subscriber's share. Together, they must not make the server pause."""
        for_events = OUTPUT_HIGH_WATER_MARK * 3 // 4
        return min(_MAX_BUFFER_SIZE, for_events // max(1, len(self.subscribers)))
