"""Programs: what is done with a `Serf` and with a `Client` while connections go wrong."""

from __future__ import annotations

import base64
import functools
import itertools
import math
import random
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

from twisted.internet.defer import Deferred

import txserf
from tests.faults.checker import Mistake, Watched, Witness
from tests.faults.environments import World
from txserf import Gap, QueryEvent

#: Seconds that a call may take, and that a connection has for its greeting; and between two heartbeats.
CALL, CONNECT, HEARTBEAT = 3.0, 0.5, 0.4

#: Seconds until a program has to be connected again, with its stream active: a heartbeat and its answer, then a round of
#: greetings. If the answer to the second request of a `Serf` stream was lost, it is asked for again after twice `CALL`.
BACK = 10.0

#: Seconds that an agent collects answers at most if a query names no timeout.
COLLECT = 2.0

#: What all keys of key commands begin with.
KEY_MARK = base64.b64encode(b"KEY-OF-A-TEST").decode()[:16]

#: Where a stream says that it may have missed something.
GAP = "<gap>"


class Program:
    """
    What a program does with one face of txserf.

    :param name: what all its events begin with.
    :param careful: give each query a timeout, because its end may be lost, or take any time.
    :ivar operations: by name.
    :ivar back: seconds that it may take to be connected again.
    :ivar delivered: the names of the events that its stream delivered, and `GAP`.
    :ivar tried: the names of the events that it sent; *sure*: of those that were sent for sure.
    :ivar followed: the end of its stream.
    """

    operations: dict[str, Callable[[], object]]
    followed: Watched

    def __init__(
        self, world: World, witness: Witness, rng: random.Random, name: str, careful: bool
    ) -> None:
        self.world, self.witness, self.rng, self.careful = world, witness, rng, careful
        self.back: float = BACK
        self.delivered: list[str] = []
        self.sure: list[str] = []
        self.tried: list[str] = []
        self._name = name
        self._numbers = itertools.count()
        self._pending: list[tuple[Deferred[Any], Watched]] = []

    def begin(self) -> None:
        """Connect, and open the stream that is followed all along."""
        raise NotImplementedError

    def active(self) -> Deferred[Any]:
        """Wait until no event is missed by the stream."""
        raise NotImplementedError

    def end(self) -> Deferred[Any]:
        """Close it."""
        raise NotImplementedError

    async def take(self, steps: Sequence[str]) -> None:
        """Begin operations, and watch over them. ``wait N`` is a pause in milliseconds, and ``freeze`` stops the agent."""
        for step in steps:
            if step.startswith("wait "):
                await self.world.wait(int(step[5:]) / 1000)
            elif step == "freeze":
                self.world.injector.freeze()
            else:
                self.witness.call(step, self.operations[step])

    def tag(self) -> str:
        """Return a name that was not given yet."""
        return f"{self._name}-{next(self._numbers)}"

    def key(self) -> str:
        return base64.b64encode(b"KEY-OF-A-TEST" + f"{next(self._numbers):03}".encode()).decode()

    def event_name(self) -> str:
        self.tried.append(self.tag())
        return self.tried[-1]

    def under_way(self, what: str, result: Deferred[Any], within: float, then: Any = None) -> None:
        self._pending.append((result, self.witness.watch(what, result, within, then)))

    def cancel(self) -> None:
        """Cancel one of the last operations, if it still runs."""
        if self._pending:
            result, watched = self.rng.choice(self._pending[-5:])
            watched.cancelled = True
            result.cancel()

    @property
    def query_limit(self) -> float:
        """Seconds until a query without a timeout of its own has ended, or its connection is known to be lost."""
        return CALL + COLLECT + self.back

    def patience(self) -> float:
        """Choose a timeout: mostly a long one."""
        return self.rng.choice((CALL, CALL, CALL, 0.3, 0.05))


class SerfProgram(Program):
    """A program with a `Serf`."""

    def __init__(
        self, world: World, witness: Witness, rng: random.Random, name: str, careful: bool
    ) -> None:
        super().__init__(world, witness, rng, name, careful)
        self.serf = serf = txserf.Serf(
            world.hosts,
            reactor=world.clock,
            timeout=CALL,
            connect_timeout=CONNECT,
            heartbeat=HEARTBEAT,
        )
        serf.factory.maxDelay = 0.2
        self._streams: list[Any] = []
        calls: dict[str, Callable[..., Deferred[Any]]] = {
            "members": serf.members,
            "members by filter": functools.partial(serf.members, name="n[12]", status="alive"),
            "stats": serf.stats,
            "coordinate": functools.partial(serf.coordinate, "n1"),
            "rtt": functools.partial(serf.rtt, "n1", "n1"),
            "ping": serf.ping,
            "set_tags": lambda timeout: serf.set_tags({"t": self.tag()}, timeout=timeout),
            "join": lambda timeout: serf.join([f"{self.tag()}/{world.joinable}"], timeout=timeout),
            "force_leave": lambda timeout: serf.force_leave(self.tag(), timeout=timeout),
            "list_keys": serf.list_keys,
            "install_key": lambda timeout: serf.install_key(self.key(), timeout=timeout),
            "use_key": lambda timeout: serf.use_key(self.key(), timeout=timeout),
            "remove_key": lambda timeout: serf.remove_key(self.key(), timeout=timeout),
        }
        self.operations = {
            what: functools.partial(self._call, what, call) for what, call in calls.items()
        }
        self.operations |= {
            "event": self._event,
            "query": self._query,
            "query for one": lambda: self._query(expect=1),
            "stream": self._stream,
            "monitor": self._monitor,
            "stop": self._stop,
            "cancel": self.cancel,
        }

    def begin(self) -> None:
        self.events = self.serf.stream("user", gaps=True)
        self.followed = self.witness.watch(
            "the stream", Deferred.fromCoroutine(self._follow()), None
        )
        self._queries = self.serf.stream("query").add_callback(self._respond)

    async def _follow(self) -> None:
        await self.events.when_active(
            math.inf
        )  # the iteration alone would end if no agent answers in time
        async for event in self.events:
            self.deliver(event)

    def active(self) -> Deferred[Any]:
        return self.events.when_active()

    def end(self) -> Deferred[Any]:
        return self.serf.close()

    def deliver(self, event: Any) -> None:
        # An agent that says anything sends other events, too.
        self.delivered.append(
            GAP if isinstance(event, Gap) else getattr(event, "name", repr(event))
        )

    def _respond(self, event: Any) -> None:
        if isinstance(event, QueryEvent):
            self.under_way("respond", event.respond(self.tag().encode()), CALL)

    def _call(self, what: str, call: Callable[..., Deferred[Any]]) -> None:
        patience = self.patience()
        self.under_way(what, call(timeout=patience), patience)

    def _event(self) -> None:
        name, patience = self.event_name(), self.patience()
        sent = self.serf.event(
            name, b"x" * self.rng.randrange(50), coalesce=False, timeout=patience
        )
        self.under_way("event", sent, patience, lambda _: self.sure.append(name))

    def _query(self, expect: int | None = None) -> None:
        timeout = 0.3 if self.careful or self.rng.random() < 0.8 else None
        query = self.serf.query(
            self.rng.choice(("ask", self.tag())), expect=expect, timeout=timeout
        )
        within = self.query_limit if timeout is None else CALL + timeout + CALL
        watched = [self.witness.awaited("query", query, within)]
        if self.rng.random() < 0.3:
            watched.append(
                self.witness.consume("the answers of a query", query, lambda answer: None)
            )
        if self.rng.random() < 0.1:
            for each in watched:
                each.cancelled = True
            query.cancel()

    def _stream(self) -> None:
        stream = self.serf.stream(
            self.rng.choice(("*", "user:x,query", "member-join", "no such type"))
        )
        self._streams.append(stream)
        self.witness.consume("another stream", stream, lambda event: None)
        self.witness.watch("when_active", stream.when_active(), None)

    def _monitor(self) -> None:
        stream = self.serf.monitor(self.rng.choice(("DEBUG", "WARN"))).add_callback(self._look)
        self._streams.append(stream)

    def _look(self, line: Any) -> None:
        if self.rng.random() < 0.05:
            raise txserf.StopReceiveData

    def _stop(self) -> None:
        if self._streams:
            self.under_way("stop", self._streams.pop(0).stop(), CALL)


class ClientProgram(Program):
    """A program with a `Client` that stays connected, and one that does not."""

    def __init__(
        self, world: World, witness: Witness, rng: random.Random, name: str, careful: bool
    ) -> None:
        super().__init__(world, witness, rng, name, careful)
        settings: Any = {"reactor": world.clock, "connect_timeout": CONNECT, "heartbeat": HEARTBEAT}
        self._clients = [
            txserf.Client(world.hosts, auto_reconnect=each, **settings) for each in (True, False)
        ]
        self._steady = self._clients[0]
        self._steady.factory.maxDelay = 0.2
        requests: dict[str, Callable[[txserf.Client], txserf.Client]] = {
            "members": lambda c: c.members(),
            "many": lambda c: c.members().stats().get_coordinate(Node="n1").members(Name="n[12]"),
            "mixed": lambda c: c.members().tags(Tags={"t": self.tag()}).stats(),
            "join": lambda c: c.join(Existing=[f"{self.tag()}/{world.joinable}"]),
            "force-leave": lambda c: c.force_leave(Node=self.tag()),
            "keys": lambda c: c.list_keys().install_key(Key=self.key()),
            "collect": lambda c: c.stream().monitor(LogLevel="DEBUG"),
            "bad filter": lambda c: c.members(Name="(").members(),
            "bad arguments": lambda c: c.event(Name=7, Payload=1.5),  # type: ignore[arg-type]  # so it is
            "mistake": lambda c: c.members().add_callback(self._fail),
        }
        self.operations = {
            what: functools.partial(self._request, what, queue) for what, queue in requests.items()
        }
        self.operations |= {
            "event": self._event, "query": self._query, "watch": self._watch, "cancel": self.cancel
        }  # fmt: skip

    def begin(self) -> None:
        watched = self._steady.stream(Type="user").add_callback(self._deliver).watch()
        self.followed = self.witness.watch("the watch", watched.addCallback(self._refused), None)

    def active(self) -> Deferred[Any]:
        # The agent works on it only after it has registered the stream.
        return self._steady.stop(Stop=2**63).request(timeout=self.back)

    def end(self) -> Deferred[Any]:
        for client in self._clients:
            client.disconnect()
        closed = [client.disconnect(wait=True).request() for client in self._clients]
        return closed[0].addCallback(lambda _: closed[1])

    def _deliver(self, response: Any) -> None:
        self.delivered.append(GAP if response.body is None else response.body.get("Name"))

    def _refused(self, responses: txserf.Responses) -> None:
        for response in responses:
            if response.error:
                raise txserf.RpcError(response.error, command="stream")

    def _client(self) -> txserf.Client:
        return self.rng.choice((self._steady, self._steady, self._clients[1]))

    def _fail(self, response: Any) -> None:
        raise Mistake

    def _request(self, what: str, queue: Callable[[txserf.Client], txserf.Client]) -> None:
        patience = self.patience()
        self.under_way(what, queue(self._client()).request(timeout=patience), patience)

    def _event(self) -> None:
        name, patience = self.event_name(), self.patience()

        def sent(responses: Any) -> None:
            if responses.is_success:
                self.sure.append(name)

        client = self._client().event(
            Name=name, Payload=b"x" * self.rng.randrange(50), Coalesce=False
        )
        self.under_way("event", client.request(timeout=patience), patience, sent)

    def _query(self) -> None:
        name = self.rng.choice(("ask", self.tag()))
        client = self._client().query(Name=name, Timeout=timedelta(seconds=0.3))
        timeout = 1.0 if self.careful or self.rng.random() < 0.5 else None
        self.under_way("query", client.request(timeout=timeout), timeout or self.query_limit)

    def _watch(self) -> None:
        """Watch until the second thing comes."""
        seen: list[object] = []

        def look(response: Any) -> None:
            seen.append(response)
            if len(seen) > 1:
                raise txserf.StopReceiveData

        client = self._client().stream(Type="user,query").add_callback(look)
        self.witness.watch("a watch", client.watch(), None)


PROGRAMS: dict[str, type[Program]] = {"serf": SerfProgram, "client": ClientProgram}
