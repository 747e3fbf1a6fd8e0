"""Names, tags and payloads that no command sends."""

from tests.app.cli.cli_case import CliCase


class RefusalTests(CliCase):
    def test_they_are_refused_without_waiting_for_the_agent_or_a_check(self) -> None:
        self.hosts = self.hosts[:1]
        self.cluster.close()
        large = "x" * 16385
        for argv, shown in (
            (["tags", "set", "release=2.4.1\r"], r"'release=2.4.1\r'"),
            (["advertise", "\ufeffrole=web", "--check", "false"], r"'\ufeffrole=web'"),
            (["event", "flush\r"], r"'flush\r'"),
            (["event", ""], "name must not be empty"),
            (["event", "a", large], "payload exceeds the limit"),
            (["query", "load\r", "--batch", "1"], r"'load\r'"),
            (["query", ""], "name must not be empty"),
            (["query", "a", "--payload", large], "payload exceeds the limit"),
        ):
            command = self.start(*argv)
            self.assertEqual(command.exit_code(within=0.1), 2, argv[:2])
            self.assertIn(shown, command.errors)
