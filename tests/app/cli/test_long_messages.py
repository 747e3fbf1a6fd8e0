"""In a large cluster, a message names only the first members, unless it is the only record."""

import json

from tests.app.cli.cli_case import CliCase
from tests.helpers.loop_cases import case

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
        self.assert_shortened("query", "load", "--expect", "33")
        self.assert_shortened("wait", "1", "role=web", "--timeout", "1")
        self.assert_shortened("keys", "remove", "a" * 43 + "=")

    def test_the_summary_of_batches_has_all_names(self) -> None:
        command = self.start("query", "load", "role=web", "--batch", "1")
        self.assertEqual(command.exit_code(within=15), 3)
        self.assertIn(f"not asked: {', '.join(NAMES[1:])}\n", command.errors)

    def test_a_query_reports_all_names_that_its_other_selectors_exclude(self) -> None:
        command = self.start("query", "load", "n1", *NAMES, "role!=web")
        self.assertEqual(command.exit_code(within=15), 3)  # n1 has no handler
        self.assertIn(f"skipping {', '.join(NAMES)}, which", command.errors)

    def test_jsonl_has_all_missing_names(self) -> None:
        command = self.start("query", "load", "role=web", "-o", "jsonl")
        self.assertEqual(command.exit_code(within=15), 3)
        self.assertEqual(json.loads(command.lines[-1])["missing"], NAMES)

    def test_all_members_that_are_left_out_are_named(self) -> None:
        for name in NAMES:
            self.cluster.add(f"{name};")
        self.advance(5)
        command = self.start("members", "-o", "names")
        command.exit_code(within=1)
        self.assertEqual(command.errors.count("not a single word"), len(NAMES))
