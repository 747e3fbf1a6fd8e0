"""
The defaults of time limits, how to recognize a timeout, and the timer that waits for a host.

``connect_timeout`` and ``heartbeat`` are passed on as None if the program has left them out, so
that the constants are read only when they are used.
"""

from collections.abc import Callable, Mapping
from typing import Any

from twisted.internet import error as network
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import Clock

from txserf import constant
from txserf._core.rpc.commands import JOIN, Command
from txserf._support.checks import check_seconds, check_time_limit
from txserf.errors import ConnectionLost

# See `HostTimer`. The handshakes of TLS 1.2 and Serf need more than six turns of a busy reactor.
_STEPS = 10


def check_timeouts(connect_timeout: float | None, heartbeat: float | None) -> None:
    """Raise `InvalidRequest` if one of the arguments is not valid."""
    if connect_timeout is not None:
        check_seconds(connect_timeout, "connect_timeout")
    if heartbeat is not None:
        check_time_limit(heartbeat, "heartbeat")


def connect_timeout_or_default(seconds: float | None) -> float:
    """Return the argument if it was passed, else the constant."""
    return constant.CONNECT_TIMEOUT if seconds is None else seconds


def heartbeat_or_default(seconds: float | None, *, can_fail_over: bool) -> float:
    """
    Return the argument if it was passed, else the constant, shortened for several hosts.

    With a single host, there is nowhere to go, and closing a connection early only loses events.
    """
    if seconds is not None:
        return seconds
    return constant.HEARTBEAT / 10 if can_fail_over else constant.HEARTBEAT


def default_timeout(command: Command, values: Mapping[str, Any]) -> float:
    """Return the seconds for a command with these arguments, if the program has set no limit."""
    if command is JOIN:  # the agent waits ten seconds for every silent address, one after another
        return constant.SERF_TIMEOUT * (1 + len(values["Existing"]))
    return constant.SERF_TIMEOUT


def mark_as_timeout(reason: ConnectionLost) -> ConnectionLost:
    """Return *reason*, marked for `is_timeout`. Programs still see an ordinary `ConnectionLost`."""
    reason.__cause__ = network.TimeoutError()
    return reason


def is_timeout(reason: BaseException) -> bool:
    """Return whether the connection or the handshake has run out of time."""
    return isinstance(reason.__cause__ or reason, network.TimeoutError)


class HostTimer:
    """
    Limits the wait for a host.

    A reactor that is blocked or not running yet cannot hear the host. So the time passes in steps,
    and a block of any length uses up only one of them.
    """

    _call: IDelayedCall | None = None

    def start(self, clock: IReactorTime, seconds: float, on_timeout: Callable[[], None]) -> None:
        """Call *on_timeout* after the host has had *seconds*. This cancels an earlier start."""
        if isinstance(clock, Clock):  # it is never blocked, so a jump is time that has passed
            delays = [seconds]
        else:
            delays = [seconds / _STEPS] * _STEPS + [0]  # the last turn reads what has arrived

        self.cancel()
        self._wait(clock, delays, on_timeout)

    def _wait(
        self, clock: IReactorTime, delays: list[float], on_timeout: Callable[[], None]
    ) -> None:
        if delays:
            self._call = clock.callLater(delays[0], self._wait, clock, delays[1:], on_timeout)
        else:
            on_timeout()

    @property
    def is_running(self) -> bool:
        """Whether the timer was started, and has neither run out nor been cancelled."""
        return self._call is not None and self._call.active()

    def cancel(self) -> None:
        """Stop the timer, if it is running."""
        if self._call is not None and self._call.active():
            self._call.cancel()


async def wait_for_host[T](answer: Deferred[T], clock: IReactorTime, seconds: float) -> T:
    """Wait for *answer*, and cancel it after *seconds* of a `HostTimer`."""
    timer = HostTimer()
    timer.start(clock, seconds, answer.cancel)
    try:
        return await answer
    finally:
        timer.cancel()
