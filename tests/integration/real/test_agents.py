"""`tests.helpers.agents`, which starts the agents of all other tests on real agents."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.agents import (
    _reserve,
    accepts,
    find_setpriv,
    free_ports,
    holds_in_time,
    is_alive,
    serf_binary,
)
from tests.helpers.paths import ROOT


def start_program(folder: Path, *command: str) -> subprocess.Popen[str]:
    """Run `tests.helpers.agents`. If it is killed, its temporary files remain in *folder*."""
    serf_binary()  # skips the test if there is no serf
    argv = [sys.executable, "-m", "tests.helpers.agents", *command]
    environ = os.environ | {"TMPDIR": str(folder)}
    return subprocess.Popen(argv, cwd=ROOT, env=environ, stdout=subprocess.PIPE, text=True)


def test_the_command_finds_serf_and_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``serf`` may be in the cache, and in no folder of PATH."""
    cache = tmp_path / "txserf"
    cache.mkdir()
    (cache / "serf").symlink_to(serf_binary().absolute())
    monkeypatch.delenv("SERF_BINARY", raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path / "empty"))

    program = start_program(tmp_path, "-n", "1", "--", "/bin/sh", "-c", "serf info; exit 7")
    output, _ = program.communicate()
    assert program.returncode == 7
    assert "name = n1" in output
    assert "members = 1" in output


OFFLINE_APT_GET = """#!/bin/sh
case "$*" in
    *update) echo update >>"$0.log"; echo "W: connection timed out" >&2;;
    *) echo "E: Unable to locate package serf" >&2; exit 100;;
esac
"""


def test_each_run_tries_the_download_once_and_reports_why_it_failed(tmp_path: Path) -> None:
    (tmp_path / "apt-get").write_text(OFFLINE_APT_GET)
    (tmp_path / "apt-get").chmod(0o755)
    environ = os.environ | {"PATH": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path)}
    environ.pop("SERF_BINARY", None)
    argv = [sys.executable, "-c", "from tests.helpers.agents import find_serf; print(find_serf())"]
    for run in ("first", "first", "second"):
        environ["PYTEST_XDIST_TESTRUNUID"] = run
        output = subprocess.check_output(argv, cwd=ROOT, env=environ, text=True)
        assert "connection timed out" in output, run
    assert (tmp_path / "apt-get.log").read_text() == "update\n" * 2


def test_another_process_does_not_choose_a_port_that_was_chosen() -> None:
    """Otherwise, another worker could take the port while its agent restarts."""
    (port,) = free_ports(1)
    program = f"from tests.helpers.agents import _reserve; print(_reserve({port}))"
    output = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True)
    assert output == "False\n"


def test_the_same_process_does_not_choose_a_port_twice() -> None:
    (port,) = free_ports(1)
    assert not _reserve(port)


TESTS_WITH_A_CRASH = """
def crash(agent):
    agent.process.kill()
    agent.process.wait()

def test_own_agent(agent):
    crash(agent)
    agent.members()

def test_shared_agent(shared_cluster):
    crash(shared_cluster[1])

def test_later(shared_cluster):
    assert shared_cluster[1].members() == {"n1": "alive", "n2": "alive"}
"""


def test_a_dead_agent_shows_its_log_and_later_tests_get_a_new_one(tmp_path: Path) -> None:
    serf_binary()  # skips the test if there is no serf
    (tmp_path / "test_crash.py").write_text(TESTS_WITH_A_CRASH)
    options = ["-p", "tests.conftest", "-rA", f"--rootdir={tmp_path}"]
    argv = [sys.executable, "-m", "pytest", *options, str(tmp_path)]
    result = subprocess.run(argv, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    output = result.stdout
    assert result.returncode == pytest.ExitCode.TESTS_FAILED, output

    for name in ("n1", "n2"):
        assert re.search(rf"<Agent {name}: .* died with code -9. Its log ends:\n==> Start", output)
    assert re.search("ERROR .*::test_shared_agent", output)
    assert re.search("PASSED .*::test_later", output)


@pytest.mark.skipif(find_setpriv() is None, reason="there is no setpriv of util-linux")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
@pytest.mark.linux
def test_the_command_and_the_agents_exit_with_the_program(
    number: signal.Signals, tmp_path: Path
) -> None:
    script = (
        "import os, signal\n"
        "print(os.getpid(), os.environ['SERF_RPC_ADDR'], flush=True)\n"
        "signal.pause()"
    )
    program = start_program(tmp_path, "-n", "1", "--", sys.executable, "-c", script)
    assert program.stdout is not None
    pid, address = program.stdout.readline().split()

    os.kill(program.pid, number)
    program.wait()
    program.stdout.close()
    # The kernel may need a moment to end them after their parent.
    assert holds_in_time(lambda: not is_alive(int(pid)) and not accepts(address))
