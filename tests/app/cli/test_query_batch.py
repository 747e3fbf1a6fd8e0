"""``txserf query --batch``: the order of a rollout, and what stops it."""

from functools import partial

from twisted.internet.defer import CancelledError

from tests.app.cli.cli_case import CliCase, StartedCommand
from tests.helpers.fakes import body_of
from tests.helpers.loop_cases import case
from txserf._app.cli.main import main
from txserf._core.rpc.model import QueryEvent


class BatchTests(CliCase):
    def deploy(self, *words: str, **answers: str | None) -> StartedCommand:
        """Start a deploy on five members, which answer ``ok`` unless *answers* says otherwise."""
        self.asked: list[str] = []

        def answer(name: str, query: QueryEvent) -> str | None:
            self.asked.append(name)
            return answers.get(name, "ok")

        self.cluster.add("n10")
        self.cluster.add("n4")
        for name, agent in self.cluster.agents.items():
            agent.handle_query("deploy", partial(answer, name))
        self.advance(3)
        return self.start("query", "deploy", *words, "--batch=2", "--timeout=20", "-o", "json")

    def assert_stopped_at_n3(self, command: StartedCommand, outcome: str) -> None:
        self.assertCountEqual(self.asked, ["n1", "n2", "n3", "n4"])
        self.assertEqual(command.json["succeeded"], ["n1", "n2", "n4"])
        self.assertEqual(command.json[outcome], ["n3"])
        self.assertEqual(command.json["not_asked"], ["n10"])
        self.assertIn(f"txserf: {outcome}: n3\ntxserf: not asked: n10\n", command.errors)

    def test_every_member_is_asked_once_in_the_order_of_names(self) -> None:
        command = self.deploy()
        self.assertEqual(command.exit_code(within=2), 0)
        self.assertCountEqual(self.asked, self.cluster.agents)
        self.assertEqual(
            command.errors,
            "txserf: batch 1 of 3: n1, n2\n"
            "txserf: batch 2 of 3: n3, n4\n"
            "txserf: batch 3 of 3: n10\n"
            "txserf: succeeded: n1, n2, n3, n4, n10\n",
        )

    def test_a_failure_stops_after_its_batch(self) -> None:
        command = self.deploy(n3="txserf-error: disk full")
        self.assertEqual(command.exit_code(within=2), 3)
        self.assert_stopped_at_n3(command, "failed")
        self.assertEqual(command.json["errors"], {"n3": "disk full"})

    def test_a_missing_answer_stops_after_the_timeout(self) -> None:
        command = self.deploy(n3=None)
        self.assertEqual(command.exit_code(within=22), 3)
        self.assert_stopped_at_n3(command, "unknown")

    def test_ctrl_c_shows_the_outcomes_so_far(self) -> None:
        command = self.deploy(n3=None)
        self.advance(2)
        result = command.cancel()
        self.advance(1)
        self.failureResultOf(result, CancelledError)
        self.assert_stopped_at_n3(command, "unknown")

    def test_a_batch_is_not_repeated_after_a_lost_connection(self) -> None:
        command = self.deploy(n3=None)
        self.advance(2)
        self.cluster.agents["n1"].drop_connections()
        self.assertEqual(command.exit_code(within=2), 1)
        self.assert_stopped_at_n3(command, "unknown")

    def deploy_after_a_leave_and_a_failure(self, *words: str) -> StartedCommand:
        self.cluster.leave("n2")
        self.cluster.fail("n3")
        self.advance(15)
        return self.deploy(*words)

    def test_a_failed_member_gives_exit_code_3_after_the_live_ones_were_served(self) -> None:
        command = self.deploy_after_a_leave_and_a_failure("--yes")
        self.assertEqual(command.exit_code(within=2), 3)
        self.assertEqual(command.json["succeeded"], ["n1", "n4", "n10"])
        self.assertEqual(command.json["skipped"], ["n2", "n3"])
        self.assertIn("skipping n3, which is down", command.errors)
        self.assertIn("txserf: skipped: n2, n3\n", command.errors)
        self.assertRegex(command.errors, "skipped n3, which had failed; .*force-leave.* alive")

    def test_the_selector_alive_leaves_out_a_failed_member_on_purpose(self) -> None:
        command = self.deploy_after_a_leave_and_a_failure("alive")
        self.assertEqual(command.exit_code(within=2), 0)

    def test_a_member_that_has_left_or_is_not_selected_does_not_change_the_exit_code(self) -> None:
        command = self.deploy_after_a_leave_and_a_failure("name!=n3")
        self.assertEqual((command.exit_code(within=2), command.json["skipped"]), (0, ["n2"]))

    def test_a_member_that_dies_in_its_batch_has_failed(self) -> None:
        command = self.deploy(n3=None)
        self.advance(2)
        self.cluster.fail("n3")
        self.assertEqual(command.exit_code(within=22), 3)
        self.assert_stopped_at_n3(command, "failed")
        self.assertIn("no answer from n3 (the member has failed)\n", command.errors)

    def test_the_answers_of_a_batch_are_relayed(self) -> None:
        wiretap = self.tap()
        self.assertEqual(self.deploy().exit_code(within=2), 0)
        queries = [body_of(request) for request in wiretap.requests if request.command == "query"]
        self.assertEqual([query["RelayFactor"] for query in queries], [2, 2, 2])

    def test_the_error_for_too_many_names_suggests_a_smaller_batch(self) -> None:
        for number in range(12):
            self.cluster.add(f"{number}{'x' * 90}")
        self.advance(3)
        command = self.start("query", "deploy", "--batch", "20")
        self.assertEqual(command.exit_code(within=0.5), 1)
        self.assertIn("1024 bytes; use a smaller --batch or --payload\n", command.errors)

    def test_a_batch_with_far_too_many_names_gets_the_same_advice(self) -> None:
        for number in range(200):
            self.cluster.add(f"{number}{'x' * 90}")
        command = self.start("query", "deploy", "--batch", "200")
        self.assertEqual(command.exit_code(within=0.5), 1)
        self.assertIn("; use a smaller --batch", command.errors)

    def test_a_smaller_batch_is_suggested_for_two_members_but_not_for_one(self) -> None:
        for size, is_suggested in (("1", False), ("2", True)):
            with case(size):
                command = self.start("query", "deploy", "--batch", size, "--payload", "x" * 2000)
                self.assertEqual(command.exit_code(within=1), 1)
                self.assertEqual("smaller --batch" in command.errors, is_suggested)

    def test_a_batch_costs_the_same_in_a_large_cluster(self) -> None:
        for number in range(300):
            self.cluster.add(f"web{number}").handle_query("deploy", lambda query: "ok")
        self.advance(3)
        wiretap = self.tap()
        command = self.start("query", "deploy", "web.*", "--batch", "10")
        self.assertEqual(command.exit_code(within=10), 0)
        self.assertLess(wiretap.members_read, 10 * 300)

    def test_a_batch_is_also_checked_between_two_lists_of_a_large_cluster(self) -> None:
        def move_the_next(query: QueryEvent) -> str:
            self.cluster.restart("web\n2", {"role": "db"})
            return "ok"

        for number in range(300):
            self.cluster.add(f"db{number}")
        self.cluster.add("web\n1", {"role": "web"}).handle_query("deploy", move_the_next)
        self.cluster.add("web\n2", {"role": "web"})
        self.advance(3)
        command = self.start("query", "deploy", "role=web", "--batch", "1")
        self.assertEqual(command.exit_code(within=1), 3)
        self.assertIn(r"no longer selected: web\n2", command.errors)

    def test_the_members_of_a_refused_query_were_not_asked(self) -> None:
        command = self.start("query", "deploy", "--batch", "2", "--payload", "x" * 2000)
        self.assertEqual(command.exit_code(within=1), 1)
        self.assertIn("not asked: n1, n2, n3\n", command.errors)

    def test_mistakes_are_usage_errors(self) -> None:
        for size in ("0", "-1", "1.5", "all"):
            with case(size):
                self.assertEqual(main(["query", "deploy", "--batch", size]), 2)
        for option in ("--expect=1", "--timeout=0"):
            with case(option):
                command = self.start("query", "deploy", "--batch", "2", option)
                self.assertEqual(command.exit_code(within=0.2), 2)
