"""The command methods of `SerfProtocol` on real agents."""

from __future__ import annotations

from collections.abc import Awaitable, Iterator, Mapping
from datetime import timedelta
from typing import Any

import pytest
from twisted.internet.defer import DeferredQueue

from tests.agents import HANG_TIMEOUT, Agent, cluster, new_encrypt_key
from tests.in_reactor import in_reactor, wait_for
from txserf import Reply, SerfClientFactory, SerfProtocol

GOSSIP_KEY = new_encrypt_key()


@pytest.fixture
def agent() -> Iterator[Agent]:
    with cluster(1, encrypt=GOSSIP_KEY, profile="wan") as (only,):
        yield only


@pytest.fixture
def protocol(agent: Agent) -> Iterator[SerfProtocol]:
    factory = SerfClientFactory(agent.rpc)
    factory.start()
    yield wait_for(factory.when_connected())
    wait_for(factory.disconnect())


async def body_of(call: Awaitable[Reply]) -> Any:
    return (await call).body


@in_reactor
async def test_a_protocol_reads_and_changes_its_node(protocol: SerfProtocol) -> None:
    await protocol.tags(Tags={"role": "db"})
    (member,) = (await body_of(protocol.members(Tags={"role": "db"})))["Members"]
    assert member["Name"] == "n1"
    assert (await body_of(protocol.stats()))["tags"] == {"role": "db"}
    assert (await body_of(protocol.get_coordinate(Node="n1")))["Ok"]


@in_reactor
async def test_a_protocol_makes_nodes_join_and_leave(protocol: SerfProtocol, agent: Agent) -> None:
    assert await body_of(protocol.join(Existing=[agent.bind])) == {"Num": 1}
    await protocol.force_leave(Node="n2")
    await protocol.leave()
    await protocol.when_closed()


@in_reactor
async def test_a_protocol_receives_its_own_event(protocol: SerfProtocol) -> None:
    events: DeferredQueue[Mapping[str, Any]] = DeferredQueue()
    reply = await protocol.stream(Type="user", on_record=events.put)
    await protocol.event(Name="deploy", Payload="v2")
    assert (await events.get())["Payload"] == b"v2"
    await protocol.stop(Stop=reply.seq)


@in_reactor
async def test_a_protocol_follows_the_log(protocol: SerfProtocol) -> None:
    lines: DeferredQueue[Mapping[str, Any]] = DeferredQueue()
    await protocol.monitor(LogLevel="INFO", on_record=lines.put)
    assert (await lines.get())["Log"]


@in_reactor
async def test_a_protocol_answers_its_own_query(protocol: SerfProtocol) -> None:
    records: DeferredQueue[Mapping[str, Any]] = DeferredQueue()
    timeout = timedelta(seconds=HANG_TIMEOUT)
    await protocol.stream(Type="query", on_record=records.put)
    await protocol.query(Name="load", RequestAck=False, Timeout=timeout, on_record=records.put)
    await protocol.respond(ID=(await records.get())["ID"], Payload="0.31")
    assert (await records.get())["Payload"] == b"0.31"


@in_reactor
async def test_a_protocol_replaces_the_gossip_key(protocol: SerfProtocol) -> None:
    new_key = new_encrypt_key()
    await protocol.install_key(Key=new_key)
    await protocol.use_key(Key=new_key)
    await protocol.remove_key(Key=GOSSIP_KEY)
    assert (await body_of(protocol.list_keys()))["Keys"] == {new_key: 1}
