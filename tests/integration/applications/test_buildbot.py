"""``examples/applications/buildbot/`` in Buildbot."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.agents import cluster, holds_in_time
from tests.helpers.paths import APPLICATIONS
from tests.helpers.program import requires, run_program

pytestmark = [pytest.mark.real, requires("buildbot")]


def test_every_event_starts_a_build_on_a_worker_that_is_alive(tmp_path: Path) -> None:
    master = tmp_path / "master"
    buildbot = Path(sys.executable).with_name("buildbot")
    subprocess.run([buildbot, "create-master", master], check=True, capture_output=True)
    for file in (APPLICATIONS / "buildbot").iterdir():
        shutil.copy(file, master)

    with cluster(2) as agents:
        config = (master / "master.cfg").read_text()
        config = config.replace("web-0", "n")  # n1 and n2
        config = config.replace('Scheduler(name="deploy"', 'Scheduler(name="web/deploy"')
        (master / "master.cfg").write_text(config)
        agents[0].kill()
        assert holds_in_time(lambda: "failed" in agents[1].serf("members"))

        argv = (buildbot, "start", "--nodaemon", master)
        with run_program(*argv, folder=master, agents=agents, log="twistd.log") as program:
            program.wait_for_output("BuildMaster is running", "ready: ")
            versions = ["v1", "v2", "v3", "v4", "v5"]
            for version in versions:
                agents[1].serf("event", "-coalesce=false", "deploy", version)
            program.wait_for_output(*(f"deploying {version}" for version in versions))
            program.wait_for_output("workers/n2/deploy")

            (master / "master.cfg").write_text(config.replace('event="deploy"', 'event="release"'))
            program.process.send_signal(signal.SIGHUP)
            assert holds_in_time(lambda: program.output.count("ready: ") > 1), program.output
            agents[1].serf("event", "-coalesce=false", "release", "v6")
            program.wait_for_output("deploying v6")
