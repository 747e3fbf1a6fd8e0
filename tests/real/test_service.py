"""`txserf run` as a process: what it shows and handles, its reload and its end. Most of it on real agents."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.internet.defer import gatherResults
from twisted.internet.threads import deferToThread

from tests.agents import Agent, holds_in_time
from tests.real.helpers import in_reactor
from tests.real.processes import ROOT, Start, Twistd
from txserf import Serf

ANY_PORT = "tcp:0:interface=127.0.0.1"

APP = """
import asyncio, txserf

router = txserf.Router()

@router.user_event()
async def handle(event):
    from twisted.internet import reactor, task
    await task.deferLater(reactor, 0.01)

@router.query("load")
async def load(query):
    return await asyncio.to_thread(lambda: b"0.31")
"""


async def pages(running: Twistd) -> str:
    """Wait until the pages are served, and return their base URL."""
    found = re.compile(r"serving the cluster on (http://[0-9.:]+)/\n")
    await running.until(lambda: found.search(running.log) is not None)
    return str(found.findall(running.log)[0])


def handled(running: Twistd) -> list[str]:
    """Return the names of the handled user events, in order, from the JSON log."""
    done = [
        record
        for record in running.logged_records
        if record.get("type") == "user" and "result" in record
    ]
    return [record["event"].split("'")[1] for record in done]


# -- what it shows and handles


@in_reactor
async def test_without_handlers_it_shows_members_and_events_through_the_death_of_its_agent(
    agent: Agent, twistd: Start
) -> None:
    running = twistd("--agent", agent.rpc)
    await running.line(f"member {agent.name} 127.0.0.1:")
    agent.serf("event", "before", "v2")
    await running.line("user before ltime=1 v2")
    agent.restart()
    await running.line("gap of ")
    agent.serf("event", "after")
    await running.line("user after")
    running.process.signalProcess("TERM")
    await running.ended
    assert "Server Shut Down" in running.log and "Traceback" not in running.log


@in_reactor
async def test_scripts_and_functions_handle_events_and_answer_queries(
    two_agents: list[Agent], twistd: Start, tmp_path: Path
) -> None:
    (tmp_path / "ops.py").write_text(APP)
    running = [
        twistd(
            "--agent",
            agent.rpc,
            "--app",
            "ops:router",
            "--handler",
            f"user:deploy=cat >{agent.name}",
        )
        for agent in two_agents
    ]
    for each in running:
        await each.logged("ready: ")
    answers = two_agents[0].serf("query", "-format=json", "-timeout=1s", "load")
    two_agents[0].serf("event", "deploy", "v2")
    for each in running:
        await each.logged("user 'deploy' (LTime 1) handled in ")
    assert json.loads(answers)["Responses"] == {agent.name: "0.31" for agent in two_agents}
    assert [(tmp_path / agent.name).read_text() for agent in two_agents] == ["v2\n", "v2\n"]
    assert [line for each in running for line in each.lines] == []


@in_reactor
async def test_a_json_log_has_a_line_for_each_event_and_neither_payload_nor_key(
    auth_agent: Agent, twistd: Start, tmp_path: Path
) -> None:
    key = auth_agent.rpc_auth or ""
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(f"{key}\n")
    options = ("--agent", f"tcp:{auth_agent.rpc}", "--auth-key-file", "key", "--log-format", "json")
    running = twistd(*options, "--handler", "user=cat", "--handler", "user=cat; exit 3")
    await running.logged("ready: ")
    auth_agent.serf("event", "deploy", "pay-load")
    await running.logged(" handled in ")
    running.process.signalProcess("TERM")
    await running.ended
    (record,) = [record for record in running.logged_records if "result" in record]
    assert (record["type"], record["result"]) == ("user", "failed")
    (failure,) = [record for record in running.logged_records if record["level"] == "error"]
    assert (failure["handler"], failure["reason"]) == ("cat; exit 3", "exit code 3")
    assert "pay-load" not in running.log and key not in running.log
    (tmp_path / "key").write_text("wr0ng")
    wrong = twistd(*options)
    assert await wrong.ended == 1
    assert "refused the key" in wrong.log and "wr0ng" not in wrong.log


@in_reactor
async def test_it_handles_events_and_ends_though_nobody_reads_its_log(
    agent: Agent, twistd: Start, tmp_path: Path
) -> None:
    (tmp_path / "ops.py").write_text(APP)
    running = twistd(
        "--agent", agent.rpc, "--app", "ops:router", "--handler", "user:last=touch last"
    )
    await running.logged("ready")
    running.process.pauseProducing()
    async with Serf(agent.rpc) as serf:
        await gatherResults([serf.event("long" * 50, coalesce=False) for _ in range(400)])
        await serf.event("last", coalesce=False)
    assert await deferToThread(holds_in_time, (tmp_path / "last").exists)
    running.process.signalProcess("TERM")
    assert await deferToThread(holds_in_time, lambda: running.process.pid is None)


@in_reactor
async def test_an_embedded_cluster_listens_from_the_port_that_was_asked_for_and_scripts_can_reach_it(
    twistd: Start,
) -> None:
    handler = ("--handler", "query:where=printf %s $SERF_RPC_ADDR")
    running = twistd("--embedded", "2", "--embedded-quiet", "--embedded-port", "17373", *handler)
    await running.logged("ready: handling events")
    async with Serf("127.0.0.1:17374") as serf:
        assert (await serf.stats())["agent"]["name"] == "db-01"
        assert (await serf.query("where", expect=1)).responses == {"web-01": b"127.0.0.1:17373"}


# -- a reload


@in_reactor
async def test_reloads_lose_no_event_and_double_none(
    agent: Agent, twistd: Start, tmp_path: Path
) -> None:
    def configure(number: int) -> None:
        handlers = ["user:never=true", "member-leave=true"][: number % 3]
        text = f'app = "ops:router"\nconcurrency = {number + 1}\nhandler = {handlers}\n'
        (tmp_path / "txserf.toml").write_text(text)

    (tmp_path / "ops.py").write_text(APP)
    configure(0)
    running = twistd("--agent", agent.rpc, "--config", "txserf.toml", "--log-format", "json")
    await running.logged("ready: ")
    sent = 0
    async with Serf(agent.rpc) as serf:
        for number in range(1, 7):
            configure(number)
            running.process.signalProcess("HUP")
            while running.log.count("reloaded: ") < number or sent < 60 * number:
                await serf.event(f"e{sent}", coalesce=False)
                sent += 1
        await serf.event("last", coalesce=False)
        await running.until(lambda: "last" in handled(running))
    assert sorted(handled(running)) == sorted([*(f"e{number}" for number in range(sent)), "last"])
    assert running.log.count("connected to") == 1
    assert "Traceback" not in running.log and '"failed"' not in running.log


# -- its end


@in_reactor
async def test_a_failure_at_the_start_ends_it_and_exit_functions_of_an_application_run(
    twistd: Start, tmp_path: Path
) -> None:
    hooks = """
import atexit, logging.handlers, pathlib
memory = logging.handlers.MemoryHandler(9, 99, target=logging.FileHandler("logged"))
logging.getLogger().addHandler(memory)
logging.error("held back")
atexit.register(pathlib.Path("done").touch)
"""
    (tmp_path / "ops.py").write_text(APP + hooks)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        running = twistd(
            "--embedded", "1", "--embedded-quiet", "--app", "ops:router", "--http", port
        )
        assert await running.ended == 1
    assert "--http: Couldn't listen on 127.0.0.1:" in running.log
    assert "Traceback" not in running.log
    assert (tmp_path / "done").exists()
    assert (tmp_path / "logged").read_text() == "held back\n"


@in_reactor
async def test_on_sigterm_running_handlers_are_finished(
    agent: Agent, twistd: Start, tmp_path: Path
) -> None:
    os.mkfifo(tmp_path / "fifo")
    running = twistd("--agent", agent.rpc, "--handler", "query=cat fifo")
    await running.logged("ready: ")
    async with Serf(agent.rpc) as serf:
        answer = serf.query("slow", timeout=20.0, expect=1)
        await serf.ping()  # after this round trip the agent has the query
        with open(tmp_path / "fifo", "w") as fifo:  # blocks until the script opens its end
            running.process.signalProcess("TERM")
            await running.logged("Received SIGTERM")
            fifo.write("done")
        assert (await answer).responses == {"n1": b"done"}
    await running.ended
    assert "query 'slow' (LTime 1) handled in" in running.log


HANGS = """
import time, pathlib, txserf

router = txserf.Router()

@router.user_event()
def hang(event):
    pathlib.Path("pid").touch()
    time.sleep(1000)
"""


@in_reactor
async def test_a_second_signal_ends_it_immediately_and_kills_scripts(
    twistd: Start, tmp_path: Path
) -> None:
    script = "user=echo $$ >pid.new; mv pid.new pid; sleep 1000"
    running = twistd(
        "--embedded", "1", "--handler", script, "--handler-timeout", "0", "--drain-timeout", "1000"
    )
    await deferToThread(holds_in_time, (tmp_path / "pid").exists)
    running.process.signalProcess("TERM")
    await running.logged("Received SIGTERM")
    assert not running.is_gone
    running.process.signalProcess("INT")
    await running.gone()
    assert running.killed_by == signal.SIGINT
    assert "received SIGINT while stopping" in running.log
    pid = int((tmp_path / "pid").read_text())
    assert holds_in_time(lambda: not Path(f"/proc/{pid}").exists())


@in_reactor
async def test_a_second_signal_ends_it_in_a_function_that_hangs(
    twistd: Start, tmp_path: Path
) -> None:
    (tmp_path / "ops.py").write_text(HANGS)
    running = twistd("--embedded", "1", "--app", "ops:router")
    await deferToThread(holds_in_time, (tmp_path / "pid").exists)
    running.process.signalProcess("INT")
    await running.logged("Received SIGINT")
    running.process.signalProcess("TERM")
    await running.gone()
    assert running.killed_by == signal.SIGTERM


@in_reactor
async def test_systemd_learns_of_the_start_a_reload_and_the_stop(
    twistd: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(20)

        async def told(part: str) -> str:
            message = ""
            while part not in message:
                message = (await deferToThread(systemd.recv, 4096)).decode()
            return message

        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        running = twistd("--embedded", "1", "--handler", "true")
        assert "STATUS=connected to " in await told("READY=1")
        await running.logged("ready: ")
        running.process.signalProcess("HUP")
        assert re.fullmatch(r"RELOADING=1\nMONOTONIC_USEC=\d+", await told("RELOADING=1"))
        await told("READY=1")
        await running.logged("reloaded: ")
        running.process.signalProcess("TERM")
        await told("STOPPING=1")
        await running.gone()


# -- as a daemon


@pytest.fixture
def daemon(agent: Agent, tmp_path: Path) -> Iterator[int]:
    """Start a daemon whose working directory is not the one it was started in. Give its process ID."""
    (tmp_path / "work").mkdir()
    (tmp_path / "txserf.toml").write_text(
        f'agent = "{agent.rpc}"\nhandler = ["user:deploy=cat >out"]\nstate = "state"\nlog-format = "json"\n'
    )
    twistd = [sys.executable, "-c", "from twisted.scripts.twistd import run; run()"]
    own = ["--pidfile", "pid", "--logfile", "log", "--rundir", "work"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [*twistd, *own, "txserf", "--config", "txserf.toml"]
    subprocess.run(
        command, cwd=tmp_path, env=environment, check=True, timeout=30, stdin=subprocess.DEVNULL
    )
    process = int((tmp_path / "pid").read_text())
    yield process
    if (tmp_path / "pid").exists():
        os.kill(process, signal.SIGKILL)


def test_a_daemon_finds_its_files_reloads_and_ends(
    agent: Agent, daemon: int, tmp_path: Path
) -> None:
    def logged(part: str) -> bool:
        return holds_in_time(lambda: part in (tmp_path / "log").read_text())

    assert logged("ready: ")
    agent.serf("event", "deploy", "v2")
    assert logged("user 'deploy' (LTime 1) handled in ")
    assert (tmp_path / "work" / "out").read_text() == "v2\n"
    os.kill(daemon, signal.SIGHUP)
    assert logged("reloaded: ")
    os.kill(daemon, signal.SIGUSR1)
    assert holds_in_time((tmp_path / "log.1").exists)
    os.kill(daemon, signal.SIGTERM)
    assert holds_in_time(lambda: not (tmp_path / "pid").exists())
    for line in ((tmp_path / "log.1").read_text() + (tmp_path / "log").read_text()).splitlines():
        assert json.loads(line)["level"] != "error", line
    assert (tmp_path / "state").read_text().splitlines()[-1].startswith("1 ")
