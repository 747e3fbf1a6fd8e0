"""Every command, against agents that never carry it out: none opens connections in a loop."""

import gc
import itertools
import weakref
from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.command_arguments import ARGUMENTS, MORE_ARGUMENTS
from tests.helpers.fakes import Endpoint, FakeAgent
from tests.helpers.loop_cases import case
from txserf._core.rpc import commands
from txserf._core.rpc.commands import Command
from txserf._core.serf.call import Call
from txserf._core.session.session import Session
from txserf.errors import AuthenticationError, SerfError


def serve(agent: FakeAgent, fault: str) -> bool:
    """Answer the requests of a connection, and return whether it stays open."""
    if fault == "closes first":
        return False
    for request in agent.read_requests():
        if request.command == "handshake":
            agent.reply(request.seq)
        elif fault.startswith("closes"):
            return False
        elif request.command == "auth":
            agent.reply(request.seq, error="Invalid authentication token")
        else:
            agent.reply(request.seq, error=commands.AUTHENTICATION_REQUIRED)
    return not agent.closed_by_client and fault != "closes after handshake"


def run(clock: Clock, endpoint: Endpoint, fault: str, seconds: int) -> None:
    """Let an agent with this fault answer, twenty times a second."""
    for _ in range(20 * seconds):
        while endpoint.waiting:
            endpoint.accept()
        for agent in list(endpoint.agents):
            if not serve(agent, fault):
                endpoint.agents.remove(agent)
                agent.lose()
        clock.advance(0.05)


def submit(session: Session, command: Command, outcomes: list[Any]) -> weakref.ref[Any]:
    call = Call(session, command, command.typed_arguments(ARGUMENTS | MORE_ARGUMENTS), 4)
    call.result.addCallbacks(outcomes.append, lambda failure: outcomes.append(failure.type))
    session.submit([call])
    return weakref.ref(call.result)


class RetryTests(SynchronousTestCase):
    def setUp(self) -> None:
        # Without the collector, a reference cycle keeps a result alive, so that the test sees it.
        gc.disable()
        self.addCleanup(gc.enable)

    def assert_every_command_ends(self, fault: str) -> None:
        is_refused = fault.endswith("key")
        error_type = AuthenticationError if is_refused else SerfError
        for command, reconnect in itertools.product(commands.TABLE, (True, False)):
            with case(command.name, reconnect):
                clock = Clock()
                endpoint = Endpoint(clock=clock)
                session = Session([endpoint], reconnect=reconnect, reactor=clock)
                if fault == "wrong key":
                    session.factory.auth_key = "wrong"
                outcomes: list[Any] = []
                result = submit(session, command, outcomes)
                run(clock, endpoint, fault, seconds=5)

                (outcome,) = outcomes
                if command is not commands.HANDSHAKE:  # most of these agents accept it
                    self.assertTrue(issubclass(outcome, error_type), outcome)
                self.assertLessEqual(endpoint.attempts, 24 if reconnect and not is_refused else 2)
                self.assertIsNone(result(), "an unhandled failure would not be logged")

    def test_every_command_ends_if_the_key_is_missing(self) -> None:
        self.assert_every_command_ends("missing key")

    def test_every_command_ends_if_the_key_is_wrong(self) -> None:
        self.assert_every_command_ends("wrong key")

    def test_every_command_ends_if_the_agent_closes_immediately(self) -> None:
        self.assert_every_command_ends("closes first")

    def test_every_command_ends_if_the_agent_closes_after_the_handshake(self) -> None:
        self.assert_every_command_ends("closes after handshake")

    def test_every_command_ends_if_the_agent_closes_at_the_request(self) -> None:
        self.assert_every_command_ends("closes at request")
