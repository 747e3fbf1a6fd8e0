"""`Client` and `SerfClientFactory` on real agents."""

import pytest
from twisted.internet.endpoints import UNIXClientEndpoint, UNIXServerEndpoint

import txserf
from tests.helpers.agent_proxy import Proxy
from tests.helpers.agents import Agent
from tests.helpers.in_reactor import fails, in_reactor, reactor
from tests.helpers.real_fixtures import Listen, NewClient
from tests.integration.real.responses import ResponseRecorder, round_trip
from txserf._core.client.requests import Response
from txserf._core.connection.factory import SerfClientFactory


@in_reactor
async def test_chained_commands_are_answered_in_order(
    new_client: NewClient, shared_cluster: list[Agent]
) -> None:
    client = new_client(shared_cluster[0].rpc).members().stream(Type="nonsense").stats()
    client.members(Name="n[12]{1}", Status="alive", Tags={"role": "db"}).get_coordinate(Node="n1")
    client.event(Name="chained", Payload="é").join(Existing=["127.0.0.1:1"]).respond(ID=99)
    responses = await client.request()
    members, refused, stats, filtered, coordinate, event, join, respond = responses

    seqs = [response.seq for response in responses]
    assert seqs == sorted(seqs)
    assert len(members.body["Members"]) == 2
    assert refused.error == "Invalid event filter"
    assert stats.body["agent"] == {"name": "n1"}
    assert [member["Name"] for member in filtered.body["Members"]] == ["n2"]
    assert coordinate.body["Ok"]
    assert event.is_success
    assert "failed to join" in join.error.lower()
    assert join.body == {"Num": 0}
    assert respond.error == "No pending queries matching ID"


@in_reactor
async def test_a_watch_receives_events_until_its_callback_stops_it(
    new_client: NewClient, shared_cluster: list[Agent]
) -> None:
    client = new_client(shared_cluster[0].rpc)
    recorder = ResponseRecorder()

    def callback(response: Response) -> None:
        recorder(response)
        if response.body["Payload"] == b"last":
            raise txserf.StopReceiveData

    watch = client.stream(Type="user:watched").add_callback(callback).watch()
    await round_trip(client)

    # Send nothing after the last event: Serf can crash if a stream ends during a delivery.
    payloads = [b"\x00\xff\xc1", b"last"]
    for payload in payloads:
        client.event(Name="watched", Payload=payload)
    await client.request()
    assert [response.body for response in await watch] == [None]  # the reply, without records
    assert [record["Payload"] for record in recorder.records] == payloads
    assert (await client.members().request()).is_success


@in_reactor
async def test_a_watch_can_forward_an_empty_payload(new_client: NewClient, agent: Agent) -> None:
    client = new_client(agent.rpc)
    recorder = ResponseRecorder()

    async def forward(response: Response) -> None:
        if response.body["Name"] == "out":
            raise txserf.StopReceiveData
        await client.event(Name="out", Payload=response.body["Payload"]).request()

    watch = client.stream(Type="user").add_callback(recorder, forward).watch()
    await round_trip(client)
    await client.event(Name="in").request()
    await watch
    received = [(record["Name"], record["Payload"]) for record in recorder.records]
    assert received == [("in", None), ("out", None)]


# -- ways to connect


@in_reactor
async def test_a_factory_reconnects_with_connect_tcp(
    agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SerfClientFactory, "maxDelay", 0.2)
    host, _, port = agent.rpc.partition(":")
    factory = SerfClientFactory()
    reactor.connectTCP(host, int(port), factory)
    protocol = await factory.when_connected()
    assert (await protocol.call("members")).body

    agent.kill()
    await fails(protocol.call("members"), txserf.ConnectionLost)

    agent.start()
    protocol = await factory.when_connected()
    assert (await protocol.call("members")).body
    await factory.disconnect()


@in_reactor
async def test_hosts_may_be_unix_sockets_and_names(
    new_client: NewClient, shared_cluster: list[Agent], socket_path: str, listen: Listen
) -> None:
    near, far = shared_cluster
    proxy = Proxy(near)
    listen(proxy, UNIXServerEndpoint(reactor, socket_path))
    missing = UNIXClientEndpoint(reactor, f"{socket_path}.not")
    present = UNIXClientEndpoint(reactor, socket_path)
    hosts = [missing, present, f"localhost:{far.rpc.partition(':')[2]}"]
    client = new_client(hosts, auto_reconnect=True)

    names = []
    for _ in range(2):
        (stats,) = await client.stats().request()
        names.append(stats.body["agent"]["name"])
        proxy.cut()
        await round_trip(client)
    assert names == ["n1", "n2"]
