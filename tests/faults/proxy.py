"""`FaultProxy`, which stands between clients and an agent, over TCP or in memory, and lets faults happen."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any
from typing import Protocol as Interface

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import IAddress, IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure

from tests.faults.faults import Direction, Fault, Kind, Pipe
from txserf.embedded.memory import MemoryEndpoint

#: Chooses the faults of a connection by its number, from 0 on.
Plan = Callable[[int], Sequence[Fault]]


def no_faults(number: int) -> Sequence[Fault]:
    """Have no connection go wrong."""
    return ()


class Reader(Interface):
    """Reads what passes."""

    def reader(self, direction: Direction) -> Callable[[bytes], object]:
        """Return what reads one direction of a new connection."""


class FaultInjector:
    """
    The faults of the connections to come, over all hosts.

    :param plan: chooses them.
    :ivar made: the number of connections so far.
    :ivar relays: those that are open.
    """

    def __init__(self, clock: IReactorTime, plan: Plan, ledger: Reader) -> None:
        self.clock = clock
        self.plan = plan
        self.ledger = ledger
        self.made = 0
        self.relays: list[Relay] = []

    def next(self) -> Sequence[Fault]:
        """Return the faults of a new connection."""
        self.made += 1
        return self.plan(self.made - 1)

    def freeze(self) -> None:
        """Let nothing pass any more on the open connections, as if the agent had stopped in the middle of its work."""
        for relay in self.relays:
            for course in relay._courses.values():
                course.strike(Fault(Kind.SILENCE, Direction.UP, 0))

    def heal(self) -> None:
        """Let the connections to come have no faults. End those that are slow."""
        self.plan = no_faults
        for relay in list(self.relays):
            if relay.slow:
                relay.end(reset=True)


class _Side(Protocol):
    """One of the two connections of a `Relay`; *direction* is the direction of the bytes that come by it."""

    def __init__(self, relay: Relay, direction: Direction) -> None:
        self._relay, self._way = relay, direction

    def connectionMade(self) -> None:
        self._relay.opened(self._way, self.transport)

    def dataReceived(self, data: bytes) -> None:
        self._relay.received(self._way, data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._relay.ended(self._way)


class Relay:
    """One connection, from a client to an agent. The client is not read before the agent has accepted."""

    def __init__(self, injector: FaultInjector, agent: IStreamClientEndpoint) -> None:
        self._plans, self._agent = injector, agent
        self._ends: dict[
            Direction, Any
        ] = {}  # the open transports, by the direction of what they send
        self._courses: dict[Direction, Pipe] = {}
        self._readers = {direction: injector.ledger.reader(direction) for direction in Direction}

    @property
    def slow(self) -> bool:
        return any(course.slow for course in self._courses.values())

    def opened(self, direction: Direction, transport: Any) -> None:
        """Take one of the connections: first that of the client, then that to the agent."""
        if not self._ends:
            self._plans.relays.append(self)
        self._ends[direction] = transport
        if direction is Direction.UP:
            transport.pauseProducing()
            factory = Factory.forProtocol(lambda: _Side(self, Direction.DOWN))
            factory.noisy = False  # what is logged would keep the factory, and all that hangs on it
            self._agent.connect(factory).addErrback(self._refused)
        elif Direction.UP in self._ends:
            self._join()
        else:  # the client was quicker to go
            transport.abortConnection()

    def _refused(self, failure: Failure) -> None:
        failure.trap(error.ConnectError)
        if Direction.UP in self._ends:
            self._ends[Direction.UP].abortConnection()

    def _join(self) -> None:
        faults = self._plans.next()
        for direction in Direction:
            own = [fault for fault in faults if fault.direction is direction]
            self._courses[direction] = Pipe(
                self._plans.clock, own, self._ends[direction.other], self.end
            )
        self._ends[Direction.UP].resumeProducing()
        for course in list(self._courses.values()):
            course.start()

    def received(self, direction: Direction, data: bytes) -> None:
        self._readers[direction](data)
        self._courses[direction].take(data)

    def ended(self, direction: Direction) -> None:
        """The end that sends this way is gone: pass that on, behind what is still under way."""
        del self._ends[direction]
        if self._courses:
            self._courses[direction.other].stop()
            self._courses[direction].finish()
        if not self._ends:
            for course in self._courses.values():
                course.stop()
            self._plans.relays.remove(self)

    def strike(self, fault: Fault) -> None:
        """Let a fault happen now."""
        self._courses[fault.direction].strike(fault)

    def end(self, reset: bool) -> None:
        """End the connection, at both ends."""
        for course in self._courses.values():
            course.stop()
        for end in list(self._ends.values()):
            if reset:
                end.abortConnection()
            else:
                end.loseConnection()


def in_memory(
    clock: IReactorTime, accept: Callable[[], Protocol], name: str
) -> IStreamClientEndpoint:
    """Return an endpoint that connects in memory to what *accept* makes. Logs and errors call it by *name*."""
    return MemoryEndpoint(lambda: clock, IPv4Address("TCP", "127.0.0.1", 7373), accept, name)


class FaultProxy(Factory):
    """Passes connections on to an agent. Listen with it on a port, or use `endpoint`."""

    noisy = False

    def __init__(self, injector: FaultInjector, agent: IStreamClientEndpoint) -> None:
        self.injector = injector
        self.agent = agent

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return _Side(Relay(self.injector, self.agent), Direction.UP)

    def endpoint(self, name: str) -> IStreamClientEndpoint:
        """Return an endpoint that reaches this proxy in memory; logs and errors call it by *name*."""
        return in_memory(self.injector.clock, lambda: self.buildProtocol(None), name)
