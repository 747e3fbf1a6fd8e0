"""The log stream of ``monitor``."""

from __future__ import annotations

import re

import pytest

from tests.contract.harness import UNUSED, Nodes, on_agents

LINE = re.compile(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d \[(TRACE|DEBUG|INFO|WARN|ERR)\] .+", re.DOTALL)


@on_agents
async def test_a_monitor_replays_the_log_and_follows_it_until_it_is_stopped(single: Nodes) -> None:
    raw = await single.connect()
    seq = await raw.opened("monitor", {"LogLevel": "DEBUG"})
    lines = [(await raw.record(seq))["Log"]]
    await raw.ok("event", {"Name": "deploy", "Payload": b"v2"})
    while "Received event: user-event: deploy" not in lines[-1]:
        lines.append((await raw.record(seq))["Log"])
    assert all(LINE.fullmatch(line) for line in lines)
    assert lines[0].endswith("Serf agent starting")
    assert any("EventMemberJoin: n1 127.0.0.1" in line for line in lines)
    assert any("send: deploy" in line and '"v2"' in line for line in lines)
    await raw.ok("stop", {"Stop": seq})
    await raw.ok("event", {"Name": "late"})
    assert not any("late" in record["Log"] for record in await raw.quiet(0.1, seq))


@pytest.mark.parametrize(
    ("level", "error"),
    [
        ("debug", ""),
        ("Info", ""),
        ("ERROR", "Unknown log level: ERROR"),
        ("", "Unknown log level: "),
    ],
)
@on_agents
async def test_a_level_may_be_in_any_case(level: str, error: str, shared: Nodes) -> None:
    raw = await shared.connect()
    assert await raw.call("monitor", {"LogLevel": level}) == (error, None)


@on_agents
async def test_a_level_shows_its_own_lines_and_those_of_higher_levels(single: Nodes) -> None:
    raw, bad = await single.connect(), await single.connect()
    seq = await raw.opened("monitor", {"LogLevel": "WARN"})
    await raw.ok("event", {"Name": "x"})
    bad.request("unheard-of")
    await raw.record_where(
        seq,
        lambda record: "[ERR]" in record["Log"] and "'unheard-of' not recognized" in record["Log"],
    )
    await raw.ok("stop", {"Stop": UNUSED})
    assert not [
        each for each in raw.records[seq] if "[INFO]" in each["Log"] or "[DEBUG]" in each["Log"]
    ]


@on_agents
async def test_a_connection_has_one_monitor_until_that_is_stopped(shared: Nodes) -> None:
    raw, other = await shared.connect(), await shared.connect()
    seq = await raw.opened("monitor", {"LogLevel": "ERR"})
    assert await raw.call("monitor", {"LogLevel": "ERR"}) == ("Monitor already exists", None)
    await other.ok("monitor", {"LogLevel": "ERR"})
    await raw.ok("stop", {"Stop": seq})
    await raw.ok("monitor", {"LogLevel": "ERR"})


@on_agents
async def test_a_monitor_and_a_stream_may_have_one_seq_and_one_stop_ends_both(
    single: Nodes,
) -> None:
    raw = await single.connect()
    for _ in range(2):
        for command, body in (("stream", {"Type": "user:none"}), ("monitor", {"LogLevel": "ERR"})):
            raw.send({"Command": command, "Seq": 9}, body)
            assert await raw.read() == {"Error": "", "Seq": 9}
        await raw.ok("stop", {"Stop": 9})
