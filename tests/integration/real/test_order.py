"""Changes of tags on a real agent that has a tags file and an RPC key."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.internet.defer import gatherResults

import txserf
from tests.helpers.agents import Agent
from tests.helpers.in_reactor import fails, in_reactor
from tests.helpers.real_fixtures import NewClient
from txserf._core.rpc.tags import tags_fit


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Agent]:
    agent = Agent("n1", tmp_path, rpc_auth="k", tags_file=str(tmp_path / "tags"))
    agent.start()
    yield agent
    agent.kill()


@in_reactor
async def test_hundreds_of_changes_take_effect_in_order(agent: Agent) -> None:
    async with txserf.Serf(agent.rpc, auth_key="k") as serf:
        await gatherResults([serf.set_tags({str(n % 3): str(n)}) for n in range(300)])
        assert (await serf.me()).tags == {"0": "297", "1": "298", "2": "299"}
    assert agent.log.count("Accepted client") < 10


@in_reactor
async def test_a_request_does_not_overtake_the_end_of_an_earlier_one(
    agent: Agent, new_client: NewClient, tmp_path: Path
) -> None:
    client = new_client(agent.rpc, auth_key="k")
    client.tags(Tags={"a": "1"}).members().tags(Tags={"state": "busy"})
    earlier = client.request()
    await client.tags(Tags={"state": "idle"}).request()
    await earlier
    assert json.loads((tmp_path / "tags").read_text()) == {"a": "1", "state": "idle"}


@in_reactor
async def test_tags_that_are_one_byte_too_large_do_not_stay_in_the_file(
    agent: Agent, tmp_path: Path
) -> None:
    largest = {"a": "é" * 50, "b": "x" * 400}
    too_large = largest | {"b": "x" * 401}
    assert [tags_fit(largest), tags_fit(too_large)] == [True, False]
    async with txserf.Serf(agent.rpc, auth_key="k") as serf:
        await serf.set_tags(largest)
        await fails(serf.set_tags(too_large), txserf.RpcError)
        assert json.loads((tmp_path / "tags").read_text()) == largest
