"""``examples/applications/flask`` in gunicorn."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.agents import Agent
from tests.apps.program import EXAMPLES, Program, requires
from tests.apps.web_server import check_in_gunicorn

pytestmark = requires("flask", "gunicorn", "gevent")


@pytest.mark.parametrize("worker", ["sync", "gevent"])
def test_workers_follow_the_cluster_across_a_restart(
    tmp_path: Path, agent: Agent, worker: str
) -> None:
    def received(server: Program, version: str) -> bool:
        return f"deploying b'{version}'" in server.output

    shutil.copytree(EXAMPLES / "flask", tmp_path, dirs_exist_ok=True)
    with (tmp_path / "app.py").open("a") as app:
        app.write("view.select()  # the workers inherit a running view\n")
    check_in_gunicorn("-k", worker, "app:app", folder=tmp_path, agent=agent, received=received)
