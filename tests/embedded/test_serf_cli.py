"""The ``serf`` program works on embedded agents."""

import json
import os
import subprocess
from collections.abc import Iterator

import pytest
from twisted.internet.threads import deferToThread
from twisted.internet.utils import getProcessOutputAndValue

from tests.helpers.agents import GROWING_TIMEOUTS, serf_binary
from tests.helpers.cluster_case import sleep
from tests.helpers.in_reactor import in_reactor, reactor, wait_for
from txserf import Host, Serf
from txserf.embedded import EmbeddedCluster, _queries

pytestmark = pytest.mark.real

KEY = "a2tra2tra2tra2tra2traw=="
OTHER_KEY = "bGxsbGxsbGxsbGxsbGxsbA=="
AUTH_KEY = "s3cret"


class SerfCLI:
    """Runs ``serf`` against an embedded cluster of ``n1`` with role web, ``n2`` and ``n3``."""

    def __init__(self) -> None:
        self._binary = str(serf_binary())
        self.cluster = EmbeddedCluster(reactor, nodes=0, auth_key=AUTH_KEY, encrypt_key=KEY, seed=1)
        for name, tags in (("n1", {"role": "web"}), ("n2", {}), ("n3", {})):
            self.cluster.add(name, tags)
        hosts = [port.getHost() for port in wait_for(self.cluster.listen())]
        self._ports = [getattr(host, "port", 0) for host in hosts]

    async def __call__(self, *arguments: str, index: int = 0, code: int = 0) -> str:
        """Run a command, and return its output. It must exit with this code."""
        out, err, exit_code = await getProcessOutputAndValue(
            self._binary, arguments, self._environment(index), reactor=reactor
        )
        output: str = (out + err).decode()
        assert exit_code == code, output
        return output

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a command on ``n1``, with a pipe for its output."""
        argv = [self._binary, *arguments]
        return subprocess.Popen(argv, env=self._environment(0), stdout=subprocess.PIPE)

    def _environment(self, index: int) -> dict[str, str]:
        address = f"127.0.0.1:{self._ports[index]}"
        return os.environ | {"SERF_RPC_ADDR": address, "SERF_RPC_AUTH": AUTH_KEY}


async def read_until(process: subprocess.Popen[bytes], text: bytes) -> None:
    assert process.stdout is not None
    matches = (text in line for line in process.stdout)
    assert await deferToThread(any, matches), text


@pytest.fixture
def serf() -> Iterator[SerfCLI]:
    program = SerfCLI()
    yield program
    wait_for(program.cluster.close())


@in_reactor
async def test_serf_lists_members_and_changes_tags(serf: SerfCLI) -> None:
    listing = json.loads(await serf("members", "-format=json"))
    actual = {member["name"]: (member["addr"], member["status"]) for member in listing["members"]}
    expected = {name: (agent.bind, "alive") for name, agent in serf.cluster.agents.items()}
    assert actual == expected

    assert "n1" in await serf("members", "-role=web")
    assert "n2" not in await serf("members", "-role=web")
    assert "client closed" in await serf("members", "-name=(", code=1)
    assert "Invalid authentication token" in await serf("members", "-rpc-auth=wrong", code=1)
    await serf("tags", "-set=dc=east", "-delete=role")
    assert "dc=east" in await serf("members", "-name=n1", index=1)
    assert dict(serf.cluster.agents["n1"].tags) == {"dc": "east"}


@in_reactor
async def test_serf_sends_events_and_queries(serf: SerfCLI) -> None:
    serf.cluster.agents["n2"].handle_query("load", lambda event: b"0.31" + event.payload)
    for timeout in GROWING_TIMEOUTS:
        output = await serf("query", f"-timeout={timeout}s", "load", "1m")
        if "Total Acks: 3" in output and "Total Responses: 1" in output:
            break
    assert "Response from 'n2': 0.311m" in output
    assert "Total Acks: 3" in output
    assert "Total Responses: 1" in output
    assert "dispatched" in await serf("event", "-coalesce=false", "deploy", "v2", index=1)

    with serf.start("monitor", "-log-level=debug") as monitor:
        try:
            await read_until(monitor, b"Received event: user-event: deploy")
            serf.cluster.fail("n3")
            await read_until(monitor, b'Event: "member-failed"')
        finally:
            monitor.kill()


@in_reactor
async def test_serf_reports_info_rtt_and_reachability(serf: SerfCLI) -> None:
    info = await serf("info")
    assert "name = n1" in info
    assert "members = 3" in info
    assert "role = web" in info
    host = Host(endpoint=serf.cluster.agents["n1"].endpoint(), auth_key=AUTH_KEY)
    async with Serf([host]) as client:
        while await client.coordinate("n2") is None:
            await sleep(0.05)
    assert "Estimated n2 <-> n1 rtt: 0." in await serf("rtt", "n2")
    assert "Successfully contacted all live nodes" in await serf("reachability")


@in_reactor
async def test_serf_rotates_keys(serf: SerfCLI, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_queries, "_TIMEOUT_MULTIPLIER", 1000)  # serf keys has no -timeout
    assert f"{KEY}  [3/3]" in await serf("keys", "-list")
    assert "Successfully installed key" in await serf("keys", f"-install={OTHER_KEY}")
    assert "Successfully changed primary key" in await serf("keys", f"-use={OTHER_KEY}")
    assert "Successfully removed key" in await serf("keys", f"-remove={KEY}")
    serf.cluster.agents["n2"].keyring = None
    output = await serf("keys", "-list", code=1)
    assert "1/3 nodes reported failure" in output
    assert "Keyring is empty" in output


@in_reactor
async def test_serf_can_join_leave_and_force_leave(serf: SerfCLI) -> None:
    outsider = serf.cluster.add("n4", join=False)
    assert "contacting 1 nodes" in await serf("join", outsider.bind)
    assert "n4" in await serf("members")
    output = await serf("join", "127.0.0.1:1", code=1)
    assert "Failed to join 127.0.0.1: dial tcp 127.0.0.1:1: connect: connection refused" in output
    assert "Graceful leave complete" in await serf("leave", index=2)
    assert "left" in await serf("members", "-name=n3")
    await serf("members", index=2, code=1)
    await serf("force-leave", "-prune", "n3")
    assert await serf("members", "-name=n3") == "\n"
