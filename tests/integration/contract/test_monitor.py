"""The log stream of ``monitor``."""

import re

import pytest

from tests.integration.contract.harness import UNUSED_SEQ, Harness, on_agents

LINE = re.compile(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d \[(TRACE|DEBUG|INFO|WARN|ERR)\] .+", re.DOTALL)


@on_agents
async def test_a_monitor_sends_old_and_new_lines_until_stopped(single: Harness) -> None:
    client = await single.connect()
    seq = await client.subscribe("monitor", {"LogLevel": "DEBUG"})
    lines = [(await client.next_record(seq))["Log"]]
    await client.check_call("event", {"Name": "deploy", "Payload": b"v2"})
    while "Received event: user-event: deploy" not in lines[-1]:
        lines.append((await client.next_record(seq))["Log"])
    for line in lines:
        assert LINE.fullmatch(line), line
    assert lines[0].endswith("Serf agent starting")
    assert any("EventMemberJoin: n1 127.0.0.1" in line for line in lines)
    assert any("send: deploy" in line and '"v2"' in line for line in lines)

    other = await single.connect()
    other_seq = await other.subscribe("monitor", {"LogLevel": "DEBUG"})
    await client.check_call("stop", {"Stop": seq})
    await client.check_call("event", {"Name": "late"})
    await other.find_record(other_seq, lambda record: "user-event: late" in record["Log"])
    await client.check_call("stop", {"Stop": UNUSED_SEQ})
    assert not [record for record in client.records[seq] if "late" in record["Log"]]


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
async def test_levels_are_case_insensitive(level: str, error: str, shared: Harness) -> None:
    client = await shared.connect()
    assert await client.call("monitor", {"LogLevel": level}) == (error, None)


@on_agents
async def test_a_monitor_omits_lower_levels(single: Harness) -> None:
    client = await single.connect()
    bad = await single.connect()
    seq = await client.subscribe("monitor", {"LogLevel": "WARN"})
    await client.check_call("event", {"Name": "x"})
    bad.request("unheard-of")
    line = ""
    while "'unheard-of' not recognized" not in line:
        line = (await client.next_record(seq))["Log"]
        assert "[WARN]" in line or "[ERR]" in line
    assert "[ERR]" in line


@on_agents
async def test_a_connection_has_at_most_one_monitor(shared: Harness) -> None:
    client = await shared.connect()
    other = await shared.connect()
    seq = await client.subscribe("monitor", {"LogLevel": "ERR"})
    assert await client.call("monitor", {"LogLevel": "ERR"}) == ("Monitor already exists", None)
    await other.check_call("monitor", {"LogLevel": "ERR"})
    await client.check_call("stop", {"Stop": seq})
    await client.check_call("monitor", {"LogLevel": "ERR"})


@on_agents
async def test_stop_ends_a_monitor_and_a_stream_with_the_same_seq(single: Harness) -> None:
    client = await single.connect()
    for _ in range(2):
        for command, body in (("stream", {"Type": "user:none"}), ("monitor", {"LogLevel": "ERR"})):
            client.send({"Command": command, "Seq": 9}, body)
            assert await client.read() == {"Error": "", "Seq": 9}, command
        await client.check_call("stop", {"Stop": 9})
