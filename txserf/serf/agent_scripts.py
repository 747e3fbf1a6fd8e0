"""
End streams of events without crashing an agent that has ``-event-handler`` scripts.

For every event, an agent copies its list of receivers and calls them in turn. Its scripts are one
receiver, and block. If a stream for this event ends in the meantime, the agent still writes to it,
and dies with ``panic: send on closed channel``. This was seen with Serf 0.9.4 and 0.10.1.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredList, TimeoutError, succeed
from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from txserf.connection.exchange import Exchange, RawCall, Reply
from txserf.connection.protocol import CLOSE_TIMEOUT
from txserf.connection.session import Session
from txserf.errors import Closed, SerfError, reason_text
from txserf.log import Logger
from txserf.rpc import commands
from txserf.rpc.filters import EventFilter, parse_filter
from txserf.rpc.model import LogLine
from txserf.waiters import Waiters

_log = Logger(namespace="txserf.serf")

OVERLAP_WARNING = (
    "the agent at {host} has its own -event-handler script for {events}, and Serf can crash "
    "(panic) if a stream of these events ends while the script runs; "
    "move the script to 'txserf run --handler', or follow only other events"
)

# Seconds that the end of a stream waits for scripts.
_MAX_WAIT = 10.0

# Seconds in which a busy agent would have begun with its next event.
_POLL_INTERVAL = 0.03

# Within this many seconds, an agent logs that a script has ended or is slow.
_SLOW_SCRIPT_DELAY = 1.1

# From agent.go and invoke.go in Serf's cmd/serf/command/agent.
_EVENT_RECEIVED = re.compile(r"Received event: ([a-z-]+)(?:: (.*))?", re.DOTALL)
_SCRIPT_ENDED = re.compile(r"Event '[a-z-]+' script output:")
_SCRIPT_IS_SLOW = re.compile(r"Script '.*' slow, execution exceeding", re.DOTALL)


class ScriptGuard:
    """Stops the streams of a `Serf` at the agent, as soon as no script for their events runs."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._scripts: list[EventFilter] = []  # of the current agent
        self._has_warned = False
        self._overlapping: set[Exchange] = set()
        self._stopping: set[Exchange] = set()  # those that wait for `_waiting`
        self._waiting: Deferred[None] = succeed(None)
        self._stopped: Waiters[None] = Waiters()
        self._was_cancelled = False
        self._shutdown_trigger: Any = None
        self._stopped_by_shutdown: set[Exchange] = set()

    def check(self, stream: Exchange) -> None:
        """Ask the agent that has just accepted a stream whether it has scripts for its events."""
        assert stream.connection is not None
        call = RawCall(commands.STATS, {})
        call.result.addCallbacks(self._stats_received, _ignore_lost_agent, callbackArgs=(stream,))
        stream.connection.send([call])

    def _stats_received(self, reply: Reply, stream: Exchange) -> None:
        if stream.done or stream.connection is None or reply.body is None:
            return

        # The keys are TYPE:NAME. The values are command lines, which may contain secrets.
        self._scripts = []
        overlaps = []
        for key in sorted(reply.body.get("event_handlers") or ()):
            event_type, _, name = key.partition(":")
            script = EventFilter(event_type, name or None)
            self._scripts.append(script)
            if any(script.overlaps(wanted) for wanted in _filters([stream])):
                overlaps.append(key.removesuffix(":"))
        if not overlaps:
            return

        self._overlapping.add(stream)
        self._update_shutdown_trigger()
        if not self._has_warned:
            self._has_warned = True
            _log.warn(OVERLAP_WARNING, host=stream.connection.host, events=", ".join(overlaps))

    def forget(self, stream: Exchange) -> None:
        """Note that the agent no longer has this stream."""
        self._overlapping.discard(stream)
        self._update_shutdown_trigger()

    def stop(self, stream: Exchange) -> Deferred[None]:
        """Stop a stream at the agent. If you cancel the Deferred, this still happens."""
        if stream not in self._overlapping:
            return self._send_stop(stream)
        return self._stop_after_scripts([stream])

    def close(self) -> Deferred[None]:
        """End all overlapping streams, so that the connection can be closed."""
        streams = [*self._overlapping, *self._stopped_by_shutdown]
        stopped = self._stop_after_scripts(self._overlapping)
        self._session.fail(streams, Closed("this program closed the connection"))
        return stopped

    def when_safe(self) -> Deferred[None]:
        """Wait until the connection can be dropped. The streams continue in the meantime."""
        return self._wait_for_scripts(self._overlapping)

    def caller_cancelled(self, failure: Failure) -> Failure:
        """
        An errback that lets the next `stop` or `close` end the current wait.

        Otherwise, every enclosing ``with`` block would need a Ctrl-C of its own.
        """
        self._was_cancelled = True
        return failure

    def _stop_after_scripts(self, streams: Iterable[Exchange]) -> Deferred[None]:
        is_waiting = bool(self._stopping)
        self._stopping.update(streams)
        if not self._stopping:
            return succeed(None)

        stopped = self._stopped.wait().addErrback(self.caller_cancelled)
        if not is_waiting:
            self._was_cancelled = False
            self._waiting = self._wait_for_scripts(self._stopping)
            self._waiting.addErrback(Failure.trap, CancelledError)
            self._waiting.addCallback(self._send_stops)
        elif self._was_cancelled:
            self._waiting.cancel()
        return stopped

    def _wait_for_scripts(self, streams: set[Exchange]) -> Deferred[None]:
        """Wait until no script runs for these streams. The set may change in the meantime."""
        if not streams or self._session.open_connection is None:
            return succeed(None)
        waiting = Deferred.fromCoroutine(self._follow_log(streams))
        return waiting.addTimeout(_MAX_WAIT, self._session.clock).addErrback(_log_failed_wait)

    async def _follow_log(self, streams: set[Exchange]) -> None:
        # A connection can have only one monitor, and the program may need that of the shared one.
        clock = self._session.clock
        connection = await self._session.factory.open_another().addTimeout(CLOSE_TIMEOUT, clock)
        try:
            log = _ScriptLog(self._scripts, clock.seconds)
            await connection.call("monitor", {"LogLevel": "DEBUG"}, on_record=log.record_received)
            while True:
                progress = log.progress
                await deferLater(clock, _POLL_INTERVAL)
                # The answer shows that the log is not just silent because one side was busy.
                await connection.call("stop", {"Stop": self._session.next_seq()})
                is_up_to_date = log.progress == progress > 0
                if is_up_to_date and not log.may_run_script(_filters(streams)):
                    return
        finally:
            connection.close()

    def _send_stops(self, _: object) -> None:
        streams, self._stopping = self._stopping, set()
        stopped, self._stopped = self._stopped, Waiters()
        answers = DeferredList([self._send_stop(stream) for stream in streams])
        answers.addCallback(lambda _: stopped.fire(None))

    def _send_stop(self, stream: Exchange) -> Deferred[None]:
        self.forget(stream)
        if stream.connection is None or not stream.connection.is_open:
            return succeed(None)

        assert stream.seq is not None
        stopped = stream.connection.stop(stream.seq)
        stopped.addTimeout(CLOSE_TIMEOUT, self._session.clock)
        return stopped.addCallbacks(lambda _: None, _ignore_lost_agent)

    def _update_shutdown_trigger(self) -> None:
        # Ctrl-C and SIGTERM stop the reactor without ending an `async with` block.
        is_needed = self._overlapping or self._stopping
        if not is_needed and self._shutdown_trigger is None:
            return  # Python may be exiting, and then the reactor can no longer be imported

        reactor = IReactorCore(self._session.clock, None)
        if reactor is None:
            return

        if is_needed and self._shutdown_trigger is None:
            self._shutdown_trigger = reactor.addSystemEventTrigger(
                "before", "shutdown", lambda: Deferred.fromCoroutine(self._before_shutdown())
            )
        elif not is_needed and self._shutdown_trigger is not None:
            reactor.removeSystemEventTrigger(self._shutdown_trigger)
            self._shutdown_trigger = None

    async def _before_shutdown(self) -> None:
        self._shutdown_trigger = None  # it can no longer be removed
        self._was_cancelled = False
        # As without scripts, the readers of these streams notice nothing until `close`.
        self._stopped_by_shutdown |= self._overlapping
        with _on_second_ctrl_c(self._session.clock, lambda: self._waiting.cancel()):
            await self._stop_after_scripts(self._overlapping)


class _ScriptLog:
    """
    What an agent's DEBUG log says about the scripts for its latest event.

    The log shows the start of an event and the end of each script, but not the end of the event.

    :param scripts: the filters of the agent's scripts. Several scripts can share a filter, which
        ``stats`` does not show.
    :ivar progress: grows with every line of the past, and with every line about scripts.
    """

    def __init__(self, scripts: list[EventFilter], now: Callable[[], float]) -> None:
        self.progress = 0
        self._scripts = scripts
        self._now = now
        self._lines = 0

        self._event: tuple[str, str | None] = ("", None)
        self._matching: tuple[EventFilter, ...] = ()
        self._expected = 0  # at least this many scripts run for the event
        self._ended = 0
        self._ended_at = 0.0  # by our clock
        self._ended_at_agent: datetime | None = None
        self._agent_time: datetime | None = None
        # How many scripts have run for earlier events that matched the same filters.
        self._script_counts: dict[tuple[EventFilter, ...], int] = {}

    def record_received(self, record: Mapping[str, Any]) -> None:
        line = LogLine.parse(record["Log"])
        self._agent_time = line.time
        self._lines += 1
        if self._lines <= commands.REPLAYED_LINES:
            self.progress += 1

        if received := _EVENT_RECEIVED.match(line.text):
            self._event_received(received[1].removesuffix("-event"), received[2])
        elif _SCRIPT_IS_SLOW.match(line.text):
            self._expected = max(self._expected, self._ended + 1)
        elif _SCRIPT_ENDED.match(line.text):
            self.progress += 1
            self._ended += 1
            self._ended_at = self._now()
            self._ended_at_agent = line.time

    def _event_received(self, event_type: str, name: str | None) -> None:
        self._script_counts[self._matching] = self._ended
        self._event = (event_type, name)
        self._matching = tuple(script for script in self._scripts if script.matches(*self._event))
        self._expected = max(len(self._matching), self._script_counts.get(self._matching, 0))
        self._ended = 0

    def may_run_script(self, filters: Iterable[EventFilter]) -> bool:
        """Return whether a script may be running for an event that one of *filters* selects."""
        if not self._matching or not any(wanted.matches(*self._event) for wanted in filters):
            return False
        if self._ended < self._expected:
            return True
        if self._matching in self._script_counts:
            return False
        return self._seconds_since_script() < _SLOW_SCRIPT_DELAY  # another one may have begun

    def _seconds_since_script(self) -> float:
        """Return how long ago the last script ended, at least."""
        since_line = self._now() - self._ended_at
        if self._agent_time is None or self._ended_at_agent is None:
            return since_line
        # The line may be an old one. The log contains only whole seconds.
        by_log = self._agent_time - self._ended_at_agent - timedelta(seconds=1)
        return max(since_line, by_log.total_seconds())


def _filters(streams: Iterable[Exchange]) -> Iterator[EventFilter]:
    for stream in streams:
        yield from parse_filter(stream.values["Type"])


@contextmanager
def _on_second_ctrl_c(reactor: Any, function: Callable[[], None]) -> Iterator[None]:
    """Call a function at Ctrl-C instead of the reactor's handler, which only works once."""
    with ExitStack() as stack:
        if signal.getsignal(signal.SIGINT) == getattr(reactor, "sigInt", object()):
            previous = signal.signal(signal.SIGINT, lambda *_: reactor.callFromThread(function))
            stack.callback(signal.signal, signal.SIGINT, previous)
        yield


def _log_failed_wait(failure: Failure) -> None:
    if failure.check(CancelledError):
        failure.raiseException()
    if failure.check(TimeoutError):
        _log.warn("ending a stream, although a script of the agent may still be running")
    else:
        _log.warn("cannot wait for the agent's scripts: {why}", why=reason_text(failure))


def _ignore_lost_agent(failure: Failure) -> None:
    """Ignore that the connection is lost or an answer is late. The stream handles that itself."""
    failure.trap(SerfError, TimeoutError)
