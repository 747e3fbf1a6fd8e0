"""Requests and streams of a `Client` when its agent, or the connection to it, is lost."""

import sys
from collections import Counter
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater

import txserf
from tests.helpers.agents import Agent
from tests.helpers.code_blocks import documented_program, with_addresses
from tests.helpers.in_reactor import fails, in_reactor, reactor
from tests.helpers.loop_cases import case
from tests.helpers.program import run_program
from tests.helpers.real_fixtures import NewClient
from tests.integration.real.responses import ResponseRecorder, round_trip
from txserf._core.client.requests import Responses
from txserf._core.connection.factory import SerfClientFactory


@pytest.fixture(autouse=True)
def short_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the backoff, because some tests restart their agents."""
    monkeypatch.setattr(SerfClientFactory, "maxDelay", 0.2)


async def count_outcomes(results: list[Deferred[Responses]]) -> Counter[str]:
    """Wait for all results, and count the successes and the errors by class."""
    outcomes: Any = await DeferredList(results, consumeErrors=True)
    counts: Counter[str] = Counter()
    for succeeded, result in outcomes:
        if succeeded:
            counts["success"] += 1
        else:
            counts[type(result.value).__name__] += 1
    return counts


@in_reactor
async def test_watches_and_requests_survive_ten_kills(
    new_client: NewClient, two_agents: list[Agent]
) -> None:
    recorder = ResponseRecorder()
    client = new_client(",".join(agent.rpc for agent in two_agents), auto_reconnect=True)
    watch = client.stream(Type="user").add_callback(recorder).watch()
    await round_trip(client)

    names = []
    for number in range(10):
        (stats,) = await client.stats().request()
        names.append(stats.body["agent"]["name"])
        victim = next(agent for agent in two_agents if agent.name == names[-1])

        reads = [client.members().request() for _ in range(5)]
        victim.kill()
        assert await count_outcomes(reads) == {"success": 5}

        victim.start()
        await round_trip(client)
        await client.event(Name=f"event-{number}", Coalesce=False).request()
        await recorder.until(lambda: len(recorder.records) > number)  # noqa: B023  # awaited here

    assert len(set(names)) == 2
    assert recorder.names == [f"event-{number}" for number in range(10)]
    assert not watch.called

    client.disconnect()
    await fails(watch, txserf.Closed)


@in_reactor
async def test_no_write_runs_twice_when_the_agent_is_killed(
    new_client: NewClient, two_agents: list[Agent]
) -> None:
    near, far = two_agents
    received = ResponseRecorder()
    replies = ResponseRecorder()
    listener = new_client(far.rpc)
    watch = listener.stream(Type="user").add_callback(received).watch()
    await round_trip(listener)

    client = new_client(f"{near.rpc},{far.rpc}", auto_reconnect=True)
    await client.members().request()
    requests = []
    for number in range(100):
        client.event(Name=f"write-{number}", Coalesce=False).add_callback(replies)
        requests.append(client.request())
    await replies.until(lambda: len(replies.responses) >= 10)

    near.kill()
    outcomes = await count_outcomes(requests)
    assert set(outcomes) <= {"success", "ConnectionLost"}
    assert outcomes["success"] >= 10

    # A read is sent again, so it finds the other host.
    await client.members().request()
    await client.event(Name="end", Coalesce=False).request()
    await received.until(lambda: "end" in received.names)
    assert set(Counter(received.names).values()) == {1}

    listener.disconnect()
    await fails(watch, txserf.Closed)


@in_reactor
async def test_disconnecting_without_an_agent_leaves_nothing_behind(
    new_client: NewClient, two_agents: list[Agent]
) -> None:
    client = new_client(",".join(agent.rpc for agent in two_agents), auto_reconnect=True)
    watch = client.stream().watch()
    await round_trip(client)

    for agent in two_agents:
        agent.kill()
    waiting = client.members().request()
    await fails(client.members().request(timeout=0.01), txserf.RequestTimeout)
    while client.factory.open_connection:  # on a busy machine, the timeout can precede the loss
        await deferLater(reactor, 0)
    connected = client.connect().when_connected()

    client.disconnect()
    for name, result in (("request", waiting), ("connect", connected), ("watch", watch)):
        with case(name):
            await fails(result, txserf.Closed)
    # The fixture `clean_reactor` checks the reactor.


def test_the_documented_subclasses_survive_the_death_of_their_agent(
    two_agents: list[Agent], tmp_path: Path
) -> None:
    code = with_addresses(two_agents, documented_program("docs/protocol.rst", "class EventPrinter"))
    with run_program(sys.executable, "-uc", code, folder=tmp_path, agents=[]) as program:
        for agent in two_agents:
            program.wait_for_output(f"subscribed to {agent.rpc}")
            agent.serf("event", "-coalesce=false", agent.name)
            program.wait_for_output(f"event '{agent.name}'")
            agent.kill()
        program.wait_for_output("lost: ")
        assert program.terminate() == 0


@in_reactor
async def test_a_late_answer_is_refused_and_the_next_query_gets_its_own(
    new_client: NewClient, agent: Agent
) -> None:
    queries, answers = ResponseRecorder(), ResponseRecorder()
    client = new_client(agent.rpc, auto_reconnect=True)
    watch = client.stream(Type="query").add_callback(queries).watch()
    lost_query = client.query(Name="old", Timeout=timedelta(minutes=1)).request()
    await queries.until(lambda: "old" in queries.names)
    agent.restart()
    await fails(lost_query, txserf.ConnectionLost)

    await round_trip(client)
    client.query(Name="new", RequestAck=False, Timeout=timedelta(minutes=1))
    new_query = client.add_callback(answers).request()
    await queries.until(lambda: "new" in queries.names)
    for query in queries.records:
        client.respond(ID=query["ID"], Payload=query["Name"])
    late, in_time = await client.request()
    assert (late.error, in_time.error) == ("No pending queries matching ID", "")
    await answers.until(lambda: bool(answers.records))
    assert answers.records[0]["Payload"] == b"new"

    await client.close()
    assert await count_outcomes([watch, new_query]) == {"Closed": 2}
