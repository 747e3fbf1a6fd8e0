"""Joining, leaving and failing, and the member events about it."""

from typing import Any

import pytest

from tests.helpers.agents import GROWING_TIMEOUTS
from tests.integration.contract.harness import (
    CLOSED,
    EmbeddedBackend,
    Harness,
    RawClient,
    on_agents,
)

# Newer releases of memberlist begin their errors with a lowercase letter, so we ignore the case.
REFUSED = "failed to join 127.0.0.1: dial tcp 127.0.0.1:1: connect: connection refused"
REFUSED_BY_NEWER = REFUSED.replace("join 127.0.0.1:", "join 127.0.0.1:1:")


def join_error(*reasons: str) -> str:
    items = "".join(f"\t* {reason}\n" for reason in reasons)
    if len(reasons) == 1:
        return f"1 error occurred:\n{items}\n"
    return f"{len(reasons)} errors occurred:\n{items}\n"


async def member_event(client: RawClient, seq: int, kind: str, name: str) -> dict[str, str]:
    """Wait for an event of this kind about *name*. Return the status of each member in it."""

    def is_expected(record: Any) -> bool:
        names = [member["Name"] for member in record["Members"]]
        return record["Event"] == f"member-{kind}" and name in names

    record = await client.find_record(seq, is_expected)
    assert list(record) == ["Event", "Members"]
    return {member["Name"]: member["Status"] for member in record["Members"]}


async def wait_for_earlier_events(client: RawClient, name: str) -> None:
    """Wait until the agent *name* has reported the member events that it is still coalescing."""
    stream = await client.subscribe("stream", {"Type": "member-update"})
    for number in ("1", "2"):  # the first update may overtake events of the same batch
        await client.check_call("tags", {"Tags": {"batch": number}})
        await member_event(client, stream, "update", name)


# -- join


@pytest.mark.parametrize("existing", [[], None])
@on_agents
async def test_a_join_without_addresses_succeeds(existing: Any, shared: Harness) -> None:
    client = await shared.connect()
    assert await client.call("join", {"Existing": existing}) == ("", {"Num": 0})


@on_agents
async def test_an_agent_joins_itself(single: Harness) -> None:
    client = await single.connect()
    own_address = single.backend.agents[0].bind
    assert await client.call("join", {"Existing": [own_address]}) == ("", {"Num": 1})


@pytest.mark.parametrize(
    ("existing", "error"),
    [
        (["127.0.0.1:1"], join_error(REFUSED)),
        (
            ["a:b:c", "n9/127.0.0.1:1"],
            join_error("failed to resolve a:b:c: lookup a:b:c: no such host", REFUSED),
        ),
    ],
    ids=repr,
)
@on_agents
async def test_a_join_that_fails_names_each_address(
    existing: list[Any], error: str, shared: Harness
) -> None:
    client = await shared.connect()
    refused = await client.call("join", {"Existing": existing})
    assert refused.error.lower().replace(REFUSED_BY_NEWER, REFUSED) == error
    assert refused.body == {"Num": 0}


@on_agents
async def test_a_join_succeeds_with_one_address_that_works(shared: Harness) -> None:
    client = await shared.connect()
    addresses = [
        "127.0.0.1:1",
        shared.backend.agents[1].bind,
        "a:b:c",
        f"n2/{shared.backend.agents[1].bind}",
    ]
    assert await client.call("join", {"Existing": addresses}) == ("", {"Num": 2})


@on_agents
async def test_both_agents_report_a_join(single: Harness) -> None:
    index = single.backend.add("n9")
    client = await single.connect(0)
    other = await single.connect(index)
    stream = await client.subscribe("stream", {"Type": "member-join"})
    other_stream = await other.subscribe("stream", {"Type": "member-join"})
    await wait_for_earlier_events(client, "n1")  # they would shorten the duration below

    with single.assert_duration(minimum=1.0, maximum=1.1):
        reply = await client.call("join", {"Existing": [single.backend.agents[index].bind]})
        assert reply == ("", {"Num": 1})
        assert (await member_event(client, stream, "join", "n9"))["n9"] == "alive"
    assert (await member_event(other, other_stream, "join", "n1"))["n1"] == "alive"

    for name in ("n1", "n9"):
        assert await single.status(client, name) == "alive", name
        assert await single.status(other, name) == "alive", name


@pytest.mark.parametrize("replay", [True, False])
@on_agents
async def test_a_join_replays_events_on_request(replay: bool, single: Harness) -> None:
    index = single.backend.add("n9")
    client = await single.connect(0)
    other = await single.connect(index)
    await other.check_call("event", {"Name": "old", "Payload": b"1", "Coalesce": True})
    await other.check_call("event", {"Name": "old", "Payload": b"2"})
    stream = await client.subscribe("stream", {"Type": "user"})
    await client.check_call(
        "join", {"Existing": [single.backend.agents[index].bind], "Replay": replay}
    )
    await client.check_call("event", {"Name": "new"})

    seen = []
    while True:
        record = await client.next_record(stream)
        seen.append((record["Name"], record["Payload"], record["Coalesce"]))
        if record["Name"] == "new":
            assert record["LTime"] == 3
            break

    old = []
    if replay:
        old = [("old", b"1", False), ("old", b"2", False)]
    assert seen == [*old, ("new", None, False)]


@on_agents
async def test_a_slow_join_times_out_and_blocks_only_its_connection(pair: Harness) -> None:
    index = pair.backend.add("n9")
    client = await pair.connect()
    other = await pair.connect()
    pair.backend.agents[index].pause()

    try:
        with pair.assert_duration(minimum=0.9, maximum=1.2):
            join = client.request("join", {"Existing": [pair.backend.agents[index].bind]})
            next_request = client.request("stop", {"Stop": 1})
            with pair.assert_duration(minimum=0.0, maximum=0.1):
                await other.check_call("members")
            error, body = await client.reply("join", join)
        assert error.lower().startswith("1 error occurred:\n\t* failed to join 127.0.0.1:")
        assert error.endswith("i/o timeout\n\n")
        assert body == {"Num": 0}
        await client.reply("stop", next_request)
    finally:
        pair.backend.agents[index].resume()


# -- leave


@on_agents
async def test_a_single_agent_replies_to_leave_and_exits(single: Harness) -> None:
    client = await single.connect()
    other = await single.connect()
    leave = client.request("leave")

    refused = await other.call("join", {"Existing": []})
    while not refused.error:  # until the agent has begun to leave
        refused = await other.call("join", {"Existing": []})
    assert refused == ("Serf can't Join after Leave or Shutdown", {"Num": 0})
    if isinstance(single.backend, EmbeddedBackend):  # a real agent exits within a second
        assert await single.status(other, "n1") in ("leaving", "left")
    assert (await client.reply("leave", leave)) == ("", None)
    assert await client.read() == CLOSED
    assert await other.read() == CLOSED
    with pytest.raises(Exception, match="refused"):
        await single.connect()


@on_agents
async def test_the_other_agents_see_a_node_leave(pair: Harness) -> None:
    client = await pair.connect(0)
    remote = await pair.connect(1)
    stream = await client.subscribe("stream", {"Type": "member-leave,member-failed"})
    await remote.check_call("leave")
    assert await member_event(client, stream, "leave", "n2") == {"n2": "left"}
    assert await pair.status(client, "n2") == "left"
    serf = (await client.check_call("stats"))["serf"]
    assert serf["members"] == "2"
    assert serf["failed"] == "0"
    assert serf["left"] == "1"
    body = await client.check_call("members-filtered", {"Status": "left"})
    assert [member["Name"] for member in body["Members"]] == ["n2"]


@on_agents
async def test_a_second_leave_ends_the_agent_immediately(pair: Harness) -> None:
    clients = [await pair.connect() for _ in range(2)]
    for client in clients:
        client.request("leave", seq=7)
    received = [await client.read_until_closed() for client in clients]
    assert sorted(received, key=len) == [[], [{"Error": "Leave already in progress", "Seq": 7}]]


# -- failures


@on_agents
async def test_a_crashed_agent_fails_and_can_rejoin(pair: Harness) -> None:
    client = await pair.connect(0)
    remote = await pair.connect(1)
    stream = await client.subscribe("stream", {"Type": "member-failed,member-join"})
    pair.backend.fail(1)
    assert await remote.read() == CLOSED
    with pytest.raises(Exception, match="refused"):
        await pair.connect(1)
    assert await member_event(client, stream, "failed", "n2") == {"n2": "failed"}
    assert await pair.status(client, "n2") == "failed"
    assert (await client.check_call("stats"))["serf"]["failed"] == "1"
    pair.backend.recover(1)
    assert await member_event(client, stream, "join", "n2") == {"n2": "alive"}
    assert await pair.status(client, "n2") == "alive"
    await (await pair.connect(1)).check_call("members")


@on_agents
async def test_a_quick_restart_causes_no_event(pair: Harness) -> None:
    client = await pair.connect()
    await wait_for_earlier_events(client, "n1")
    stream = await client.subscribe("stream", {"Type": "member-failed,member-join,member-leave"})

    pair.backend.agents[0].pause()  # so that no restart is too slow for it
    pair.backend.fail(1)
    pair.backend.recover(1)
    pair.backend.agents[0].resume()

    await pair.wait_for_status(await pair.connect(1), "n1", "alive")
    await wait_for_earlier_events(client, "n1")
    assert not client.records[stream]


# -- updates


@on_agents
async def test_updates_within_a_second_are_coalesced(single: Harness) -> None:
    client = await single.connect()
    await wait_for_earlier_events(client, "n1")
    stream = await client.subscribe("stream", {"Type": "member-update"})

    # Send both without waiting, so that no second passes between them.
    requests = [client.request("tags", {"Tags": {"a": number}}) for number in ("1", "2")]
    for request in requests:
        await client.reply("tags", request)
    (member,) = (await client.next_record(stream))["Members"]
    assert member["Tags"]["a"] == "2"

    await client.check_call("tags", {"Tags": {"a": "3"}})
    (member,) = (await client.next_record(stream))["Members"]
    assert member["Tags"]["a"] == "3"


@on_agents
async def test_an_update_is_repeated_with_a_later_event(single: Harness) -> None:
    newcomer = single.backend.agents[single.backend.add("n9")]
    client = await single.connect()
    stream = await client.subscribe("stream", {"Type": "member-update"})
    await client.check_call("tags", {"Tags": {"a": "1"}})
    update = await client.next_record(stream)

    await client.check_call("join", {"Existing": [newcomer.bind]})
    assert await client.next_record(stream) == update


@on_agents
async def test_only_changed_tags_cause_an_event(pair: Harness) -> None:
    client = await pair.connect(0)
    remote = await pair.connect(1)
    stream = await client.subscribe("stream", {"Type": "member-update"})
    remote_stream = await remote.subscribe("stream", {"Type": "member-update"})
    await client.check_call("tags", {"Tags": {"a": "1"}})
    await member_event(client, stream, "update", "n1")
    await member_event(remote, remote_stream, "update", "n1")

    await client.check_call("tags", {"Tags": {"a": "1"}})
    assert await client.records_after(stream, seconds=1.3) == []


# -- force-leave


@pytest.mark.parametrize(
    "body", [{"Node": "nobody"}, {"Node": "nobody", "Prune": True}, {"Node": ""}, {}]
)
@on_agents
async def test_a_force_leave_of_an_unknown_node_succeeds(body: Any, pair: Harness) -> None:
    client = await pair.connect()
    assert await client.call("force-leave", body) == ("", None)
    assert [await pair.status(client, name) for name in ("n1", "n2")] == ["alive", "alive"]


@pytest.mark.parametrize("prune", [False, True])
@on_agents
async def test_a_force_leave_of_the_local_node_does_nothing(prune: bool, pair: Harness) -> None:
    client = await pair.connect()
    assert await client.call("force-leave", {"Node": "n1", "Prune": prune}) == ("", None)
    await pair.sleep(0.3)
    assert [await pair.status(client, name) for name in ("n1", "n2")] == ["alive", "alive"]


@pytest.mark.parametrize(
    ("prune", "status", "kind"), [(False, "left", "leave"), (True, "", "reap")]
)
@on_agents
async def test_force_leave_marks_a_failed_node_as_left(
    prune: bool, status: str, kind: str, pair: Harness
) -> None:
    client = await pair.connect()
    pair.backend.fail(1)
    await pair.wait_for_status(client, "n2", "failed")
    stream = await client.subscribe("stream", {"Type": "member-leave,member-reap"})
    assert await client.call("force-leave", {"Node": "n2", "Prune": prune}) == ("", None)
    assert await pair.status(client, "n2") == status
    assert await member_event(client, stream, kind, "n2") == {"n2": "left"}


@on_agents
async def test_with_two_nodes_a_force_leave_stays_local(pair: Harness) -> None:
    client = await pair.connect(0)
    remote = await pair.connect(1)
    await client.check_call("force-leave", {"Node": "n2"})
    assert await pair.status(client, "n2") == "leaving"
    await pair.sleep(1.0)
    assert await pair.status(client, "n2") == "leaving"
    assert await pair.status(remote, "n2") == "alive"


@on_agents
async def test_with_three_nodes_an_alive_node_refutes_a_force_leave(three_agents: Harness) -> None:
    client = await three_agents.connect(0)

    # Gossip can miss n2, and n2 ignores the message if it already has that LTime for itself.
    # Serf repairs neither case, so repeat the command, which also raises the LTime.
    for timeout in GROWING_TIMEOUTS:
        await client.check_call("force-leave", {"Node": "n2"})
        await three_agents.sleep(timeout)
        if await three_agents.status(client, "n2") == "alive":
            return
    pytest.fail("n2 has not refuted any force-leave")
