"""Long-running commands can be started before their agent."""

from twisted.internet.defer import CancelledError

from tests.app.cli.cli_case import CliCase
from tests.helpers.folders import new_folder
from tests.helpers.loop_cases import case
from txserf.embedded import EmbeddedCluster


class LateAgentTests(CliCase):
    def setUp(self) -> None:
        super().setUp()
        self.hosts = self.hosts[:1]
        self.cluster.fail("n1")

    def test_every_long_running_command_works_soon_after_the_agent_has_started(self) -> None:
        folder = new_folder(self)
        (folder / "source").write_text("{{ agent.name }}")
        template = self.start("template", str(folder / "source"), str(folder / "out"), "--watch")
        members = self.start("members", "--watch")
        monitor = self.start("monitor", "debug")
        events = self.start("events", "user")
        wait = self.start("wait", "1")
        self.advance(60)

        self.cluster.recover("n1")
        self.advance(2.5)
        self.run_command("event", "deploy")
        self.advance(2)

        self.assertEqual((folder / "out").read_text(), "n1")
        self.assertIn("n1", members.output)
        self.assertIn("deploy", monitor.output)
        self.assertIn("deploy", events.output)
        self.assertEqual(wait.exit_code(), 0)
        for index, command in enumerate((template, members, monitor, events)):
            with case(index):
                self.failureResultOf(command.cancel(), CancelledError)

    def test_a_late_agent_has_a_minute_to_join_before_a_file_loses_its_members(self) -> None:
        cluster = EmbeddedCluster(self.clock)
        self.hosts = list(cluster.endpoints())
        cluster.fail("n1")
        folder = new_folder(self)
        (folder / "source").write_text("{{ members | join(' ') }}")
        (folder / "out").write_text("n1 n2")
        template = self.start("template", str(folder / "source"), str(folder / "out"), "--watch")
        self.advance(70)

        cluster.recover("n1")
        self.advance(55)
        self.assertEqual((folder / "out").read_text(), "n1 n2")
        self.advance(10)
        self.assertEqual((folder / "out").read_text(), "n1")
        self.failureResultOf(template.cancel(), CancelledError)

    def test_a_command_fails_if_there_is_no_agent_until_its_timeout(self) -> None:
        command = self.start("events", "--timeout", "20")
        self.assertEqual(command.exit_code(within=21), 1)
        self.assertIn("no agent answered within 20 s", command.errors)

    def test_a_command_fails_if_its_agent_is_down_again_at_its_timeout(self) -> None:
        for line in ("events", "events -n 9", "members --watch", "monitor", "wait 9"):
            with case(line):
                command = self.start(*line.split(), "--timeout", "10")
                self.cluster.recover("n1")
                self.advance(5)
                self.cluster.fail("n1")
                self.assertEqual(command.exit_code(within=6), 1)
                self.assertIn("the agent went down", command.errors)
