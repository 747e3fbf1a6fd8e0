"""``txserf query``: recipients, answers and exit codes."""

from __future__ import annotations

import json

from tests.cli.cli_case import CliCase
from txserf.rpc.model import QueryEvent


def answer_load(query: QueryEvent) -> bytes:
    return b"0.31"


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

    def test_the_error_for_too_many_names_suggests_tags(self) -> None:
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
