"""Running templates, and replacing them during a reload."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.helpers.folders import new_folder
from tests.helpers.template_case import TemplateCase
from tests.helpers.view_case import EVENT_DELAY, ViewCase
from txserf._app.config.templates import TemplateConfig
from txserf._app.service.templates import TemplateService
from txserf.errors import InvalidRequest


class TemplateServiceTests(ViewCase):
    def setUp(self) -> None:
        super().setUp()
        self.folder = new_folder(self)
        (self.folder / "t.j2").write_text(
            "{% for member in select() %}{{ member.name }} {% endfor %}"
        )

    def make_config(self, name: str, **options: Any) -> TemplateConfig:
        return TemplateConfig(str(self.folder / "t.j2"), str(self.folder / name), **options)

    def start_templates(self, *configs: TemplateConfig) -> TemplateService:
        self.templates = TemplateService(self.serf, configs)
        self.templates.startService()
        self.run_for(0.5)
        return self.templates

    def stop(self) -> None:
        stopped = self.templates.stopService()
        self.run_for(0.5)
        self.successResultOf(stopped)

    def files(self) -> dict[str, str]:
        return {
            path.name: path.read_text() for path in self.folder.iterdir() if path.name != "t.j2"
        }

    def test_files_are_updated_until_the_service_stops(self) -> None:
        self.start_templates(self.make_config("a"), self.make_config("b"))
        self.assertEqual(self.files(), {"a": "n1 n2 n3 ", "b": "n1 n2 n3 "})

        self.nodes.fail("n3")
        self.run_for(8.0)
        self.assertEqual(self.files(), {"a": "n1 n2 ", "b": "n1 n2 "})

        self.stop()
        self.nodes.fail("n2")
        self.run_for(8.0)
        self.assertEqual(self.files(), {"a": "n1 n2 ", "b": "n1 n2 "})

    def test_a_reload_uses_the_new_sources_and_destinations(self) -> None:
        templates = self.start_templates(self.make_config("a"), self.make_config("b"))
        (self.folder / "t.j2").write_text("{{ members | length }}")
        templates.replace([self.make_config("b"), self.make_config("c")])
        self.run_for(0.5)
        self.assertEqual(self.files(), {"a": "n1 n2 n3 ", "b": "3", "c": "3"})
        self.stop()

    def test_a_reload_takes_effect_immediately_even_with_a_single_node(self) -> None:
        self.nodes.add("n4", join=False)
        self.serf = self.new_serf("n4")
        templates = self.start_templates(self.make_config("a"))
        (self.folder / "t.j2").write_text("new")
        templates.replace([self.make_config("a")])
        self.run_for(0.5)
        self.assertEqual(self.files(), {"a": "new"})
        self.stop()

    def test_the_view_runs_only_while_there_are_templates(self) -> None:
        templates = self.start_templates()
        self.assertEqual(templates._view.running, 0)

        templates.replace([self.make_config("a")])
        self.run_for(0.5)
        self.assertEqual(self.files(), {"a": "n1 n2 n3 "})

        templates.replace([])
        self.run_for(0.5)
        self.assertEqual(templates._view.running, 0)

        templates.replace([self.make_config("b")])
        self.run_for(0.5)
        self.assertEqual(sorted(self.files()), ["a", "b"])
        self.stop()

    def test_a_source_that_became_invalid_during_a_reload_changes_nothing(self) -> None:
        templates = self.start_templates(self.make_config("a"))
        (self.folder / "t.j2").write_text("{{")
        self.assertRaises(InvalidRequest, templates.replace, [self.make_config("b")])

        self.nodes.fail("n3")
        self.run_for(8.0)
        self.assertEqual(self.files(), {"a": "n1 n2 "})
        self.stop()

    def test_the_service_is_unhealthy_while_a_file_cannot_be_written(self) -> None:
        templates = self.start_templates(self.make_config("missing/a"))
        reason = f"the template for {self.folder}/missing/a has failed; see the log"
        self.assertEqual(templates.why_not_ready, reason)

        (self.folder / "missing").mkdir()
        self.run_for(61.0)
        self.assertIsNone(templates.why_not_ready)
        self.stop()

    def test_the_reason_of_fail_is_shown_until_the_file_is_written(self) -> None:
        (self.folder / "t.j2").write_text("{{ fail('n4 is missing') if 'n4' not in members }}")
        templates = self.start_templates(self.make_config("a"))
        reason = f"the template for {self.folder}/a has failed: n4 is missing"
        self.assertEqual(templates.why_not_ready, reason)

        templates.replace([self.make_config("a")])
        self.assertEqual(templates.why_not_ready, reason)

        self.nodes.add("n4")
        self.run_for(3.0)
        self.assertIsNone(templates.why_not_ready)
        self.stop()

    def test_the_reason_of_fail_is_escaped_and_shortened(self) -> None:
        (self.folder / "t.j2").write_text(r"{{ fail('a\nb\x1b' ~ 'c' * 5000) }}")
        templates = self.start_templates(self.make_config("a"))
        self.assertRegex(str(templates.why_not_ready), r"has failed: a b\\x1bc{196}$")
        self.stop()

    def test_fail_without_a_reason_is_named_instead(self) -> None:
        (self.folder / "t.j2").write_text("{{ fail() }}")
        templates = self.start_templates(self.make_config("a"))
        self.assertIn("has failed: the template has called fail()", str(templates.why_not_ready))
        self.stop()

    def test_a_reload_hides_no_failure_before_the_file_is_written(self) -> None:
        templates = self.start_templates(self.make_config("missing/a"))
        reason = templates.why_not_ready

        (self.folder / "missing").mkdir()
        templates.replace([self.make_config("missing/a")])
        self.assertEqual(templates.why_not_ready, reason)
        self.run_for(0.5)
        self.assertIsNone(templates.why_not_ready)
        self.stop()

    def test_the_service_is_unhealthy_while_its_own_agent_is_unreachable(self) -> None:
        templates = self.start_templates(self.make_config("a"))
        for name in ("n1", "n2"):
            self.nodes.fail(name)
        self.run_for(0.5)
        self.assertIn("not connected", str(templates.why_not_ready))
        self.stop()


class SlowReloadTests(TemplateCase):
    """The templates are replaced while the reload "slow" of the files a and b is running."""

    def setUp(self) -> None:
        super().setUp()
        self.on_command = self.hold_command
        self.templates = TemplateService(self.serf, self.configs(a="slow", b="slow"))
        self.templates.startService()
        self.addCleanup(self.templates.stopService)
        self.run_for(EVENT_DELAY)
        self.assertEqual(self.pop_commands(), ["slow"])
        self.slow_reload: Deferred[bytes] = self.pending_commands.pop()
        self.on_command = self.pass_command

    def configs(self, **reloads: str) -> list[TemplateConfig]:
        return [
            TemplateConfig(str(self.source), str(self.folder / name), reload=reload)
            for name, reload in reloads.items()
        ]

    def assert_reloads(self, *, before_its_end: list[str], after: list[str]) -> None:
        self.run_for(1)
        self.assertEqual(self.pop_commands(), before_its_end)
        self.slow_reload.callback(b"")
        self.run_for(1)
        self.assertEqual(self.pop_commands(), after)

    def test_only_the_templates_with_that_command_wait(self) -> None:
        self.templates.replace(self.configs(c="slow", d="quick"))
        self.assert_reloads(before_its_end=["quick"], after=["slow"])

    def test_an_unchanged_file_gets_a_reload_of_its_own(self) -> None:
        self.templates.replace(self.configs(a="slow", b="slow"))
        self.assert_reloads(before_its_end=[], after=["slow"])

    def test_the_groups_of_its_files_wait_although_they_have_new_commands(self) -> None:
        self.templates.replace(self.configs(c="one", a="one", b="two", d="quick"))
        self.assert_reloads(before_its_end=["quick"], after=["one", "two"])

    def test_a_stop_waits_for_the_reload_of_a_template_that_was_removed(self) -> None:
        for _ in range(2):
            self.templates.replace([])
        stopped = self.templates.stopService()
        self.run_for(1)
        self.assertNoResult(stopped)
        self.slow_reload.callback(b"")
        self.run_for(1)
        self.successResultOf(stopped)
