"""A running template keeps the peers that its agent has forgotten in a restart."""

from tests.helpers.template_case import TemplateCase
from tests.helpers.view_case import EVENT_DELAY

NAMES = "n1\nn2\nn3\n"


class AgentRestartTests(TemplateCase):
    def setUp(self) -> None:
        super().setUp()
        self.serf = self.new_serf("n1")

    def restart_alone(self, seconds: float) -> None:
        """Restart our agent so that it cannot rejoin, and let this time pass."""
        self.nodes.fail("n1")
        self.run_for(1)
        self.nodes.partition(["n1"])
        self.nodes.restart("n1")
        self.run_for(seconds)

    def test_the_file_stays_and_the_update_fails_until_the_agent_rejoins(self) -> None:
        template = self.start_template()
        self.restart_alone(200)
        self.assertEqual((self.file.read_text(), self.pop_commands()), (NAMES, ["reload"]))
        self.assertRegex(str(template.error), "forgotten its peers; let it join.* restart txserf")

        self.nodes.heal()
        self.nodes.restart("n1")
        self.run_for(10)
        self.assertEqual((self.file.read_text(), template.error), (NAMES, None))

    def test_the_error_does_not_say_that_a_missing_file_stays(self) -> None:
        template = self.start_template()
        self.restart_alone(200)
        self.assertIn("the old file stays, because the agent has forgotten", str(template.error))
        self.file.unlink()
        self.run_for(61)
        self.assertIn("nothing is written, because the agent has forgotten", str(template.error))

    def test_the_file_also_outlasts_a_second_restart(self) -> None:
        self.start_template()
        self.restart_alone(70)
        self.restart_alone(70)
        self.assertEqual(self.file.read_text(), NAMES)

    def test_a_view_without_a_grace_period_loses_no_peer_either(self) -> None:
        self.start_template(self.new_view(grace=0))
        self.restart_alone(20)
        self.assertEqual(self.file.read_text(), NAMES)

    def test_our_own_changes_reach_the_file_during_the_first_minute(self) -> None:
        self.source.write_text("{{ members | join }} {{ agent.tags.get('drain') }}")
        template = self.start_template()
        self.restart_alone(10)
        self.set_tags("n1", drain="yes")
        self.run_for(EVENT_DELAY)
        self.assertEqual((self.file.read_text(), template.error), ("n1n2n3 yes", None))

    def test_a_template_that_replaces_another_keeps_its_file(self) -> None:
        template = self.start_template()
        self.restart_alone(70)
        template.stopService()
        self.assertIn("forgotten", str(self.start_template(template.view).error))
        self.assertEqual(self.file.read_text(), NAMES)

    def test_a_new_template_gets_its_first_file(self) -> None:
        view = self.ready_view()
        self.restart_alone(70)
        self.file.touch()
        self.start_template(view)
        self.assertEqual(self.file.read_text(), "n1\n")

    def test_a_restart_of_txserf_ends_the_refusal(self) -> None:
        template = self.start_template()
        self.restart_alone(70)
        template.stopService()
        self.serf.close()
        self.serf = self.new_serf("n1")
        self.start_template()
        self.run_for(62)
        self.assertEqual(self.file.read_text(), "n1\n")
