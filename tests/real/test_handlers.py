"""Routers on real agents: no event is lost when agents die, and scripts can't tell who runs them."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.agents import Agent, cluster, holds_in_time
from tests.real.helpers import in_reactor
from tests.real.routers import Handled, Run
from txserf.handlers import Outcome

# -- losses


@in_reactor
async def test_a_lone_agent_can_repeat_an_event_after_its_restart(run: Run, agent: Agent) -> None:
    handled = Handled()
    running = run(agent)
    running.router.user_event("deploy")(handled)
    await running.start()
    await running.serf.event("deploy", b"v1")
    await handled.count(1)
    agent.kill()
    agent.start()
    await running.serf.ping()
    await running.service.when_active()
    await running.serf.event("deploy", b"v1")
    await handled.count(2)
    assert [event.ltime for event in handled.events] == [1, 1]


# -- scripts: environment and input

#: A script that saves the environment that it was started with, and its standard input.
KEEP = (
    'd=$KEPT/$SIDE; n=$SERF_EVENT-$SERF_USER_LTIME$SERF_QUERY_LTIME; mkdir -p "$d"; '
    'cat /proc/$$/environ > "$d/$n.env"; cat > "$d/$n.tmp"; mv "$d/$n.tmp" "$d/$n.in"'
)

ODD_TAGS = {
    "role": "we\tb\nx",
    "my-tag.x": "v=1,2 'q'",
    "é": "ü$(x)",
    "straße": "s",
    "lower_case9": "\\t",
}

EVENTS = [
    ("deploy", b""),
    ("deploy", b"no newline"),
    ("deploy", b"newline\n"),
    ("deploy", b"\n"),
    ("deploy", b"nul\0 and \xff\xfe no text"),
    ("$(touch pwned) `touch pwned`; touch pwned", b"$(touch pwned)"),
    ("quotes ' and \" and \\ and\nnewline", b"x"),
    ("a=b é", "é".encode()),
    ("", b"x"),
    ("large", b"y" * 450),
]


def environment(folder: Path, name: str) -> set[bytes]:
    """Return the environment that a script got, without the differences that the test itself makes."""
    lines = set((folder / f"{name}.env").read_bytes().split(b"\0"))
    # LINES and COLUMNS: readline, which pytest loads, sets them only for the agent. Only txserf tells the agent's address.
    return {
        line
        for line in lines
        if not line.startswith((b"SIDE=", b"LINES=", b"COLUMNS=", b"SERF_RPC_"))
    }


def standard_input(folder: Path, name: str) -> bytes | list[list[bytes]]:
    """Return a script's input. For member events in sorted parts, because Serf writes members and tags in any order."""
    text = (folder / f"{name}.in").read_bytes()
    if not name.startswith("member-"):
        return text
    return sorted(sorted(re.split(b"([\t,\n])", line)) for line in text.splitlines(keepends=True))


@contextlib.contextmanager
def joined(agent: Agent, folder: Path, **config: Any) -> Iterator[Agent]:
    """Start another agent, ``n2``, which joins this one."""
    other = Agent("n2", folder, **config)
    other.start(join=[agent])
    try:
        other.wait_for_member(agent.name, "alive")
        yield other
    finally:
        other.kill()


@in_reactor
async def test_a_script_gets_the_same_environment_and_input_byte_by_byte(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs, ours = tmp_path / "agent", tmp_path / "txserf"
    monkeypatch.setenv("KEPT", str(tmp_path))
    monkeypatch.setenv("SIDE", theirs.name)
    spec = f"user,query,member-update,member-join={KEEP}"
    with cluster(1, tags=[ODD_TAGS], event_handlers=[spec]) as (agent,):
        monkeypatch.setenv("SIDE", ours.name)
        # The agent's own join comes before ours has started.
        assert holds_in_time((theirs / "member-join-.in").exists)
        running = run(agent)
        await running.start(spec)
        await running.ended.count(1)
        assert standard_input(ours, "member-join-") == standard_input(theirs, "member-join-")
        (theirs / "member-join-.in").unlink()
        for number, (name, payload) in enumerate(EVENTS, 2):
            await running.serf.event(name, payload, coalesce=False)
            await running.ended.count(number)
        await running.serf.query("load", b"15m", timeout=0.5)
        await running.ended.count(len(EVENTS) + 2)
        # The environment has the tags that the node has when the script starts.
        await running.serf.set_tags({"new": "1"}, delete=["straße"])
        await running.serf.event("after", coalesce=False)
        with joined(agent, tmp_path, tags={"role": "db"}):
            assert await running.ended.count(len(EVENTS) + 5) == [Outcome.OK] * (len(EVENTS) + 5)
            names = [f"user-{number}" for number in range(1, len(EVENTS) + 2)]
            names += ["query-1", "member-update-", "member-join-"]
            assert holds_in_time(lambda: len(list(theirs.glob("*.in"))) == len(names))
    for name in names:
        assert environment(ours, name) == environment(theirs, name), name
        assert standard_input(ours, name) == standard_input(theirs, name), name
    after = environment(ours, f"user-{len(EVENTS) + 1}")
    assert {b"SERF_TAG_NEW=1", b"SERF_TAG_MY_TAG_X=v=1,2 'q'", "SERF_TAG__=ü$(x)".encode()} <= after
    assert not any(line.startswith(b"SERF_TAG_STRA_E=") for line in after)
    assert (ours / "member-join-.in").read_bytes() == b"n2\t127.0.0.1\tdb\trole=db\n"
    assert not Path("pwned").exists()


# -- scripts: answers

#: Scripts by the name of their query. Serf's answers are the expected ones.
ANSWERS = {
    "plain": "echo 0.31",
    "exactly": "printf 'no newline'",
    "both": "echo out; echo err >&2; echo out",
    "silent": "true",
    "fails": "echo no; exit 3",
    "signal": "echo no; kill -9 $$",
    "binary": r"printf '\377\000\376'",
    "echo": "cat",
    "large": "head -c 2000 /dev/zero",
    "ring": "head -c 20000 /dev/zero; echo end",
    "fits": "head -c 900 /dev/zero",
    "ignores-input": "exec <&-; echo closed",
    "missing": "/no/such/script",
    "not-executable": "/etc/passwd",
    "background": "(sleep 0.3; echo later) & echo first",
    "arguments": "set -- a 'b c'; echo $#",
    "name": "/bin/echo $0",
}


@in_reactor
async def test_a_script_gives_the_same_answers(run: Run, tmp_path: Path) -> None:
    specs = [f"query:{name}={script}" for name, script in ANSWERS.items()]
    # Two filters match, so it runs twice.
    specs.append(f'query:plain,query:plain=echo x >> "{tmp_path}/$SERF_SELF_NAME"')
    with cluster(1, event_handlers=specs) as (agent,), joined(agent, tmp_path) as plain:
        running = run(plain)
        await running.start(*specs)
        asked = [running.serf.query(name, b"payload", timeout=2.0) for name in ANSWERS]
        answers = {
            name: (await query).responses for name, query in zip(ANSWERS, asked, strict=True)
        }
    assert {name: by for name, by in answers.items() if by.get("n1") != by.get("n2")} == {}
    assert sum("n2" in by for by in answers.values()) == 10
    assert (tmp_path / "n1").read_text() == (tmp_path / "n2").read_text() == "x\nx\n"


@in_reactor
async def test_a_script_whose_background_process_keeps_its_output_open_is_told_to_redirect_it(
    run: Run, agent: Agent, log: list[str]
) -> None:
    running = run(agent, timeout=0.5)
    await running.start("user:daemon=sleep 1000 &")
    await running.serf.event("daemon", coalesce=False)
    assert await running.ended.count(1) == [Outcome.TIMEOUT]
    await running.service.stopService()
    (said,) = [line for line in log if "took too long" in line]
    assert said.endswith(
        "its output is still open; start background processes with '>/dev/null 2>&1 &'"
    )
