"""The commands of the recipes, on agents with encryption and an RPC key, behind a real HAProxy."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import textwrap
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.agents import Agent, accepts, cluster, free_ports, holds_in_time, new_encrypt_key
from tests.real.cli_process import ROOT, environment

RECIPES = (ROOT / "docs" / "recipes.rst").read_text()
RPC_KEY = "s3cret"


def documented(start: str) -> str:
    """Return the block of the recipes that begins with these words."""
    block = re.search(rf"^    {re.escape(start)}.*\n(    .*\n|\n)*", RECIPES, re.MULTILINE)
    assert block is not None, f"the recipes have no command {start!r}"
    return textwrap.dedent(block[0])


class Machine:
    """An agent, with a folder in which shell commands use that agent."""

    def __init__(self, agent: Agent, folder: Path, cleanup: ExitStack) -> None:
        folder.mkdir()
        self.agent = agent
        self.folder = folder
        self.log = folder / "log"
        self.cleanup = cleanup
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._environment = environment(
            {"SERF_RPC_ADDR": agent.rpc, "SERF_RPC_AUTH": RPC_KEY, "PATH": path, "no_proxy": "*"}
        )

    def run(self, command: str, exit_code: int = 0) -> str:
        result = subprocess.run(
            ["sh", "-ec", command],
            cwd=self.folder,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert result.returncode == exit_code, result
        return result.stdout + result.stderr

    def start(self, command: str) -> subprocess.Popen[bytes]:
        with self.log.open("a") as log:
            argv = ["sh", "-c", f"exec {command}"]
            process = subprocess.Popen(
                argv, cwd=self.folder, env=self._environment, stdout=log, stderr=log
            )
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.terminate)
        return process

    def wait_for_log(self, text: str) -> None:
        assert holds_in_time(lambda: text in self.log.read_text()), self.log.read_text()


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[list[Machine]]:
    tags = [{"role": "web"}] * 3
    with (
        cluster(3, rpc_auth=RPC_KEY, encrypt=new_encrypt_key(), tags=tags) as agents,
        ExitStack() as cleanup,
    ):
        yield [Machine(agent, tmp_path / agent.name, cleanup) for agent in agents]


@pytest.mark.subprocess
@pytest.mark.skipif(
    not (shutil.which("haproxy") and shutil.which("curl")), reason="it needs haproxy and curl"
)
def test_the_recipes_work_when_something_goes_wrong(fleet: list[Machine]) -> None:
    a_rolling_deploy_stops_at_a_bad_node(fleet)
    a_killed_backend_leaves_the_load_balancer(fleet)
    a_key_rotation_refuses_while_a_node_is_down(fleet)


def a_rolling_deploy_stops_at_a_bad_node(fleet: list[Machine]) -> None:
    scripts = [documented("read version"), "echo disk full >&2; exit 1", "touch deployed"]
    for machine, script in zip(fleet, scripts, strict=True):
        (machine.folder / "deploy.sh").write_text(script)
        machine.start(documented("txserf run --report-status"))
    for machine in fleet:
        machine.wait_for_log("ready: handling")

    good, bad, last = fleet
    output = good.run(documented("txserf query deploy"), exit_code=3)
    assert "answer n1 installed v2\n" in output
    assert "error n2 exit code 1: disk full\n" in output
    assert "not asked: n3\n" in output
    assert not (last.folder / "deployed").exists()
    bad.wait_for_log("disk full")


def a_killed_backend_leaves_the_load_balancer(fleet: list[Machine]) -> None:
    balancer, *servers = fleet
    backends = [start_backend(machine) for machine in servers]
    address = start_haproxy(balancer)

    def fetch() -> str:  # a failed request raises an exception
        with urllib.request.urlopen(f"http://{address}/health", timeout=10) as response:
            return str(response.read().decode())

    def has_left_the_file() -> bool:
        assert fetch() == "n3"
        return "server n2" not in (balancer.folder / "live.cfg").read_text()

    assert holds_in_time(lambda: {fetch(), fetch()} == {"n2", "n3"})
    backends[0].kill()
    backends[0].wait()
    assert holds_in_time(has_left_the_file, seconds=10)


def start_backend(machine: Machine) -> subprocess.Popen[bytes]:
    (port,) = free_ports(1)
    (machine.folder / "health").write_text(machine.agent.name)
    backend = machine.start(f"python -m http.server --bind 127.0.0.1 {port}")
    machine.start(documented("txserf advertise http=8080").replace("8080", str(port)))
    machine.wait_for_log("advertised http=")
    return backend


def start_haproxy(machine: Machine) -> str:
    """Run HAProxy without systemd and root, and return its address."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    machine.run(documented("cat > haproxy.cfg.j2").replace("bind :80", f"bind {address}"))

    shutil.copy(machine.folder / "haproxy.cfg", machine.folder / "live.cfg")
    haproxy = machine.start("haproxy -W -f live.cfg")
    assert holds_in_time(lambda: accepts(address)), machine.log.read_text()

    watch = documented("txserf template haproxy.cfg.j2 /etc")
    watch = watch.replace("/etc/haproxy/haproxy.cfg", "live.cfg")
    machine.start(watch.replace("systemctl reload haproxy", f"kill -USR2 {haproxy.pid}"))
    machine.wait_for_log("Reloading HAProxy")
    return address


def a_key_rotation_refuses_while_a_node_is_down(fleet: list[Machine]) -> None:
    first, _, last = fleet
    last.agent.kill()
    first.agent.wait_for_member("n3", "failed")

    (first.folder / "gossip.key").write_text(new_encrypt_key())
    assert "n3" in first.run("txserf keys install - <gossip.key")
    assert "lock out failed members: n3" in first.run("txserf keys use - <gossip.key", exit_code=1)
