"""Members, their filters, tags, coordinates and statistics."""

from typing import Any

import pytest

from tests.helpers.loop_cases import case
from tests.integration.contract.harness import CLOSED, Harness, RawClient, on_agents
from txserf._core.rpc import commands

#: The fields of a member, in their order.
FIELDS = [
    "Addr",
    "DelegateCur",
    "DelegateMax",
    "DelegateMin",
    "Name",
    "Port",
    "ProtocolCur",
    "ProtocolMax",
    "ProtocolMin",
    "Status",
    "Tags",
]

INVALID_PATTERNS = ["(", ")", "[", "[z-a]", "a**", "a{1001}", "n(?=1)", r"(n)\1", r"\Z"]


async def filtered_names(harness: Harness, **filters: Any) -> list[str]:
    """Return the names of the members that match. The filters are sent unchanged."""
    client = await harness.connect()
    body = await client.check_call("members-filtered", filters)
    return sorted(member["Name"] for member in body["Members"])


# -- members


@on_agents
async def test_members_returns_every_field_of_every_member(shared: Harness) -> None:
    client = await shared.connect()
    body = await client.check_call("members")
    assert list(body) == ["Members"]
    members = {member["Name"]: member for member in body["Members"]}
    assert sorted(members) == ["n1", "n2"]
    for index, name in enumerate(sorted(members)):
        with case(name):
            member = members[name]
            assert list(member) == FIELDS
            assert member["Addr"] == b"\x7f\x00\x00\x01"
            assert f"127.0.0.1:{member['Port']}" == shared.backend.agents[index].bind
            assert [member[field] for field in FIELDS[1:4]] == [5, 5, 2]
            assert [member[field] for field in FIELDS[6:9]] == [2, 5, 1]
            assert member["Status"] == "alive"
    assert members["n1"]["Tags"] == {"role": "web", "dc": "east"}
    assert members["n2"]["Tags"] == {"role": "db"}


# -- filters


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("", ["n1", "n2"]),
        ("n1", ["n1"]),
        ("n", []),
        ("N1", []),
        ("(?i)N1", ["n1"]),
        ("n(1|2)", ["n1", "n2"]),
        ("n|zz", ["n1", "n2"]),  # The agent turns this into ^n|zz$, without a group.
        (".*", ["n1", "n2"]),
        (r"n\d", ["n1", "n2"]),
        (r"\pL\pN", ["n1", "n2"]),
        (r"\x{6e}1", ["n1"]),
        (r"\Qn.\E", []),
        ("*", ["n1", "n2"]),  # ^*$ repeats the ^
        ("(?P<x>n)1", ["n1"]),
        (r"\An1\z", ["n1"]),
    ],
)
@on_agents
async def test_the_name_filter_is_a_go_regexp(
    pattern: str, expected: list[str], shared: Harness
) -> None:
    assert await filtered_names(shared, Name=pattern) == expected


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, ["n1", "n2"]),
        ({"Status": "ali"}, []),
        ({"Status": "ali.*"}, ["n1", "n2"]),
        ({"Status": "failed|left"}, []),
        ({"Tags": {"role": "we"}}, []),
        ({"Tags": {"role": "web|db"}}, ["n1", "n2"]),
        ({"Tags": {"role": "web", "dc": "west"}}, []),
        ({"Tags": {"role": "web", "dc": "e.*"}}, ["n1"]),
        ({"Tags": {"dc": ""}}, ["n2"]),
        ({"Tags": {"dc": ".+"}}, ["n1"]),
        ({"Tags": {"none": ""}}, ["n1", "n2"]),
        ({"Tags": None, "Name": None, "Status": None}, ["n1", "n2"]),
        ({"Tags": {"role": "db"}, "Status": "alive", "Name": "n.*"}, ["n2"]),
    ],
)
@on_agents
async def test_all_filters_must_match(
    filters: dict[str, Any], expected: list[str], shared: Harness
) -> None:
    assert await filtered_names(shared, **filters) == expected


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({"tags": {"role": "we|db"}}, ["n2"]),
        ({"tags": {"role": "w.*|d.*"}}, ["n1", "n2"]),
        ({"tags": {"dc": "east|"}}, ["n1", "n2"]),
        ({"status": "x|ive"}, []),
        ({"name": "n|2"}, []),
        ({"name": "(?i)zz|N1"}, ["n1"]),
        ({"name": r"zz|\Qn2"}, ["n2"]),
    ],
)
@on_agents
async def test_filters_of_the_typed_api_match_the_whole_text(
    filters: dict[str, Any], expected: list[str], shared: Harness
) -> None:
    command = commands.MEMBERS_FILTERED
    assert await filtered_names(shared, **command.typed_arguments(filters)) == expected


@pytest.mark.parametrize("pattern", ["n1)|(n2", "n1|(n2", "n1|n2)", "n1|[n2", "n1|n2\\", "n1|*"])
@on_agents
async def test_anchoring_keeps_a_pattern_invalid(pattern: str, shared: Harness) -> None:
    command = commands.MEMBERS_FILTERED
    client = await shared.connect()
    client.request(command.name, command.body(command.typed_arguments({"name": pattern})))
    assert await client.read() == CLOSED


@pytest.mark.parametrize(
    "filters",
    [
        *({"Name": pattern} for pattern in INVALID_PATTERNS),
        {"Status": "("},
        {"Tags": {"role": "("}},
    ],
    ids=repr,
)
@on_agents
async def test_an_invalid_pattern_closes_the_connection(filters: Any, shared: Harness) -> None:
    client = await shared.connect()
    client.request("members-filtered", filters)
    assert await client.read() == CLOSED


# -- tags


@on_agents
async def test_tags_deletes_first_and_then_sets(pair: Harness) -> None:
    client = await pair.connect(0)
    remote = await pair.connect(1)
    await client.check_call("tags", {"Tags": {"a": "1", "b": "2", "c": "3"}})
    await client.check_call(
        "tags", {"Tags": {"b": "5", "d": "é\udcff"}, "DeleteTags": ["a", "b", "none"]}
    )
    expected = {"b": "5", "c": "3", "d": "é\udcff"}

    async def has_new_tags(connection: RawClient) -> bool:
        body = await connection.check_call("members-filtered", {"Name": "n1"})
        return bool(body["Members"][0]["Tags"] == expected)

    await pair.wait_until(lambda: has_new_tags(client))
    await pair.wait_until(lambda: has_new_tags(remote))
    assert (await client.check_call("stats"))["tags"] == expected


@on_agents
async def test_tags_with_nothing_to_do_succeeds(single: Harness) -> None:
    client = await single.connect()
    await client.check_call("tags", {"Tags": {"a": "1"}})
    await client.check_call("tags", {})
    await client.check_call("tags", {"Tags": None, "DeleteTags": None})
    assert (await client.check_call("stats"))["tags"] == {"a": "1"}


@on_agents
async def test_encoded_tags_are_limited_to_512_bytes(single: Harness) -> None:
    client = await single.connect()
    fits = {"a": "x" * 250, "b": "y" * 230}
    await client.check_call("tags", {"Tags": fits})
    refused = await client.call("tags", {"Tags": {"a": "x" * 510}, "DeleteTags": list(fits)})
    assert refused.error == "Encoded length of tags exceeds limit of 512 bytes"
    assert (await client.check_call("stats"))["tags"] == fits


@on_agents
async def test_tags_blocks_only_its_own_connection(pair: Harness) -> None:
    client = await pair.connect()
    other = await pair.connect()
    tags = client.request("tags", {"Tags": {"a": "1"}})
    next_request = client.request("members")
    await other.check_call("members")
    assert client.lost is None
    assert not client.unread
    assert (await client.reply("tags", tags)).error == ""
    members = (await client.reply("members", next_request)).body["Members"]
    assert {member["Name"]: member["Tags"] for member in members} == {"n1": {"a": "1"}, "n2": {}}


# -- coordinates


@on_agents
async def test_a_coordinate_has_all_fields(pair: Harness) -> None:
    client = await pair.connect()

    async def known() -> bool:
        body = await client.check_call("get-coordinate", {"Node": "n2"})
        return bool(body["Ok"])

    await pair.wait_until(known)
    for node in ("n1", "n2"):
        with case(node):
            body = await client.check_call("get-coordinate", {"Node": node})
            assert list(body) == ["Coord", "Ok"]
            assert body["Ok"] is True
            coord = body["Coord"]
            assert list(coord) == ["Adjustment", "Error", "Height", "Vec"]
            assert len(coord["Vec"]) == 8
            for value in (coord["Adjustment"], coord["Error"], coord["Height"], *coord["Vec"]):
                assert isinstance(value, float)
            assert 0 < coord["Error"] <= 1.5
            assert 1e-5 <= coord["Height"] < 1.0


@on_agents
async def test_a_new_node_has_the_initial_coordinate(single: Harness) -> None:
    client = await single.connect()
    body = await client.check_call("get-coordinate", {"Node": "n1"})
    expected = {"Adjustment": 0.0, "Error": 1.5, "Height": 1e-05, "Vec": [0.0] * 8}
    assert body == {"Coord": expected, "Ok": True}


@pytest.mark.parametrize("body", [{"Node": "nobody"}, {"Node": ""}, {}, {"Node": "N1"}])
@on_agents
async def test_an_unknown_node_has_no_coordinate(body: Any, shared: Harness) -> None:
    client = await shared.connect()
    empty = {"Adjustment": 0.0, "Error": 0.0, "Height": 0.0, "Vec": None}
    assert await client.check_call("get-coordinate", body) == {"Coord": empty, "Ok": False}


# -- stats


@on_agents
async def test_stats_returns_all_fields_as_text(shared: Harness) -> None:
    client = await shared.connect()
    stats = await client.check_call("stats")
    for section in stats.values():
        for name, value in section.items():
            assert isinstance(value, str), name

    assert set(stats["agent"]) == {"name"}
    runtime_keys = {"arch", "cpu_count", "goroutines", "max_procs", "os", "version"}
    assert set(stats["runtime"]) == runtime_keys
    assert set(stats["serf"]) == {
        "coordinate_resets",
        "encrypted",
        "event_queue",
        "event_time",
        "failed",
        "health_score",
        "intent_queue",
        "left",
        "member_time",
        "members",
        "query_queue",
        "query_time",
    }

    assert stats["agent"]["name"] == "n1"
    assert stats["tags"] == {"role": "web", "dc": "east"}
    assert stats["event_handlers"] == {}
    serf = stats["serf"]
    assert serf["members"] == "2"
    assert serf["failed"] == "0"
    assert serf["left"] == "0"
    assert serf["encrypted"] == "false"


@on_agents
async def test_stats_reports_the_lamport_clocks(single: Harness) -> None:
    client = await single.connect()
    assert (await client.check_call("stats"))["serf"]["event_time"] == "1"
    await client.check_call("event", {"Name": "x"})
    await client.check_call("query", {"Name": "x", "Timeout": 10_000_000})
    serf = (await client.check_call("stats"))["serf"]
    assert serf["event_time"] == "2"
    assert serf["query_time"] == "2"
