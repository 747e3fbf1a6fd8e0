"""The same test for the examples of Flask and Django, in ``gunicorn --preload``."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from urllib.request import urlopen

from tests.agents import HANG_TIMEOUT, Agent, free_ports, holds_in_time
from tests.apps.program import Program, run_program
from txserf import UserEvent, blocking


def check_in_gunicorn(
    *arguments: str, folder: Path, agent: Agent, received: Callable[[Program, str], bool]
) -> None:
    """
    List members and deploy, before and after a restart of the agent, and end with SIGTERM.

    :param received: receives the server and a version, and says whether its event was handled.
    """
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def request(path: str, data: bytes | None = None) -> bytes:
        with urlopen(f"http://{address}/{path}", data, timeout=HANG_TIMEOUT) as response:
            return bytes(response.read())

    def check_members_and_deploy(version: str) -> None:
        def deploy() -> bool:  # repeated, because the receivers may not have subscribed yet
            request(f"deploy/{version}", b"")
            return received(server, version)

        assert holds_in_time(lambda: json.loads(request("members")) == []), server.output
        agent.serf("tags", "-set", "role=web")  # a restart deletes it
        assert holds_in_time(lambda: json.loads(request("members")) == ["n1"]), server.output
        assert holds_in_time(deploy), server.output

    argv = ["gunicorn", "--preload", "--workers=2", f"--bind={address}", *arguments]
    argv.append("--graceful-timeout=1000")  # or gunicorn would hide that a worker hangs
    with run_program(*argv, folder=folder, agents=[agent]) as server:
        server.wait_for_output("Booting worker")
        with blocking.Serf(agent.rpc) as serf, serf.stream("user:deploy") as events:
            check_members_and_deploy("v1")
            event = next(events)
        assert isinstance(event, UserEvent)
        assert event.coalesce, "gossip could deliver a deploy after its rollback"
        agent.restart()
        check_members_and_deploy("v2")
        assert server.terminate() == 0
