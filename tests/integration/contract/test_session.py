"""Handshake, auth, and the decoding of requests."""

from typing import Any

import pytest

from tests.helpers.loop_cases import case
from tests.integration.contract.conftest import AUTH_KEY
from tests.integration.contract.harness import CLOSED, UNUSED_SEQ, Harness, on_agents

STOP = {"Stop": UNUSED_SEQ}


def header(seq: int, error: str = "") -> dict[str, Any]:
    return {"Error": error, "Seq": seq}


# -- handshake


@pytest.mark.parametrize("command", ["members", "auth", "unheard-of"])
@on_agents
async def test_the_handshake_must_come_first(command: str, shared: Harness) -> None:
    client = await shared.connect(handshake=False)
    client.send({"Command": command, "Seq": 7})
    assert await client.read_until_closed() == [header(7, "Handshake required")]


@pytest.mark.parametrize("body", [{"Version": 2}, {}])
@on_agents
async def test_a_refused_handshake_can_be_retried(body: Any, shared: Harness) -> None:
    client = await shared.connect(handshake=False)
    assert (await client.call("handshake", body)).error == "Unsupported IPC version"
    assert await client.call("handshake", {"Version": 1}) == ("", None)
    await client.check_call("members")


@on_agents
async def test_a_second_handshake_is_refused(shared: Harness) -> None:
    client = await shared.connect()
    assert (await client.call("handshake", {"Version": 1})).error == "Handshake already performed"
    assert (await client.call("handshake", {"Version": 3})).error == "Unsupported IPC version"
    await client.check_call("members")


@on_agents
async def test_requests_can_be_pipelined_with_the_handshake(shared: Harness) -> None:
    client = await shared.connect(handshake=False)
    client.send(
        {"Command": "handshake", "Seq": 1},
        {"Version": 1},
        {"Command": "auth", "Seq": 2},
        {"AuthKey": ""},
        {"Command": "stop", "Seq": 3},
        STOP,
    )
    assert [await client.read() for _ in range(3)] == [header(1), header(2), header(3)]


@on_agents
async def test_an_unknown_command_closes_the_connection(shared: Harness) -> None:
    client = await shared.connect()
    client.send({"Command": "unheard-of", "Seq": 7}, {"Name": "x"})
    assert await client.read_until_closed() == [header(7, "Unsupported command")]


# -- auth


@on_agents
async def test_an_agent_without_a_key_accepts_only_an_empty_key(shared: Harness) -> None:
    client = await shared.connect()
    assert await client.call("auth", {"AuthKey": ""}) == ("", None)
    assert await client.call("auth", {"AuthKey": "x"}) == ("Invalid authentication token", None)
    assert await client.call("auth", {}) == ("", None)
    await client.check_call("members")


@pytest.mark.parametrize("command", ["members", "unheard-of"])
@on_agents
async def test_a_command_before_auth_is_refused(command: str, with_auth: Harness) -> None:
    client = await with_auth.connect()
    client.send(
        {"Command": command, "Seq": 7}, {"Command": "auth", "Seq": 8}, {"AuthKey": AUTH_KEY}
    )
    assert await client.read() == header(7, "Authentication required")
    assert await client.read() == header(8)
    await client.check_call("members")


@on_agents
async def test_a_body_before_auth_is_read_as_another_header(with_auth: Harness) -> None:
    client = await with_auth.connect()
    client.send({"Command": "event", "Seq": 7}, {"Name": "x"})
    client.send({"Command": "auth", "Seq": 8}, {"AuthKey": AUTH_KEY})
    assert await client.read() == header(7, "Authentication required")
    assert await client.read() == header(7, "Authentication required")
    assert await client.read() == header(8)


@on_agents
async def test_auth_can_be_retried_after_wrong_keys(with_auth: Harness) -> None:
    client = await with_auth.connect()
    for key in ("wrong", "", AUTH_KEY + " "):
        with case(key):
            reply = await client.call("auth", {"AuthKey": key})
            assert reply == ("Invalid authentication token", None)
    assert await client.call("members") == ("Authentication required", None)
    await client.check_call("auth", {"AuthKey": AUTH_KEY})
    await client.check_call("members")


# -- headers


@pytest.mark.parametrize("seq", [0, 1, 127, 128, 2**32, 2**64 - 1])
@on_agents
async def test_any_seq_is_echoed(seq: int, shared: Harness) -> None:
    client = await shared.connect()
    client.send({"Command": "stop", "Seq": seq}, STOP)
    assert await client.read() == header(seq)


# -- invalid requests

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
    objects: list[Any], shared: Harness
) -> None:
    client = await shared.connect()
    client.send(*objects)
    assert await client.read() == header(7)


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
async def test_a_wrong_type_closes_the_connection(objects: list[Any], shared: Harness) -> None:
    client = await shared.connect()
    client.send(*objects)
    assert await client.read() == CLOSED


@on_agents
async def test_requests_before_a_bad_byte_are_answered(shared: Harness) -> None:
    client = await shared.connect()
    client.send({"Command": "stop", "Seq": 7}, STOP, b"\xc1")
    assert await client.read_until_closed() == [header(7)]


@on_agents
async def test_the_agent_waits_for_the_rest_of_a_request(shared: Harness) -> None:
    client = await shared.connect()
    packed = b"\x82\xa7Command\xa4stop\xa3Seq\x07\x81\xa4Stop\x01"
    for byte in packed[:-1]:
        client.send(bytes([byte]))
    await shared.sleep(0.2)
    assert client.lost is None
    client.send(packed[-1:])
    assert await client.read() == header(7)
