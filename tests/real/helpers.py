"""Helpers of the tests on real agents: waiting for responses, and a proxy between a client and its agent."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP4ServerEndpoint
from twisted.internet.interfaces import IStreamServerEndpoint
from twisted.internet.protocol import Factory

from tests.agents import Agent
from tests.faults.faults import Direction
from tests.faults.proxy import FaultInjector, FaultProxy, no_faults
from tests.in_reactor import LIMIT as LIMIT
from tests.in_reactor import UNUSED as UNUSED
from tests.in_reactor import in_reactor as in_reactor
from tests.in_reactor import reactor as reactor
from tests.in_reactor import wait_for as wait_for
from txserf.client.client import Client
from txserf.client.requests import Response
from txserf.rpc import codec


async def fails(result: Awaitable[object], kind: type[BaseException]) -> Any:
    """Return the error that an awaitable fails with. It has to be of class *kind*, not of a subclass."""
    try:
        value = await result
    except Exception as error:
        assert type(error) is kind, repr(error)
        return error
    raise AssertionError(f"it did not fail, its result is {value!r}")


class Watched:
    """An object that a test can wait for to change."""

    def __init__(self) -> None:
        self._waiting: list[tuple[Callable[[], bool], Deferred[None]]] = []

    def until(self, condition: Callable[[], bool]) -> Deferred[None]:
        """Wait until *condition* is true. It is checked now and at each change."""
        met: Deferred[None] = Deferred()
        if condition():
            met.callback(None)
        else:
            self._waiting.append((condition, met))
        return met

    def changed(self) -> None:
        """Fire the Deferreds whose condition is true now."""
        for entry in list(self._waiting):
            if entry[0]():
                self._waiting.remove(entry)
                entry[1].callback(None)


class Seen(Watched):
    """
    A callback that keeps its responses, so that a test can wait for them.

    :ivar responses: the responses, in order.
    """

    def __init__(self) -> None:
        super().__init__()
        self.responses: list[Response] = []

    def __call__(self, response: Response) -> None:
        self.responses.append(response)
        self.changed()

    @property
    def records(self) -> list[Any]:
        """The bodies of the records, without the replies that opened the stream."""
        return [response.body for response in self.responses if response.body is not None]

    @property
    def names(self) -> list[str]:
        """The names of the events and queries."""
        return [record["Name"] for record in self.records]

    async def opened(self, times: int = 1) -> None:
        """Wait until the stream was opened *times* times."""
        await self.until(lambda: len(self.responses) - len(self.records) >= times)


async def round_trip(client: Client) -> None:
    """
    Wait until the agent has run all commands that *client* sent.

    An agent sends the reply that opens a stream a moment before it registers the stream. After
    this round trip no event is missed.
    """
    await client.stop(Stop=UNUSED).request(timeout=LIMIT)


class Proxy(FaultProxy, Watched):
    """A proxy between clients and a real agent."""

    def __init__(self, agent: Agent) -> None:
        Watched.__init__(self)
        host, _, port = agent.rpc.partition(":")
        super().__init__(
            FaultInjector(reactor, no_faults, self), TCP4ClientEndpoint(reactor, host, int(port))
        )

    def reader(self, direction: Direction) -> Callable[[bytes], object]:
        """Return what reads one direction of a new connection."""
        objects = codec.Unpacker()

        def read(data: bytes) -> None:
            self.passed(direction, objects.feed(data))
            self.changed()

        return read

    def passed(self, direction: Direction, objects: Any) -> None:
        """Look at what was passed on."""

    def cut(self) -> None:
        """Close all connections."""
        for relay in list(self.injector.relays):
            relay.end(reset=False)


class Listeners:
    """Starts servers, and closes them."""

    def __init__(self) -> None:
        self._ports: list[Any] = []
        self._factories: list[Factory] = []

    def listen(self, factory: Factory, endpoint: IStreamServerEndpoint | None = None) -> str:
        """Listen with *factory*, by default on a free loopback port. Return the port's ``host:port``."""
        if endpoint is None:
            endpoint = TCP4ServerEndpoint(reactor, 0, interface="127.0.0.1")
        ports: list[Any] = []
        endpoint.listen(factory).addCallback(ports.append)
        self._ports += ports
        self._factories.append(factory)
        return f"127.0.0.1:{getattr(ports[0].getHost(), 'port', 0)}"

    async def close(self) -> None:
        for port in self._ports:
            await port.stopListening()
        for factory in self._factories:
            if isinstance(factory, Proxy):
                factory.cut()
