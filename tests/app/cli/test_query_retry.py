"""``txserf query --batch --retry``: a member that gossip has missed is asked again."""

from functools import partial

from tests.app.cli.cli_case import CliCase, StartedCommand
from txserf._core.rpc.model import QueryEvent


class RetryTests(CliCase):
    def deploy_that_misses_n2(self, *options: str, answer: str | None = "ok") -> StartedCommand:
        """Start a deploy in batches of two, which misses n2. Afterward, n2 is still cut off."""
        self.asked: list[str] = []

        def handle(name: str, query: QueryEvent) -> str | None:
            self.asked.append(name)
            return answer

        for name, agent in self.cluster.agents.items():
            agent.handle_query("deploy", partial(handle, name))
        self.cut_off("n2")
        command = self.start("query", "deploy", "--batch=2", "--timeout=20", "-o", "json", *options)
        self.advance(1)
        return command

    def assert_no_retry(self, command: StartedCommand) -> None:
        self.assertEqual(command.exit_code(within=50), 3)
        self.assertEqual(self.asked, ["n1"])
        self.assertNotIn("again", command.errors)

    def test_only_the_missed_member_is_asked_again_before_the_next_batch(self) -> None:
        command = self.deploy_that_misses_n2("--retry")
        self.cluster.heal()
        self.assertEqual(command.exit_code(within=22), 0)
        self.assertEqual(self.asked, ["n1", "n2", "n3"])
        self.assertIn("txserf: batch 1 of 2: asking n2 again\n", command.errors)
        self.assertEqual(command.json["succeeded"], ["n1", "n2", "n3"])

    def test_there_is_one_retry_and_it_gets_the_whole_timeout(self) -> None:
        command = self.deploy_that_misses_n2("--retry")
        self.cluster.agents["n2"].handle_query("deploy", lambda query: None)
        self.cluster.heal()
        self.advance(38)
        self.assertFalse(command.has_ended)
        self.assertEqual(command.exit_code(within=3), 3)
        self.assertEqual(command.json["unknown"], ["n2"])

    def test_there_is_no_retry_without_the_option(self) -> None:
        command = self.deploy_that_misses_n2()
        self.cluster.heal()
        self.assert_no_retry(command)

    def test_there_is_no_retry_after_a_failure_in_the_batch(self) -> None:
        command = self.deploy_that_misses_n2("--retry", answer="txserf-error: disk full")
        self.cluster.heal()
        self.assert_no_retry(command)

    def test_there_is_no_retry_if_any_missing_member_has_acknowledged(self) -> None:
        command = self.deploy_that_misses_n2("--retry", answer=None)
        self.cluster.heal()
        self.assert_no_retry(command)

    def test_there_is_no_retry_if_the_member_also_misses_the_ping(self) -> None:
        self.assert_no_retry(self.deploy_that_misses_n2("--retry"))

    def test_there_is_no_retry_if_the_member_is_leaving(self) -> None:
        command = self.deploy_that_misses_n2("--retry")
        self.cluster.heal()
        self.advance(18.7)
        self.cluster.leave("n2")  # it acknowledges pings for another second
        self.assert_no_retry(command)

    def test_there_is_no_retry_if_the_member_is_no_longer_selected(self) -> None:
        command = self.deploy_that_misses_n2("--retry", "role!=db")
        self.cluster.heal()
        self.cluster.restart("n2", {"role": "db"})
        self.assert_no_retry(command)
        self.assertEqual(command.json["unknown"], ["n2"])

    def test_there_is_no_retry_if_only_some_missing_members_are_still_selected(self) -> None:
        self.cut_off("n2", "n3")
        command = self.start("query", "deploy", "n2", "n3", "role!=db", "--batch=2", "--retry")
        self.advance(1)
        self.cluster.heal()
        self.cluster.restart("n3", {"role": "db"})
        self.assertEqual(command.exit_code(within=50), 3)
        self.assertIn("no answer from n2 and n3 (never acknowledged)", command.errors)
        self.assertNotIn("again", command.errors)

    def test_a_member_that_is_selected_by_its_name_and_role_is_asked_again(self) -> None:
        self.cluster.restart("n2", {"role": "web"})
        self.advance(1)
        command = self.deploy_that_misses_n2("--retry", "n2", "role=web")
        self.cluster.heal()
        self.assertEqual(command.exit_code(within=22), 0)
        self.assertEqual(self.asked, ["n2"])

    def test_a_database_ignores_the_retry_even_if_our_agent_still_lists_a_web_server(self) -> None:
        self.cluster.restart("n2", {"role": "db"})
        self.tap().outdated["n2"] = {"Tags": {"role": "web"}}
        command = self.deploy_that_misses_n2("--retry", "role=web")
        self.cluster.heal()
        self.assertEqual(command.exit_code(within=50), 3)
        self.assertIn("asking n2 again", command.errors)
        self.assertEqual(self.asked, [])

    def test_retry_without_batch_is_a_usage_error(self) -> None:
        command = self.start("query", "deploy", "--retry")
        self.assertEqual(command.exit_code(within=0.2), 2)
        self.assertEqual(command.errors, "txserf: --retry needs --batch\n")
