"""The mistakes that the documentation lists: those that need a network."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from twisted.internet.endpoints import TCP4ServerEndpoint
from twisted.internet.protocol import Factory, Protocol

from tests.agents import Agent
from tests.mistakes import MESSAGES
from tests.real.commands import PROGRAM, environment
from tests.real.helpers import fails, in_reactor, reactor
from txserf.client.client import Client
from txserf.errors import ConnectError


async def message(host: str) -> str:
    """Return the text of the error that a request to that host fails with."""
    return str(await fails(Client(host).members().request(), ConnectError))


@in_reactor
async def test_no_agent() -> None:
    assert (await message("127.0.0.1:1")).replace("127.0.0.1:1", "127.0.0.1:7373") == MESSAGES[
        "No agent is running at this address."
    ]


@in_reactor
async def test_the_port_of_gossip(agent: Agent) -> None:
    told = (await message(agent.bind)).replace(agent.bind, "127.0.0.1:7946")
    assert told == MESSAGES["Port 7946 is for the gossip between agents."]


class Web(Protocol):
    """Answers what is no HTTP as nginx does."""

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self.transport.write(b"HTTP/1.1 400 Bad Request\r\nServer: nginx\r\n\r\n")
        self.transport.loseConnection()


@in_reactor
async def test_an_http_server() -> None:
    port = await TCP4ServerEndpoint(reactor, 0, interface="127.0.0.1").listen(
        Factory.forProtocol(Web)
    )
    host = f"127.0.0.1:{port.getHost().port}"
    try:
        told = await message(host)
    finally:
        await port.stopListening()
    assert (
        told.replace(host, "127.0.0.1:8500")
        == MESSAGES["Another program, such as Consul, uses this port."]
    )


def test_a_pid_file_of_another_life(tmp_path: Path) -> None:
    """The process that it names runs, as process 1 of a container always does. ``txserf run`` ignores the file."""
    (tmp_path / "twistd.pid").write_text(str(os.getpid()))
    twistd = [sys.executable, "-c", "from twisted.scripts.twistd import run; run()", "-n", "txserf"]
    refused = subprocess.run(
        twistd, cwd=tmp_path, env=environment(), capture_output=True, text=True, timeout=30
    )
    told = (refused.stdout + refused.stderr).partition("\n")[0].replace(str(os.getpid()), "1")
    assert told == MESSAGES["``twistd`` found an old pid file in a container."]
    run = [*PROGRAM, "run", "--embedded", "1"]
    with subprocess.Popen(
        run,
        cwd=tmp_path,
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    ) as running:
        assert running.stdout is not None
        assert running.stdout.readline().startswith("This is a simulated cluster of 1 agent")
        running.terminate()
    assert (tmp_path / "twistd.pid").read_text() == str(os.getpid())
