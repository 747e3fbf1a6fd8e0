"""Requests and streams of a `Client` when its agent, or the connection to it, is lost."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest
from twisted.internet.defer import Deferred, DeferredList

import txserf
from tests.agents import Agent
from tests.real.conftest import NewClient
from tests.real.helpers import LIMIT, Seen, fails, in_reactor, round_trip
from txserf.client.requests import Responses
from txserf.connection.factory import SerfClientFactory


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit the wait between two rounds over the hosts, because some tests kill agents again and again."""
    monkeypatch.setattr(SerfClientFactory, "maxDelay", 0.2)


async def tally(results: list[Deferred[Responses]]) -> Counter[str]:
    """Wait for all results, and count the successes and the errors by class."""
    outcomes: Any = await DeferredList(results, consumeErrors=True)
    return Counter(
        "success" if good else type(failure.value).__name__ for good, failure in outcomes
    )


@in_reactor
async def test_ten_kills_in_a_row_end_neither_watch_nor_requests(
    new_client: NewClient, two_agents: list[Agent]
) -> None:
    seen = Seen()
    client = new_client(",".join(each.rpc for each in two_agents), auto_reconnect=True)
    watched = client.stream(Type="user").add_callback(seen).watch()
    await round_trip(client)
    names = []
    for number in range(10):
        (stats,) = await client.stats().request(timeout=LIMIT)
        names.append(stats.body["agent"]["name"])
        victim = next(each for each in two_agents if each.name == names[-1])
        reading = [client.members().request(timeout=LIMIT) for _ in range(5)]
        victim.kill()
        assert await tally(reading) == {"success": 5}
        await seen.opened(number + 2)  # the reply tells the callbacks that there was a gap
        victim.start()
        await round_trip(client)
        await client.event(Name=f"event-{number}", Coalesce=False).request(timeout=LIMIT)
        await seen.until(lambda: len(seen.records) > number)  # noqa: B023  # it is called in this turn of the loop
    assert len(set(names)) == 2
    assert seen.names == [f"event-{number}" for number in range(10)]
    assert not watched.called
    client.disconnect()
    await fails(watched, txserf.Disconnected)


@in_reactor
async def test_an_agent_that_is_killed_in_the_middle_of_writes_runs_none_twice(
    new_client: NewClient, two_agents: list[Agent]
) -> None:
    near, far = two_agents
    heard, answered, listening = Seen(), Seen(), new_client(far.rpc)
    watched = listening.stream(Type="user").add_callback(heard).watch()
    await round_trip(listening)
    client = new_client(f"{near.rpc},{far.rpc}", auto_reconnect=True)
    await client.members().request()
    requests = []
    for number in range(100):
        client.event(Name=f"write-{number}", Coalesce=False).add_callback(answered)
        requests.append(client.request(timeout=LIMIT))
    await answered.until(lambda: len(answered.responses) >= 10)
    near.kill()
    outcomes = await tally(requests)
    assert set(outcomes) <= {"success", "ConnectionLost"}
    assert outcomes["success"] >= 10
    await client.members().request(
        timeout=LIMIT
    )  # a read is sent again, so it finds the other host
    await client.event(Name="end", Coalesce=False).request(timeout=LIMIT)
    await heard.until(lambda: "end" in heard.names)
    assert set(Counter(heard.names).values()) == {1}
    listening.disconnect()
    await fails(watched, txserf.Disconnected)


@in_reactor
async def test_disconnecting_while_all_hosts_are_away_leaves_nothing_behind(
    new_client: NewClient, two_agents: list[Agent]
) -> None:
    client = new_client(",".join(each.rpc for each in two_agents), auto_reconnect=True)
    watched = client.stream().watch()
    await round_trip(client)
    for each in two_agents:
        each.kill()
    waiting = client.members().request(timeout=LIMIT)
    await fails(client.members().request(timeout=0.3), txserf.RequestTimeout)
    connected = client.connect().when_connected()
    client.disconnect()
    for each_result in (waiting, connected, watched):
        await fails(each_result, txserf.Disconnected)
    # The fixture `nothing_is_left` checks the reactor.
