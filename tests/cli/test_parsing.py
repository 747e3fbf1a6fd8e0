"""The command line: what is taken, and what is refused with which words."""

from __future__ import annotations

import asyncio
import contextlib
import io
import os
import re
import shlex
from pathlib import Path
from typing import Any

import attrs
from click.shell_completion import ShellComplete
from twisted.internet import asyncioreactor
from twisted.scripts import twistd
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import new_folder
from twisted import plugin
from txserf.cli import runner
from txserf.cli.main import PROGRAM, main


class CommandLineCase(SynchronousTestCase):
    def run_line(self, *argv: str, code: int = 0) -> str:
        """Run a command line that needs no agent, and return what it prints."""
        out, err = io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            self.assertEqual(main(argv), code, (argv, err.getvalue()))
        return out.getvalue() or err.getvalue()

    def refusal(self, *argv: str) -> str:
        """Run a command line that is wrong: it ends with 2 and one line, which is returned."""
        errors = self.run_line(*argv, code=2)
        self.assertEqual(errors.count("\n"), 1)
        return errors.strip().removeprefix("txserf: ")

    def services(self) -> list[dict[str, Any]]:
        """Return a list that receives the options of each service instead of running it."""
        seen: list[dict[str, Any]] = []
        self.patch(
            twistd,
            "runApp",
            lambda config: seen.append(attrs.asdict(config.subOptions.config, recurse=False)),
        )
        self.patch(plugin, "getCache", None)  # a search for plugins would write to the installation
        self.patch(asyncioreactor, "install", lambda loop: loop.close())
        self.patch(asyncio, "set_event_loop", lambda loop: None)
        return seen


class ParsingTests(CommandLineCase):
    def given(self, *argv: str) -> dict[str, Any]:
        """Return the values that a command receives."""
        seen: dict[str, Any] = {}

        def run(command: Any, options: dict[str, Any]) -> int:
            seen.update(options, **command.keywords)
            return 0

        self.patch(runner, "run_in_reactor", run)
        self.run_line(*argv)
        return seen

    def test_common_options_may_stand_before_the_command_or_after_it(self) -> None:
        for argv in (
            ["-a", "h", "-o", "json", "members"],
            ["-a", "x", "members", "-a", "h", "-o", "json"],
        ):
            values = self.given(*argv)
            self.assertEqual((values["agent"], values["output"]), ("h", "json"))

    def test_options_may_stand_between_arguments_but_not_after_two_dashes(self) -> None:
        values = self.given("join", "a", "--timeout", "3", "--", "--replay", "-b")
        self.assertEqual(values["address"], ("a", "--replay", "-b"))
        self.assertEqual((values["timeout"], values["replay"]), (3.0, False))

    def test_run_and_demo_have_all_options_of_the_service(self) -> None:
        seen = self.services()
        self.run_line(
            "-a", "h", "run", "--handler", "user:a=b", "--handler", "c", "--script-rpc-auth"
        )
        chosen = [seen[-1][name] for name in ("agent", "handler", "script_rpc_auth")]
        self.assertEqual(chosen, ["h", ("user:a=b", "c"), True])
        self.run_line("demo", "--http", "9100")
        self.assertEqual([seen[-1][name] for name in ("embedded", "http")], [30, "9100"])

    def test_the_shell_completes_the_names_of_files(self) -> None:
        shell = ShellComplete(PROGRAM, {}, "txserf", "")
        for words in (["template", "a.j2"], ["run", "--config"], ["members", "--auth-key-file"]):
            self.assertEqual([item.type for item in shell.get_completions(words, "x")], ["file"])

    def test_the_shell_completes_statuses_and_the_members_of_the_agent_that_was_named(self) -> None:
        asked: list[str | None] = []

        def run(command: Any, options: dict[str, Any]) -> int:
            print("n1", "n2", "web", "left-1", sep="\n")
            asked.append(options["agent"])
            return 0

        self.patch(runner, "run_in_reactor", run)
        shell = ShellComplete(PROGRAM, {}, "txserf", "")
        for words, begun, expected in (
            (["-a", "h", "show"], "n", ["n1", "n2"]),
            (["members", "-a", "h"], "n", ["n1", "n2"]),
            (["members"], "le", ["leaving", "left", "left-1"]),
        ):
            self.assertEqual([item.value for item in shell.get_completions(words, begun)], expected)
        self.assertEqual(asked, ["h", "h", None])


class HelpTests(CommandLineCase):
    def test_without_a_command_all_are_listed_in_groups(self) -> None:
        text = self.run_line()
        self.assertEqual(text, self.run_line("-h"))
        listed = [
            line.split()[0]
            for line in text.partition("Options:")[0].splitlines()
            if line[:2] == "  "
        ]
        self.assertEqual(
            [name for name in listed if name in PROGRAM.commands], list(PROGRAM.commands)
        )
        self.assertIn("\nEvents and queries:\n  event ", text)
        self.assertIn("\n  -o, --output FORM", text)

    def test_each_command_has_two_examples_that_work(self) -> None:
        texts = {name: self.run_line(name, "--help") for name in PROGRAM.commands}
        for command in PROGRAM.commands.values():
            self.patch(command, "invoke", lambda context: len(context.params))
        for name, text in texts.items():
            examples = re.findall("^    txserf (.*)$", text.partition("Examples:")[2], re.MULTILINE)
            self.assertEqual([example.split()[0] for example in examples], [name, name])
            for example in examples:
                PROGRAM.main(shlex.split(re.sub(" [<>].*", "", example)), standalone_mode=False)


class RefusalTests(CommandLineCase):
    def test_an_unknown_word_is_answered_with_the_nearest(self) -> None:
        expected = "there is no command 'memebers' (did you mean members?)"
        self.assertEqual(self.refusal("memebers"), expected)
        expected = "there is no option '--wach' (did you mean --watch?)"
        self.assertEqual(self.refusal("members", "--wach"), expected)

    def test_what_is_wrong_is_named(self) -> None:
        for line, named in (
            ("-a h", "missing command; run 'txserf --help' for a list"),
            (
                "members --nothing",
                "there is no option '--nothing'; run 'txserf members --help' for a list",
            ),
            ("members -o", "option '-o' requires an argument"),
            ("event", "missing argument 'NAME'; see 'txserf event --help'"),
            ("completion", "bash"),
            ("rtt n1 n2 n3", "n3"),
            ("force-leave -- -x -y", "-y"),
            ("events -o ansible", "ansible"),
            ("-o ansible events", "ansible"),
            ("wait 0", "wait: '0' is"),
            ("wait many", "many"),
            ("members --timeout nan", "nan"),
            ("members --timeout inf", "inf"),
            ("nearest --within -1", "-1"),
            ("members --port 65536", "65536"),
        ):
            self.assertIn(named, self.refusal(*line.split()))

    def test_a_host_list_that_is_not_understood_is_refused_without_its_key(self) -> None:
        errors = self.refusal("members", "-a", "serf://h:99999?AuthKey=s3cret")
        self.assertIn("--agent", errors)
        self.assertNotIn("s3cret", errors)

    def test_a_key_file_that_is_not_there_is_named(self) -> None:
        self.assertIn("--auth-key-file", self.refusal("members", "--auth-key-file", "/nowhere/key"))


class ClusterTests(CommandLineCase):
    def setUp(self) -> None:
        folder = new_folder(self)
        self.file = Path(folder, "txserf", "clusters.toml")
        self.file.parent.mkdir()
        self.patch(os, "environ", {"XDG_CONFIG_HOME": str(folder)})

    def test_a_cluster_that_the_file_does_not_have_is_answered_with_the_nearest(self) -> None:
        self.file.write_text('[prod]\nagent = "h"\n')
        self.assertIn(
            "no table [prd] (did you mean prod?)", self.refusal("--cluster", "prd", "members")
        )

    def test_an_empty_name_does_not_mean_the_default_cluster(self) -> None:
        self.assertIn("--cluster is empty", self.refusal("--cluster", "", "members"))

    def test_a_file_that_can_not_be_used_is_named(self) -> None:
        for text in (
            None,
            "[prod",
            "[prod]\nagent = 3\n",
            '[prod]\nagent = "h"\nauth-key = "s3cret"\n',
        ):
            if text is not None:
                self.file.write_text(text)
            errors = self.refusal("--cluster", "prod", "members")
            self.assertIn(str(self.file), errors)
            self.assertNotIn("s3cret", errors)

    def test_it_excludes_agent(self) -> None:
        self.assertIn("not both", self.refusal("members", "--cluster", "prod", "-a", "h"))

    def test_the_variable_counts_less_than_agent_and_embedded(self) -> None:
        self.file.write_text('[prod]\nagent = "p"\n')
        os.environ["TXSERF_CLUSTER"] = "prod"
        config = new_folder(self) / "run.toml"
        config.write_text('agent = "c"\n')
        seen = self.services()
        for argv in (["run"], ["run", "-a", "h"], ["run", "-c", str(config)], ["demo"]):
            self.run_line(*argv)
        self.assertEqual([chosen["agent"] for chosen in seen], ["p", "h", "c", None])

    def test_the_shell_completes_their_names(self) -> None:
        self.file.write_text('[prod]\nagent = "p"\n[test]\nagent = "t"\n')
        shell = ShellComplete(PROGRAM, {}, "txserf", "")
        self.assertEqual(
            [item.value for item in shell.get_completions(["members", "-C"], "p")], ["prod"]
        )
