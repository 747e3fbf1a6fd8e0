"""A request and its answers."""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from txserf import constant
from txserf._core.connection.hosts import Host
from txserf._core.connection.timeouts import HostTimer
from txserf._core.rpc import codec
from txserf._core.rpc.commands import Command
from txserf._support.callbacks import Callback, CallbackChain
from txserf._support.log import Logger
from txserf.errors import Closed, ProtocolError, RpcError, SerfError, StopReceiveData

_log = Logger(namespace="txserf.connection")


class Connection(typing.Protocol):
    """The part of a `Multiplexer` that exchanges use. Importing it here would be a cycle."""

    host: str
    is_open: bool
    calls: dict[int, Exchange]

    @property
    def gap_start(self) -> float: ...

    def send(self, exchanges: Sequence[Exchange]) -> None: ...

    def ping(self) -> Deferred[Reply]: ...

    def stop(self, seq: int) -> Deferred[Reply]: ...

    def drop(self, exchange: Exchange) -> None: ...


class Exchange:
    """
    A request and its answers. It can move to another connection after a loss.

    The multiplexer calls its methods with the answers, and the session after a loss or a timeout.

    :param command: the command, from `txserf._core.rpc.commands`.
    :param values: the arguments, already checked.
    :ivar needs_dedicated_connection: whether it could block or end the shared connection.
    :ivar seq: the Seq, which is assigned before the request is sent. A retry keeps it.
    :ivar connection: the multiplexer that has sent the request; None while it waits for one.
    :ivar done: whether nobody waits for an answer any more. Late answers are ignored.
    :ivar opened: whether an agent has accepted this stream, on this connection or an earlier one.
    :ivar at_last_record: whether the last record of a query has arrived.
    :ivar invalid_reply: whether the answer broke the rules of the protocol. The request is not
        retried then, because the answer would be the same.
    :ivar decodes_bodies: whether it receives bytes and decodes them itself, instead of dicts.
    :ivar compute_values: for a change of tags that depends on the node's tags: receives these when
        it is its turn, and returns the arguments.
    :ivar pinned_host: the only host that may receive it; None if it may follow a failover.
    """

    decodes_bodies = False
    compute_values: Callable[[Mapping[str, str]], Mapping[str, Any]] | None = None
    pinned_host: Host | None = None
    deadline: float  # set by `Deadlines.add`

    def __init__(self, command: Command, values: Mapping[str, Any]) -> None:
        self.command = command
        self.values = values
        self.seq: int | None = None
        self.connection: Connection | None = None
        self.done = False
        self.opened = False
        self.at_last_record = False
        self.invalid_reply = False
        self.packed_body: bytes = command.body(values)
        self.needs_dedicated_connection: bool = command.needs_dedicated_connection(values)

    def placeholder(self) -> Exchange:
        """Return an exchange that ignores the late reply, so that this one can be freed."""
        placeholder = Exchange(self.command, self.values)
        placeholder.seq = self.seq
        placeholder.done = placeholder.decodes_bodies = True
        return placeholder

    def reply_received(self, error: str, body: Any) -> None:
        """Receive the reply. *error* is empty if there was none, and *body* may be None."""
        raise NotImplementedError

    def records_received(self, *bodies: Any) -> None:
        """Receive records of a stream that arrived together, in order."""

    def stopped(self) -> None:
        """Handle the end of this stream at the agent. No more records follow."""

    def interrupted(self, gap_start: float) -> None:
        """
        Handle the loss of this stream's connection. The stream is opened again.

        :param gap_start: the time from which records may be missing, by the reactor's clock.
        """

    def refused(self, error: RpcError) -> None:
        """Fail, because the agent always closes the connection instead of answering."""
        self.lost(error)

    def lost(self, reason: SerfError) -> None:
        """Fail with *reason*, a copy that only this exchange uses."""

    def expired(self) -> None:
        """Handle the end of the timeout."""


class Reply(NamedTuple):
    """
    The result of most commands of `SerfProtocol`, a named tuple.

    :ivar seq: the :term:`Seq` of the request. ``stop`` takes it to end a stream.
    :ivar body: a dict with Serf's own names, or None if the reply has no body.
    """

    seq: int
    body: Any  # with ``| None``, type checkers would refuse ``reply.body["Members"]``

    def __repr__(self) -> str:
        body = self.body
        if body is not None and body.get("Keys"):  # the gossip keys of ``list-keys``
            body = {**body, "Keys": "***"}
        return f"Reply(seq={self.seq}, body={body!r})"


class RawCall(Exchange):
    """
    An exchange that returns the body of its reply unchanged, for `SerfProtocol.call`.

    :param callbacks: the chain of functions for every record, a dict.
    :param on_cancel: called with this exchange if its Deferred is cancelled, or if a callback
        raises `StopReceiveData`.
    :ivar result: a Deferred of the `Reply`. It fails with `RpcError` if the agent refuses.
    """

    _records: CallbackChain[Mapping[str, Any]] | None = None
    _was_closed = False

    def __init__(
        self,
        command: Command,
        values: Mapping[str, Any],
        callbacks: Sequence[Callback[Mapping[str, Any]]] = (),
        on_cancel: Callable[[RawCall], None] = lambda _: None,
    ) -> None:
        super().__init__(command, values)
        self.result: Deferred[Reply] = Deferred(lambda _: self._cancel())
        self._on_cancel = on_cancel
        if callbacks:
            # The records of a query need no limit, because the size of the cluster limits them.
            limit = constant.STREAM_BUFFER if command.subscribes else None
            self._records = CallbackChain(
                callbacks, self._callback_failed, self._callbacks_done, limit, self._log_overflow
            )

    def add_timeout(
        self, seconds: float, clock: IReactorTime, make_error: Callable[[], SerfError]
    ) -> None:
        """Fail with the result of *make_error* if the agent needs more than *seconds*."""
        self.result.addTimeout(seconds, clock, lambda *_: Failure(make_error()))

    def reply_received(self, error: str, body: Mapping[str, Any] | None) -> None:
        assert self.seq is not None
        if error:
            self.result.errback(self._refusal(error, body))
        else:
            self.result.callback(Reply(self.seq, body))

    def _refusal(self, error: str, body: Mapping[str, Any] | None) -> SerfError:
        message = self.command.redact_message(error, self.values)
        try:
            return self.command.make_error(message, None if body is None else codec.pack(body))
        except ProtocolError as decode_error:
            return ProtocolError(f"{self.command.name}: {decode_error}")

    def records_received(self, *bodies: Mapping[str, Any]) -> None:
        if self._records is not None:
            self._records.put(*bodies)

    def _callbacks_done(self) -> None:
        """Handle the moment when no record is left for the callbacks."""

    def _callback_failed(self, failure: Failure) -> None:
        if failure.check(StopReceiveData):
            self._cancel()
        elif self._was_closed and failure.check(Closed):
            return  # the callback has waited for a call, which our own ``close`` has failed
        else:
            message = "on_record() failed for a record of {command}({subject!r})"
            subject = self.values.get("Type") or self.values.get("Name") or ""
            _log.failure(message, failure, command=self.command.name, subject=subject)

    def _log_overflow(self) -> None:
        message = "records of {command} are being discarded, because on_record() is too slow"
        _log.warn(message, command=self.command.name)

    def _cancel(self) -> None:
        self.stopped()
        self._on_cancel(self)

    def stopped(self) -> None:
        if self._records is not None:
            self._records.close()

    def before_close(self) -> None:
        """Discard the waiting records, because the program is closing the connection."""
        self._was_closed = True
        self.stopped()

    def after_close(self, reason: Closed) -> None:
        """Handle the end of ``close()``. A call that waits for the agent fails later, in `lost`."""

    def lost(self, reason: SerfError) -> None:
        if not self.result.called:
            self.result.errback(reason)


class RawQuery(RawCall):
    """
    A query, whose Deferred fires only when its callbacks have received the last record.

    Suppose that the agent has sent an answer and ``done``, and a callback is still busy with the
    answer. A loss or a timeout then changes nothing, because all records are here. But ``close()``
    discards ``done``, so the query fails.
    """

    _done_was_delivered = False  # to the last callback, which may still be busy with it

    def __init__(
        self,
        command: Command,
        values: Mapping[str, Any],
        callbacks: Sequence[Callback[Mapping[str, Any]]],
        on_cancel: Callable[[RawCall], None],
    ) -> None:
        # Our own step precedes the last callback, because that callback may call ``close()``.
        *earlier, last = callbacks
        super().__init__(command, values, [*earlier, self._before_last_callback, last], on_cancel)

    def add_timeout(
        self, seconds: float, clock: IReactorTime, make_error: Callable[[], SerfError]
    ) -> None:
        """Limit only the wait for the agent, and not the time that the callbacks take."""

        def expire() -> None:
            if not self.at_last_record:
                self._cancel()
                self.lost(make_error())

        def cancel_timer(result: Reply | Failure) -> Reply | Failure:
            timer.cancel()
            return result

        timer = HostTimer()
        timer.start(clock, seconds, expire)
        self.result.addBoth(cancel_timer)

    def reply_received(self, error: str, body: Mapping[str, Any] | None) -> None:
        if error:  # otherwise, the query has only begun
            super().reply_received(error, body)

    def _before_last_callback(self, record: Mapping[str, Any]) -> None:
        self._done_was_delivered = record.get("Type") == self.command.end_marker

    def _callbacks_done(self) -> None:
        was_stopped = self.done  # by `StopReceiveData`
        if was_stopped or (self.at_last_record and not self._was_closed):
            self._succeed()

    def after_close(self, reason: Closed) -> None:
        """Fire now if the agent has ended the query, because a busy callback may never return."""
        if self._done_was_delivered:
            self._succeed()
        elif self.at_last_record:
            self.lost(reason)

    def _succeed(self) -> None:
        if not self.result.called:
            assert self.seq is not None
            self.result.callback(Reply(self.seq, None))
