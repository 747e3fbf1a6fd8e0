"""User events and streams."""

import itertools
from typing import Any

import pytest

from tests.helpers.loop_cases import case
from tests.integration.contract.harness import UNUSED_SEQ, Harness, RawClient, on_agents


async def send_event(
    client: RawClient, name: str, payload: bytes = b"", *, coalesce: bool = False
) -> None:
    await client.check_call("event", {"Name": name, "Payload": payload, "Coalesce": coalesce})


async def next_event(client: RawClient, seq: int, name: str) -> Any:
    """Return the next record of a user event with that name."""
    return await client.find_record(seq, lambda record: record.get("Name") == name)


# -- user events


@on_agents
async def test_a_user_event_reaches_the_streams_of_all_agents(shared: Harness) -> None:
    local = await shared.connect(0)
    remote = await shared.connect(1)
    seqs = [await client.subscribe("stream", {"Type": "user:deploy"}) for client in (local, remote)]
    await send_event(local, "deploy", b"v2\x00\xff")
    for side, client, seq in zip(("local", "remote"), (local, remote), seqs, strict=True):
        with case(side):
            record = await client.next_record(seq)
            assert list(record) == ["Coalesce", "Event", "LTime", "Name", "Payload"]
            assert record["Event"] == "user"
            assert record["Name"] == "deploy"
            assert record["Payload"] == b"v2\x00\xff"
            assert record["Coalesce"] is False
            assert record["LTime"] > 0
    await send_event(remote, "deploy")
    for side, client, seq in zip(("local", "remote"), (local, remote), seqs, strict=True):
        with case(side):
            assert (await client.next_record(seq))["LTime"] > record["LTime"]


@on_agents
async def test_equal_events_stay_separate_and_in_order(single: Harness) -> None:
    client = await single.connect()
    seq = await client.subscribe("stream", {"Type": "user"})
    for payload in (b"1", b"1", b"2"):
        await send_event(client, "x", payload)
    records = [await client.next_record(seq) for _ in range(3)]
    assert [record["LTime"] for record in records] == [1, 2, 3]
    assert [record["Payload"] for record in records] == [b"1", b"1", b"2"]


@pytest.mark.parametrize("payload", [{}, {"Payload": None}, {"Payload": b""}])
@on_agents
async def test_an_empty_payload_comes_as_nil_or_empty(
    payload: dict[str, Any], shared: Harness
) -> None:
    client = await shared.connect()
    seq = await client.subscribe("stream", {"Type": "user:empty"})
    await client.check_call("event", {"Name": "empty", **payload})
    assert not (await client.next_record(seq))["Payload"]


@pytest.mark.parametrize("name", ["", "é", "\udcff", "a,b", "user:x"])
@on_agents
async def test_a_name_may_be_any_text(name: str, shared: Harness) -> None:
    client = await shared.connect()
    seq = await client.subscribe("stream", {"Type": "user"})
    await send_event(client, name, b"any")
    record = await client.find_record(seq, lambda record: record["Payload"] == b"any")
    assert record["Name"] == name


@on_agents
async def test_the_last_of_coalesced_events_comes_a_second_later(single: Harness) -> None:
    client = await single.connect()
    seq = await client.subscribe("stream", {"Type": "user"})
    with single.assert_duration(minimum=1.0, maximum=1.1):
        # Send all events without waiting, so that no second passes between two of them.
        requests = []
        for name, payload in itertools.product(("held", "other"), (b"0", b"1", b"2")):
            body = {"Name": name, "Payload": payload, "Coalesce": True}
            requests.append(client.request("event", body))
        body = {"Name": "direct", "Payload": b"0", "Coalesce": False}
        requests.append(client.request("event", body))

        for request in requests:
            await client.reply("event", request)
        assert (await client.next_record(seq))["Name"] == "direct"
        records = [await client.next_record(seq) for _ in range(2)]
    delivered = sorted(
        (record["Name"], record["Payload"], record["Coalesce"]) for record in records
    )
    assert delivered == [("held", b"2", True), ("other", b"2", True)]


@on_agents
async def test_coalescing_ends_after_three_seconds(single: Harness) -> None:
    client = await single.connect()
    seq = await client.subscribe("stream", {"Type": "user"})
    with single.assert_duration(minimum=2.9, maximum=3.2):
        while not client.records[seq]:
            await send_event(client, "held", coalesce=True)
            await single.sleep(0.1)


@pytest.mark.parametrize(
    ("size", "error"),
    [
        (470, ""),
        (511, "encoded user event exceeds configured limit of 512 bytes after encoding"),
        (512, "user event exceeds configured limit of 512 bytes before encoding"),
        (200_000, "user event exceeds configured limit of 512 bytes before encoding"),
    ],
)
@on_agents
async def test_an_encoded_event_is_limited_to_512_bytes(
    size: int, error: str, single: Harness
) -> None:
    client = await single.connect()
    assert await client.call("event", {"Name": "x", "Payload": bytes(size)}) == (error, None)
    await client.check_call("members")


# -- streams


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("", ["user a", "user b", "query a", "query b"]),
        ("*", ["user a", "user b", "query a", "query b"]),
        ("user", ["user a", "user b"]),
        ("user:a", ["user a"]),
        ("user:A", []),
        ("query:b", ["query b"]),
        ("user:b,query:a", ["user b", "query a"]),
    ],
)
@on_agents
async def test_a_stream_is_filtered_by_its_type(
    kind: str, expected: list[str], shared: Harness
) -> None:
    client = await shared.connect()
    seq = await client.subscribe("stream", {"Type": kind})
    end = await client.subscribe("stream", {"Type": "user:end"})
    for name in ("a", "b"):
        await send_event(client, name)
    for name in ("a", "b"):
        query = client.request("query", {"Name": name, "Timeout": 50_000_000})
        await client.reply("query", query)
    await send_event(client, "end")

    def is_ours(record: Any) -> bool:  # events with other names may come from earlier tests
        return record.get("Name") in ("a", "b")

    records = [await client.find_record(seq, is_ours) for _ in expected]
    await client.next_record(end)
    await client.check_call("stop", {"Stop": UNUSED_SEQ})
    records += filter(is_ours, client.records[seq])
    assert [f"{record['Event']} {record['Name']}" for record in records] == expected


@pytest.mark.parametrize("kind", ["unheard", "user,", "user, query", "member-join:n1"])
@on_agents
async def test_an_unknown_type_is_refused(kind: str, shared: Harness) -> None:
    client = await shared.connect()
    assert await client.call("stream", {"Type": kind}) == ("Invalid event filter", None)
    await client.subscribe("stream", {"Type": "*"})


@on_agents
async def test_a_second_stream_with_the_same_seq_is_refused(shared: Harness) -> None:
    client = await shared.connect()
    seq = await client.subscribe("stream", {"Type": "user:again"})
    client.send({"Command": "stream", "Seq": seq}, {"Type": "*"})
    assert await client.read() == {"Error": "Stream with given sequence exists", "Seq": seq}
    client.send({"Command": "stream", "Seq": seq}, {"Type": "unheard"})
    assert await client.read() == {"Error": "Invalid event filter", "Seq": seq}
    await send_event(client, "again")
    assert (await client.next_record(seq))["Name"] == "again"


@on_agents
async def test_each_stream_that_matches_gets_the_event_once(shared: Harness) -> None:
    client = await shared.connect()
    kinds = ("user:each", "user,user:each", "*")
    seqs = [await client.subscribe("stream", {"Type": kind}) for kind in kinds]
    await send_event(client, "each")
    for kind, seq in zip(kinds, seqs, strict=True):
        with case(kind):
            assert (await next_event(client, seq, "each"))["Event"] == "user"
    await send_event(client, "last")
    assert (await client.next_record(seqs[1]))["Name"] == "last"


@on_agents
async def test_a_stream_does_not_replay_old_events(shared: Harness) -> None:
    client = await shared.connect()
    earlier = await client.subscribe("stream", {"Type": "user:before"})
    await send_event(client, "before")
    await client.next_record(earlier)
    seq = await client.subscribe("stream", {"Type": "user"})
    await send_event(client, "after")
    assert (await client.next_record(seq))["Name"] == "after"


@on_agents
async def test_a_stopped_stream_gets_no_more_events(shared: Harness) -> None:
    client = await shared.connect()
    seq = await client.subscribe("stream", {"Type": "user"})
    other = await client.subscribe("stream", {"Type": "user:end"})
    await client.check_call("stop", {"Stop": seq})
    await send_event(client, "stopped")
    await send_event(client, "end")
    await client.next_record(other)
    assert not client.records[seq]


# -- clients that do not read


@on_agents
async def test_a_slow_client_loses_only_the_newest_events(single: Harness) -> None:
    slow = await single.connect()
    client = await single.connect()
    seq = await slow.subscribe("stream", {"Type": "user"})
    log = await client.subscribe("monitor", {"LogLevel": "WARN"})

    slow.transport.pauseProducing()
    count = 0
    payload = bytes(420)
    while not any("Dropping event to" in record["Log"] for record in client.records[log]):
        assert count < 100_000, "nothing is dropped"
        seqs = [
            client.request("event", {"Name": str(number), "Payload": payload})
            for number in range(count, count + 100)
        ]
        count += 100
        for request in seqs:
            await client.reply("event", request)

    line = await client.find_record(log, lambda record: "Dropping event to" in record["Log"])
    assert "[WARN] agent.ipc: Dropping event to ipc.client: 127.0.0.1:" in line["Log"]
    await client.check_call("members")

    slow.transport.resumeProducing()
    await slow.check_call("stop", {"Stop": UNUSED_SEQ})
    delivered = [int(record["Name"]) for record in slow.records[seq]]
    assert 512 <= len(delivered) < count
    assert delivered[:512] == list(range(512))
    assert delivered == sorted(delivered)
    await send_event(client, "-1")
    await slow.find_record(seq, lambda record: record["Name"] == "-1")
