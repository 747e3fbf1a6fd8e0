"""How commands fail if no agent answers."""

from twisted.internet.error import ConnectionRefusedError

from tests.app.cli.cli_case import CliCase
from tests.helpers.fakes import Endpoint


class TimeoutTests(CliCase):
    def test_a_silent_agent_fails_the_command_at_its_timeout(self) -> None:
        self.cluster.agents["n1"].pause()
        self.hosts = self.hosts[:1]
        command = self.start("members", "--timeout", "2")
        self.advance(1.9)
        self.assertFalse(command.has_ended)
        self.assertEqual(command.exit_code(within=0.2), 1)

    def test_a_short_timeout_leaves_time_for_the_next_agent(self) -> None:
        self.hosts = [Endpoint(), *self.hosts]
        self.run_command("members", "--timeout", "2", within=1.5)

    def test_an_agent_that_dies_directly_after_the_handshake_is_replaced(self) -> None:
        dying = Endpoint()
        self.hosts = [dying, *self.hosts]
        command = self.start("members")
        dying.accept_and_handshake().lose()
        self.assertEqual(command.exit_code(within=1), 0, command.errors)

    def test_the_agent_behind_four_silent_hosts_is_reached(self) -> None:
        self.hosts = [*[Endpoint()] * 4, *self.hosts]
        self.run_command("members", within=6)


class UsageErrorTests(CliCase):
    def test_usage_errors_are_reported_without_an_agent(self) -> None:
        self.hosts = [Endpoint(fail_with=ConnectionRefusedError())]
        for line, expected in (
            ("query load --expect most", "--expect"),
            ("events nonsense", "nonsense"),
            ("monitor loud", "'LOUD'"),
            ("wait 1 role=(", "tag 'role'"),
            ("members --watch -o ansible", "-o ansible"),
            ("template /nowhere/a.j2 out", "cannot read /nowhere/a.j2"),
            ("template a.j2 out --mode rw", "--mode"),
        ):
            command = self.start(*line.split())
            self.assertEqual(command.exit_code(), 2, line)
            self.assertIn(expected, command.errors)
