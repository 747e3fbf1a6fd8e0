"""``txserf advertise``: when the tags are set and withdrawn."""

import json

from twisted.internet.defer import CancelledError, Deferred

from tests.app.cli.cli_case import CliCase, StartedCommand
from tests.helpers.loop_cases import case
from tests.helpers.shells import needs_dash
from txserf._app.cli.main import main
from txserf._support import processes


class AdvertiseTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.hosts = self.hosts[:1]
        self.agent = self.cluster.agents["n1"]
        self.patch(processes, "run_shell", self.run_shell)

    def run_shell(
        self, _: object, command: str, *rest: object, **options: object
    ) -> Deferred[bytes]:
        self.check_command = command
        self.check: Deferred[bytes] = Deferred()
        return self.check

    def advertise(self, *options: str, check: str = "x") -> StartedCommand:
        command = self.start("advertise", "http=80", "--check", check, "--interval", "2", *options)
        self.addCleanup(lambda: command.cancel().addErrback(lambda f: f.trap(CancelledError)))
        self.advance(0.5)
        return command

    def has_tag_after(self, *results: bool) -> list[bool]:
        """End one check with each result, and return whether the tag was set after it."""
        seen = []
        for passes in results:
            if self.check.called:  # the steps of the clock delay every check a little
                self.advance(0.5)
            if passes:
                self.check.callback(b"")
            else:
                self.check.errback(processes.ScriptFailed("exit code 1", output=b"\x1b[2Jno\n"))
            self.advance(2)
            seen.append("http" in self.agent.tags)
        return seen

    def test_a_comma_between_tags_gives_a_warning(self) -> None:
        command = self.advertise("role=web,zone=a")
        self.assertIn("with spaces: http=80 role=web zone=a\n", command.errors)

    def test_one_success_sets_the_tags_and_two_failures_in_a_row_withdraw_them(self) -> None:
        self.advertise()
        self.assertEqual(self.has_tag_after(False, True, False, True), [False, True, True, True])
        self.assertEqual(self.has_tag_after(False, False, True), [True, False, True])

    @needs_dash
    def test_a_check_with_a_redirection_of_bash_runs_in_bash(self) -> None:
        command = self.advertise(check="x &>/dev/null || exit 1")
        self.assertRegex(self.check_command, r"bash --posix .*'x &>/dev/null \|\| exit 1'")
        self.assertEqual(command.errors, "")

    def test_a_single_failure_is_reported_at_most_once_a_minute(self) -> None:
        command = self.advertise()
        report = (
            "txserf: the check failed once, so the tags stay for now: exit code 1: \\x1b[2Jno\n"
        )
        self.has_tag_after(*[True, False] * 15)
        self.assertEqual(command.errors, report)
        self.has_tag_after(*[True, False] * 2)
        self.assertEqual(command.errors, report * 2)

    def test_a_single_failure_is_not_reported_before_the_tags_are_set(self) -> None:
        command = self.advertise()
        self.has_tag_after(False, True)
        self.assertEqual(command.errors, "")

    def test_only_changes_are_printed(self) -> None:
        command = self.advertise()
        self.has_tag_after(True, True, False, False, False)
        self.assertEqual(
            [line.split(" ", 1)[1] for line in command.lines],
            ["advertised http=80", r"withdrawn http=80: the check failed: exit code 1: \x1b[2Jno"],
        )

    def test_a_check_that_outlasts_the_interval_has_failed(self) -> None:
        command = self.advertise("-o", "json")
        self.has_tag_after(True)
        self.advance(4.5)
        self.assertEqual(self.agent.tags, {})
        self.assertIn("killed after 2 s", json.loads(command.lines[-1])["reason"])

    def test_a_failing_check_deletes_the_tags_of_a_killed_process(self) -> None:
        self.run_command("tags", "set", "http=80", within=1)
        self.advertise()
        self.assertEqual(self.has_tag_after(False, False), [True, False])

    def test_a_check_that_never_passes_never_changes_the_node(self) -> None:
        log = self.start("monitor", "--timeout", "8")
        self.advertise()
        self.assertEqual(log.exit_code(within=9), 0)
        self.assertNotIn("EventMemberUpdate", log.output)

    def test_the_tags_are_withdrawn_when_an_unreachable_agent_is_back(self) -> None:
        self.advertise()
        self.has_tag_after(True)
        self.agent.pause()
        self.advance(40)
        self.agent.resume()
        self.advance(15)
        self.assertEqual(self.agent.tags, {})

    def test_after_an_outage_it_says_that_the_tags_are_back(self) -> None:
        command = self.start("advertise", "http=80")
        self.advance(2)
        self.cluster.fail("n1")
        self.advance(20)
        self.cluster.recover("n1")
        self.advance(30)
        changes = [line.split(" ", 1)[1] for line in command.lines]
        self.assertEqual(changes, ["advertised http=80"] * 2)
        result = command.cancel()
        self.advance(1)
        self.failureResultOf(result, CancelledError)

    def test_it_says_that_a_tag_has_another_value_and_when_its_own_is_back(self) -> None:
        command = self.start("advertise", "state=active", "--timeout", "30", shows_log=True)
        self.advance(2)

        self.run_command("tags", "set", "state=draining", within=12)
        (warning,) = command.errors.splitlines()
        self.assertIn("tag 'state' now has another value", warning)
        self.assertEqual(len(command.lines), 1)

        self.run_command("tags", "delete", "state", within=1)
        self.assertEqual(command.exit_code(within=20), 0)
        changes = [line.split(" ", 1)[1] for line in command.lines]
        self.assertEqual(changes, ["advertised state=active"] * 2)

    def test_it_says_that_the_tags_stay_if_it_ends_while_the_agent_is_down(self) -> None:
        command = self.start("advertise", "http=80")
        self.advance(2)
        self.cluster.fail("n1")
        self.advance(1)
        self.failureResultOf(command.cancel(), CancelledError)
        advice = "run 'txserf tags delete http' with the same --agent or --cluster\n"
        self.assertIn(advice, command.errors)

    def test_it_ends_if_the_agent_no_longer_accepts_the_rpc_key(self) -> None:
        command = self.start("advertise", "http=80")
        self.advance(2)
        self.agent._config.auth_key = "new"
        self.agent.drop_connections()
        self.assertEqual(command.exit_code(within=10), 1)
        self.assertIn("RPC key", command.errors)

    def test_without_a_check_the_tags_stay_until_the_end(self) -> None:
        command = self.start("advertise", "http=80", "role=web")
        self.advance(20)
        self.assertEqual(self.agent.tags, {"http": "80", "role": "web"})
        result = command.cancel()
        self.advance(1)
        self.failureResultOf(result, CancelledError)
        self.assertEqual(self.agent.tags, {})

    def test_tags_that_the_agent_refuses_end_the_command(self) -> None:
        command = self.start("advertise", "a=" + "x" * 600, shows_log=True)
        self.assertEqual(command.exit_code(within=3), 1)
        self.assertEqual(command.errors.count("exceeds limit"), 1)

    def test_with_a_timeout_it_says_that_the_agent_refuses_to_set_the_tags_again(self) -> None:
        command = self.start("advertise", "a=" + "x" * 300, "--timeout", "30", shows_log=True)
        self.advance(2)
        self.cluster.restart("n1", tags={"b": "x" * 300})
        self.advance(3)
        self.assertRegex(command.errors, "the agent refused <Advertisement of a.* exceeds limit")
        command.exit_code(within=30)

    def test_a_timeout_is_not_mistaken_for_the_limit_of_a_check(self) -> None:
        command = self.start("advertise", "http=80", "--check", "x", "--timeout", "3")
        self.assertEqual(command.exit_code(within=0.2), 2)
        self.assertIn("use --interval", command.errors)

    def test_mistakes_are_usage_errors(self) -> None:
        for interval in ("0", "-1", "nan", "inf", "2s"):
            with case(interval):
                self.assertEqual(main(["advertise", "a=b", "--interval", interval]), 2)
        for words in (["http"], ["=80"], ["a=1", "a=2"], ["a=b", "--check", " "]):
            with case(words):
                self.assertEqual(self.start("advertise", *words).exit_code(within=0.2), 2)
        self.hosts = self.cluster.endpoints()
        self.assertEqual(self.start("advertise", "a=b").exit_code(within=0.2), 2)
