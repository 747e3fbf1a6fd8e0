"""Ctrl-C and SIGTERM end every documented program in silence, quickly, and leave no advertised tag."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.agents import Agent
from tests.test_docs import blocks, environment, with_addresses

EXAMPLES = Path(__file__).parents[2] / "examples"
SIGNALS = [signal.SIGINT, signal.SIGTERM]

#: Runs a program, and sends this signal to itself as soon as the program has written a line.
STARTER = """\
import os, runpy, sys

class Output:
    def __init__(self, number):
        self.number, self.real = number, sys.stdout

    def write(self, text):
        self.real.write(text)
        if "\\n" in text and self.number:
            number, self.number = self.number, 0
            os.kill(os.getpid(), number)

    def __getattr__(self, name):
        return getattr(self.real, name)

sys.stdout = Output(int(sys.argv[1]))
del sys.argv[:2]
runpy.run_path(sys.argv[0], run_name="__main__")
"""

#: A program that waits for an agent at its end, in every way that is documented.
BUSY = """\
from twisted.internet.defer import Deferred
from twisted.internet.task import react
import txserf

async def main(reactor):
    async with txserf.Serf() as serf:
        await serf.advertise({"http": "8080"}).when_set()
        view = txserf.ClusterView(serf)
        await view.when_ready()
        reactor.addSystemEventTrigger("before", "shutdown", view.stopService)
        serf.stream("user").add_callback(print)
        print("ready", flush=True)
        WAIT

react(main)
"""
WAITS = {
    "events": "async for event in serf.stream(): pass",
    "changes": "async for change in view.changes(): pass",
    "log": "async for line in serf.monitor(): pass",
    "members": "await view.wait_for(9)",
    "query": "await serf.query('nobody', timeout=30)",
    "client": "await txserf.Client().stream().watch()",
    "nothing": "await Deferred()",
}


def programs() -> list[object]:
    """Return the programs of the docs that print something, except for the one that logs to standard error."""
    return [
        pytest.param(block.code, id=block.location)
        for block in blocks()
        if block.marker == "run: real"
        and "react(" in block.code
        and "print" in block.code
        and "basicConfig" not in block.code
    ]


def ended(path: Path, *arguments: str, agents: list[Agent]) -> None:
    """Run a program twice, end it by both signals, and check that it says nothing about that."""
    environ = environment() | {"SERF_RPC_ADDR": ",".join(agent.rpc for agent in agents)}
    for number in SIGNALS:
        argv = [sys.executable, "-c", STARTER, str(int(number)), str(path), *arguments]
        done = subprocess.run(
            argv, env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=20
        )
        assert (done.stderr, done.returncode) == ("", 0), (number, done.stdout)


@pytest.mark.parametrize("code", programs())
def test_a_program_of_the_docs_ends_in_silence(
    code: str, shared_cluster: list[Agent], tmp_path: Path
) -> None:
    (tmp_path / "program.py").write_text(with_addresses(shared_cluster, code))
    ended(tmp_path / "program.py", agents=shared_cluster)


@pytest.mark.parametrize("wait", WAITS)
def test_the_advertised_tag_is_deleted_wherever_the_program_was(
    wait: str, two_agents: list[Agent], tmp_path: Path
) -> None:
    (tmp_path / "program.py").write_text(BUSY.replace("WAIT", WAITS[wait]))
    ended(tmp_path / "program.py", agents=two_agents[:1])
    assert "http=8080" not in two_agents[0].serf("members", "-detailed")


def test_a_change_that_was_not_answered_is_no_error(
    two_agents: list[Agent], tmp_path: Path
) -> None:
    program = BUSY.replace('await serf.advertise({"http": "8080"}).when_set()', "")
    (tmp_path / "program.py").write_text(
        program.replace("WAIT", "await serf.set_tags({'role': 'web'})")
    )
    ended(tmp_path / "program.py", agents=two_agents)


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL])
def test_an_agent_that_is_gone_is_not_waited_for(
    number: signal.Signals, two_agents: list[Agent], tmp_path: Path
) -> None:
    agent = two_agents[0]
    environ = environment() | {"SERF_RPC_ADDR": agent.rpc}
    argv = [sys.executable, "-c", BUSY.replace("WAIT", WAITS["events"])]
    with subprocess.Popen(
        argv, env=environ, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as program:
        assert (
            program.stdout is not None and program.stderr is not None and agent.process is not None
        )
        assert program.stdout.readline() == "ready\n"
        agent.process.send_signal(number)
        # The agent may answer until it has really stopped.
        os.waitid(os.P_PID, agent.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        began = time.monotonic()
        program.terminate()
        assert (program.wait(20), program.stderr.read()) == (0, "")
        assert time.monotonic() - began < 2.5  # a second, and the end of Python on a busy machine
    agent.process.send_signal(signal.SIGCONT)
