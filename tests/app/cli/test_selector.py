"""A selection on the command line never grows by accident."""

from __future__ import annotations

from tests.app.cli.cli_case import CliCase
from tests.helpers.loop_cases import case


class SelectorTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.restarted: list[str] = []
        self.add_member("db", role="db")
        self.add_member("plain", role="web")
        self.add_member("drained", role="web", drain="yes")
        self.add_member("serving", role="web", drain="y.s")
        self.add_member("blank", role="web", drain="")

    def add_member(self, name: str, **tags: str) -> None:
        def restart(query: object) -> str:
            self.restarted.append(name)
            return "done"

        self.cluster.add(name, tags).handle_query("restart", restart)
        self.advance(3)

    def restart(self, *words: str) -> list[str]:
        self.restarted.clear()
        self.run_command("query", "restart", *words, within=2)
        return sorted(self.restarted)

    def assert_refused(self, *words: str) -> None:
        for word in words:
            self.assertEqual(self.start("query", "restart", word).exit_code(within=0.5), 2, word)

    def test_an_empty_name_tag_or_pattern_is_a_usage_error(self) -> None:
        for command in (["query", "restart"], ["members"], ["wait", "1"], ["nearest"]):
            for words in ([""], ["role=web", ""], ["role="], ["drain!="], ["=web"], ["!=yes"]):
                self.assertEqual(
                    self.start(*command, *words).exit_code(within=0.5), 2, (command, words)
                )
        self.assertEqual(self.restarted, [])

    def test_two_conditions_in_one_word_do_not_select_everybody(self) -> None:
        self.assert_refused("drain!=yes,role=web", "drain!=yes role!=db", "drain!==yes")
        self.assert_refused("alive,drain!=yes", "d.* drain!=yes")

    def test_spaces_as_for_kubectl_do_not_select_everybody(self) -> None:
        self.assert_refused("drain != yes", "drain !=yes", "drain!= yes", "drain!=yes ")

    def test_a_list_does_not_select_everybody(self) -> None:
        self.assert_refused("drain!=yes,true", "drain!=(yes, true)", "drain!={yes,true}")
        self.assert_refused(r"ver!=1\.2,1\.3", "name!=web-[12],db", "name!=web-{1,2}", "name!=db,")
        self.assert_refused("name!=db plain", "role!=db\nweb")

    def test_a_shell_wildcard_does_not_select_everybody(self) -> None:
        self.assert_refused("drain!=y*", "name!=web-*", "name!=*-1", "name!=web-?", "name!=web-0*")

    def test_a_regular_expression_is_not_mistaken_for_a_list_or_a_wildcard(self) -> None:
        self.add_member("web-007", role="cache", roles="web,db,mail", scheme="http")
        self.add_member("other", role="cache", roles="web,dbx")
        for word in (
            "roles!=(.*,)?db(,.*)?",
            "roles!=.*,db,.*",
            "roles!=web,db,mail|mail,db,web",
            r"roles!=\w+,\w+,\w+",
            "name!=web-0*7",
            "name!=web-[0-9]*",
            r"name!=web-\d{2,3}",
            "scheme!=https?",
        ):
            self.assertEqual(self.restart("role=cache", word), ["other"], word)

    def test_the_negations_of_other_tools_are_refused(self) -> None:
        for words in ([".*", "!db"], ["not", "db"], ["!", "db"], ["notin", "db"], ["except", "db"]):
            self.assertEqual(self.start("query", "restart", *words).exit_code(within=0.5), 2, words)

    def test_not_equal_also_excludes_the_exact_text(self) -> None:
        self.add_member("old", role="cache", version="1.2+b3", zones="a,b")
        self.add_member("new", role="cache", version="1.3")
        for word in ("version!=1.2+b3", "zones!=a[,]b", r"zones!=\w{1,2}\,\w*"):
            self.assertEqual(self.restart("role=cache", word), ["new"], word)

    def test_a_dot_in_a_member_name_is_literal_in_a_query(self) -> None:
        for name in ("web.1", "web-1", "web.*"):
            self.add_member(name)
        self.assertEqual(self.restart("web.1"), ["web.1"])
        self.assertEqual(self.restart("web.*"), ["web-1", "web.*", "web.1"])
        self.cluster.fail("web.1")
        self.advance(10)
        self.assertEqual(self.start("query", "restart", "web.1").exit_code(within=2), 3)

    def test_not_equal_selects_other_values_and_members_without_the_tag(self) -> None:
        for words, expected in (
            (["role=web", "drain!=yes"], ["blank", "plain", "serving"]),
            (["role=web", "drain!=yes", "drain!=y[.]s"], ["blank", "plain"]),
            (["role=web", "drain!=.*"], ["plain"]),
            (["drain=y.*", "drain!=yes"], ["serving"]),
            (["d.*", "drain!=yes"], ["db"]),
            (["role=web", "name!=plain", "name!=.*ed"], ["blank", "serving"]),
            (["role=db", "status!=failed"], ["db"]),
        ):
            with case(words):
                self.assertEqual(self.run_command("members", "-o", "names", *words).lines, expected)
                self.assertEqual(self.restart(*words), expected)

    def test_not_equal_reaches_more_members_than_a_query_can_name(self) -> None:
        for number in range(12):
            self.add_member(f"{number:0100}", role="web")
        self.assertEqual(len(self.restart("role=web", "drain!=yes")), 15)

        self.add_member("busy", role="web", status="draining")  # an ordinary tag
        self.assertEqual(len(self.restart("role=web", "status!=draining")), 16)

    def test_a_tag_cannot_be_set_to_two_values(self) -> None:
        self.hosts = self.hosts[:1]
        command = self.start("tags", "set", "a=1", "a=2")
        self.assertEqual(command.exit_code(within=0.5), 2)
        self.assertIn("'a' is given twice", command.errors)
