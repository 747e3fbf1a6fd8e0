"""``examples/applications/buildbot/`` in Buildbot."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.agents import cluster, holds_in_time
from tests.apps.program import EXAMPLES, requires, run_program

pytestmark = [pytest.mark.real, requires("buildbot")]


def test_an_event_starts_a_build_on_a_worker_that_is_alive(tmp_path: Path) -> None:
    master = tmp_path / "master"
    buildbot = Path(sys.executable).with_name("buildbot")
    subprocess.run([buildbot, "create-master", master], check=True, capture_output=True)
    for file in (EXAMPLES / "buildbot").iterdir():
        shutil.copy(file, master)

    with cluster(2) as agents:
        config = (master / "master.cfg").read_text()
        (master / "master.cfg").write_text(config.replace("web-0", "n"))  # n1 and n2
        agents[0].kill()
        assert holds_in_time(lambda: "failed" in agents[1].serf("members"))

        argv = (buildbot, "start", "--nodaemon", master)
        with run_program(*argv, folder=master, agents=agents, log="twistd.log") as program:
            program.wait_for_output("BuildMaster is running")
            agents[1].serf("event", "deploy", "v2")
            program.wait_for_output("deploying v2", "workers/n2/deploy")
