"""``txserf members --watch``, in a pipe and on a terminal."""

import io
import json
import os

from twisted.internet.defer import CancelledError
from twisted.logger import Logger

from tests.app.cli.cli_case import CliCase, Terminal
from tests.helpers.loop_cases import case
from txserf._app.cli.output import StderrLog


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

    def test_a_tag_that_does_not_fit_ends_with_a_mark(self) -> None:
        self.patch(os, "environ", {"TERM": "xterm", "NO_COLOR": "1"})
        self.cluster.add("web1", {"version": "1234567890" * 10})
        command = self.start("members", "--watch", "web1", out=Terminal())
        self.advance(0.5)
        self.assertRegex(command.output, r"\nweb1 .* version=\d+\.\.\.\x1b\[K")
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

    def test_a_later_refusal_of_the_rpc_key_ends_the_lines_and_the_table(self) -> None:
        self.patch(os, "environ", {"TERM": "xterm", "NO_COLOR": "1"})
        in_pipe = self.start("members", "--watch")
        on_terminal = self.start("members", "--watch", out=Terminal())
        self.advance(2)
        for agent in self.cluster.agents.values():
            agent._config.auth_key = "other"
            agent.drop_connections()

        for name, command in {"pipe": in_pipe, "terminal": on_terminal}.items():
            with case(name):
                self.assertEqual(command.exit_code(within=2), 1)
                self.assertIn("RPC key", command.errors)

    def test_warnings_do_not_disturb_the_table(self) -> None:
        self.patch(os, "environ", {"TERM": "xterm", "NO_COLOR": "1"})
        for argv, message in ((["-o", "text"], "txserf: lost n1\n"), ([], "")):
            with case(argv):
                stream = io.StringIO()
                log = StderrLog(self.clock, stream.write)
                command = self.start("members", "--watch", *argv, out=Terminal(), log=log)
                self.advance(0.5)
                Logger(namespace="txserf.test", observer=log).warn("lost n1")
                self.advance(0.5)
                self.assertEqual(stream.getvalue(), message)
                self.failureResultOf(command.cancel(), CancelledError)

    def test_a_dumb_terminal_gets_lines(self) -> None:
        self.patch(os, "environ", {"TERM": "dumb"})
        command = self.start("members", "--watch", "--timeout", "1", out=Terminal())
        self.assertEqual(command.exit_code(within=1.2), 0)
        self.assertNotIn("\x1b", command.output)
        self.assertEqual(len(command.lines), 3)
