"""The same test for the examples of Flask and Django, in ``gunicorn --preload``."""

import json
from collections.abc import Callable
from pathlib import Path
from urllib.request import urlopen

from tests.helpers.agents import HANG_TIMEOUT, Agent, free_ports, holds_in_time
from tests.helpers.program import Program, run_program


def check_in_gunicorn(
    *arguments: str, folder: Path, agent: Agent, cleared: Callable[[Program], int]
) -> None:
    """
    List members and clear the cache, before and after a restart of the agent, and end with SIGTERM.

    :param cleared: receives the server, and returns how often the cache was cleared so far.
    """
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def request(path: str, data: bytes | None = None) -> bytes:
        with urlopen(f"http://{address}/{path}", data, timeout=HANG_TIMEOUT) as response:
            return bytes(response.read())

    def check_members_and_cache() -> None:
        def clear() -> bool:  # repeated, because the receivers may not have subscribed yet
            request("clear-cache", b"")
            return cleared(server) > before

        before = cleared(server)
        assert holds_in_time(lambda: json.loads(request("members")) == []), server.output
        agent.serf("tags", "-set", "role=web")  # a restart deletes it
        assert holds_in_time(lambda: json.loads(request("members")) == ["n1"]), server.output
        assert holds_in_time(clear), server.output

    argv = ["gunicorn", "--preload", "--workers=2", f"--bind={address}", *arguments]
    argv.append("--graceful-timeout=1000")  # or gunicorn would hide that a worker hangs
    with run_program(*argv, folder=folder, agents=[agent]) as server:
        server.wait_for_output("Booting worker")
        check_members_and_cache()
        agent.restart()
        check_members_and_cache()
        assert server.terminate() == 0
