"""``examples/applications/node.tac`` in twistd."""

import json
import signal
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.helpers.agents import Agent, free_ports, holds_in_time
from tests.helpers.paths import APPLICATIONS
from tests.helpers.program import run_program


def test_a_tac_file_lists_the_members_and_answers_queries(tmp_path: Path, agent: Agent) -> None:
    (port,) = free_ports(1)
    source = (APPLICATIONS / "node.tac").read_text()
    (tmp_path / "node.tac").write_text(source.replace("8080", str(port)))

    def member_names() -> list[str]:
        with urlopen(f"http://127.0.0.1:{port}/") as response:
            return [member["name"] for member in json.load(response)]

    agent.kill()
    with run_program("twistd", "-ny", "node.tac", folder=tmp_path, agents=[agent]) as program:
        program.wait_for_output("Site starting")
        with pytest.raises(HTTPError, match="503") as error:
            member_names()
        error.value.close()

        agent.start()
        assert holds_in_time(lambda: "1 alive" in agent.serf("query", "-timeout=1s", "members"))
        assert member_names() == ["n1"]
        program.process.terminate()
        assert program.process.wait() == -signal.SIGTERM, program.output
        assert "Server Shut Down" in program.output
        assert "Traceback" not in program.output
