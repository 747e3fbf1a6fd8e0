"""The option --template and the tables [[template]]: what is read, what is refused, and what a reload changes."""

from __future__ import annotations

import os
from typing import Any

from tests.cluster.view_case import ViewCase
from tests.fakes import new_folder
from tests.service.options_case import OptionsCase
from txserf.errors import InvalidRequest
from txserf.service.templates import TemplateConfig, TemplateService


class OptionTests(OptionsCase):
    def setUp(self) -> None:
        super().setUp()
        self.write_file("{{ agent.name }}", "t.j2")

    def parse_templates(self, *arguments: str) -> list[TemplateConfig]:
        return list(self.load_options(*arguments).config.template)

    def path(self, name: str) -> str:
        return os.path.join(os.getcwd(), name)

    def test_the_reload_command_is_optional(self) -> None:
        self.assertEqual(
            self.parse_templates("--template", "t.j2:out", "--template", "t.j2:other:echo a:b"),
            [
                TemplateConfig(self.path("t.j2"), self.path("out")),
                TemplateConfig(self.path("t.j2"), self.path("other"), reload="echo a:b"),
            ],
        )

    def test_a_table_of_the_file_has_all_arguments(self) -> None:
        name = self.write_file(
            '[[template]]\nsource = "t.j2"\ndestination = "out"\ncheck = "c %s"\nreload = "r"\nsettle = 2\n'
            'at-most = 20.5\nmode = "0640"\n[[template]]\nsource = "t.j2"\ndestination = "other"\n'
        )
        options: Any = {
            "check": "c %s",
            "reload": "r",
            "settle": 2,
            "at_most": 20.5,
            "mode": "0640",
        }
        self.assertEqual(
            self.parse_templates("--config", name),
            [
                TemplateConfig(self.path("t.j2"), self.path("out"), **options),
                TemplateConfig(self.path("t.j2"), self.path("other")),
            ],
        )

    def test_the_command_line_wins_over_the_file(self) -> None:
        name = self.write_file('[[template]]\nsource = "t.j2"\ndestination = "out"')
        (wanted,) = self.parse_templates("--config", name, "--template", "t.j2:here")
        self.assertEqual(wanted.destination, self.path("here"))

    def test_the_umask_of_twistd_applies_to_new_files_only(self) -> None:
        self.write_file("", "old")
        options = self.load_options("--template", "t.j2:new", "--template", "t.j2:old", umask=0o027)
        self.assertEqual([template.mode for template in options.config.template], ["640", None])

    def test_there_are_no_templates_by_default(self) -> None:
        self.assertEqual(self.parse_templates(), [])

    def test_an_invalid_template_is_rejected(self) -> None:
        self.write_file("a\n{% endif %}", "wrong.j2")
        for spec, message in {
            "t.j2": "--template must be SRC:DEST or SRC:DEST:RELOAD, not 't.j2'",
            ":out": "--template must be SRC:DEST",
            "t.j2:": "--template must be SRC:DEST",
            "t.j2:nowhere/out": "there is no directory",
            "none.j2:out": "none.j2: No such file",
            "wrong.j2:out": "wrong.j2, line 2: ",
        }.items():
            self.assertIn(message, self.error_message("--template", spec))
        required = 'source = "t.j2"\ndestination = "out"\n'
        for table, message in {
            'source = "t.j2"': "template: Object missing required field `destination`",
            'destination = "t.j2"': "template: Object missing required field `source`",
            required + 'relaod = "x"': "template: Object contains unknown field `relaod`",
            required + "mode = 640": "template: Expected `str | null`, got `int` - at `$[0].mode`",
            required + 'mode = "9"': "template: Expected `str` matching regex",
            required + "at-most = 0.5": "must not be greater than at_most",
            required + "[[template]]\n" + required: "two templates have the destination",
        }.items():
            self.assertIn(
                message,
                self.error_message("--config", self.write_file(f"[[template]]\n{table}")),
                table,
            )
        self.assertIn(
            "template must be an array of tables",
            self.error_message("--config", self.write_file("template = 1")),
        )

    def test_a_reload_reads_the_templates_again(self) -> None:
        options = self.load_options(
            "--config", self.write_file('[[template]]\nsource = "t.j2"\ndestination = "out"')
        )
        self.write_file('[[template]]\nsource = "t.j2"\ndestination = "more"')
        config = options.loader.reload(options.config)
        self.assertEqual([each.destination for each in config.template], [self.path("more")])


class TemplatesTests(ViewCase):
    def setUp(self) -> None:
        super().setUp()
        self.folder = new_folder(self)
        (self.folder / "t.j2").write_text(
            "{% for member in select() %}{{ member.name }} {% endfor %}"
        )

    def wanted(self, name: str, **options: Any) -> TemplateConfig:
        return TemplateConfig(str(self.folder / "t.j2"), str(self.folder / name), **options)

    def start_templates(self, *wanted: TemplateConfig) -> TemplateService:
        self.templates = TemplateService(self.serf, wanted)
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
        self.start_templates(self.wanted("a"), self.wanted("b"))
        self.assertEqual(self.files(), {"a": "n1 n2 n3 ", "b": "n1 n2 n3 "})
        self.nodes.fail("n3")
        self.run_for(8.0)
        self.assertEqual(self.files(), {"a": "n1 n2 ", "b": "n1 n2 "})
        self.stop()
        self.nodes.fail("n2")
        self.run_for(8.0)
        self.assertEqual(self.files(), {"a": "n1 n2 ", "b": "n1 n2 "})

    def test_a_reload_uses_the_new_sources_and_destinations(self) -> None:
        templates = self.start_templates(self.wanted("a"), self.wanted("b"))
        (self.folder / "t.j2").write_text("{{ members | length }}")
        templates.replace([self.wanted("b"), self.wanted("c")])
        self.run_for(0.5)
        self.assertEqual(self.files(), {"a": "n1 n2 n3 ", "b": "3", "c": "3"})
        self.stop()

    def test_a_reload_takes_effect_immediately_also_in_a_cluster_of_one(self) -> None:
        self.nodes.add("n4", join=False)
        self.serf = self.new_serf("n4")
        templates = self.start_templates(self.wanted("a"))
        (self.folder / "t.j2").write_text("new")
        templates.replace([self.wanted("a")])
        self.run_for(0.5)
        self.assertEqual(self.files(), {"a": "new"})
        self.stop()

    def test_the_view_runs_only_while_there_are_templates(self) -> None:
        templates = self.start_templates()
        self.assertEqual(templates._view.running, 0)
        templates.replace([self.wanted("a")])
        self.run_for(0.5)
        self.assertEqual(self.files(), {"a": "n1 n2 n3 "})
        templates.replace([])
        self.run_for(0.5)
        self.assertEqual(templates._view.running, 0)
        templates.replace([self.wanted("b")])
        self.run_for(0.5)
        self.assertEqual(sorted(self.files()), ["a", "b"])
        self.stop()

    def test_a_source_that_became_invalid_during_a_reload_changes_nothing(self) -> None:
        templates = self.start_templates(self.wanted("a"))
        (self.folder / "t.j2").write_text("{{")
        self.assertRaises(InvalidRequest, templates.replace, [self.wanted("b")])
        self.nodes.fail("n3")
        self.run_for(8.0)
        self.assertEqual(self.files(), {"a": "n1 n2 "})
        self.stop()

    def test_the_service_is_unhealthy_while_a_file_cannot_be_written(self) -> None:
        templates = self.start_templates(self.wanted("missing/a"))
        self.assertEqual(templates.unready, "a template has failed; see the log")
        (self.folder / "missing").mkdir()
        self.run_for(61.0)
        self.assertIsNone(templates.unready)
        self.stop()
