"""Embedded agents on real ports."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import maybeDeferred

import txserf
from tests.embedded.helpers import turns
from tests.in_reactor import in_reactor, reactor
from txserf.embedded import EmbeddedCluster


async def members(port: Any) -> Any:
    """Ask the agent that listens on a port, or raise `ConnectError`."""
    async with txserf.Client(
        f"{port.getHost().host}:{port.getHost().port}", reactor=reactor
    ) as client:
        (response,) = await client.members().request()
    return response.body["Members"]


@in_reactor
async def test_a_port_is_open_whenever_its_agent_runs_until_it_is_closed() -> None:
    cluster = EmbeddedCluster(reactor, nodes=2)
    cluster.fail("n2")
    port, other = await cluster.listen()
    assert "127.0.0.1" in str(port.getHost())
    assert len(await members(port)) == 2
    for down in (port, other):
        cluster.fail("n1")
        with pytest.raises(txserf.ConnectError):
            await members(down)
    cluster.recover("n2")
    for _ in range(2):  # the second time while the port is closing
        cluster.recover("n1")
        cluster.fail("n1")
    cluster.recover("n1")
    await turns(0.05)
    assert await members(port) and await members(other)
    await maybeDeferred(port.stopListening)
    cluster.fail("n1")
    cluster.recover("n1")
    with pytest.raises(txserf.ConnectError):
        await members(port)
    await cluster.close()
