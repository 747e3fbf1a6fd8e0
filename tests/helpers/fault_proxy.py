"""A proxy between clients and an agent that injects faults, over TCP or in memory."""

import itertools
from collections.abc import Callable, Sequence
from typing import Any
from typing import Protocol as Interface

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import IAddress, IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure

from tests.helpers.faults import Direction, Fault, FaultKind, Pipe
from txserf.embedded._memory import MemoryEndpoint

#: Returns the faults of a connection by its number. The first connection has the number 0.
FaultPlan = Callable[[int], Sequence[Fault]]


def no_faults(number: int) -> Sequence[Fault]:
    return ()


class TrafficRecorder(Interface):
    """An observer of the bytes that reach the proxy."""

    def reader(self, direction: Direction) -> Callable[[bytes], object]:
        """Return the function that reads one direction of a new connection."""


class FaultInjector:
    """
    Decides which connections get which faults, over all hosts.

    :ivar relays: the open connections.
    """

    def __init__(self, clock: IReactorTime, plan: FaultPlan, recorder: TrafficRecorder) -> None:
        self.clock = clock
        self.plan = plan
        self.recorder = recorder
        self.relays: list[Relay] = []
        self._connection_numbers = itertools.count()

    def next_faults(self) -> Sequence[Fault]:
        """Return the faults of a new connection."""
        return self.plan(next(self._connection_numbers))

    def freeze(self) -> None:
        """Silence all open connections, as if the agent had hung."""
        for relay in self.relays:
            relay.silence()

    def heal(self) -> None:
        """Inject no faults into new connections, and reset the slow ones."""
        self.plan = no_faults
        for relay in list(self.relays):
            if relay.slow:
                relay.end(reset=True)


class _RelayProtocol(Protocol):
    """One of the two connections of a `Relay`. It receives the bytes of one direction."""

    def __init__(self, relay: Relay, direction: Direction) -> None:
        self._relay = relay
        self._direction = direction

    def connectionMade(self) -> None:
        self._relay.connection_made(self._direction, self.transport)

    def dataReceived(self, data: bytes) -> None:
        self._relay.data_received(self._direction, data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._relay.connection_lost(self._direction)


class Relay:
    """A connection from a client to an agent. It reads nothing until the agent has accepted."""

    def __init__(self, injector: FaultInjector, agent: IStreamClientEndpoint) -> None:
        self._injector = injector
        self._agent = agent
        # The open transports, by the direction of the bytes that they receive.
        self._transports: dict[Direction, Any] = {}
        self._pipes: dict[Direction, Pipe] = {}
        self._readers = {direction: injector.recorder.reader(direction) for direction in Direction}

    @property
    def has_started(self) -> bool:
        """Whether the agent has accepted the connection."""
        return bool(self._pipes)

    @property
    def slow(self) -> bool:
        return any(pipe.slow for pipe in self._pipes.values())

    def connection_made(self, direction: Direction, transport: Any) -> None:
        """Register a transport: first the client's, then the agent's."""
        if not self._transports:
            self._injector.relays.append(self)
        self._transports[direction] = transport
        if direction is Direction.UP:
            transport.pauseProducing()
            factory = Factory.forProtocol(lambda: _RelayProtocol(self, Direction.DOWN))
            factory.noisy = False  # Log events would keep the factory and this relay in memory.
            self._agent.connect(factory).addErrback(self._refused)
        elif Direction.UP in self._transports:
            self._start_pipes()
        else:
            # The client has already disconnected.
            transport.abortConnection()

    def _refused(self, failure: Failure) -> None:
        failure.trap(error.ConnectError)
        if Direction.UP in self._transports:
            self._transports[Direction.UP].abortConnection()

    def _start_pipes(self) -> None:
        faults = self._injector.next_faults()
        for direction in Direction:
            pipe_faults = [fault for fault in faults if fault.direction is direction]
            receiver = self._transports[direction.opposite]
            self._pipes[direction] = Pipe(self._injector.clock, pipe_faults, receiver, self.end)
        self._transports[Direction.UP].resumeProducing()
        for pipe in list(self._pipes.values()):
            pipe.start()

    def data_received(self, direction: Direction, data: bytes) -> None:
        self._readers[direction](data)
        self._pipes[direction].write(data)

    def connection_lost(self, direction: Direction) -> None:
        """Close the other transport too, after the bytes that are still delayed."""
        del self._transports[direction]
        if self._pipes:
            self._pipes[direction.opposite].stop()
            self._pipes[direction].finish()
        if not self._transports:
            for pipe in self._pipes.values():
                pipe.stop()
            self._injector.relays.remove(self)

    def silence(self) -> None:
        for direction, pipe in self._pipes.items():
            pipe.inject(Fault(FaultKind.SILENCE, direction, after=0))

    def end(self, reset: bool) -> None:
        """Close both transports."""
        for pipe in self._pipes.values():
            pipe.stop()
        for transport in list(self._transports.values()):
            if reset:
                transport.abortConnection()
            else:
                transport.loseConnection()


def memory_endpoint(
    clock: IReactorTime, accept: Callable[[], Protocol], name: str
) -> IStreamClientEndpoint:
    """Return an endpoint that connects in memory to the protocols that *accept* returns."""
    return MemoryEndpoint(lambda: clock, IPv4Address("TCP", "127.0.0.1", 7373), accept, name)


class FaultProxy(Factory):
    """Forwards connections to an agent. Let it listen on a port, or use `endpoint`."""

    noisy = False

    def __init__(self, injector: FaultInjector, agent: IStreamClientEndpoint) -> None:
        self.injector = injector
        self.agent = agent

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return _RelayProtocol(Relay(self.injector, self.agent), Direction.UP)

    def endpoint(self, name: str) -> IStreamClientEndpoint:
        """Return an endpoint that reaches this proxy in memory. Its *name* appears in logs."""
        return memory_endpoint(self.injector.clock, lambda: self.buildProtocol(None), name)
