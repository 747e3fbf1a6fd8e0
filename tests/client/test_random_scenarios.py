"""
Random stories of a client: each Deferred fires once and nothing is left, whatever programs, agents and the clock do.

A story is a list of steps, each the name of a method of `Story` and the number to call it with.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import (
    DONE,
    NO_MEMBERS,
    Agent,
    Endpoint,
    ReceivedRequest,
    answer,
    body_of,
    reply,
    user_event,
)
from txserf.client.client import Client
from txserf.client.requests import Response
from txserf.errors import SerfError, StopReceiveData
from txserf.rpc.model import KeyReply

#: The body of each reply that has one, and the records that follow it.
ANSWERS: dict[str, list[dict[str, Any]]] = {
    "members": [NO_MEMBERS],
    "members-filtered": [NO_MEMBERS],
    "join": [{"Num": 1}],
    "list-keys": [KeyReply().to_wire()],
    "stream": [user_event()],
    "monitor": [{"Log": "a line"}],
    "query": [answer("n1"), DONE],
}

#: For each command that changes something: the argument with the name that identifies the call.
NAMED = {"event": "Name", "query": "Name", "join": "Existing"}

STEPS = (
    (
        "dial dial dial accept refuse connect_and_fail reply reply reply lose wait close "  # agents and the clock
        "one several auth watch callback open_gate shut_gate cancel disconnect"  # the program
    ).split()
)


class Mistake(Exception):
    """Raised by callbacks."""


class Story:
    """
    A client of one host, with callbacks that wait, fail, stop, make requests or close the client.

    :ivar ends: for each Deferred that the program got, a list of the results that it fired with.
    :ivar changed: the names in all changes that agents have received.
    """

    def __init__(self, reconnect: bool) -> None:
        self.clock, self.host = Clock(), Endpoint()
        self.client = Client(
            [self.host], auto_reconnect=reconnect, reactor=self.clock, heartbeat=None
        )
        self.waiting: list[Deferred[Any]] = []
        self.ends: list[list[object]] = []
        self.changed: list[str] = []
        self.gates: list[Deferred[None]] = []
        self.at_work = False
        self._gone: list[Agent] = []
        self._names = map(str, itertools.count())

    def tell(self, story: list[tuple[str, int]]) -> None:
        """Do all steps, and disconnect."""
        for step, number in story:
            getattr(self, step)(number)
        for _ in range(3):  # callbacks may connect again
            self.disconnect(0)
        while self.gates:  # the client does not cancel the Deferreds of callbacks
            self.open_gate(0)
        self.disconnect(0)

    # The steps of agents and the clock

    def dial(self, number: int) -> None:
        if self.host.waiting:
            self.host.accept_and_handshake()

    def accept(self, number: int) -> None:
        if self.host.waiting:
            self.host.accept()  # a later `reply` answers its greeting

    def refuse(self, number: int) -> None:
        if self.host.waiting:
            self.host.refuse()

    def connect_and_fail(self, number: int) -> None:
        """Let an endpoint connect and then fail, for odd numbers after the handshake."""
        if self.host.waiting:
            agent = self.host.accept_without_callback()
            if number % 2:
                agent.answer_handshake()
            self.host.refuse()

    def reply(self, number: int) -> None:
        """Let each agent answer its new requests in one piece. The last *number* of them never get an answer."""
        for agent in self._agents():
            asked = self._read(agent)
            data: list[bytes] = []
            for one in asked[: len(asked) - number]:
                first = [None] if one.command in ("stream", "monitor", "query") else []
                data += [
                    reply(one.seq, body) for body in [*first, *ANSWERS.get(one.command, [None])]
                ]
            agent.send(*data)

    def lose(self, number: int) -> None:
        agents = self._agents()
        if agents:
            self._lose(agents[number % len(agents)])

    def close(self, number: int) -> None:
        """End the connections that the client has closed."""
        for agent in self._agents():
            if agent.closed_by_client:
                self._lose(agent)

    def wait(self, number: int) -> None:
        self.clock.advance(number * number / 4.0)

    # The steps of the program

    def one(self, number: int) -> None:
        self._queue(number)
        self._request(timeout=5.0)

    def several(self, number: int) -> None:
        for each in (number, number + 3, number + 6):
            self._queue(each % 8)
        self._request()

    def auth(self, number: int) -> None:
        self._queue(number)
        self.client.auth(AuthKey="k").handshake()
        self._queue((number + 5) % 8)
        self._request()

    def watch(self, number: int) -> None:
        self._queue(number)
        self.client.stream().add_callback(self._guarded(self._gate))
        self._request(watch=True)

    def callback(self, number: int) -> None:
        """Make a request with two callbacks: one with the behaviour that *number* selects, and one that does nothing."""
        self._queue(number)
        behaviours = (
            self._gate,
            self._wait_for_gate,
            self._ask,
            self._fail,
            self._stop,
            self._close,
        )
        self.client.add_callback(
            self._guarded(behaviours[number % 6]), self._guarded(lambda _: None)
        )
        self._request()

    def open_gate(self, number: int) -> None:
        if self.gates:
            self.gates.pop(0).callback(None)

    def shut_gate(self, number: int) -> None:
        if self.gates:
            self.gates.pop(0).errback(Mistake())

    def cancel(self, number: int) -> None:
        if self.waiting:
            self.waiting[number % len(self.waiting)].cancel()

    def disconnect(self, number: int) -> None:
        self.client.disconnect()
        self.close(0)
        self.clock.advance(0)

    # How it works

    def _agents(self) -> list[Agent]:
        """Return the agents' ends of the connections that have not ended."""
        return [agent for agent in self.host.agents if agent not in self._gone]

    def _lose(self, agent: Agent) -> None:
        self._read(agent)
        self._gone.append(agent)
        agent.lose()

    def _read(self, agent: Agent) -> list[ReceivedRequest]:
        asked = agent.read_requests()
        self.changed += [
            str(body_of(one)[NAMED[one.command]]) for one in asked if one.command in NAMED
        ]
        return asked

    def _queue(self, number: int) -> None:
        queue: list[Callable[[], Client]] = [
            self.client.members,
            self.client.stream,
            self.client.list_keys,
            lambda: self.client.event(Name=next(self._names)),
            lambda: self.client.query(Name=next(self._names)),
            lambda: self.client.members(Name="(a|b)"),
            lambda: self.client.join(Existing=[next(self._names)]),
            lambda: self.client.monitor(LogLevel="INFO"),
        ]
        queue[number]()

    def _request(self, **options: Any) -> None:
        waiting = self.client.request(**options)
        self.ends.append([])
        self.waiting.append(waiting)
        waiting.addBoth(self.ends[-1].append)

    # Behaviours of callbacks

    def _guarded(self, function: Callable[[Response], object]) -> Callable[[Response], object]:
        def called(response: Response) -> object:
            assert not self.at_work, "a callback was called inside another one's call"
            self.at_work = True
            try:
                return function(response)
            finally:
                self.at_work = False

        return called

    def _gate(self, response: Response) -> Deferred[None]:
        self.gates.append(Deferred())
        return self.gates[-1]

    async def _wait_for_gate(self, response: Response) -> None:
        await self._gate(response)

    def _ask(self, response: Response) -> None:
        self.several(3)

    def _fail(self, response: Response) -> None:
        raise Mistake

    def _stop(self, response: Response) -> None:
        raise StopReceiveData

    def _close(self, response: Response) -> None:
        self.client.disconnect()


class StoryTests(SynchronousTestCase):
    # Shorter stories hardly ever get as far as a reply.
    @given(
        story=st.lists(
            st.tuples(st.sampled_from(STEPS), st.integers(0, 7)), min_size=20, max_size=60
        ),
        reconnect=st.booleans(),
    )
    @settings(deadline=None, max_examples=300)
    def test_each_request_ends_once_and_no_change_is_sent_twice(
        self, story: list[tuple[str, int]], reconnect: bool
    ) -> None:
        happened = Story(reconnect)
        happened.tell(story)
        self.flushLoggedErrors(Mistake)  # raised by callbacks after their request had ended
        for end in happened.ends:
            self.assertEqual(len(end), 1, happened.ends)
            if isinstance(end[0], Failure):
                self.assertIsNotNone(end[0].check(SerfError, CancelledError, Mistake), end[0])
        self.assertEqual(
            len(happened.changed), len(set(happened.changed)), "a change was sent twice"
        )
        self.assertEqual(happened.host.waiting, 0, "a connection attempt is left")
        self.assertEqual(happened.clock.getDelayedCalls(), [], "timers are left")
