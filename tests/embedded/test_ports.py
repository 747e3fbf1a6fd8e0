"""Embedded agents on real ports."""

import socket
from typing import Any

import pytest
from twisted.internet import tcp
from twisted.internet.defer import maybeDeferred

import txserf
from tests.helpers.cluster_case import sleep
from tests.helpers.in_reactor import in_reactor, reactor
from tests.helpers.loop_cases import case
from txserf.embedded import EmbeddedCluster


async def members(port: Any) -> Any:
    """Ask the agent that listens on a port, or raise `ConnectError`."""
    address = port.getHost()
    async with txserf.Client(f"{address.host}:{address.port}", reactor=reactor) as client:
        (response,) = await client.members().request()
    return response.body["Members"]


async def wait_until_open(port: Any) -> None:
    while True:
        try:
            await members(port)
            return
        except txserf.ConnectError:
            await sleep(0.01)


@pytest.mark.usefixtures("long_timeouts")
@in_reactor
async def test_a_port_is_open_while_its_agent_runs() -> None:
    cluster = EmbeddedCluster(reactor, nodes=2)
    cluster.fail("n2")
    port, other = await cluster.listen()
    assert "127.0.0.1" in str(port.getHost())
    assert len(await members(port)) == 2

    for name, closed_port in (("n1", port), ("n2", other)):
        with case(name):
            cluster.fail("n1")
            with pytest.raises(txserf.ConnectError):
                await members(closed_port)

    cluster.recover("n2")
    # The second recovery happens while the port is still closing.
    for _ in range(2):
        cluster.recover("n1")
        cluster.fail("n1")
    cluster.recover("n1")
    await wait_until_open(port)
    assert await members(other)

    await maybeDeferred(port.stopListening)
    cluster.fail("n1")
    cluster.recover("n1")
    with pytest.raises(txserf.ConnectError):
        await members(port)
    await cluster.close()


@pytest.mark.usefixtures("long_timeouts")
@in_reactor
async def test_a_port_does_not_delay_small_writes() -> None:
    cluster = EmbeddedCluster(reactor, nodes=1)
    (port,) = await cluster.listen()
    address: Any = port.getHost()
    async with txserf.Serf(f"{address.host}:{address.port}") as serf:
        await serf.ping()
        sockets = [each.socket for each in reactor.getReaders() if isinstance(each, tcp.Server)]
        (accepted,) = [each for each in sockets if each.getsockname()[1] == address.port]
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    await cluster.close()
