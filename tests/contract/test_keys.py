"""The key commands."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from tests.contract.harness import Nodes, on_agents

KEY = base64.b64encode(b"k" * 32).decode()
SHORT = base64.b64encode(b"k" * 16).decode()
FAILED = "2/2 nodes reported failure"
NOT_ENCRYPTED = "No keyring to modify (encryption not enabled)"


def body(
    nodes: int = 2,
    messages: str = "",
    errors: int = 0,
    keys: Any = None,
    responses: int | None = None,
) -> dict[str, Any]:
    """Return the body of a key command's reply."""
    return {
        "Keys": keys,
        "Messages": {f"n{number}": messages for number in range(1, errors + 1)},
        "NumErr": errors,
        "NumNodes": nodes,
        "NumResp": nodes if responses is None else responses,
    }


async def keys_of(raw: Any) -> dict[str, int]:
    keys: dict[str, int] = (await raw.ok("list-keys"))["Keys"]
    return keys


@pytest.mark.parametrize(
    ("command", "message", "keys"),
    [
        ("install-key", NOT_ENCRYPTED, None),
        ("use-key", NOT_ENCRYPTED, None),
        ("remove-key", NOT_ENCRYPTED, None),
        ("list-keys", "Keyring is empty (encryption not enabled)", {}),
    ],
)
@on_agents
async def test_without_encryption_every_node_refuses(
    command: str, message: str, keys: Any, shared: Nodes
) -> None:
    raw = await shared.connect()
    request = [] if command == "list-keys" else [{"Key": KEY}]
    assert await raw.call(command, *request) == (
        FAILED,
        body(messages=message, errors=2, keys=keys),
    )


@pytest.mark.parametrize("command", ["install-key", "use-key", "remove-key"])
@on_agents
async def test_bad_base64_is_refused_before_anybody_is_asked(command: str, shared: Nodes) -> None:
    raw = await shared.connect()
    error, reply = await raw.call(command, {"Key": "!"})
    assert error.startswith("illegal base64 data")
    assert reply == body(nodes=0)


@on_agents
async def test_keys_are_installed_used_and_removed_on_all_nodes(encrypted: Nodes) -> None:
    raw, far = await encrypted.connect(0), await encrypted.connect(1)
    (first,) = await keys_of(raw)
    assert (await raw.ok("stats"))["serf"]["encrypted"] == "true"
    assert await raw.call("install-key", {"Key": KEY}) == ("", body())
    assert await raw.call("install-key", {"Key": KEY}) == ("", body())
    assert await raw.call("install-key", {"Key": SHORT}) == ("", body())
    assert await keys_of(far) == {first: 2, KEY: 2, SHORT: 2}
    assert await far.call("use-key", {"Key": KEY}) == ("", body())
    for key in (first, first, SHORT):
        assert await raw.call("remove-key", {"Key": key}) == ("", body())
    assert await keys_of(raw) == {KEY: 2}


@pytest.mark.parametrize(
    ("command", "key", "message"),
    [
        ("install-key", "", "key size must be 16, 24 or 32 bytes"),
        ("install-key", "AAAA", "key size must be 16, 24 or 32 bytes"),
        ("use-key", KEY, "Requested key is not in the keyring"),
        ("remove-key", "the primary one", "Removing the primary key is not allowed"),
    ],
)
@on_agents
async def test_a_key_that_can_not_be_used_is_refused_by_all(
    command: str, key: str, message: str, encrypted: Nodes
) -> None:
    raw = await encrypted.connect()
    (first,) = await keys_of(raw)
    refused = await raw.call(command, {"Key": first if command == "remove-key" else key})
    assert refused == (FAILED, body(messages=message, errors=2))


@on_agents
async def test_a_node_that_hangs_is_waited_for_and_counted(encrypted: Nodes) -> None:
    raw, other = await encrypted.connect(), await encrypted.connect()
    encrypted.cluster.agents[1].pause()
    try:
        with encrypted.takes(1.4, 1.8):
            listing = raw.request("list-keys")
            with encrypted.takes(0.0, 0.1):
                await other.ok("members")
            error, reply = await raw.reply("list-keys", listing)
        (first,) = reply["Keys"]
        assert (error, reply) == ("1/2 nodes reported success", body(keys={first: 1}, responses=1))
    finally:
        encrypted.cluster.agents[1].resume()
