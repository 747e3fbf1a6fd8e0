"""The commands that show or change the agent and its node."""

from twisted.internet.defer import succeed

from tests.app.cli.cli_case import CliCase
from tests.helpers.loop_cases import case
from txserf import Serf

N2_IS_ALIVE = "n2 is alive, and gets events until you run 'txserf leave' on its machine"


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

    def test_join_reports_how_many_addresses_answered(self) -> None:
        outsider = self.cluster.add("outsider", join=False)
        command = self.start("join", outsider.bind)
        self.assertEqual(command.exit_code(within=3), 0)
        self.assertEqual(command.lines, ["n1 has joined; 1 address answered"])
        self.assertIn("outsider", self.run_command("members", "-o", "names").lines)

    def test_join_counts_every_address_of_a_host_name(self) -> None:
        self.patch(Serf, "join", lambda *_, **__: succeed(3))  # embedded agents have no DNS
        command = self.run_command("join", "serf.example.org")
        self.assertEqual(command.lines, ["n1 has joined; 3 addresses answered"])

        command = self.run_command("join", "serf.example.org", "-o", "json")
        self.assertEqual(
            command.json, {"node": "n1", "joined": 3, "addresses": ["serf.example.org"]}
        )

    def test_join_fails_only_if_no_address_answers(self) -> None:
        outsider = self.cluster.add("outsider", join=False)
        command = self.start("join", "127.0.0.1:1", outsider.bind)
        self.assertEqual(command.exit_code(within=3), 0)
        self.assertEqual(command.lines, ["n1 has joined; 1 address answered"])
        self.assertEqual(command.errors, "txserf: only 1 of 2 addresses were joined\n")

        self.assertEqual(self.start("join", "127.0.0.1:1", "127.0.0.1:2").exit_code(within=3), 1)

    def test_leave_makes_the_agent_leave_and_names_its_node(self) -> None:
        command = self.start("leave")
        self.assertEqual(command.exit_code(within=5), 0)
        self.assertEqual(command.lines, ["n1 has left"])
        self.hosts = self.cluster.endpoints()[1:]
        self.assertEqual(self.run_command("members", "left", "-o", "names").lines, ["n1"])

    def test_changing_a_node_needs_a_single_agent(self) -> None:
        self.hosts = self.cluster.endpoints()
        for argv in (["leave"], ["join", "n9"], ["tags", "set", "a=b"], ["tags", "delete", "a"]):
            with case(argv):
                command = self.start(*argv)
                self.assertEqual(command.exit_code(within=5), 2)
                self.assertIn("name one agent with --agent", command.errors)
        self.assertEqual(len(self.run_command("members", "alive").lines), 3)

    def test_force_leave_marks_or_prunes_a_failed_member(self) -> None:
        self.cluster.fail("n2")
        self.cluster.fail("n3")
        self.advance(10)

        self.run_command("force-leave", "n2")
        self.assertEqual(self.run_command("members", "left", "-o", "names").lines, ["n2"])

        command = self.start("force-leave", "n3", "--prune", "-o", "json")
        self.assertEqual(command.exit_code(within=3), 0)
        self.assertEqual(command.json, {"node": "n3", "pruned": True})
        self.assertNotIn("n3", self.run_command("members", "-o", "names").lines)

    def test_force_leave_refuses_a_name_that_is_unknown_or_alive(self) -> None:
        self.cluster.add("web-1")
        self.advance(3)
        for node, message in (
            ("web1", "there is no member 'web1' (did you mean web-1?)"),
            ("n2", f"{N2_IS_ALIVE}; add --yes to run force-leave anyway"),
        ):
            with case(node):
                command = self.start("force-leave", node)
                self.assertEqual(command.exit_code(within=0.2), 1)
                self.assertEqual(command.errors, f"txserf: {message}\n")
        self.assertEqual(len(self.run_command("members", "alive").lines), 4)

    def test_force_leave_says_how_to_remove_a_live_member(self) -> None:
        for options, result in (([], "asked to leave: n2"), (["--prune"], "removed: n2")):
            with case(options):
                command = self.start("force-leave", "n2", "--yes", *options)
                self.assertEqual((command.exit_code(within=3), command.lines), (0, [result]))
                self.assertEqual(command.errors, f"txserf: {N2_IS_ALIVE}\n")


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

    def test_commas_between_tags_are_stored_with_a_warning(self) -> None:
        for words, advice in (
            (["role=web,zone=a"], "role=web zone=a"),
            (["role=web,", "zone=a"], "role=web zone=a"),
            (["role=web, zone=a"], "role=web zone=a"),
            (["role=web,db,my.note=a b"], "role=web,db 'my.note=a b'"),
        ):
            with case(words):
                command = self.start("tags", "set", *words, "-o", "json")
                self.assertEqual(command.exit_code(within=1), 0)
                self.assertEqual(command.json["tags"]["role"], words[0].removeprefix("role="))
                self.assertIn(f"with spaces: {advice}\n", command.errors)

    def test_a_list_in_a_value_gives_no_warning(self) -> None:
        command = self.run_command("tags", "set", "ports=80,443", "url=/?x=1,2&y=3", "sum=YQ==")
        self.assertEqual(command.errors, "")

    def test_a_selector_does_not_delete_the_tag_of_the_own_node(self) -> None:
        self.run_command("tags", "set", "drain=yes")
        for word in ("n2", "role=web", "n.*", "n2,n3", "10.0.0.12:7373"):
            self.assertEqual(self.start("tags", "delete", word, "drain").exit_code(within=2), 2)
        self.assertEqual(self.run_command("tags").lines, ["n1: drain=yes"])

    def test_deleting_a_tag_by_anything_but_its_name_is_a_usage_error(self) -> None:
        self.run_command("tags", "set", "drain=yes")
        for word in ("drain=yes", "drain:yes", "x,drain", "drain x", "drain|x", "dr*", "drain.*"):
            with case(word):
                self.assertEqual(self.start("tags", "delete", word).exit_code(within=2), 2)

    def test_an_absent_tag_with_a_similar_name_can_be_deleted(self) -> None:
        self.run_command("tags", "set", "drain=yes")
        command = self.run_command("tags", "delete", "drain-at", "drain.at", "drain:at", "a,b")
        self.assertEqual(command.lines, ["n1: drain=yes"])

    def test_a_tag_with_the_name_of_a_member_can_be_deleted_twice(self) -> None:
        for names in (["n2"], ["n2", "drain"]):
            self.run_command("tags", "set", *(f"{name}=yes" for name in names))
            for _ in range(2):
                self.assertEqual(self.run_command("tags", "delete", *names).lines, ["n1: no tags"])

    def test_a_missing_or_malformed_tag_is_a_usage_error(self) -> None:
        for argv in (["set", "role"], ["set", "=x"], ["set"], ["delete"]):
            with case(argv):
                command = self.start("tags", *argv)
                self.assertEqual(command.exit_code(within=0.2), 2)
                self.assertEqual(command.errors.count("\n"), 1)


class MonitorTests(CliCase):
    def test_text_is_the_agents_own_line(self) -> None:
        command = self.start("monitor", "--timeout", "1")
        self.assertEqual(command.exit_code(within=1.2), 0)
        self.assertRegex(
            command.lines[0], r"^\d{4}/\d\d/\d\d .* \[INFO\] agent: Serf agent starting$"
        )
