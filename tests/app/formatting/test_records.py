"""Records as lines of text, and as JSON objects."""

import io
import json
from datetime import datetime
from typing import Any

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from tests.app.cli.cli_case import Terminal
from tests.helpers.loop_cases import case
from txserf._app.formatting.console import Console
from txserf._app.formatting.records import ColumnFormatter, as_text, line_format
from txserf._core.rpc.model import (
    Answer,
    Gap,
    LogLine,
    Member,
    MemberEvent,
    QueryEvent,
    UserEvent,
    parse_log_line,
)

WEB = Member.new("n1", "10.0.0.1", tags={"role": "web"})


def as_json(record: Any) -> str:
    """Format a record as ``-o json`` does."""
    return line_format("json", Console(None), lambda: 0)(record)


def member_at(address: str | None) -> Member:
    """Make a member with that address."""
    return Member.new("n1", address)


class TextTests(SynchronousTestCase):
    def test_a_member_has_its_address_status_and_tags(self) -> None:
        self.assertEqual(as_text(WEB), "member n1 10.0.0.1:7946 alive role=web")

    def test_an_ipv6_address_is_written_in_brackets(self) -> None:
        self.assertEqual(as_text(member_at("::1")), "member n1 [::1]:7946 alive")

    def test_an_ipv4_mapped_address_is_written_as_ipv4(self) -> None:
        self.assertEqual(as_text(member_at("::ffff:10.0.0.1")), "member n1 10.0.0.1:7946 alive")

    def test_a_member_without_an_address_has_a_dash(self) -> None:
        self.assertEqual(as_text(member_at(None)), "member n1 - alive")

    def test_a_user_event_has_its_name_ltime_and_payload(self) -> None:
        self.assertEqual(as_text(UserEvent("deploy", b"v2", 7)), "user deploy ltime=7 v2")

    def test_a_query_has_its_name_ltime_and_payload(self) -> None:
        self.assertEqual(as_text(QueryEvent(1, "load", b"15m", 3)), "query load ltime=3 15m")

    def test_an_unknown_status_is_escaped(self) -> None:
        suspect = replace(WEB, status="sus\x1bpect")
        self.assertEqual(as_text(suspect), r"member n1 10.0.0.1:7946 sus\x1bpect role=web")
        self.assertEqual(json.loads(as_json(suspect))["status"], "sus\x1bpect")

    def test_a_member_event_names_the_members(self) -> None:
        self.assertEqual(as_text(MemberEvent("failed", (WEB,))), "member-failed n1")

    def test_a_gap_says_how_long_it_was(self) -> None:
        self.assertEqual(as_text(Gap(1.0, 3.5)), "gap of 2.500 s: events may have been missed")

    def test_a_log_line_is_shown_whole(self) -> None:
        line = "2026/11/24 00:47:08 [INFO] agent: Serf agent starting"
        self.assertEqual(as_text(parse_log_line(line)), f"log {line}")

    def test_control_characters_are_escaped(self) -> None:
        self.assertEqual(
            as_text(UserEvent("a\x1b[2Jb", b"\x1b]0;x\x07\xff")),
            r"user a\x1b[2Jb ltime=0 \x1b]0;x\x07\\xff",
        )
        self.assertNotIn("\n", as_text(UserEvent("a\nb")))


# Noon in whatever time zone the tests run.
NOON = datetime(2026, 11, 24, 12, 0, 0).timestamp()


class ColumnTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.format = line_format("text", Console(Terminal(), {"NO_COLOR": "1"}), lambda: NOON)

    def test_time_kind_and_name_are_aligned(self) -> None:
        records: list[Any] = [
            WEB,
            MemberEvent("failed", (WEB,)),
            MemberEvent("join", (WEB, member_at(None))),
            UserEvent("deploy", b"v2", 7),
            QueryEvent(1, "load", b"", 3),
            Answer("n1", b"0.31"),
            Gap(1.0, 3.5),
            parse_log_line("2026/11/24 00:47:08 [INFO] agent: hello"),
        ]
        self.assertEqual(
            list(map(self.format, records)),
            [
                "12:00:00  member         n1        10.0.0.1:7946  alive  role=web",
                "12:00:00  member-failed  n1        10.0.0.1:7946  role=web",
                "12:00:00  member-join    n1 n1",
                "12:00:00  user           deploy    v2  LTime 7",
                "12:00:00  query          load      LTime 3",
                "12:00:00  answer         n1        0.31",
                "12:00:00  gap            2.500 s   events may have been missed",
                "00:47:08  log            INFO      agent: hello",
            ],
        )

    def test_further_lines_of_an_answer_are_aligned_with_the_first(self) -> None:
        self.assertEqual(
            self.format(Answer("database-1", b"  used\tfree\r\n12:00:00  answer\r\x1b[A")),
            "12:00:00  answer         database-1    used  free\n"
            r"                                     12:00:00  answer\r\x1b[A",
        )
        self.assertEqual(
            self.format(Answer("n1", b"txserf-error: exit code 1: a\nb")),
            "12:00:00  error          n1          exit code 1: a\n"
            "                                     b",
        )

    def test_a_wide_table_begins_below_the_name_of_its_node(self) -> None:
        row = "x" * 60
        lines = self.format(Answer("n1", f"head\n{row}".encode())).splitlines()
        self.assertEqual(
            [line.rstrip() for line in lines], ["12:00:00  answer         n1", "  head", f"  {row}"]
        )

    def test_a_line_that_is_wider_than_the_terminal_continues_with_the_indent(self) -> None:
        forged = "12:00:00  answer         n2        ok"
        _, *lines = self.format(Answer("n1", ("字" * 39 + forged).encode())).splitlines()
        self.assertEqual(lines, ["  " + "字" * 39, "  " + forged])

    def test_an_answer_stays_one_line_in_a_pipe(self) -> None:
        format = ColumnFormatter(Console(io.StringIO(), {}), lambda: NOON)
        self.assertEqual(format(Answer("n1", b"a\nb")), r"12:00:00  answer         n1        a\nb")

    def test_a_member_event_names_all_its_members(self) -> None:
        self.assertEqual(self.format(MemberEvent("join", (WEB,) * 30)).count("n1"), 30)

    def test_a_long_name_widens_its_column_up_to_a_limit(self) -> None:
        self.format(MemberEvent("join", (WEB, WEB, WEB, WEB)))
        self.format(Answer("n" * 12, b"x"))
        self.assertEqual(
            self.format(Answer("n1", b"x")), "12:00:00  answer         n1            x"
        )
        self.format(Answer("n" * 99, b"x"))
        self.assertEqual(
            self.format(Answer("n1", b"x")), f"12:00:00  answer         n1{' ' * 22}  x"
        )

    def test_kind_and_status_have_colors(self) -> None:
        format = line_format("text", Console(Terminal(), {"TERM": "xterm"}), lambda: NOON)
        self.assertEqual(
            format(WEB),
            "\x1b[2m12:00:00\x1b[0m  \x1b[1mmember\x1b[0m         n1        10.0.0.1:7946  "
            "\x1b[32malive\x1b[0m  role=web",
        )


class TimeTests(SynchronousTestCase):
    pipe = Console(io.StringIO(), {})

    def test_text_in_a_pipe_begins_with_the_time_and_its_zone(self) -> None:
        self.assertRegex(
            line_format("text", self.pipe, lambda: NOON)(Answer("n1", b"")),
            r"^2026-11-24T12:00:00[+-]\d{4} answer n1$",
        )

    def test_json_has_the_time_in_utc(self) -> None:
        for name, console in (("pipe", self.pipe), ("terminal", Console(Terminal(), {}))):
            with case(name):
                record = json.loads(line_format("json", console, lambda: 1.5)(Answer("n1", b"")))
                self.assertEqual(record["time"], "1970-01-01T00:00:01.500000+00:00")

    def test_a_log_line_keeps_the_time_of_its_agent(self) -> None:
        format = line_format("json", self.pipe, lambda: 1.5)
        line = parse_log_line("2026/11/24 00:47:08 [INFO] agent: hello")
        self.assertEqual(json.loads(format(line))["time"], "2026-11-24T00:47:08")
        self.assertEqual(
            json.loads(format(LogLine("x")))["time"], "1970-01-01T00:00:01.500000+00:00"
        )


class JSONTests(SynchronousTestCase):
    def test_every_record_has_a_type(self) -> None:
        records: list[Any] = [
            WEB,
            UserEvent("a"),
            QueryEvent(1, "a"),
            MemberEvent("join", (WEB,)),
            Gap(0, 1),
            LogLine("x"),
        ]
        types = [json.loads(as_json(record))["type"] for record in records]
        self.assertEqual(types, ["member", "user", "query", "member-join", "gap", "log"])

    def test_a_member_has_its_address_as_serf_prints_it(self) -> None:
        for address, expected in {"::1": "::1", "::ffff:10.0.0.1": "10.0.0.1", None: None}.items():
            self.assertEqual(json.loads(as_json(member_at(address)))["address"], expected, address)

    def test_json_is_always_one_line_of_ascii(self) -> None:
        line = as_json(UserEvent("a\nb\u2028\udcff", b"\n"))
        self.assertTrue(line.isascii())
        self.assertNotIn("\n", line)
