"""Queries, their filters and records, and responses."""

from typing import Any

import pytest

from tests.helpers.agents import HANG_TIMEOUT
from tests.integration.contract.harness import CLOSED, UNUSED_SEQ, Harness, RawClient, on_agents

# In nanoseconds. A busy machine can miss the short one, so only use it to wait for a query's end.
SHORT_TIMEOUT = 300_000_000
QUERY_TIMEOUT = int(HANG_TIMEOUT * 1e9)

DONE = {"From": "", "Payload": None, "Type": "done"}


async def start_query(
    client: RawClient, name: str = "load", timeout: int = QUERY_TIMEOUT, **fields: Any
) -> int:
    """Start a query, and return its Seq."""
    seq = client.request("query", {"Name": name, "Timeout": timeout, **fields})
    error, _ = await client.reply("query", seq)
    assert error == "", error
    return seq


async def assert_acks(client: RawClient, names: list[str], **fields: Any) -> None:
    """Start a query, and check that exactly these nodes acknowledge it."""
    seq = await start_query(client, RequestAck=True, **fields)
    records = [await client.next_record(seq) for _ in names]
    records += await client.records_after(seq, seconds=0.3)
    replies = sorted((record["Type"], record["From"]) for record in records)
    assert replies == [("ack", name) for name in names]


async def next_query(client: RawClient, stream: int, name: str) -> Any:
    """Return the next record of a query with that name on a stream."""
    return await client.find_record(
        stream, lambda record: record["Event"] == "query" and record["Name"] == name
    )


# -- records


@on_agents
async def test_a_query_yields_acks_and_responses(shared: Harness) -> None:
    client = await shared.connect(0)
    remote = await shared.connect(1)
    stream = await remote.subscribe("stream", {"Type": "query:uptime"})
    seq = await start_query(client, "uptime", Payload=b"1m", RequestAck=True)
    event = await next_query(remote, stream, "uptime")
    assert list(event) == ["Event", "ID", "LTime", "Name", "Payload"]
    assert event["ID"] == 1
    assert event["Payload"] == b"1m"
    assert event["LTime"] > 0
    assert await remote.call("respond", {"ID": event["ID"], "Payload": b"0.31"}) == ("", None)
    records = [await client.next_record(seq) for _ in range(3)]
    for record in records:
        assert list(record) == ["From", "Payload", "Type"], record
    replies = sorted((record["Type"], record["From"], record["Payload"]) for record in records)
    assert replies == [("ack", "n1", None), ("ack", "n2", None), ("response", "n2", b"0.31")]


@on_agents
async def test_a_query_without_a_request_for_acks_only_yields_done(shared: Harness) -> None:
    client = await shared.connect()
    with shared.assert_duration(minimum=0.29, maximum=0.4):
        seq = await start_query(client, timeout=SHORT_TIMEOUT)
        assert await client.query_records(seq) == [DONE]
    assert await client.records_after(seq, seconds=0.2) == []


@pytest.mark.parametrize(("timeout", "seconds"), [(0, 1.6), (1, 0.0), (-1, 0.0)])
@on_agents
async def test_the_default_timeout_is_sixteen_gossip_intervals(
    timeout: int, seconds: float, shared: Harness
) -> None:
    client = await shared.connect()
    with shared.assert_duration(minimum=seconds - 0.01, maximum=seconds + 0.1):
        seq = await start_query(client, timeout=timeout)
        assert (await client.query_records(seq))[-1] == DONE


@on_agents
async def test_a_stop_does_not_end_a_query(shared: Harness) -> None:
    client = await shared.connect()
    seq = await start_query(client, timeout=SHORT_TIMEOUT)
    await client.check_call("stop", {"Stop": seq})
    assert (await client.query_records(seq))[-1] == DONE


@on_agents
async def test_two_queries_may_share_a_seq(shared: Harness) -> None:
    client = await shared.connect()
    await client.check_call("query", {"Name": "load", "Timeout": QUERY_TIMEOUT}, seq=40)
    client.send({"Command": "query", "Seq": 40}, {"Name": "load", "Timeout": SHORT_TIMEOUT})
    assert await client.read() == {"Error": "", "Seq": 40}
    await client.check_call("members")
    assert await client.query_records(40) == [DONE]


@on_agents
async def test_a_query_outlives_its_connection(shared: Harness) -> None:
    sender = await shared.connect(0)
    remote = await shared.connect(1)
    stream = await remote.subscribe("stream", {"Type": "query:orphan"})
    await start_query(sender, "orphan")
    sender.transport.abortConnection()
    event = await next_query(remote, stream, "orphan")
    assert await remote.call("respond", {"ID": event["ID"]}) == ("", None)


# -- filters


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, ["n1", "n2"]),
        ({"FilterNodes": ["n1", "n9"]}, ["n1"]),
        ({"FilterNodes": ["n"]}, []),
        ({"FilterNodes": []}, ["n1", "n2"]),
        ({"FilterTags": {"role": "b"}}, ["n1", "n2"]),  # tags are not anchored
        ({"FilterTags": {"role": "^b"}}, []),
        ({"FilterTags": {"none": ""}}, ["n1", "n2"]),
        ({"FilterTags": {"dc": "^$"}}, ["n2"]),
        ({"FilterTags": {"role": "web", "dc": "west"}}, []),
        ({"FilterTags": {"role": "web"}, "FilterNodes": ["n2"]}, []),
        ({"FilterTags": {"role": "("}}, []),
    ],
)
@on_agents
async def test_nodes_that_pass_all_filters_acknowledge(
    filters: dict[str, Any], expected: list[str], shared: Harness
) -> None:
    await assert_acks(await shared.connect(), expected, **filters)


@on_agents
async def test_a_node_that_does_not_pass_a_filter_sees_no_query(shared: Harness) -> None:
    client = await shared.connect(0)
    remote = await shared.connect(1)
    stream = await client.subscribe("stream", {"Type": "query:filtered"})
    remote_stream = await remote.subscribe("stream", {"Type": "query:filtered"})
    await start_query(client, "filtered", Payload=b"only n2", FilterNodes=["n2"])
    await next_query(remote, remote_stream, "filtered")
    await start_query(client, "filtered", Payload=b"all")
    assert (await next_query(client, stream, "filtered"))["Payload"] == b"all"


# -- names and sizes


@pytest.mark.parametrize("name", ["_serf_x", "_serf_list-keys"])
@on_agents
async def test_internal_query_names_are_refused(name: str, shared: Harness) -> None:
    client = await shared.connect()
    refused = await client.call("query", {"Name": name, "Timeout": QUERY_TIMEOUT})
    assert refused.error == "Queries cannot contain the '_serf_' prefix"


@on_agents
async def test_an_empty_ping_is_allowed_and_not_streamed(shared: Harness) -> None:
    client = await shared.connect()
    stream = await client.subscribe("stream", {"Type": "query"})
    await assert_acks(client, ["n1", "n2"], name="_serf_ping", Payload=None)
    assert not [record for record in client.records[stream] if record["Name"] == "_serf_ping"]
    refused = await client.call("query", {"Name": "_serf_ping", "Payload": b"x"})
    assert refused.error == "Queries cannot contain the '_serf_' prefix"


@pytest.mark.parametrize(
    ("fits", "body"),
    [
        (905, {}),
        (880, {"Name": "x" * 30}),
        (895, {"FilterNodes": ["n1", "n2"]}),
        (885, {"FilterTags": {"role": "web"}}),
    ],
    ids=repr,
)
@on_agents
async def test_an_encoded_query_is_limited_to_1024_bytes(
    fits: int, body: dict[str, Any], single: Harness
) -> None:
    client = await single.connect()
    body = {"Name": "x", "Timeout": QUERY_TIMEOUT, **body}
    assert (await client.call("query", {**body, "Payload": bytes(fits)})).error == ""
    refused = await client.call("query", {**body, "Payload": bytes(fits + 20)})
    assert refused.error == "query exceeds limit of 1024 bytes"


# -- responses


@on_agents
async def test_an_unknown_query_cannot_be_answered(shared: Harness) -> None:
    client = await shared.connect()
    for number in (0, 1, 2**64 - 1):
        reply = await client.call("respond", {"ID": number})
        assert reply == ("No pending queries matching ID", None), number


@on_agents
async def test_only_the_first_answer_of_an_agent_counts(shared: Harness) -> None:
    client = await shared.connect(0)
    responder = await shared.connect(1)
    other = await shared.connect(1)
    stream = await responder.subscribe("stream", {"Type": "query:first"})
    other_stream = await other.subscribe("stream", {"Type": "query:first"})
    seq = await start_query(client, "first")
    event = await next_query(responder, stream, "first")
    other_event = await next_query(other, other_stream, "first")

    assert await responder.call("respond", {"ID": event["ID"], "Payload": b"first"}) == ("", None)
    late = await other.call("respond", {"ID": other_event["ID"], "Payload": b"second"})
    assert late.error == "failed to respond to key query: response already sent"
    again = await responder.call("respond", {"ID": event["ID"], "Payload": b"third"})
    assert again.error == "failed to respond to key query: response already sent"
    assert (await client.next_record(seq))["Payload"] == b"first"
    assert await client.records_after(seq, seconds=0.2) == []


@on_agents
async def test_a_query_has_a_separate_id_on_each_stream(shared: Harness) -> None:
    client = await shared.connect()
    streams = [await client.subscribe("stream", {"Type": "query:twice"}) for _ in range(2)]
    for expected in ([1, 2], [3, 4]):
        await start_query(client, "twice")
        events = [await next_query(client, stream, "twice") for stream in streams]
        assert sorted(event["ID"] for event in events) == expected
        assert len({event["LTime"] for event in events}) == 1


@on_agents
async def test_an_id_is_valid_only_on_its_connection(shared: Harness) -> None:
    client = await shared.connect()
    other = await shared.connect()
    stream = await client.subscribe("stream", {"Type": "query:mine"})
    await start_query(client, "mine")
    event = await next_query(client, stream, "mine")
    reply = await other.call("respond", {"ID": event["ID"]})
    assert reply.error == "No pending queries matching ID"


@pytest.mark.parametrize("payload", [{}, {"Payload": None}, {"Payload": b""}, {"Payload": ""}])
@on_agents
async def test_an_empty_answer_is_an_answer(payload: dict[str, Any], shared: Harness) -> None:
    client = await shared.connect()
    stream = await client.subscribe("stream", {"Type": "query:empty"})
    seq = await start_query(client, "empty")
    event = await next_query(client, stream, "empty")
    await client.check_call("respond", {"ID": event["ID"], **payload})
    answer = await client.next_record(seq)
    assert answer["From"] == "n1"
    assert answer["Type"] == "response"
    assert not answer["Payload"]


@on_agents
async def test_an_oversized_response_is_refused_and_can_be_retried(single: Harness) -> None:
    client = await single.connect()
    stream = await client.subscribe("stream", {"Type": "query:large"})
    seq = await start_query(client, "large")
    event = await next_query(client, stream, "large")
    refused = await client.call("respond", {"ID": event["ID"], "Payload": bytes(990)})
    assert refused.error == "failed to respond to key query: response exceeds limit of 1024 bytes"
    await client.check_call("respond", {"ID": event["ID"], "Payload": bytes(970)})
    assert len((await client.next_record(seq))["Payload"]) == 970


@on_agents
async def test_a_response_after_the_deadline_is_refused(shared: Harness) -> None:
    client = await shared.connect()
    stream = await client.subscribe("stream", {"Type": "query:late"})
    seq = await start_query(client, "late", timeout=SHORT_TIMEOUT)
    event = await next_query(client, stream, "late")
    await client.query_records(seq)

    async def is_forgotten() -> bool:  # the agent has one timer for the query, and one for the ID
        reply = await client.call("respond", {"ID": event["ID"]})
        return reply.error == "No pending queries matching ID"

    with shared.assert_duration(minimum=0, maximum=0.1):
        await shared.wait_until(is_forgotten)


@on_agents
async def test_queries_have_a_separate_lamport_clock(pair: Harness) -> None:
    local = await pair.connect(0)
    remote = await pair.connect(1)
    local_stream = await local.subscribe("stream", {"Type": "query"})
    remote_stream = await remote.subscribe("stream", {"Type": "query"})

    times = []
    for sender in (local, remote, local):
        await sender.check_call("event", {"Name": "x"})
        await start_query(sender, "x")
        local_event = await next_query(local, local_stream, "x")
        remote_event = await next_query(remote, remote_stream, "x")
        assert local_event["LTime"] == remote_event["LTime"]
        times.append(local_event["LTime"])
    assert times == [times[0], times[0] + 1, times[0] + 2]


@on_agents
async def test_a_paused_node_does_not_acknowledge(pair: Harness) -> None:
    client = await pair.connect()
    pair.backend.agents[1].pause()
    try:
        await assert_acks(client, ["n1"])
    finally:
        pair.backend.agents[1].resume()


@on_agents
async def test_a_paused_agent_accepts_connections_and_replies_later(pair: Harness) -> None:
    client = await pair.connect()
    pair.backend.agents[0].pause()
    try:
        late = await pair.connect(handshake=False)
        client.request("members", seq=7)
        late.send({"Command": "handshake", "Seq": 1}, {"Version": 1})
        await pair.sleep(0.3)
        assert not client.unread
        assert not late.unread
        assert client.lost is None
        assert late.lost is None
    finally:
        pair.backend.agents[0].resume()
    assert await client.read() == {"Error": "", "Seq": 7}
    assert await late.read() == {"Error": "", "Seq": 1}
    assert await late.call("stop", {"Stop": UNUSED_SEQ}, seq=2) == ("", None)
    assert CLOSED not in client.unread
