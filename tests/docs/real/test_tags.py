"""The table in docs/tags.rst says what happens to each kind of tag."""

import json
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.helpers.agents import PRELUDE, Agent, holds_in_time
from tests.helpers.paths import DOCS
from tests.helpers.program import Program, run_program

PROGRAM = """
from twisted.internet.defer import Deferred
from twisted.internet.task import react
import txserf

async def main(reactor):
    async with txserf.Serf() as serf:
        await serf.set_tags({"set_tags": "yes"})
        await serf.advertise({"advertise": "yes"}).when_set()
        print("ready")
        await Deferred()

react(main)
"""


def stop_program(program: Program, agent: Agent) -> None:
    assert program.terminate() == 0


def kill_program(program: Program, agent: Agent) -> None:
    program.process.kill()
    program.process.wait()


def restart_agent(program: Program, agent: Agent) -> None:
    agent.restart()


def reload_agent(program: Program, agent: Agent) -> None:
    agent.serf("tags", "-set", "reloaded=no")  # the reload deletes it
    assert agent.process is not None
    agent.process.send_signal(signal.SIGHUP)
    assert holds_in_time(lambda: "reloaded" not in tags_of(agent))


COLUMNS = {
    "Your program stops": stop_program,
    "Your program is killed": kill_program,
    "The agent restarts": restart_agent,
    "The agent reloads": reload_agent,
}


def tags_of(agent: Agent) -> set[str]:
    return set(json.loads(agent.serf("info", "-format=json"))["tags"])


def documented_outcomes(column: str, has_file: bool) -> Iterator[tuple[str, str]]:
    """Yield the tag that stands for each row about such an agent, and its cell in *column*."""
    rows = re.findall(r"^   \* - (.+(?:\n     - .+)+)", (DOCS / "tags.rst").read_text(), re.M)
    header, *body = (row.split("\n     - ") for row in rows)
    for row in body:
        if ("tags file" in row[0]) == has_file:
            (tag,) = re.findall("configuration|set_tags|advertise", row[0])
            yield tag, row[header.index(column)]


@pytest.mark.slow_or_extra
@pytest.mark.parametrize("has_file", [False, True])
@pytest.mark.parametrize("column", COLUMNS)
def test_a_tag_lasts_as_long_as_the_table_says(column: str, has_file: bool, tmp_path: Path) -> None:
    outcomes = dict(documented_outcomes(column, has_file))
    staying = {tag for tag, outcome in outcomes.items() if outcome == "stays"}
    restored = {tag for tag, outcome in outcomes.items() if outcome == "is set again"}
    if has_file:
        agent = Agent("n1", tmp_path, tags_file=str(tmp_path / "tags"))
    else:
        agent = Agent("n1", tmp_path, tags={"configuration": "yes"})

    agent.start()
    try:
        argv = [sys.executable, "-uc", PRELUDE + PROGRAM]
        with run_program(*argv, folder=tmp_path, agents=[agent]) as program:
            program.wait_for_output("ready")
            assert tags_of(agent) == set(outcomes)

            if "agent" in column:
                program.process.send_signal(signal.SIGSTOP)  # so that it restores nothing yet
            COLUMNS[column](program, agent)
            assert tags_of(agent) == staying

            program.process.send_signal(signal.SIGCONT)
            assert holds_in_time(lambda: tags_of(agent) == staying | restored)
    finally:
        agent.kill()
