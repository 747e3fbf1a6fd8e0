"""The commands that follow or wait, in memory."""

from __future__ import annotations

import io
import json
import os

from twisted.internet.defer import CancelledError
from twisted.internet.error import ConnectionRefusedError
from twisted.logger import Logger, LogLevel

from tests.cli.cli_case import CliCase, Terminal
from tests.fakes import Endpoint, new_folder
from txserf.cli.output import StderrLog
from txserf.rpc.model import QueryEvent


def answer_load(query: QueryEvent) -> bytes:
    return b"0.31"


class UsageErrorTests(CliCase):
    def test_usage_errors_are_reported_without_an_agent(self) -> None:
        self.hosts = [Endpoint(fail_with=ConnectionRefusedError())]
        for line, expected in (
            ("query load --expect most", "--expect"),
            ("events nonsense", "nonsense"),
            ("monitor loud", "'LOUD'"),
            ("wait 1 role=(", "tag 'role'"),
            ("members --watch -o ansible", "-o ansible"),
            ("template /nowhere/a.j2 out", "cannot read /nowhere/a.j2"),
            ("template a.j2 out --mode rw", "--mode"),
        ):
            command = self.start(*line.split())
            self.assertEqual(command.exit_code(), 2, line)
            self.assertIn(expected, command.errors)


class QueryTests(CliCase):
    def add_handlers(self, *names: str) -> None:
        for name in names:
            self.cluster.agents[name].handle_query("load", answer_load)

    def test_a_member_that_does_not_answer_is_named(self) -> None:
        self.add_handlers("n1", "n3")
        for argv, exit_code in (
            ([], 0),
            (["--expect", "0"], 0),
            (["--expect", "all"], 3),
            (["--expect", "3"], 3),
        ):
            command = self.start("query", "load", *argv)
            self.assertEqual(command.exit_code(10), exit_code)
            self.assertEqual(command.errors, "txserf: 2 of 3 answered; no answer from n2\n")

    def test_too_few_answers_give_exit_code_3(self) -> None:
        self.add_handlers("n1", "n2", "n3")
        command = self.start("query", "load", "--expect", "5")
        self.assertEqual(command.exit_code(0.5), 3)
        self.assertEqual(command.errors, "txserf: 3 of 5 answered\n")

    def test_a_query_ends_when_enough_members_have_answered(self) -> None:
        self.cluster.agents["n1"].handle_query("load", lambda query: query.payload + b"\n\n")
        self.add_handlers("n2", "n3")
        command = self.run_command("query", "load", "--payload", "role=web", after=0.5)
        self.assertEqual(
            sorted(command.lines), ["answer n1 role=web\\n", "answer n2 0.31", "answer n3 0.31"]
        )

        command = self.run_command("query", "load", "--expect", "2", "-o", "jsonl", after=0.5)
        self.assertEqual([json.loads(line)["type"] for line in command.lines], ["answer"] * 2)

    def test_json_contains_acks_answers_and_missing_members(self) -> None:
        self.add_handlers("n1", "n3")
        command = self.start("query", "load", "--expect", "all", "-o", "json")
        self.assertEqual(command.exit_code(10), 3)
        self.assertEqual(
            command.json,
            {
                "acks": ["n1", "n2", "n3"],
                "answers": {"n1": "0.31", "n3": "0.31"},
                "missing": ["n2"],
            },
        )

    def test_words_select_who_is_asked(self) -> None:
        self.cluster.add("web1", {"role": "web"}).handle_query("load", answer_load)
        self.add_handlers("n1", "n2", "n3")
        self.advance(3)
        for words, names in (
            (["role=web"], ["web1"]),
            (["n1", "n2"], ["n1", "n2"]),
            (["n[23]"], ["n2", "n3"]),
        ):
            command = self.run_command("query", "load", *words, "-o", "names", after=0.5)
            self.assertEqual(sorted(command.lines), names)

    def test_a_pattern_does_not_reach_nodes_without_the_tag(self) -> None:
        self.cluster.add("web1", {"role": "web"}).handle_query("load", answer_load)
        self.add_handlers("n1", "n2", "n3")
        self.advance(3)
        command = self.run_command("query", "load", "role=.*", after=0.5)
        self.assertEqual(command.lines, ["answer web1 0.31"])

    def test_too_many_names_give_the_advice_to_use_tags(self) -> None:
        for number in range(12):
            self.cluster.add(f"{number}{'x' * 90}")
        self.advance(3)
        command = self.start("query", "load", ".*x")
        self.assertEqual(command.exit_code(0.5), 1)
        self.assertIn(
            "exceeds limit of 1024 bytes; to ask many nodes, select them by tags", command.errors
        )

    def test_a_query_to_nobody_is_refused(self) -> None:
        for word, reason in (
            ("role=db", "alive role=db (status is: alive; no tag 'role')"),
            ("failed", "failed (status is: alive)"),
        ):
            command = self.start("query", "load", word)
            self.assertEqual(command.exit_code(0.2), 3)
            self.assertEqual(command.errors, f"txserf: query load: no member matches {reason}\n")

    def test_the_timeout_option_limits_the_query(self) -> None:
        command = self.start("query", "load", "--timeout", "1")
        self.advance(0.8)
        self.assertFalse(command.has_ended)
        self.assertEqual(command.exit_code(0.5), 0)


class ShowEventsTests(CliCase):
    def test_events_are_lines_with_their_time(self) -> None:
        events = self.start("events", "user:deploy")
        self.advance(0.3)
        self.run_command("event", "other")
        self.run_command("event", "deploy", "v2")
        self.advance(1)
        without_time = [line.split(" ", 1)[1] for line in events.lines]
        self.assertEqual(without_time, ["user deploy ltime=2 v2"])
        self.assertFalse(events.has_ended)
        self.failureResultOf(events.cancel(), CancelledError)

    def test_the_command_ends_after_count_events(self) -> None:
        events = self.start("events", "-n", "2", "-o", "jsonl")
        self.advance(0.3)
        self.run_command("event", "a")
        self.assertFalse(events.has_ended)
        self.run_command("event", "b")
        self.assertEqual(events.exit_code(1), 0)
        self.assertEqual([json.loads(line)["name"] for line in events.lines], ["a", "b"])

    def test_too_few_events_give_exit_code_3(self) -> None:
        events = self.start("events", "-n", "1", "--timeout", "2")
        self.assertEqual(events.exit_code(2.2), 3)
        self.assertEqual(events.errors, "txserf: events: received 0 of 1\n")

    def test_a_failover_is_shown_as_a_gap(self) -> None:
        events = self.start("events", "user", "-o", "jsonl")
        self.advance(0.3)
        self.cluster.fail("n1")
        self.advance(3)

        self.hosts = self.cluster.endpoints()[1:]
        self.run_command("event", "deploy")
        self.advance(1)
        self.assertEqual([json.loads(line)["type"] for line in events.lines], ["gap", "user"])
        self.failureResultOf(events.cancel(), CancelledError)

    def test_a_gap_does_not_count_as_an_event(self) -> None:
        events = self.start("events", "user", "-n", "1")
        self.advance(0.3)
        self.cluster.agents["n1"].drop_connections()
        self.advance(3)
        self.assertEqual(len(events.lines), 1)
        self.assertFalse(events.has_ended)
        self.failureResultOf(events.cancel(), CancelledError)

    def test_control_characters_of_strangers_do_not_reach_a_terminal(self) -> None:
        events = self.start("events", "-n", "1", out=Terminal())
        self.advance(0.3)
        self.run_command("event", "a", "\x1b]0;owned\x07")
        self.assertEqual(events.exit_code(1), 0)
        self.assertNotIn("\x1b]", events.output)
        self.assertIn("\\x1b]0;owned\\x07", events.output)


class MonitorTests(CliCase):
    def test_text_is_the_agents_own_line(self) -> None:
        command = self.start("monitor", "--timeout", "1")
        self.assertEqual(command.exit_code(1.2), 0)
        self.assertRegex(
            command.lines[0], r"^\d{4}/\d\d/\d\d .* \[INFO\] agent: Serf agent starting$"
        )


class WaitTests(CliCase):
    def test_it_waits_for_a_member_that_joins(self) -> None:
        command = self.start("wait", "1", "role=db")
        self.advance(5)
        self.assertFalse(command.has_ended)

        self.cluster.add("db1", {"role": "db"})
        self.assertEqual(command.exit_code(5), 0)
        self.assertEqual(command.lines[0].split()[0], "db1")

    def test_a_timeout_lists_found_and_missing_members(self) -> None:
        self.cluster.fail("n3")
        self.advance(10)
        command = self.start("wait", "3", "--timeout", "5")
        self.assertEqual(command.exit_code(5.2), 3)
        expected = "txserf: wait: found 2 of 3 members (n1, n2); missing: n3 (failed)\n"
        self.assertEqual(command.errors, expected)

    def test_it_waits_for_an_agent_that_is_not_there_yet(self) -> None:
        endpoint = Endpoint(fail_with=ConnectionRefusedError())
        self.hosts = [endpoint]
        command = self.start("wait", "1", "--timeout", "5")
        self.advance(3)
        self.assertFalse(command.has_ended)
        self.assertEqual(command.exit_code(2.2), 1)
        self.assertIn("not connected", command.errors)

        log = StderrLog(self.clock, None)
        forever = self.start("wait", "1", log=log)
        self.assertIs(log.level, LogLevel.warn)  # so the user sees why nothing happens
        self.failureResultOf(forever.cancel(), CancelledError)

    def test_a_silent_agent_is_reported_as_an_error(self) -> None:
        self.cluster.agents["n1"].pause()
        self.hosts = self.hosts[:1]
        for argv in (["wait", "1"], ["events"]):
            command = self.start(*argv, "--timeout", "2")
            self.assertEqual(command.exit_code(2.2), 1)
            self.assertEqual(
                command.errors, "txserf: no agent answered within 2 s: not connected\n"
            )


class WatchTests(CliCase):
    def test_members_are_listed_before_their_changes(self) -> None:
        command = self.start("members", "--watch")
        self.advance(0.5)
        initial = [line.split()[:2] for line in command.lines]
        self.assertEqual(initial, [["member", "n1"], ["member", "n2"], ["member", "n3"]])

        self.cluster.add("web1", {"role": "web"})
        self.advance(3)
        self.cluster.fail("n3")
        self.advance(10)
        changes = [line.split() for line in command.lines[3:]]
        self.assertEqual([words[:2] for words in changes], [["added", "web1"], ["changed", "n3"]])
        self.assertIn("failed", changes[1])
        self.failureResultOf(command.cancel(), CancelledError)

    def test_only_selected_members_are_followed(self) -> None:
        command = self.start("members", "--watch", "alive", "n.", "-o", "jsonl")
        self.cluster.add("web1", {"role": "web"})
        self.advance(3)
        self.cluster.fail("n3")
        self.advance(10)

        records = [json.loads(line) for line in command.lines]
        self.assertEqual(
            [(record["type"], record["name"], record["status"]) for record in records[3:]],
            [("removed", "n3", "failed")],
        )
        self.failureResultOf(command.cancel(), CancelledError)

    def test_the_table_is_redrawn_after_a_change(self) -> None:
        self.patch(os, "environ", {"TERM": "xterm", "NO_COLOR": "1"})
        command = self.start("members", "--watch", out=Terminal())
        self.advance(0.5)
        self.assertIn("3 alive", command.output)

        length_before = len(command.output)
        self.advance(2)
        self.assertEqual(len(command.output), length_before, "nothing has changed")
        self.cluster.fail("n3")
        self.advance(10)

        screen = command.output.rpartition("\x1b[H")[2]
        self.assertIn("2 alive, 1 failed", screen)
        table = screen.replace("\x1b[K", "").splitlines()[2:6]
        names = [row.split("  ")[0] for row in table]
        self.assertEqual(names, ["NAME", "n3", "n1", "n2"])
        self.failureResultOf(command.cancel(), CancelledError)

    def test_the_table_shows_that_the_agent_is_unreachable(self) -> None:
        self.patch(os, "environ", {"TERM": "xterm", "NO_COLOR": "1"})
        self.hosts = self.hosts[:1]
        command = self.start("members", "--watch", out=Terminal())
        self.advance(0.5)
        self.cluster.fail("n1")
        self.advance(2)
        self.assertIn("not connected", command.output.rpartition("\x1b[H")[2])
        self.failureResultOf(command.cancel(), CancelledError)

    def test_warnings_do_not_disturb_the_table(self) -> None:
        self.patch(os, "environ", {"TERM": "xterm", "NO_COLOR": "1"})
        for argv, message in ((["-o", "text"], "txserf: lost n1\n"), ([], "")):
            stream = io.StringIO()
            log = StderrLog(self.clock, stream)
            command = self.start("members", "--watch", *argv, out=Terminal(), log=log)
            self.advance(0.5)
            Logger(namespace="txserf.test", observer=log).warn("lost n1")
            self.advance(0.5)
            self.assertEqual(stream.getvalue(), message)
            self.failureResultOf(command.cancel(), CancelledError)

    def test_a_dumb_terminal_gets_lines(self) -> None:
        self.patch(os, "environ", {"TERM": "dumb"})
        command = self.start("members", "--watch", "--timeout", "1", out=Terminal())
        self.assertEqual(command.exit_code(1.2), 0)
        self.assertNotIn("\x1b", command.output)
        self.assertEqual(len(command.lines), 3)


class TemplateTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.folder = new_folder(self)
        self.source = self.folder / "hosts.j2"
        self.destination = self.folder / "hosts"
        self.source.write_text("{% for member in select() %}\n{{ member.name }}\n{% endfor %}\n")

    def argv(self, *options: str) -> list[str]:
        return ["template", str(self.source), str(self.destination), *options]

    def test_it_writes_the_file_once(self) -> None:
        self.run_command(*self.argv("--mode", "0600"))
        self.assertEqual(self.destination.read_text().split(), ["n1", "n2", "n3"])
        self.assertEqual(self.destination.stat().st_mode & 0o777, 0o600)

    def test_watch_keeps_the_file_up_to_date(self) -> None:
        command = self.start(*self.argv("--watch"))
        self.advance(2)
        self.cluster.add("web1")
        self.advance(5)
        self.assertIn("web1", self.destination.read_text())
        self.failureResultOf(command.cancel(), CancelledError)

    def test_a_template_error_names_its_line(self) -> None:
        self.source.write_text("fine\n{{ nothing.there }}\n")
        command = self.start(*self.argv())
        self.assertEqual(command.exit_code(1), 1)
        self.assertIn("line 2", command.errors)
        self.assertEqual(command.errors.count("\n"), 1)
        self.assertFalse(self.destination.exists())
