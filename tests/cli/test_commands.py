"""The commands that ask once, in memory: the output of each, and its exit codes."""

from __future__ import annotations

import base64
import io
import os
import re
import sys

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
        self.assertEqual(
            self.run_command("members", "-o", "names").lines, ["n1", "n2", "n3", "n10", "web1"]
        )

    def test_a_terminal_gets_a_table_and_a_pipe_the_same_lines_without_a_heading(self) -> None:
        self.patch(os, "environ", {"NO_COLOR": "1"})
        running = self.start("members", out=Terminal())
        self.assertEqual(running.code(0.2), 0)
        self.assertEqual(running.lines[0].split(), ["NAME", "ADDRESS", "STATUS", "TAGS"])
        self.assertEqual(
            {line.index("127.0.0.1") for line in running.lines[1:]},
            {running.lines[0].index("ADDRESS")},
        )
        lines = self.run_command("members").lines
        self.assertEqual([line.split()[0] for line in lines], ["n1", "n2", "n3", "web1"])
        self.assertEqual(lines[3].split(), ["web1", "127.0.0.1:7949", "alive", "role=web,zone=a"])

    def test_json_is_a_list_and_jsonl_an_object_a_line(self) -> None:
        found = self.run_command("members", "-o", "json").json
        self.assertEqual([member["name"] for member in found], ["n1", "n2", "n3", "web1"])
        self.assertEqual(found[3]["tags"], {"role": "web", "zone": "a"})
        self.assertEqual(found[3]["versions"]["protocol"], {"min": 1, "max": 5, "current": 2})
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

    def test_if_nobody_matches_a_line_names_what_exists(self) -> None:
        for words, why in (
            (["role=we"], "role=we (role is: web)"),
            (["rol=web"], "rol=web (no tag 'rol' (did you mean role?))"),
            (["failed"], "failed (status is: alive)"),
            (["web"], "web (names are: n1, n2, n3, web1)"),
        ):
            running = self.start("members", *words)
            self.assertEqual((running.code(0.2), running.output), (0, ""))
            self.assertEqual(running.errors, f"txserf: no member matches {why}\n")

    def test_a_terminal_shows_the_beginning_of_long_tags_so_that_a_row_stays_a_row(self) -> None:
        self.cluster.add("web2", {"role": "web", "text": "ö字" * 50})
        self.advance(3)
        self.patch(os, "environ", {"NO_COLOR": "1"})
        running = self.start("members", out=Terminal())
        self.assertEqual(running.code(0.2), 0)
        self.assertRegex(running.lines[5], r"role=web,text=ö.*\.\.\.$")
        self.assertIn(display_width(running.lines[5]), (79, 80))
        self.assertIn("ö字" * 50, self.run_command("members").output)

    def test_a_pattern_that_is_none_is_2_and_named(self) -> None:
        for word, named in (("(", "'('"), ("role=[", "tag 'role': '['")):
            running = self.start("members", word)
            self.assertEqual(running.code(1), 2)
            self.assertEqual(running.errors.count("\n"), 1)
            self.assertRegex(
                running.errors,
                rf"^txserf: (SELECT: )?{re.escape(named)} is not a regular expression",
            )


class ShowTests(CliCase):
    def test_it_has_everything_about_a_member(self) -> None:
        self.cluster.add("web1", {"role": "web"})
        self.advance(10)
        lines = self.run_command("show", "web1").lines
        self.assertEqual(
            [line.split()[0] for line in lines[:4]], ["name", "address", "status", "round"]
        )
        self.assertRegex(lines[3], r" \d+\.\d{3} ms$")
        self.assertRegex(lines[4], r"^protocol +2 \(from 1 to 5\)$")
        self.assertRegex(lines[6], r"^tag role +web$")
        found = self.run_command("show", "web1", "-o", "json").json
        self.assertEqual((found["name"], found["tags"]), ("web1", {"role": "web"}))
        self.assertGreater(found["seconds"], 0)

    def test_without_a_name_it_is_the_agents_own_node(self) -> None:
        self.assertEqual(self.run_command("show").lines[0].split(), ["name", "n1"])


class ConnectingTests(CliCase):
    def test_an_agent_that_never_answers_is_1_at_the_timeout(self) -> None:
        self.cluster.agents["n1"].pause()
        self.hosts = self.hosts[:1]
        running = self.start("members", "--timeout", "2")
        self.advance(1.9)
        self.assertFalse(running.has_ended)
        self.assertEqual(running.code(0.2), 1)


class EventTests(CliCase):
    def seen(self, *argv: str) -> list[str]:
        """Send an event, and return the lines of a command that follows events."""
        following = self.start("events", "-o", "jsonl", "-n", "1", "--timeout", "5")
        self.advance(0.2)
        self.run_command(*argv)
        self.assertEqual(following.code(1), 0)
        return following.lines

    def test_agents_may_coalesce_it_if_that_is_asked_for(self) -> None:
        for more, shown in (([], "false"), (["--coalesce"], "true")):
            (line,) = self.seen("event", "deploy", "v2", *more)
            self.assertIn('"payload": "v2"', line)
            self.assertIn(f'"coalesce": {shown}', line)

    def test_the_agent_decides_how_large_an_event_can_be(self) -> None:
        running = self.start("event", "deploy", "x" * 2000)
        self.assertEqual(running.code(0.2), 1)
        self.assertIn("exceeds configured limit of 512 bytes", running.errors)

    def test_a_person_who_selects_members_is_told_to_use_a_query(self) -> None:
        self.cluster.add("web1", {"role": "web"})
        self.advance(3)
        running = self.start("event", "deploy", "role=web", out=Terminal())
        self.assertEqual((running.code(0.2), running.output), (2, ""))
        self.assertIn("run 'txserf query deploy role=web'", running.errors)
        self.assertEqual(self.start("event", "deploy", "version=2", out=Terminal()).code(0.2), 0)
        self.assertEqual(
            self.run_command("event", "deploy", "role=web").lines, ["sent the event deploy"]
        )

    def test_it_says_so_in_text_and_in_json(self) -> None:
        self.assertEqual(self.run_command("event", "deploy").lines, ["sent the event deploy"])
        self.assertEqual(
            self.run_command("event", "deploy", "-o", "json").json, {"event": "deploy"}
        )
        self.assertEqual(
            self.run_command("event", "deploy", "-o", "jsonl").lines, ['{"event": "deploy"}']
        )


class NetworkTests(CliCase):
    def test_nearest_asks_for_the_coordinates_of_the_members_that_match(self) -> None:
        self.cluster.add("web1", {"role": "web"})
        self.advance(30)
        asked: list[str] = []
        ask = Serf.coordinate

        def coordinate(serf: Serf, node: str) -> Deferred[Coordinate | None]:
            asked.append(node)
            return ask(serf, node)

        self.patch(Serf, "coordinate", coordinate)
        found = self.run_command("nearest", "role=web", "-n", "1", "-o", "names")
        self.assertEqual(found.lines, ["web1"])
        self.assertEqual(asked, ["n1", "web1"])

    def test_nearest_leaves_out_the_node_from_which_it_measures(self) -> None:
        found = self.run_command("nearest", "--from", "n3", "-o", "json").json
        self.assertEqual({member["name"] for member in found}, {"n1", "n2"})
        self.assertEqual(
            self.run_command("nearest", "--from", "n3", "-n", "1", "-o", "json").json, found[:1]
        )
        self.assertEqual(self.run_command("nearest", "--within", "0", "-o", "names").lines, [])

    def test_rtt_is_between_two_nodes_or_from_the_agents_own(self) -> None:
        given = self.run_command("rtt", "n2", "n1", "-o", "json").json
        self.assertEqual(self.run_command("rtt", "n2", "-o", "json").json, given)
        self.assertEqual((given["node"], given["other"]), ("n2", "n1"))
        shown = f"n2 n1 {given['seconds'] * 1000:.3f} ms"
        self.assertEqual(self.run_command("rtt", "n2", "n1").lines, [shown])


class AgentTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.hosts = self.hosts[:1]

    def test_info_has_the_sections_of_the_agent(self) -> None:
        self.assertEqual(self.run_command("info", "-o", "json").json["agent"]["name"], "n1")
        rows = [line.split() for line in self.run_command("info").lines]
        self.assertIn(["serf", "members", "3"], rows)
        self.assertEqual(
            self.run_command("info", "-o", "table").lines[0].split(), ["SECTION", "NAME", "VALUE"]
        )

    def test_join_tells_how_many_were_joined(self) -> None:
        alone = self.cluster.add("alone", join=False)
        running = self.start("join", alone.bind)
        self.assertEqual((running.code(3), running.lines), (0, ["n1 joined 1 of 1"]))
        self.assertIn("alone", self.run_command("members", "-o", "names").lines)

    def test_leave_makes_the_agent_leave_and_names_its_node(self) -> None:
        running = self.start("leave")
        self.assertEqual((running.code(5), running.lines), (0, ["n1 has left"]))
        self.hosts = self.cluster.endpoints()[1:]
        self.assertEqual(self.run_command("members", "left", "-o", "names").lines, ["n1"])

    def test_what_changes_one_node_is_refused_if_there_are_several_agents(self) -> None:
        self.hosts = self.cluster.endpoints()
        for argv in (["leave"], ["join", "n9"], ["tags", "set", "a=b"], ["tags", "delete", "a"]):
            running = self.start(*argv)
            self.assertEqual(running.code(5), 2)
            self.assertIn("name one agent with --agent", running.errors)
        self.assertEqual(len(self.run_command("members", "alive").lines), 3)

    def test_force_leave_and_prune(self) -> None:
        self.cluster.fail("n2")
        self.cluster.fail("n3")
        self.advance(10)
        self.run_command("force-leave", "n2")
        self.assertEqual(self.run_command("members", "left", "-o", "names").lines, ["n2"])
        running = self.start("force-leave", "n3", "--prune", "-o", "json")
        self.assertEqual((running.code(3), running.json), (0, {"node": "n3", "pruned": True}))
        self.assertNotIn("n3", self.run_command("members", "-o", "names").lines)

    def test_force_leave_refuses_a_name_that_is_unknown_or_alive(self) -> None:
        self.cluster.add("web-1")
        self.advance(3)
        for node, told in (
            ("web1", "there is no member 'web1' (did you mean web-1?)"),
            ("n2", "n2 is alive; add --yes to force it to leave anyway"),
        ):
            running = self.start("force-leave", node)
            self.assertEqual((running.code(0.2), running.errors), (1, f"txserf: {told}\n"))
        self.assertEqual(len(self.run_command("members", "alive").lines), 4)
        self.assertEqual(
            self.run_command("force-leave", "n2", "--yes").lines, ["asked to leave: n2"]
        )


class TagsTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.hosts = self.hosts[:1]

    def test_they_are_set_shown_and_deleted(self) -> None:
        self.assertEqual(self.run_command("tags").lines, ["n1: no tags"])
        self.assertEqual(
            self.run_command("tags", "set", "role=web", "zone=a").lines, ["n1: role=web, zone=a"]
        )
        tags = {"role": "web", "zone": "a"}
        self.assertEqual(self.run_command("tags", "-o", "json").json, {"node": "n1", "tags": tags})
        self.assertEqual(self.run_command("tags", "delete", "role").lines, ["n1: zone=a"])

    def test_what_is_no_tag_is_2(self) -> None:
        for argv in (["set", "role"], ["set", "=x"], ["set"], ["delete"]):
            running = self.start("tags", *argv)
            self.assertEqual(running.code(0.2), 2, argv)
            self.assertEqual(running.errors.count("\n"), 1)


class KeysTests(CliCase):
    first, second = (base64.b64encode(bytes([number] * 32)).decode() for number in (1, 2))

    def setUp(self) -> None:
        super().setUp()
        self.cluster = EmbeddedCluster(self.clock, nodes=2, seed=1, encrypt_key=self.first)
        self.hosts = self.cluster.endpoints()

    def test_they_are_listed_with_the_number_of_nodes(self) -> None:
        self.assertEqual(self.run_command("keys", after=5).lines, [f"{self.first}  2/2"])
        found = self.run_command("keys", "list", "-o", "json", after=5).json
        self.assertEqual(found, {"keys": {self.first: 2}, "nodes": 2})

    def test_one_is_installed_used_and_the_other_removed(self) -> None:
        for action, key in (("install", self.second), ("use", self.second), ("remove", self.first)):
            self.assertEqual(
                self.run_command("keys", action, key, after=5).lines,
                [f"{action}: done on 2 of 2 nodes"],
            )
        self.assertEqual(self.run_command("keys", after=5).lines, [f"{self.second}  2/2"])

    def test_a_failure_is_1_with_the_message_of_all_nodes_once_and_without_the_key(self) -> None:
        running = self.start("keys", "remove", self.first)
        self.assertEqual(running.code(5), 1)
        why = "2/2 nodes reported failure; all 2 nodes: Removing the primary key is not allowed"
        self.assertEqual(running.errors, f"txserf: remove-key: {why}\n")

    def test_a_key_that_is_not_given_is_2(self) -> None:
        self.assertEqual(self.start("keys", "install").code(0.2), 2)
        self.assertEqual(self.start("keys", "list", self.first).code(0.2), 2)


class StandardInputTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.key = base64.b64encode(bytes(32)).decode()

    def given(self, data: bytes) -> None:
        """Let standard input have these bytes."""
        self.patch(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))

    def test_a_dash_takes_the_payload_from_there(self) -> None:
        following = self.start("events", "-o", "jsonl", "-n", "1")
        self.advance(0.3)
        self.given(b"v2\n")
        self.run_command("event", "deploy", "-")
        self.assertEqual(following.code(1), 0)
        self.assertIn('"payload": "v2\\n"', following.output)

    def test_a_dash_takes_the_key_from_there(self) -> None:
        self.cluster = EmbeddedCluster(self.clock, encrypt_key=self.key)
        self.hosts = self.cluster.endpoints()
        self.given(self.key.encode() + b"\n")
        self.assertEqual(
            self.run_command("keys", "install", "-", after=5).lines,
            ["install: done on 1 of 1 nodes"],
        )
