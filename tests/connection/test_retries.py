"""Every command, against agents that never carry it out: none opens connections in a loop."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.task import Clock

from tests.fakes import Agent, Endpoint
from txserf._core.connection.session import Session
from txserf._core.rpc import commands
from txserf._core.rpc.commands import Command
from txserf._core.serf.call import Call
from txserf.errors import AuthenticationError, SerfError

# The name is a pattern that gives ``members-filtered`` its own connection.
ARGUMENTS = {"name": "n[12]", "node": "n1", "addresses": ["n2"], "level": "INFO", "key": "k"}
MORE_ARGUMENTS = {"auth_key": "wrong", "seq": 1, "id": 1}
FAULTS = ["missing key", "wrong key", "closes first", "closes after handshake", "closes at request"]


def serve(agent: Agent, fault: str) -> bool:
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


@pytest.fixture
def no_garbage_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_garbage_collector")
@pytest.mark.parametrize("reconnect", [True, False])
@pytest.mark.parametrize("fault", FAULTS)
def test_every_command_ends_after_a_few_connections(fault: str, reconnect: bool) -> None:
    is_refused = fault.endswith("key")
    for command in commands.TABLE:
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
            assert issubclass(outcome, AuthenticationError if is_refused else SerfError)
        assert endpoint.attempts <= (14 if reconnect and not is_refused else 2), command.name
        assert result() is None, f"an unhandled failure of {command.name} would not be logged"
