"""``examples/applications/flask`` in gunicorn."""

import runpy
import shutil
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from tests.helpers.agents import Agent, holds_in_time
from tests.helpers.paths import APPLICATIONS
from tests.helpers.program import Program, requires, run_program
from tests.integration.applications.web_server import check_in_gunicorn

pytestmark = requires("cachelib", "flask", "gunicorn", "gevent")


@pytest.mark.parametrize("worker", ["sync", "gevent"])
def test_workers_follow_the_cluster_across_a_restart(
    tmp_path: Path, agent: Agent, worker: str
) -> None:
    def cleared(server: Program) -> int:
        return server.output.count("cleared the cache after UserEvent")

    shutil.copytree(APPLICATIONS / "flask", tmp_path, dirs_exist_ok=True)
    with (tmp_path / "app.py").open("a") as app:
        app.write("view.select()  # the workers inherit a running view\n")
    check_in_gunicorn("-k", worker, "app:app", folder=tmp_path, agent=agent, cleared=cleared)


def test_a_worker_subscribes_again_after_its_agent_has_refused_it(
    tmp_path: Path, auth_agent: Agent
) -> None:
    def clear_cache() -> bool:
        auth_agent.serf("event", "-coalesce=false", "clear-cache")
        return "cleared the cache after UserEvent" in server.output

    shutil.copytree(APPLICATIONS / "flask", tmp_path, dirs_exist_ok=True)
    argv = ["gunicorn", "--bind=127.0.0.1:0", "app:app"]
    with run_program(*argv, folder=tmp_path, agents=[auth_agent]) as server:
        server.wait_for_output("requires an RPC key")
        auth_agent.rpc_auth = None
        auth_agent.restart()
        server.wait_for_output("cleared the cache after 'subscribing'")
        assert holds_in_time(clear_cache), server.output
        assert server.terminate() == 0


def test_a_worker_that_has_never_reached_its_agent_exits_quietly(
    tmp_path: Path, agent: Agent
) -> None:
    agent.kill()
    shutil.copytree(APPLICATIONS / "flask", tmp_path, dirs_exist_ok=True)
    argv = ["gunicorn", "--bind=127.0.0.1:0", "app:app"]
    with run_program(*argv, folder=tmp_path, agents=[agent]) as server:
        server.wait_for_output("cannot connect")
        assert server.terminate() == 0
    assert "Traceback" not in server.output


def test_an_entry_of_the_cache_expires_after_a_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, a worker that has missed an event would keep its old entries for good."""
    clock = Clock()
    monkeypatch.setattr("cachelib.simple.time", clock.seconds)
    cache = runpy.run_path(str(APPLICATIONS / "flask" / "app.py"))["cache"]
    cache.set("key", "value")
    clock.advance(59)
    assert cache.get("key") == "value"
    clock.advance(2)
    assert cache.get("key") is None
