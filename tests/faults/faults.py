"""Faults: how one direction of one connection goes wrong, and the course that bytes take through it."""

from __future__ import annotations

import enum
import random
from collections import deque
from collections.abc import Callable
from typing import Protocol

import attrs
from twisted.internet.interfaces import IDelayedCall, IReactorTime


class Direction(enum.Enum):
    """A direction."""

    UP = "up"  # from the client to the agent
    DOWN = "down"

    @property
    def other(self) -> Direction:
        return Direction.DOWN if self is Direction.UP else Direction.UP


class Kind(enum.Enum):
    """A way in which a connection goes wrong."""

    CUT = "cut"  # both ends see an orderly end
    RESET = "reset"  # both ends see a reset
    HALF_CLOSE = "half-close"  # the receiver sees an orderly end, and the other way works on
    SILENCE = "silence"  # nothing passes any more
    THROTTLE = "throttle"  # a few bytes at a time
    DELAY = "delay"  # all comes late


#: Seconds between two pieces of a connection that is throttled.
TICK = 0.01


@attrs.frozen
class Fault:
    """
    One fault.

    :ivar after: the number of bytes that pass this way before.
    :ivar amount: ``THROTTLE``: bytes in each `TICK`. ``DELAY``: milliseconds.
    """

    kind: Kind
    direction: Direction
    after: int
    amount: int = 1

    def __str__(self) -> str:
        return f"{self.kind.value} {self.direction.value} after {self.after} ({self.amount})"


def random_fault(rng: random.Random, kind: Kind, most: int) -> Fault:
    """Make a fault that comes within the first *most* bytes of its way."""
    return Fault(kind, rng.choice(list(Direction)), rng.randrange(most), rng.randrange(1, 300))


class End(Protocol):
    """One end of a connection, as a transport has it."""

    def write(self, data: bytes) -> object: ...

    def loseConnection(self) -> object: ...

    def loseWriteConnection(self) -> object: ...

    def abortConnection(self) -> object: ...


class Pipe:
    """
    One direction of one connection.

    :param clock: the time of what is slow.
    :param faults: those of this direction.
    :param receiver: where the bytes go.
    :param end: called when a fault ends the connection; with True for a reset.
    """

    def __init__(
        self, clock: IReactorTime, faults: list[Fault], receiver: End, end: Callable[[bool], None]
    ) -> None:
        self._clock = clock
        self._faults = deque(sorted(faults, key=lambda fault: fault.after))
        self._receiver = receiver
        self._end = end
        self._passed = 0
        self._slowness: Fault | None = None
        self._mute = self._over = False
        self._late: deque[tuple[float, bytes]] = deque()  # an empty one is the end
        self._timer: IDelayedCall | None = None

    @property
    def slow(self) -> bool:
        """Whether a fault has made it slow."""
        return self._slowness is not None

    def start(self) -> None:
        """Let the faults happen that are due before the first byte."""
        self._strike_due()

    def take(self, data: bytes) -> None:
        """Pass bytes on, in the way that the faults let them."""
        while data and not self._over:
            room = self._faults[0].after - self._passed if self._faults else len(data)
            piece, data = data[:room], data[room:]
            self._passed += len(piece)
            self._send(piece)
            self._strike_due()

    def finish(self) -> None:
        """Pass on that the sender has ended, behind what is still under way."""
        if self._over:
            self._receiver.loseConnection()
        else:
            self._hand_over_or_wait(b"")

    def stop(self) -> None:
        """Pass nothing any more, and leave no timer."""
        self._over = True
        self._late.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _strike_due(self) -> None:
        while self._faults and self._faults[0].after <= self._passed and not self._over:
            self.strike(self._faults.popleft())

    def strike(self, fault: Fault) -> None:
        """Let a fault happen now."""
        match fault.kind:
            case Kind.CUT | Kind.RESET:
                self.stop()
                self._end(fault.kind is Kind.RESET)
            case Kind.HALF_CLOSE:
                self.stop()
                # A connection in memory ends as a whole.
                getattr(self._receiver, "loseWriteConnection", self._receiver.loseConnection)()
            case Kind.SILENCE:
                self._mute = True
            case Kind.THROTTLE | Kind.DELAY:
                self._slowness = fault

    def _send(self, data: bytes) -> None:
        if data and not self._mute:
            self._hand_over_or_wait(data)

    def _hand_over_or_wait(self, data: bytes) -> None:
        """Hand bytes over now, or late if a fault has made it slow. No bytes are the end."""
        now, fault = self._clock.seconds(), self._slowness
        if fault is None:
            self._hand_over(data)
        elif fault.kind is Kind.DELAY:
            self._late.append((now + fault.amount / 1000, data))
        else:
            due = max(now, self._late[-1][0] if self._late else now)
            for start in range(0, len(data) or 1, fault.amount):
                due += TICK
                self._late.append((due, data[start : start + fault.amount]))
        self._wake()

    def _wake(self) -> None:
        if self._late and self._timer is None:
            due = max(0.0, self._late[0][0] - self._clock.seconds())
            self._timer = self._clock.callLater(due, self._hand_over_late)

    def _hand_over_late(self) -> None:
        self._timer = None
        now = self._clock.seconds()
        while self._late and self._late[0][0] <= now + 1e-9:
            self._hand_over(self._late.popleft()[1])
        self._wake()

    def _hand_over(self, data: bytes) -> None:
        if data:
            self._receiver.write(data)
        else:
            self.stop()
            self._receiver.loseConnection()
