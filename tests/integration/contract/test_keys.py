"""The key commands."""

import base64
from typing import Any

import pytest

from tests.integration.contract.harness import Harness, RawClient, Reply, on_agents

KEY = base64.b64encode(b"k" * 32).decode()
SHORT_KEY = base64.b64encode(b"k" * 16).decode()
FAILED = "2/2 nodes reported failure"
NOT_ENCRYPTED = "No keyring to modify (encryption not enabled)"


def key_reply(
    nodes: int = 2,
    message: str = "",
    errors: int = 0,
    keys: Any = None,
    responses: int | None = None,
) -> dict[str, Any]:
    """Return the body of a key command's reply."""
    if responses is None:
        responses = nodes
    return {
        "Keys": keys,
        "Messages": {f"n{number}": message for number in range(1, errors + 1)},
        "NumErr": errors,
        "NumNodes": nodes,
        "NumResp": responses,
    }


async def ask_all(client: RawClient, command: str, *body: Any) -> Reply:
    """Repeat a key command until all nodes answer in time: 1.6 s with the profile ``local``."""
    for _ in range(60):
        reply = await client.call(command, *body)
        if reply.body["NumResp"] == reply.body["NumNodes"]:
            return reply
    raise AssertionError(f"a node does not answer: {reply}")


async def list_keys(client: RawClient) -> dict[str, int]:
    error, body = await ask_all(client, "list-keys")
    assert error == ""
    keys: dict[str, int] = body["Keys"]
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
    command: str, message: str, keys: Any, shared: Harness
) -> None:
    client = await shared.connect()
    if command == "list-keys":
        reply = await ask_all(client, command)
    else:
        reply = await ask_all(client, command, {"Key": KEY})
    assert reply == (FAILED, key_reply(message=message, errors=2, keys=keys))


@pytest.mark.parametrize("command", ["install-key", "use-key", "remove-key"])
@on_agents
async def test_invalid_base64_is_refused_locally(command: str, shared: Harness) -> None:
    client = await shared.connect()
    error, reply = await client.call(command, {"Key": "!"})
    assert error.startswith("illegal base64 data")
    assert reply == key_reply(nodes=0)


@on_agents
async def test_keys_are_installed_used_and_removed_on_all_nodes(encrypted: Harness) -> None:
    client = await encrypted.connect(0)
    remote = await encrypted.connect(1)
    (primary,) = await list_keys(client)
    assert (await client.check_call("stats"))["serf"]["encrypted"] == "true"
    assert await ask_all(client, "install-key", {"Key": KEY}) == ("", key_reply())
    assert await ask_all(client, "install-key", {"Key": KEY}) == ("", key_reply())
    assert await ask_all(client, "install-key", {"Key": SHORT_KEY}) == ("", key_reply())
    assert await list_keys(remote) == {primary: 2, KEY: 2, SHORT_KEY: 2}
    assert await ask_all(remote, "use-key", {"Key": KEY}) == ("", key_reply())
    for key in (primary, primary, SHORT_KEY):
        assert await ask_all(client, "remove-key", {"Key": key}) == ("", key_reply()), key
    assert await list_keys(client) == {KEY: 2}


@pytest.mark.parametrize(
    ("command", "key", "message"),
    [
        ("install-key", "", "key size must be 16, 24 or 32 bytes"),
        ("install-key", "AAAA", "key size must be 16, 24 or 32 bytes"),
        ("use-key", KEY, "requested key is not in the keyring"),
        ("remove-key", "the primary one", "removing the primary key is not allowed"),
    ],
)
@on_agents
async def test_all_nodes_refuse_an_unusable_key(
    command: str, key: str, message: str, encrypted: Harness
) -> None:
    client = await encrypted.connect()
    if key == "the primary one":
        (key,) = await list_keys(client)
    refused = await ask_all(client, command, {"Key": key})
    # Newer releases of memberlist begin their errors with a lowercase letter.
    messages = {node: text.lower() for node, text in refused.body["Messages"].items()}
    refused.body["Messages"] = messages
    assert refused == (FAILED, key_reply(message=message, errors=2))


@on_agents
async def test_a_key_command_waits_for_a_paused_node(encrypted: Harness) -> None:
    client = await encrypted.connect()
    other = await encrypted.connect()
    encrypted.backend.agents[1].pause()
    try:
        with encrypted.assert_duration(minimum=1.4, maximum=1.8):
            listing = client.request("list-keys")
            with encrypted.assert_duration(minimum=0.0, maximum=0.1):
                await other.check_call("members")
            error, reply = await client.reply("list-keys", listing)
        (primary,) = reply["Keys"]
        assert error == "1/2 nodes reported success"
        assert reply == key_reply(keys={primary: 1}, responses=1)
    finally:
        encrypted.backend.agents[1].resume()
