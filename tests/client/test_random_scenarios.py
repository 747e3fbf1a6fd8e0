"""
In any order of events, every Deferred of a `Client` fires once and nothing leaks.

A scenario is a list of steps. Each step names a method of `Scenario`, and a number to pass to it.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable
from typing import Any

from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import (
    DONE,
    NO_MEMBERS,
    Endpoint,
    FakeAgent,
    ReceivedRequest,
    answer,
    body_of,
    reply,
    user_event,
)
from tests.properties import given, settings
from txserf._core.client.client import Client
from txserf._core.client.requests import Response
from txserf._core.rpc.model import KeyReply, to_wire
from txserf.errors import SerfError, StopReceiveData

#: The body of each reply that has one, and the records that follow it.
REPLY_BODIES: dict[str, list[dict[str, Any]]] = {
    "members": [NO_MEMBERS],
    "members-filtered": [NO_MEMBERS],
    "join": [{"Num": 1}],
    "list-keys": [to_wire(KeyReply())],
    "stream": [user_event()],
    "monitor": [{"Log": "a line"}],
    "query": [answer("n1"), DONE],
}

#: For each command that changes something: the argument with the name that identifies the call.
ID_ARGUMENTS = {"event": "Name", "query": "Name", "join": "Existing"}

STEPS = [
    # Agents and the clock. Repeated steps are chosen more often.
    *["accept_and_handshake"] * 3,
    "accept",
    "refuse",
    "connect_and_fail",
    *["reply"] * 3,
    "lose",
    "advance_clock",
    "finish_closing",
    # The program
    "request_one",
    "request_several",
    "auth",
    "watch",
    "callback",
    "resume_callback",
    "fail_callback",
    "cancel",
    "disconnect",
]
STEP_STRATEGY = st.tuples(st.sampled_from(STEPS), st.integers(0, 7))


class CallbackError(Exception):
    """Raised by callbacks."""


class Scenario:
    """
    A client of one host, with callbacks that wait, fail, stop, make requests or close the client.

    :ivar results: for each Deferred that the program got, a list of the results that it fired with.
    :ivar received_changes: the names in all changes that agents have received.
    """

    def __init__(self, reconnect: bool) -> None:
        self.clock = Clock()
        self.host = Endpoint(clock=self.clock)
        self.client = Client(
            [self.host], auto_reconnect=reconnect, reactor=self.clock, heartbeat=math.inf
        )
        self.deferreds: list[Deferred[Any]] = []
        self.results: list[list[object]] = []
        self.received_changes: list[str] = []
        self.blockers: list[Deferred[None]] = []
        self.in_callback = False
        self._closed_agents: list[FakeAgent] = []
        self._names = map(str, itertools.count())

    def play(self, steps: list[tuple[str, int]]) -> None:
        """Do all steps, and disconnect."""
        for step, number in steps:
            getattr(self, step)(number)
        for _ in range(3):  # callbacks may connect again
            self.disconnect(0)
        while self.blockers:  # the client does not cancel the Deferreds of callbacks
            self.resume_callback(0)
        self.disconnect(0)

    # The steps of agents and the clock

    def accept_and_handshake(self, number: int) -> None:
        if self.host.waiting:
            self.host.accept_and_handshake()

    def accept(self, number: int) -> None:
        if self.host.waiting:
            self.host.accept()  # a later `reply` answers its handshake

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
        """Let every agent answer its new requests in one chunk, except for the last *number*."""
        for agent in self._open_agents():
            requests = self._read_requests(agent)
            messages = []
            for request in requests[: len(requests) - number]:
                if request.command in ("stream", "monitor", "query"):
                    messages.append(reply(request.seq))
                for body in REPLY_BODIES.get(request.command, [None]):
                    messages.append(reply(request.seq, body))
            agent.send(*messages)

    def lose(self, number: int) -> None:
        agents = self._open_agents()
        if agents:
            self._lose(agents[number % len(agents)])

    def finish_closing(self, number: int) -> None:
        """End the connections that the client has closed."""
        for agent in self._open_agents():
            if agent.closed_by_client:
                self._lose(agent)

    def advance_clock(self, number: int) -> None:
        self.clock.advance(number * number / 4.0)

    # The steps of the program

    def request_one(self, number: int) -> None:
        self._queue(number)
        self._request(timeout=5.0)

    def request_several(self, number: int) -> None:
        for offset in (0, 3, 6):
            self._queue((number + offset) % 8)
        self._request()

    def auth(self, number: int) -> None:
        self._queue(number)
        self.client.auth(AuthKey="k").handshake()
        self._queue((number + 5) % 8)
        self._request()

    def watch(self, number: int) -> None:
        self._queue(number)
        self.client.stream().add_callback(self._forbid_reentry(self._block))
        self._request(watch=True)

    def callback(self, number: int) -> None:
        """Make a request with the callback that *number* selects, and one that does nothing."""
        self._queue(number)
        callbacks = (
            self._block,
            self._block_in_coroutine,
            self._request_more,
            self._fail,
            self._stop,
            self._close,
        )
        self.client.add_callback(
            self._forbid_reentry(callbacks[number % 6]), self._forbid_reentry(lambda _: None)
        )
        self._request()

    def resume_callback(self, number: int) -> None:
        if self.blockers:
            self.blockers.pop(0).callback(None)

    def fail_callback(self, number: int) -> None:
        if self.blockers:
            self.blockers.pop(0).errback(CallbackError())

    def cancel(self, number: int) -> None:
        if self.deferreds:
            self.deferreds[number % len(self.deferreds)].cancel()

    def disconnect(self, number: int) -> None:
        self.client.disconnect()
        self.finish_closing(0)
        self.clock.advance(0)

    # Helpers

    def _open_agents(self) -> list[FakeAgent]:
        """Return the agents' ends of the connections that have not ended."""
        return [agent for agent in self.host.agents if agent not in self._closed_agents]

    def _lose(self, agent: FakeAgent) -> None:
        self._read_requests(agent)
        self._closed_agents.append(agent)
        agent.lose()

    def _read_requests(self, agent: FakeAgent) -> list[ReceivedRequest]:
        requests = agent.read_requests()
        for request in requests:
            if request.command in ID_ARGUMENTS:
                identifier = body_of(request)[ID_ARGUMENTS[request.command]]
                self.received_changes.append(str(identifier))
        return requests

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
        self.results.append([])
        self.deferreds.append(waiting)
        waiting.addBoth(self.results[-1].append)

    # Callbacks

    def _forbid_reentry(
        self, function: Callable[[Response], object]
    ) -> Callable[[Response], object]:
        def wrapper(response: Response) -> object:
            assert not self.in_callback, "a callback was called inside another one's call"
            self.in_callback = True
            try:
                return function(response)
            finally:
                self.in_callback = False

        return wrapper

    def _block(self, response: Response) -> Deferred[None]:
        self.blockers.append(Deferred())
        return self.blockers[-1]

    async def _block_in_coroutine(self, response: Response) -> None:
        await self._block(response)

    def _request_more(self, response: Response) -> None:
        self.request_several(3)

    def _fail(self, response: Response) -> None:
        raise CallbackError

    def _stop(self, response: Response) -> None:
        raise StopReceiveData

    def _close(self, response: Response) -> None:
        self.client.disconnect()


class RandomScenarioTests(SynchronousTestCase):
    # Shorter scenarios hardly ever get as far as a reply.
    @given(
        steps=st.lists(STEP_STRATEGY, min_size=20, max_size=60),
        reconnect=st.booleans(),
    )
    @settings(max_examples=150)
    def test_each_request_ends_once_and_no_change_is_sent_twice(
        self, steps: list[tuple[str, int]], reconnect: bool
    ) -> None:
        scenario = Scenario(reconnect)
        scenario.play(steps)
        self.flushLoggedErrors(CallbackError)  # raised by callbacks after their request had ended
        for results in scenario.results:
            self.assertEqual(len(results), 1, scenario.results)
            (result,) = results
            if isinstance(result, Failure):
                self.assertIsNotNone(result.check(SerfError, CancelledError, CallbackError), result)

        changes = scenario.received_changes
        self.assertEqual(len(changes), len(set(changes)), "a change was sent twice")
        self.assertEqual(scenario.host.waiting, 0, "a connection attempt is left")
        self.assertEqual(scenario.clock.getDelayedCalls(), [], "timers are left")
