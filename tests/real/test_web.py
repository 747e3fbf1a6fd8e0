"""The cluster over HTTP, on real agents and real sockets."""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.python.failure import Failure

from tests.agents import Agent
from tests.real.helpers import Watched, in_reactor, reactor, wait_for
from tests.real.processes import ROOT
from txserf import Serf
from txserf.web.app import WebApp


class Served:
    """A site, served on a port of 127.0.0.1."""

    def __init__(self, *hosts: str) -> None:
        self.serf = Serf(",".join(hosts))
        app = WebApp(self.serf)
        self.live = app.monitor
        self.site = app.site
        self._port: Any = reactor.listenTCP(0, self.site, interface="127.0.0.1")
        self.port: int = self._port.getHost().port
        self.serf.startService()
        self.live.startService()

    async def ready(self) -> None:
        await self.live.view.when_ready()

    async def get(self, path: str) -> tuple[int, Any]:
        """Get a path; return the status and the JSON, or the text of another answer."""

        def ask() -> tuple[int, Any]:
            try:
                with urlopen(f"http://localhost:{self.port}{path}", timeout=20) as reply:
                    status, text, kind = reply.status, reply.read(), reply.headers["content-type"]
            except HTTPError as refusal:
                with refusal:
                    status, text, kind = (
                        refusal.code,
                        refusal.read(),
                        refusal.headers["content-type"],
                    )
            return status, json.loads(text) if kind == "application/json" else text.decode()

        return await deferToThread(ask)

    async def follow(self, path: str = "/events") -> Followed:
        reader: Followed = await connectProtocol(
            TCP4ClientEndpoint(reactor, "127.0.0.1", self.port), Followed(path)
        )
        await reader.until(lambda: reader.text.endswith(":\n\n\r\n"))
        return reader

    async def close(self) -> None:
        self.site.close()
        await self._port.stopListening()
        await self.live.stopService()
        await self.serf.close()


class Followed(Watched, Protocol):
    """A reader of server-sent events."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self.text = ""
        self.lost = False
        self._path = path

    def connectionMade(self) -> None:
        transport: Any = self.transport
        transport.write(f"GET {self._path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())

    def dataReceived(self, data: bytes) -> None:
        self.text += data.decode()
        self.changed()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = True
        self.changed()

    async def sees(self, part: str) -> None:
        await self.until(lambda: part in self.text)

    async def end(self) -> None:
        transport: Any = self.transport
        transport.abortConnection()
        await self.until(lambda: self.lost)


@pytest.fixture
def serve() -> Iterator[Any]:
    served: list[Served] = []

    def start(*hosts: str) -> Served:
        served.append(Served(*hosts))
        return served[-1]

    yield start
    for each in served:
        wait_for(Deferred.fromCoroutine(each.close()))


@in_reactor
async def test_what_happens_in_the_cluster_is_seen_by_all_readers(
    two_agents: list[Agent], serve: Any
) -> None:
    served = serve(two_agents[0].rpc)
    await served.ready()
    status, members = await served.get("/members")
    assert status == 200 and [member["name"] for member in members] == ["n1", "n2"]
    readers = [await served.follow() for _ in range(3)]
    two_agents[1].serf("event", "deploy", "v2")
    for reader in readers:
        await reader.sees('"name": "deploy", "payload": "v2"')
    two_agents[1].kill()
    for reader in readers:
        await reader.sees('{"type": "member-failed"')
    assert [member["name"] for member in (await served.get("/members?status=failed"))[1]] == ["n2"]
    assert len((await served.get("/sd?port=9100"))[1]) == 1
    for reader in readers:
        await reader.end()


@in_reactor
async def test_the_death_of_the_agent_is_seen_as_bad_health_and_then_as_a_gap(
    agent: Agent, serve: Any
) -> None:
    served = serve(agent.rpc)
    await served.ready()
    reader = await served.follow()
    assert (await served.get("/health"))[0] == 200
    agent.kill()
    while (answer := await served.get("/health"))[0] == 200:
        pass
    assert answer[0] == 503 and answer[1]["reason"].startswith("not connected")
    assert (await served.get("/members"))[0] == 200  # the last known ones
    agent.restart()
    await reader.sees("event: gap\ndata: {")
    await reader.end()
    assert (await served.get("/state"))[1]["gaps"] == 1


@pytest.mark.skipif(shutil.which("nginx") is None, reason="no nginx on PATH")
@in_reactor
async def test_it_works_in_a_folder_of_nginx_with_the_block_of_the_docs(
    agent: Agent, serve: Any, tmp_path: Path
) -> None:
    served = serve(agent.rpc)
    await served.ready()
    (block,) = re.findall(
        r"code-block:: nginx\n\n((?:    .*\n)+)", (ROOT / "docs" / "http.rst").read_text()
    )
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {tmp_path}/{kind};" for kind in kinds)
    (tmp_path / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {tmp_path}/pid; events {{}}\n"
        f"http {{ access_log off; {paths} server {{ listen 127.0.0.1:{port};\n"
        + block.replace("9100", str(served.port))
        + "}}"
    )
    log = str(tmp_path / "error.log")
    nginx = subprocess.Popen(
        ["nginx", "-e", log, "-c", str(tmp_path / "nginx.conf"), "-p", str(tmp_path)]
    )
    try:
        while not (tmp_path / "pid").exists():
            assert nginx.poll() is None, Path(log).read_text()
            await deferLater(reactor, 0.05)
        served.port = port
        for path in ("/serf/", "/serf/members"):
            assert (await served.get(path))[0] == 200
        reader = await served.follow("/serf/events")
        agent.serf("event", "deploy")
        await reader.sees('"name": "deploy"')
        await reader.end()
    finally:
        nginx.terminate()
        nginx.wait()
