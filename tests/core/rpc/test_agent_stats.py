"""The reply to ``stats`` is parsed in one place, and one bad value does not spoil the others."""

import attrs
import pytest

from txserf import ProtocolError
from txserf._core.rpc.agent_stats import AgentStats, parse_stats
from txserf._core.rpc.filters import EventFilter
from txserf._core.rpc.peers import count_alive, knows_only_itself, may_have_live_peer

NUMBERS = {
    "members": "7",
    "failed": "2",
    "left": "1",
    "health_score": "3",
    "member_time": "9",
    "event_time": "40",
    "event_queue": "5",
}
REPLY = {
    "agent": {"name": "n1"},
    "event_handlers": {"user:a:b": "./deploy.sh s3cret", "*:": "true", "member-join:": "true"},
    "runtime": {"version": "go1.24"},
    "serf": NUMBERS,
    "tags": {"role": "web"},
}


def test_every_value_has_its_field():
    assert parse_stats(REPLY) == AgentStats(
        node="n1",
        tags={"role": "web"},
        members=7,
        failed=2,
        left=1,
        health_score=3,
        member_clock=9,
        event_clock=40,
        event_queue=5,
        has_queued_events=True,
        scripts=(EventFilter("*"), EventFilter("member-join"), EventFilter("user", "a:b")),
    )


def test_the_command_lines_of_scripts_are_not_kept():
    assert "s3cret" not in repr(attrs.astuple(parse_stats(REPLY)))


def test_missing_values_have_their_defaults():
    assert parse_stats({}) == parse_stats({section: {} for section in REPLY}) == AgentStats()


@pytest.mark.parametrize("text", ["", "x", "-1", "1.5", "²", pytest.param("9" * 5000, id="long")])
def test_a_malformed_number_counts_as_missing(text):
    stats = parse_stats({"agent": {"name": "n1"}, "serf": dict.fromkeys(NUMBERS, text)})
    assert stats == AgentStats(node="n1", has_queued_events=True)


@pytest.mark.parametrize("value", [None, 7, [], {"arch": None, 1: []}])
def test_a_malformed_section_spoils_no_other(value):
    assert parse_stats({**REPLY, "runtime": value}) == parse_stats(REPLY)


def test_a_reader_that_needs_the_name_gets_an_error_without_it():
    with pytest.raises(ProtocolError, match="name of its node"):
        parse_stats({}).require_node()


@pytest.mark.parametrize("missing", ["members", "failed", "left"])
def test_live_members_are_not_counted_without_all_three_numbers(missing):
    numbers = {name: text for name, text in NUMBERS.items() if name != missing}
    with pytest.raises(ProtocolError, match="how many members"):
        count_alive(parse_stats({"serf": numbers}))


def test_an_agent_that_reports_no_members_does_not_count_as_alone():
    assert may_have_live_peer(parse_stats({}))
    assert not knows_only_itself(parse_stats({}))
