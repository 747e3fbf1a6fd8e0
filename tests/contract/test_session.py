"""Handshake, auth, and the decoding of requests."""

from __future__ import annotations

from typing import Any

import pytest

from tests.contract.conftest import AUTH_KEY
from tests.contract.harness import CLOSED, UNUSED, Nodes, on_agents

STOP = {"Stop": UNUSED}


def header(seq: int, error: str = "") -> dict[str, Any]:
    return {"Error": error, "Seq": seq}


# -- handshake


@pytest.mark.parametrize("command", ["members", "auth", "unheard-of"])
@on_agents
async def test_before_the_handshake_a_command_is_refused_and_the_connection_closed(
    command: str, shared: Nodes
) -> None:
    raw = await shared.connect(shaken=False)
    raw.send({"Command": command, "Seq": 7})
    assert await raw.rest() == [header(7, "Handshake required")]


@pytest.mark.parametrize("body", [{"Version": 2}, {}])
@on_agents
async def test_an_unknown_version_is_refused_and_a_right_one_may_follow(
    body: Any, shared: Nodes
) -> None:
    raw = await shared.connect(shaken=False)
    assert (await raw.call("handshake", body)).error == "Unsupported IPC version"
    assert await raw.call("handshake", {"Version": 1}) == ("", None)
    await raw.ok("members")


@on_agents
async def test_a_second_handshake_is_refused_and_the_connection_stays_good(shared: Nodes) -> None:
    raw = await shared.connect()
    assert (await raw.call("handshake", {"Version": 1})).error == "Handshake already performed"
    assert (await raw.call("handshake", {"Version": 3})).error == "Unsupported IPC version"
    await raw.ok("members")


@on_agents
async def test_requests_may_come_in_one_write_from_the_first_byte_on(shared: Nodes) -> None:
    raw = await shared.connect(shaken=False)
    raw.send(
        {"Command": "handshake", "Seq": 1},
        {"Version": 1},
        {"Command": "auth", "Seq": 2},
        {"AuthKey": ""},
        {"Command": "stop", "Seq": 3},
        STOP,
    )
    assert [await raw.read() for _ in range(3)] == [header(1), header(2), header(3)]


@on_agents
async def test_an_unknown_command_is_refused_and_the_connection_closed(shared: Nodes) -> None:
    raw = await shared.connect()
    raw.send({"Command": "unheard-of", "Seq": 7}, {"Name": "x"})
    assert await raw.rest() == [header(7, "Unsupported command")]


# -- auth


@on_agents
async def test_without_a_key_only_an_empty_one_is_right(shared: Nodes) -> None:
    raw = await shared.connect()
    assert await raw.call("auth", {"AuthKey": ""}) == ("", None)
    assert await raw.call("auth", {"AuthKey": "x"}) == ("Invalid authentication token", None)
    assert await raw.call("auth", {}) == ("", None)
    await raw.ok("members")


@pytest.mark.parametrize("command", ["members", "unheard-of"])
@on_agents
async def test_a_command_without_a_body_before_auth_is_refused_by_a_header(
    command: str, locked: Nodes
) -> None:
    raw = await locked.connect()
    raw.send({"Command": command, "Seq": 7}, {"Command": "auth", "Seq": 8}, {"AuthKey": AUTH_KEY})
    assert await raw.read() == header(7, "Authentication required")
    assert await raw.read() == header(8)
    await raw.ok("members")


@on_agents
async def test_a_body_before_auth_is_read_as_a_header_and_refused_again(locked: Nodes) -> None:
    raw = await locked.connect()
    raw.send({"Command": "event", "Seq": 7}, {"Name": "x"})
    raw.send({"Command": "auth", "Seq": 8}, {"AuthKey": AUTH_KEY})
    for expected in (
        header(7, "Authentication required"),
        header(7, "Authentication required"),
        header(8),
    ):
        assert await raw.read() == expected


@on_agents
async def test_a_wrong_key_is_refused_as_often_as_it_comes_and_a_right_one_may_follow(
    locked: Nodes,
) -> None:
    raw = await locked.connect()
    for key in ("wrong", "", AUTH_KEY + " "):
        assert await raw.call("auth", {"AuthKey": key}) == ("Invalid authentication token", None)
    assert await raw.call("members") == ("Authentication required", None)
    await raw.ok("auth", {"AuthKey": AUTH_KEY})
    await raw.ok("members")


# -- headers


@pytest.mark.parametrize("seq", [0, 1, 127, 128, 2**32, 2**64 - 1])
@on_agents
async def test_any_seq_is_echoed(seq: int, shared: Nodes) -> None:
    raw = await shared.connect()
    raw.send({"Command": "stop", "Seq": seq}, STOP)
    assert await raw.read() == header(seq)


# -- requests that are wrong

EVENT = {"Command": "event", "Seq": 7}


@pytest.mark.parametrize(
    "objects",
    [
        [{"Command": "stop", "Seq": 7, "More": [1, {"a": None}]}, {"Stop": 1, "More": {"x": []}}],
        [{"Command": "stop", "Seq": 7}, {}],
        [{"Command": "stop", "Seq": 7}, {"Stop": None}],
        [EVENT, {"Name": "x", "Payload": "text"}],
        [EVENT, {"Name": "\udcff\udcfe", "Payload": None}],
        [EVENT, {}],
    ],
    ids=repr,
)
@on_agents
async def test_unknown_fields_are_ignored_and_missing_ones_are_empty(
    objects: list[Any], shared: Nodes
) -> None:
    raw = await shared.connect()
    raw.send(*objects)
    assert await raw.read() == header(7)


@pytest.mark.parametrize(
    "objects",
    [
        [b"\xc1"],
        [b"GET / HTTP/1.1\r\n\r\n"],
        [7],
        [{"Command": 7, "Seq": 7}],
        [{"Command": "stop", "Seq": "7"}],
        [{"Command": "stop", "Seq": 7}, "x"],
        [{"Command": "stop", "Seq": 7}, {"Stop": "1"}],
        [{"Command": "handshake", "Seq": 7}, {"Version": "1"}],
        [EVENT, {"Name": ["x"]}],
        [EVENT, {"Name": "x", "Payload": 7}],
        [EVENT, {"Name": "x", "Coalesce": "true"}],
        [{"Command": "join", "Seq": 7}, {"Existing": [7]}],
        [{"Command": "tags", "Seq": 7}, {"Tags": {"role": 7}}],
        [{"Command": "query", "Seq": 7}, {"Name": "x", "FilterNodes": 7}],
    ],
    ids=repr,
)
@on_agents
async def test_a_value_of_a_wrong_type_closes_the_connection_without_a_reply(
    objects: list[Any], shared: Nodes
) -> None:
    raw = await shared.connect()
    raw.send(*objects)
    assert await raw.read() == CLOSED


@on_agents
async def test_requests_before_a_bad_byte_are_answered(shared: Nodes) -> None:
    raw = await shared.connect()
    raw.send({"Command": "stop", "Seq": 7}, STOP, b"\xc1")
    assert await raw.rest() == [header(7)]


@on_agents
async def test_half_a_request_is_waited_for(shared: Nodes) -> None:
    raw = await shared.connect()
    packed = b"\x82\xa7Command\xa4stop\xa3Seq\x07\x81\xa4Stop\x01"
    for byte in packed[:-1]:
        raw.send(bytes([byte]))
    await shared.sleep(0.2)
    assert raw.lost is None
    raw.send(packed[-1:])
    assert await raw.read() == header(7)
