"""In a large cluster, a message names only the first members."""

from __future__ import annotations

from tests.cli.cli_case import CliCase
from tests.fakes import case

NAMES = [f"web-{number}" for number in range(10, 40)]


class LongMessageTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        for name in NAMES:
            self.cluster.add(name, {"role": "web"})
        self.advance(5)

    def fail_all(self) -> None:
        for name in NAMES:
            self.cluster.fail(name)

    def assert_shortened(self, *argv: str) -> None:
        with case(argv):
            command = self.start(*argv)
            command.exit_code(within=15)
            self.assertRegex(command.errors, r"web-19( \(\w+\))?(,| and) 20 more")
            self.assertNotIn("web-20", command.errors)

    def test_silent_members_are_counted_after_the_tenth(self) -> None:
        self.cluster.failure_detection = 1000
        self.fail_all()
        self.assert_shortened("query", "load", "role=web")
        self.assert_shortened("reachability")
        self.assert_shortened("wait", "99", "role=web", "--timeout", "1")

    def test_failed_members_are_counted_after_the_tenth(self) -> None:
        self.fail_all()
        self.advance(15)
        self.assert_shortened("query", "load", "n1", *NAMES)
        self.assert_shortened("wait", "1", "role=web", "--timeout", "1")
        self.assert_shortened("keys", "remove", "a" * 43 + "=")

    def test_json_has_the_names_that_the_summary_of_batches_leaves_out(self) -> None:
        command = self.start("query", "load", "role=web", "--batch", "1", "-o", "json")
        self.assertEqual(command.exit_code(within=15), 3)
        self.assertIn("web-20, 19 more\n", command.errors)
        self.assertEqual(command.json["not_asked"], NAMES[1:])
