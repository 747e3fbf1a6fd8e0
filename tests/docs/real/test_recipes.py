"""The commands of the recipes, on agents with encryption and an RPC key, behind a real HAProxy."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.real.machines import (
    RPC_KEY,
    Machine,
    documented,
    documented_file,
    start_haproxy,
)
from tests.helpers.agents import (
    HANG_TIMEOUT,
    PRELUDE,
    Agent,
    AgentFailed,
    cluster,
    holds_in_time,
    new_encrypt_key,
)


def unit_command(name: str) -> str:
    """Return the command that a documented systemd unit starts."""
    unit = documented_file(f"/etc/systemd/system/{name}.service").replace("\\\n", "")
    (command,) = re.findall("^ExecStart=(.*)", unit, re.MULTILINE)
    return str(command)


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[list[Machine]]:
    tags = [{"role": "web"}] * 3
    # A deploy sends each query once. With the profile "local", one query in 300 misses its node.
    with (
        cluster(3, rpc_auth=RPC_KEY, encrypt=new_encrypt_key(), tags=tags, profile="lan") as agents,
        ExitStack() as cleanup,
    ):
        yield [Machine(agent, tmp_path / agent.name, cleanup) for agent in agents]


@pytest.mark.subprocess
@pytest.mark.slow_or_extra
@pytest.mark.skipif(
    not (shutil.which("haproxy") and shutil.which("curl")), reason="it needs haproxy and curl"
)
def test_the_recipes_work_when_something_goes_wrong(fleet: list[Machine]) -> None:
    backends = [start_backend(machine) for machine in fleet]
    address = start_services(fleet)

    a_rolling_deploy_drains_and_stops_at_a_bad_node(fleet)
    a_killed_backend_leaves_the_load_balancer(fleet, backends[0], address)
    a_deploy_refuses_to_drain_the_last_server(fleet)
    a_key_rotation_refuses_while_a_node_is_down(fleet)


@pytest.mark.subprocess
@pytest.mark.slow_or_extra
def test_an_agent_that_leaves_when_it_stops_replays_no_old_deploy(tmp_path: Path) -> None:
    config = json.loads("{" + documented('"leave_on_terminate"').rstrip(",\n") + "}")
    agent = Agent("n2", tmp_path, snapshot_path=str(tmp_path / "snapshot"), **config)
    with cluster(1) as (peer,), ExitStack() as cleanup:
        cleanup.callback(agent.kill)
        agent.start(join=[peer])
        agent.wait_for_member("n1", "alive")
        machine = Machine(agent, tmp_path / "n2", cleanup)

        agent.serf("event", "-coalesce=false", "deploy", "v1")  # txserf misses it
        machine.start("txserf run --state state --handler 'user:deploy=sed s/^/ran-/'")
        machine.wait_for_log("ready: handling")
        agent.serf("event", "-coalesce=false", "deploy", "v2")
        machine.wait_for_log("ran-v2")

        assert agent.process is not None
        agent.process.terminate()
        agent.process.wait(HANG_TIMEOUT)
        peer.wait_for_member("n2", "left")

        # The peer replays its events at a join, which has to wait until txserf is back.
        peer.pause()
        agent.start()

        def handles(version: str) -> bool:
            agent.serf("event", "-coalesce=false", "deploy", version)
            return f"ran-{version}" in machine.log.read_text()

        assert holds_in_time(lambda: handles("v3"))
        peer.resume()
        peer.serf("join", agent.bind)
        agent.wait_for_member("n1", "alive")
        assert holds_in_time(lambda: handles("v4"))
        assert "ran-v1" not in machine.log.read_text()


@pytest.mark.subprocess
@pytest.mark.slow_or_extra
def test_the_agent_of_a_removed_machine_cannot_rejoin(tmp_path: Path) -> None:
    def adapt(text: str) -> str:
        return text.replace("/var/lib/serf", str(tmp_path)).replace("RPC_KEY", RPC_KEY)

    gossip_key = new_encrypt_key()
    keyring = documented_file("/var/lib/serf/keyring").replace("GOSSIP_KEY", gossip_key)
    (tmp_path / "keyring").write_text(keyring)
    agent = Agent("n2", tmp_path, **json.loads(adapt(documented_file("/etc/serf/agent.json"))))
    with cluster(1, encrypt=gossip_key) as (peer,), ExitStack() as cleanup:
        cleanup.callback(agent.kill)
        agent.start(join=[peer])
        agent.wait_for_member("n1", "alive")

        machine = Machine(agent, tmp_path / "n2", cleanup)
        machine.write("systemctl", "true")
        machine.run(adapt(documented("systemctl disable --now advertise-http")))
        peer.wait_for_member("n2", "left")

        with pytest.raises(AgentFailed, match="keyring: no such file"):
            agent.restart(join=[peer])


@pytest.mark.subprocess
@pytest.mark.slow_or_extra
def test_a_server_is_not_advertised_while_its_maintenance_file_exists(
    agent: Agent, tmp_path: Path
) -> None:
    check = documented_file("/etc/systemd/system/advertise-http.service, in place of --check")
    check = check.replace("\\\n", "").strip()
    with ExitStack() as cleanup:
        machine = Machine(agent, tmp_path / "n1", cleanup)
        machine.write("curl", "true")
        machine.start(machine.adapt(f"txserf advertise http=80 {check} --interval 0.1"))
        assert holds_in_time(lambda: "http=80" in agent.serf("members"))

        machine.write("maintenance", "")
        assert holds_in_time(lambda: "http=80" not in agent.serf("members"))


@pytest.mark.subprocess
def test_the_alert_pages_once_unless_its_agent_knows_only_itself(fleet: list[Machine]) -> None:
    watcher, other, database = fleet
    program = documented_file("/etc/txserf/alert.py")
    program = program.replace('["n3"]', '["n2", "n3"]').replace("reactor, 1)", "reactor, 0.02)")
    program = program.replace("continue", 'print("skipped", flush=True); continue')
    watcher.write("alert.py", watcher.adapt(program))
    for machine in (other, database):
        machine.agent.serf("tags", "-set", "postgres=5432")
    assert holds_in_time(lambda: watcher.agent.serf("members").count("postgres=5432") == 2)
    command = watcher.adapt(unit_command("database-alert"))
    alert = watcher.start(command)

    database.agent.serf("tags", "-delete", "postgres")
    watcher.wait_for_log("n3 is down")

    database.agent.stop()
    watcher.agent.wait_for_member("n3", "left")  # if gossip has missed n1, only n2 can tell it
    other.agent.stop()
    watcher.wait_for_log("n2 is down")

    alert.terminate()
    watcher.agent.restart()
    watcher.start(command)
    watcher.wait_for_log("skipped\n" * 31)  # a page takes 30 rounds
    assert re.findall("on (.*) is down", watcher.log.read_text()) == ["n3", "n2"]


@pytest.mark.subprocess
def test_the_alert_exits_after_a_change_of_the_rpc_key_and_its_restart_pages(
    fleet: list[Machine],
) -> None:
    watcher, other, _ = fleet
    program = documented_file("/etc/txserf/alert.py").replace("reactor, 1)", "reactor, 0.02)")
    watcher.write("alert.py", PRELUDE + watcher.adapt(program))
    command = watcher.adapt(unit_command("database-alert"))
    alert = watcher.start(command)
    watcher.wait_for_log("n3 is down")

    watcher.write("rpc.key", "new\n")
    watcher.agent.rpc_auth = "new"
    watcher.agent.restart(join=[other.agent])
    assert alert.wait(HANG_TIMEOUT) == 1
    assert "refused the RPC key" in watcher.log.read_text()

    watcher.log.unlink()
    watcher.start(command)
    watcher.wait_for_log("n3 is down")


def start_backend(machine: Machine) -> subprocess.Popen[bytes]:
    machine.write("health", machine.agent.name)
    backend = machine.start(f"python -m http.server --bind 127.0.0.1 {machine.port}")
    machine.start(machine.adapt(unit_command("advertise-http")))
    machine.wait_for_log("advertised http=")
    return backend


def start_services(fleet: list[Machine]) -> str:
    """Run txserf on all machines, and HAProxy on the first one. Return the address of HAProxy."""
    balancer = fleet[0]
    haproxy, address = start_haproxy(balancer)

    deploy_lines = documented_file("/etc/txserf.toml, in place of handler")
    for machine in fleet:
        config = re.sub("handler = .*", deploy_lines, documented("auth-key-file ="))
        if machine is balancer:
            config += documented("[[template]]")
        config = config.replace("systemctl reload haproxy", f"sh reload.sh {haproxy.pid}")
        machine.write("txserf.toml", machine.adapt(config))

        script = documented_file("/etc/txserf/deploy.sh").replace("sleep 5", "")
        machine.write("deploy.sh", machine.adapt(script))
        machine.start(machine.adapt(unit_command("txserf")))
    for machine in fleet:
        machine.wait_for_log("ready: handling")
    return address


def a_rolling_deploy_drains_and_stops_at_a_bad_node(fleet: list[Machine]) -> None:
    good, bad, last = fleet
    good.write("systemctl", "txserf members drain=yes -o names >drained")
    bad.write("systemctl", "echo disk full >&2; exit 1")

    output = good.run(documented("txserf query deploy"), exit_code=3)
    assert "answer n1 installed v2\n" in output
    assert "error n2 exit code 1: disk full\n" in output
    assert "not asked: n3\n" in output
    assert (good.folder / "drained").read_text() == "n1\n"

    good.write("deploy.py", good.adapt(documented_file("deploy.py")))
    output = good.run("python deploy.py", exit_code=1)
    assert output == "'n1' succeeded\nstopped at 'n2': 'exit code 1: disk full'\n"
    assert not (last.folder / "version").exists()


def a_killed_backend_leaves_the_load_balancer(
    fleet: list[Machine], backend: subprocess.Popen[bytes], address: str
) -> None:
    def fetch() -> str:  # a failed request raises an exception
        with urllib.request.urlopen(f"http://{address}/health", timeout=HANG_TIMEOUT) as response:
            return str(response.read().decode())

    def has_left_the_file() -> bool:
        assert fetch() == "n3"
        return "server n1" not in (fleet[0].folder / "haproxy.cfg").read_text()

    # The failed deploy has left n2 drained.
    is_balanced = holds_in_time(lambda: {fetch() for _ in range(6)} == {"n1", "n3"})
    assert is_balanced, fleet[0].log.read_text()
    backend.kill()
    backend.wait()
    assert holds_in_time(has_left_the_file)


def a_deploy_refuses_to_drain_the_last_server(fleet: list[Machine]) -> None:
    # n1 has lost its backend, and n2 is still drained.
    last = fleet[-1]
    last.write("systemctl", "true")
    assert holds_in_time(lambda: last.run("txserf members 'http=.+' -o names") == "n2\nn3\n")
    fleet[0].run("txserf tags set http=80800")  # the template leaves such a server out
    assert holds_in_time(lambda: "n1" in last.run("txserf members 'http=.+' -o names"))
    assert holds_in_time(lambda: last.run("txserf members drain=yes -o names") == "n2\n")

    output = last.run(documented("txserf query deploy").replace("role=web", "n3"), exit_code=3)
    assert "error n3 exit code 1: no other server is in the load balancer\n" in output
    assert last.run("txserf members drain=yes -o names") == "n2\n"


def a_key_rotation_refuses_while_a_node_is_down(fleet: list[Machine]) -> None:
    first, second, last = fleet
    # Let n2 leave, because on a busy machine it may miss the 3.2 s limit of a key command.
    second.agent.stop()
    first.agent.wait_for_member("n2", "left")
    last.agent.kill()
    first.agent.wait_for_member("n3", "failed")

    (first.folder / "gossip.key").write_text(new_encrypt_key())
    assert "n3" in first.run("txserf keys install - <gossip.key")
    assert "lock out failed members: n3" in first.run("txserf keys use - <gossip.key", exit_code=1)
