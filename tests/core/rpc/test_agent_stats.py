"""The reply to ``stats`` is parsed in one place, and one bad value does not spoil the others."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.loop_cases import case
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


class ParseTests(SynchronousTestCase):
    def test_every_value_has_its_field(self) -> None:
        expected = AgentStats(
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
        self.assertEqual(parse_stats(REPLY), expected)

    def test_the_command_lines_of_scripts_are_not_kept(self) -> None:
        self.assertNotIn("s3cret", repr(attrs.astuple(parse_stats(REPLY))))

    def test_missing_values_have_their_defaults(self) -> None:
        self.assertEqual(parse_stats({}), AgentStats())
        self.assertEqual(parse_stats({section: {} for section in REPLY}), AgentStats())

    def test_a_malformed_number_counts_as_missing(self) -> None:
        for text in ("", "x", "-1", "1.5", "²", "9" * 5000):
            with case(text[:10]):
                stats = parse_stats({"agent": {"name": "n1"}, "serf": dict.fromkeys(NUMBERS, text)})
                self.assertEqual(stats, AgentStats(node="n1", has_queued_events=True))

    def test_a_malformed_section_spoils_no_other(self) -> None:
        values: list[object] = [None, 7, [], {"arch": None, 1: []}]
        for value in values:
            with case(value):
                self.assertEqual(parse_stats({**REPLY, "runtime": value}), parse_stats(REPLY))

    def test_a_reader_that_needs_the_name_gets_an_error_without_it(self) -> None:
        with self.assertRaisesRegex(ProtocolError, "name of its node"):
            parse_stats({}).require_node()

    def test_live_members_are_not_counted_without_all_three_numbers(self) -> None:
        for missing in ("members", "failed", "left"):
            numbers = {name: text for name, text in NUMBERS.items() if name != missing}
            with case(missing), self.assertRaisesRegex(ProtocolError, "how many members"):
                count_alive(parse_stats({"serf": numbers}))

    def test_an_agent_that_reports_no_members_does_not_count_as_alone(self) -> None:
        self.assertTrue(may_have_live_peer(parse_stats({})))
        self.assertFalse(knows_only_itself(parse_stats({})))
