"""The faults of a connection, and the `Pipe` that applies them to one direction."""

import enum
import random
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

import attrs
from twisted.internet.interfaces import IDelayedCall, IReactorTime


class Direction(enum.Enum):
    UP = "up"  # from the client to the agent
    DOWN = "down"

    @property
    def opposite(self) -> Direction:
        if self is Direction.UP:
            return Direction.DOWN
        return Direction.UP


class FaultKind(enum.Enum):
    """A way in which a connection goes wrong."""

    CUT = "cut"  # Both ends see an orderly close.
    RESET = "reset"  # Both ends see a reset.
    HALF_CLOSE = "half-close"  # The receiver sees a close, but the other direction still works.
    SILENCE = "silence"  # All further bytes are dropped.
    THROTTLE = "throttle"  # Only a few bytes pass at a time.
    DELAY = "delay"  # All bytes arrive late.


#: Seconds between two chunks of a throttled connection.
TICK = 0.01


@attrs.frozen
class Fault:
    """
    A fault in one direction of a connection.

    :ivar after: the number of bytes that pass before the fault.
    :ivar amount: ``THROTTLE``: bytes in each `TICK`. ``DELAY``: milliseconds.
    """

    kind: FaultKind
    direction: Direction
    after: int
    amount: int = 1

    def __str__(self) -> str:
        return f"{self.kind.value} {self.direction.value} after {self.after} ({self.amount})"


def random_fault(rng: random.Random, kind: FaultKind, max_offset: int) -> Fault:
    """Return a fault that happens within the first *max_offset* bytes."""
    direction = rng.choice(list(Direction))
    return Fault(kind, direction, after=rng.randrange(max_offset), amount=rng.randrange(1, 300))


class Receiver(Protocol):
    """The methods of a transport that a `Pipe` uses."""

    def write(self, data: bytes) -> object: ...

    def loseConnection(self) -> object: ...


class _Chunk(NamedTuple):
    """Bytes that are delivered later. Empty *data* closes the connection."""

    time: float
    data: bytes


class Pipe:
    """
    One direction of one connection.

    :param faults: the faults of this direction.
    :param disconnect: called when a fault ends the connection, with True for a reset.
    """

    def __init__(
        self,
        clock: IReactorTime,
        faults: list[Fault],
        receiver: Receiver,
        disconnect: Callable[[bool], None],
    ) -> None:
        self._clock = clock
        self._faults = deque(sorted(faults, key=lambda fault: fault.after))
        self._receiver = receiver
        self._disconnect = disconnect
        self._offset = 0
        self._slowdown: Fault | None = None
        self._silent = False
        self._stopped = False
        self._delayed: deque[_Chunk] = deque()
        self._timer: IDelayedCall | None = None

    @property
    def slow(self) -> bool:
        """Whether the pipe is throttled or delayed."""
        return self._slowdown is not None

    def start(self) -> None:
        """Inject the faults that happen before the first byte."""
        self._inject_reached_faults()

    def write(self, data: bytes) -> None:
        """Forward bytes, and inject each fault at its offset."""
        while data and not self._stopped:
            size = len(data)
            if self._faults:
                size = min(size, self._faults[0].after - self._offset)
            self._offset += size
            self._send(data[:size])
            data = data[size:]
            self._inject_reached_faults()

    def finish(self) -> None:
        """Close the receiver after all delayed bytes, because the sender has closed."""
        if self._stopped:
            self._receiver.loseConnection()
        else:
            self._deliver_or_delay(b"")

    def stop(self) -> None:
        """Stop forwarding, and cancel the timer."""
        self._stopped = True
        self._delayed.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _inject_reached_faults(self) -> None:
        while self._faults and self._faults[0].after <= self._offset and not self._stopped:
            self.inject(self._faults.popleft())

    def inject(self, fault: Fault) -> None:
        """Let a fault happen now."""
        match fault.kind:
            case FaultKind.CUT | FaultKind.RESET:
                self.stop()
                self._disconnect(fault.kind is FaultKind.RESET)
            case FaultKind.HALF_CLOSE:
                self.stop()
                if hasattr(self._receiver, "loseWriteConnection"):
                    self._receiver.loseWriteConnection()
                else:
                    # A connection in memory can only be closed as a whole.
                    self._receiver.loseConnection()
            case FaultKind.SILENCE:
                self._silent = True
            case FaultKind.THROTTLE | FaultKind.DELAY:
                self._slowdown = fault

    def _send(self, data: bytes) -> None:
        if data and not self._silent:
            self._deliver_or_delay(data)

    def _deliver_or_delay(self, data: bytes) -> None:
        if self._slowdown is None:
            self._deliver(data)
        elif self._slowdown.kind is FaultKind.DELAY:
            delay = self._slowdown.amount / 1000
            self._delayed.append(_Chunk(self._clock.seconds() + delay, data))
        else:
            self._throttle(data, chunk_size=self._slowdown.amount)
        self._start_timer()

    def _throttle(self, data: bytes, chunk_size: int) -> None:
        time = self._clock.seconds()
        if self._delayed:
            time = max(time, self._delayed[-1].time)
        for start in range(0, max(len(data), 1), chunk_size):
            time += TICK
            self._delayed.append(_Chunk(time, data[start : start + chunk_size]))

    def _start_timer(self) -> None:
        if self._delayed and self._timer is None:
            delay = max(0.0, self._delayed[0].time - self._clock.seconds())
            self._timer = self._clock.callLater(delay, self._deliver_delayed)

    def _deliver_delayed(self) -> None:
        self._timer = None
        now = self._clock.seconds()
        while self._delayed and self._delayed[0].time <= now + 1e-9:
            self._deliver(self._delayed.popleft().data)
        self._start_timer()

    def _deliver(self, data: bytes) -> None:
        if data:
            self._receiver.write(data)
        else:
            self.stop()
            self._receiver.loseConnection()
