"""The commands that ask once, in memory: the output of each, and its exit codes."""

from __future__ import annotations

import base64
import os
import re

from twisted.internet.defer import Deferred

from tests.cli.cli_case import CliCase, Terminal
from txserf.embedded import EmbeddedCluster
from txserf.formatting.console import display_width
from txserf.rpc.model import Coordinate
from txserf.serf.serf import Serf


class MembersTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.cluster.add("web1", {"role": "web", "zone": "a"})
        self.advance(3)

    def test_n2_comes_before_n10(self) -> None:
        self.cluster.add("n10")
        self.advance(3)
        command = self.run_command("members", "-o", "names")
        self.assertEqual(command.lines, ["n1", "n2", "n3", "n10", "web1"])

    def test_only_a_terminal_gets_a_header(self) -> None:
        self.patch(os, "environ", {"NO_COLOR": "1"})
        command = self.start("members", out=Terminal())
        self.assertEqual(command.exit_code(0.2), 0)
        self.assertEqual(command.lines[0].split(), ["NAME", "ADDRESS", "STATUS", "TAGS"])
        header, *rows = command.lines
        self.assertEqual({row.index("127.0.0.1") for row in rows}, {header.index("ADDRESS")})

        lines = self.run_command("members").lines
        self.assertEqual([line.split()[0] for line in lines], ["n1", "n2", "n3", "web1"])
        self.assertEqual(lines[3].split(), ["web1", "127.0.0.1:7949", "alive", "role=web,zone=a"])

    def test_json_is_a_list_and_jsonl_has_one_object_per_line(self) -> None:
        result = self.run_command("members", "-o", "json").json
        self.assertEqual([member["name"] for member in result], ["n1", "n2", "n3", "web1"])
        self.assertEqual(result[3]["tags"], {"role": "web", "zone": "a"})
        self.assertEqual(result[3]["versions"]["protocol"], {"min": 1, "max": 5, "current": 2})
        self.assertEqual(len(self.run_command("members", "-o", "jsonl").lines), 4)

    def test_words_select_by_name_status_and_tag(self) -> None:
        self.cluster.fail("n3")
        self.advance(10)
        for words, expected in (
            (["n2"], ["n2"]),
            (["n2", "web1"], ["n2", "web1"]),
            (["n[12]"], ["n1", "n2"]),
            (["role=web", "zone=a"], ["web1"]),
            (["role=web", "role=db"], ["web1"]),
            (["failed"], ["n3"]),
            (["failed", "alive", "n."], ["n1", "n2", "n3"]),
        ):
            self.assertEqual(self.run_command("members", "-o", "names", *words).lines, expected)

    def test_an_empty_selection_lists_the_existing_values(self) -> None:
        for words, reason in (
            (["role=we"], "role=we (role is: web)"),
            (["rol=web"], "rol=web (no tag 'rol' (did you mean role?))"),
            (["failed"], "failed (status is: alive)"),
            (["web"], "web (names are: n1, n2, n3, web1)"),
        ):
            command = self.start("members", *words)
            self.assertEqual(command.exit_code(0.2), 0)
            self.assertEqual(command.output, "")
            self.assertEqual(command.errors, f"txserf: no member matches {reason}\n")

    def test_long_tags_are_truncated_on_a_terminal(self) -> None:
        self.cluster.add("web2", {"role": "web", "text": "ö字" * 50})
        self.advance(3)
        self.patch(os, "environ", {"NO_COLOR": "1"})
        command = self.start("members", out=Terminal())
        self.assertEqual(command.exit_code(0.2), 0)
        self.assertRegex(command.lines[5], r"role=web,text=ö.*\.\.\.$")
        self.assertIn(display_width(command.lines[5]), (79, 80))
        self.assertIn("ö字" * 50, self.run_command("members").output)

    def test_an_invalid_pattern_is_a_usage_error(self) -> None:
        for word, expected in (("(", "'('"), ("role=[", "tag 'role': '['")):
            command = self.start("members", word)
            self.assertEqual(command.exit_code(1), 2)
            self.assertEqual(command.errors.count("\n"), 1)
            self.assertRegex(
                command.errors,
                rf"^txserf: (SELECT: )?{re.escape(expected)} is not a regular expression",
            )


class ShowTests(CliCase):
    def test_all_details_of_a_member_are_shown(self) -> None:
        self.cluster.add("web1", {"role": "web"})
        self.advance(10)
        lines = self.run_command("show", "web1").lines
        labels = [line.split()[0] for line in lines[:4]]
        self.assertEqual(labels, ["name", "address", "status", "round"])
        self.assertRegex(lines[3], r" \d+\.\d{3} ms$")
        self.assertRegex(lines[4], r"^protocol +2 \(from 1 to 5\)$")
        self.assertRegex(lines[6], r"^tag role +web$")

        result = self.run_command("show", "web1", "-o", "json").json
        self.assertEqual(result["name"], "web1")
        self.assertEqual(result["tags"], {"role": "web"})
        self.assertGreater(result["seconds"], 0)

    def test_the_default_is_the_local_node(self) -> None:
        self.assertEqual(self.run_command("show").lines[0].split(), ["name", "n1"])


class TimeoutTests(CliCase):
    def test_a_silent_agent_fails_the_command_at_its_timeout(self) -> None:
        self.cluster.agents["n1"].pause()
        self.hosts = self.hosts[:1]
        command = self.start("members", "--timeout", "2")
        self.advance(1.9)
        self.assertFalse(command.has_ended)
        self.assertEqual(command.exit_code(0.2), 1)


class SendEventTests(CliCase):
    def send_and_receive(self, *argv: str) -> list[str]:
        """Send an event, and return the lines of a command that follows events."""
        events = self.start("events", "-o", "jsonl", "-n", "1", "--timeout", "5")
        self.advance(0.2)
        self.run_command(*argv)
        self.assertEqual(events.exit_code(1), 0)
        return events.lines

    def test_coalescing_is_optional(self) -> None:
        for options, expected in (([], "false"), (["--coalesce"], "true")):
            (line,) = self.send_and_receive("event", "deploy", "v2", *options)
            self.assertIn('"payload": "v2"', line)
            self.assertIn(f'"coalesce": {expected}', line)

    def test_the_agent_decides_how_large_an_event_can_be(self) -> None:
        command = self.start("event", "deploy", "x" * 2000)
        self.assertEqual(command.exit_code(0.2), 1)
        self.assertIn("exceeds configured limit of 512 bytes", command.errors)

    def test_a_tag_as_payload_is_refused_on_a_terminal(self) -> None:
        self.cluster.add("web1", {"role": "web"})
        self.advance(3)
        command = self.start("event", "deploy", "role=web", out=Terminal())
        self.assertEqual(command.exit_code(0.2), 2)
        self.assertEqual(command.output, "")
        self.assertIn("run 'txserf query deploy role=web'", command.errors)

        self.assertEqual(
            self.start("event", "deploy", "version=2", out=Terminal()).exit_code(0.2), 0
        )
        command = self.run_command("event", "deploy", "role=web")
        self.assertEqual(command.lines, ["sent the event deploy"])

    def test_a_sent_event_is_confirmed_in_every_format(self) -> None:
        self.assertEqual(self.run_command("event", "deploy").lines, ["sent the event deploy"])
        command = self.run_command("event", "deploy", "-o", "json")
        self.assertEqual(command.json, {"event": "deploy"})
        command = self.run_command("event", "deploy", "-o", "jsonl")
        self.assertEqual(command.lines, ['{"event": "deploy"}'])

    def test_a_dash_reads_the_payload_from_stdin(self) -> None:
        events = self.start("events", "-o", "jsonl", "-n", "1")
        self.advance(0.3)
        self.set_stdin(b"v2\n")
        self.run_command("event", "deploy", "-")
        self.assertEqual(events.exit_code(1), 0)
        self.assertIn('"payload": "v2\\n"', events.output)


class RoundTripTests(CliCase):
    def test_nearest_fetches_only_the_coordinates_that_it_needs(self) -> None:
        self.cluster.add("web1", {"role": "web"})
        self.advance(30)
        asked: list[str] = []
        original = Serf.coordinate

        def coordinate(serf: Serf, node: str) -> Deferred[Coordinate | None]:
            asked.append(node)
            return original(serf, node)

        self.patch(Serf, "coordinate", coordinate)
        result = self.run_command("nearest", "role=web", "-n", "1", "-o", "names")
        self.assertEqual(result.lines, ["web1"])
        self.assertEqual(asked, ["n1", "web1"])

    def test_nearest_leaves_out_the_origin(self) -> None:
        result = self.run_command("nearest", "--from", "n3", "-o", "json").json
        self.assertEqual({member["name"] for member in result}, {"n1", "n2"})
        command = self.run_command("nearest", "--from", "n3", "-n", "1", "-o", "json")
        self.assertEqual(command.json, result[:1])
        self.assertEqual(self.run_command("nearest", "--within", "0", "-o", "names").lines, [])

    def test_rtt_defaults_to_the_local_node(self) -> None:
        explicit = self.run_command("rtt", "n2", "n1", "-o", "json").json
        self.assertEqual(self.run_command("rtt", "n2", "-o", "json").json, explicit)
        self.assertEqual(explicit["node"], "n2")
        self.assertEqual(explicit["other"], "n1")
        expected = f"n2 n1 {explicit['seconds'] * 1000:.3f} ms"
        self.assertEqual(self.run_command("rtt", "n2", "n1").lines, [expected])


class AgentTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.hosts = self.hosts[:1]

    def test_info_has_the_sections_of_the_agent(self) -> None:
        self.assertEqual(self.run_command("info", "-o", "json").json["agent"]["name"], "n1")
        rows = [line.split() for line in self.run_command("info").lines]
        self.assertIn(["serf", "members", "3"], rows)
        command = self.run_command("info", "-o", "table")
        self.assertEqual(command.lines[0].split(), ["SECTION", "NAME", "VALUE"])

    def test_join_reports_how_many_nodes_it_reached(self) -> None:
        outsider = self.cluster.add("outsider", join=False)
        command = self.start("join", outsider.bind)
        self.assertEqual(command.exit_code(3), 0)
        self.assertEqual(command.lines, ["n1 joined 1 of 1"])
        self.assertIn("outsider", self.run_command("members", "-o", "names").lines)

    def test_leave_makes_the_agent_leave_and_names_its_node(self) -> None:
        command = self.start("leave")
        self.assertEqual(command.exit_code(5), 0)
        self.assertEqual(command.lines, ["n1 has left"])
        self.hosts = self.cluster.endpoints()[1:]
        self.assertEqual(self.run_command("members", "left", "-o", "names").lines, ["n1"])

    def test_changing_a_node_needs_a_single_agent(self) -> None:
        self.hosts = self.cluster.endpoints()
        for argv in (["leave"], ["join", "n9"], ["tags", "set", "a=b"], ["tags", "delete", "a"]):
            command = self.start(*argv)
            self.assertEqual(command.exit_code(5), 2)
            self.assertIn("name one agent with --agent", command.errors)
        self.assertEqual(len(self.run_command("members", "alive").lines), 3)

    def test_force_leave_marks_or_prunes_a_failed_member(self) -> None:
        self.cluster.fail("n2")
        self.cluster.fail("n3")
        self.advance(10)

        self.run_command("force-leave", "n2")
        self.assertEqual(self.run_command("members", "left", "-o", "names").lines, ["n2"])

        command = self.start("force-leave", "n3", "--prune", "-o", "json")
        self.assertEqual(command.exit_code(3), 0)
        self.assertEqual(command.json, {"node": "n3", "pruned": True})
        self.assertNotIn("n3", self.run_command("members", "-o", "names").lines)

    def test_force_leave_refuses_a_name_that_is_unknown_or_alive(self) -> None:
        self.cluster.add("web-1")
        self.advance(3)
        for node, message in (
            ("web1", "there is no member 'web1' (did you mean web-1?)"),
            ("n2", "n2 is alive; add --yes to force it to leave anyway"),
        ):
            command = self.start("force-leave", node)
            self.assertEqual(command.exit_code(0.2), 1)
            self.assertEqual(command.errors, f"txserf: {message}\n")
        self.assertEqual(len(self.run_command("members", "alive").lines), 4)
        command = self.run_command("force-leave", "n2", "--yes")
        self.assertEqual(command.lines, ["asked to leave: n2"])


class TagsTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.hosts = self.hosts[:1]

    def test_tags_can_be_set_shown_and_deleted(self) -> None:
        self.assertEqual(self.run_command("tags").lines, ["n1: no tags"])
        command = self.run_command("tags", "set", "role=web", "zone=a")
        self.assertEqual(command.lines, ["n1: role=web, zone=a"])
        tags = {"role": "web", "zone": "a"}
        self.assertEqual(self.run_command("tags", "-o", "json").json, {"node": "n1", "tags": tags})
        self.assertEqual(self.run_command("tags", "delete", "role").lines, ["n1: zone=a"])

    def test_a_missing_or_malformed_tag_is_a_usage_error(self) -> None:
        for argv in (["set", "role"], ["set", "=x"], ["set"], ["delete"]):
            command = self.start("tags", *argv)
            self.assertEqual(command.exit_code(0.2), 2, argv)
            self.assertEqual(command.errors.count("\n"), 1)


class KeysTests(CliCase):
    old_key = base64.b64encode(b"\x01" * 32).decode()
    new_key = base64.b64encode(b"\x02" * 32).decode()

    def setUp(self) -> None:
        super().setUp()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, seed=1, encrypt_key=self.old_key)
        self.hosts = self.cluster.endpoints()

    def test_keys_are_listed_with_their_number_of_nodes(self) -> None:
        self.assertEqual(self.run_command("keys", after=5).lines, [f"{self.old_key}  2/2"])
        result = self.run_command("keys", "list", "-o", "json", after=5).json
        self.assertEqual(result, {"keys": {self.old_key: 2}, "nodes": 2})

    def test_a_key_can_be_rotated(self) -> None:
        for action, key in (
            ("install", self.new_key),
            ("use", self.new_key),
            ("remove", self.old_key),
        ):
            command = self.run_command("keys", action, key, after=5)
            self.assertEqual(command.lines, [f"{action}: done on 2 of 2 nodes"])
        self.assertEqual(self.run_command("keys", after=5).lines, [f"{self.new_key}  2/2"])

    def test_a_failure_on_all_nodes_is_reported_once_without_the_key(self) -> None:
        command = self.start("keys", "remove", self.old_key)
        self.assertEqual(command.exit_code(5), 1)
        reason = "2/2 nodes reported failure; all 2 nodes: Removing the primary key is not allowed"
        self.assertEqual(command.errors, f"txserf: remove-key: {reason}\n")

    def test_a_missing_or_unexpected_key_is_a_usage_error(self) -> None:
        self.assertEqual(self.start("keys", "install").exit_code(0.2), 2)
        self.assertEqual(self.start("keys", "list", self.old_key).exit_code(0.2), 2)

    def test_a_dash_reads_the_key_from_stdin(self) -> None:
        self.cluster = EmbeddedCluster(self.clock, encrypt_key=self.old_key)
        self.hosts = self.cluster.endpoints()
        self.set_stdin(self.old_key.encode() + b"\n")
        command = self.run_command("keys", "install", "-", after=5)
        self.assertEqual(command.lines, ["install: done on 1 of 1 nodes"])
