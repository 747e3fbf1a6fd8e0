"""A file follows the members of a view: when it is rendered, what is written, and what the commands do."""

from __future__ import annotations

import itertools
import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest import SkipTest, mock

import pytest
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater

from tests.agents import holds_in_time
from tests.cluster.view_case import ViewCase
from tests.fakes import Log, new_folder
from tests.in_reactor import in_reactor, reactor
from txserf import constant
from txserf.cluster import template_runner
from txserf.cluster.template import Template
from txserf.cluster.view import ClusterView
from txserf.embedded import EmbeddedCluster
from txserf.errors import InvalidRequest, SerfError
from txserf.serf.serf import Serf
from txserf.system.processes import ScriptFailed

EXAMPLES = Path(__file__).parents[2] / "examples"

LATE = 4.0  # seconds in which an embedded agent reports what has happened

NAMES = "{% for member in select() %}\n{{ member.name }}\n  {% endfor %}\n"


class TemplateCase(ViewCase):
    """
    A test with a template file, a view, and commands that are only noted.

    :ivar commands: what was run: the time, and the command line.
    :ivar answer: makes the Deferred of a command.
    """

    def setUp(self) -> None:
        super().setUp()
        self.folder = new_folder(self)
        self.source, self.file = self.folder / "t.j2", self.folder / "out"
        self.source.write_text(NAMES)
        self.log = Log(self)
        self.commands: list[tuple[float, str]] = []
        self.answer: Any = lambda command: succeed(b"")

        def run(
            reactor: Any, command: str, given: bytes, environment: Any, *, allow_background: bool
        ) -> Deferred[bytes]:
            self.commands.append((self.clock.seconds(), command))
            answer: Deferred[bytes] = self.answer(command)
            return answer

        self.patch(template_runner, "run_shell", run)

    def template(self, **options: Any) -> Template:
        """Start a template, and let its first rendering happen."""
        options.setdefault("reload", "reload")
        made = Template(
            options.pop("view", None) or self.new_view(), self.source, self.file, **options
        )
        self.addCleanup(made.stopService)
        made.startService()
        self.run_for(0.5)
        return made

    def ran(self) -> list[str]:
        """Return the commands since the last call."""
        commands, self.commands = self.commands, []
        return [command for _, command in commands]

    def refuse(self, command: str) -> Deferred[bytes]:
        raise ScriptFailed("exit code 1", output=b"line 3: no such thing\n")

    def logged(self, text: str) -> int:
        return sum(text in line for line in self.log.texts)


class OnceTests(TemplateCase):
    """`Template.write_once`."""

    def once(self, **options: Any) -> Template:
        return Template(self.ready_view(), self.source, self.file, **options)

    def writing(self, made: Template) -> Deferred[None]:
        """Let it write, for the moment that the agent needs."""
        written = made.write_once()
        self.run_for(0.1)
        return written

    def test_the_file_is_written_and_does_not_follow(self) -> None:
        first = self.once(reload="reload")
        for made, commands in ((first, ["reload"]), (first, []), (self.once(reload="reload"), [])):
            self.successResultOf(self.writing(made))
            self.assertEqual((self.file.read_text(), self.ran()), ("n1\nn2\nn3\n", commands))
        self.nodes.fail("n3")
        self.run_for(LATE + 1.0)
        self.assertEqual((self.file.read_text(), self.ran()), ("n1\nn2\nn3\n", []))

    def test_a_failure_is_that_of_the_deferred_and_not_logged(self) -> None:
        self.answer = self.refuse
        error = self.failureResultOf(self.writing(self.once(check="check")), SerfError).value
        self.assertIn("the check failed: exit code 1: line 3: no such thing", str(error))
        self.assertFalse(self.file.exists())
        self.assertEqual(self.logged("the check failed"), 0)

    def test_the_next_run_repeats_a_failed_reload_until_it_succeeds(self) -> None:
        self.answer = self.refuse
        for _ in range(2):
            self.failureResultOf(self.writing(self.once(reload="reload")), SerfError)
        self.answer = lambda command: succeed(b"")
        for _ in range(2):
            self.successResultOf(self.writing(self.once(reload="reload")))
        self.assertEqual(self.ran(), ["reload"] * 3)
        self.assertEqual(sorted(os.listdir(self.folder)), ["out", "t.j2"])

    def test_every_run_reloads_if_the_folder_is_read_only(self) -> None:
        self.file.write_text("n1\nn2\nn3\n")
        with mock.patch("os.access", return_value=False):
            self.successResultOf(self.writing(self.once(reload="reload")))
        self.assertEqual(self.ran(), ["reload"])

    def test_the_mode_is_set_even_if_the_content_is_right(self) -> None:
        for mode in (0o644, 0o600):
            self.successResultOf(self.writing(self.once(mode=mode)))
        self.assertEqual(self.file.stat().st_mode & 0o777, 0o600)

    def test_only_a_link_that_was_there_at_the_start_is_followed(self) -> None:
        target = self.folder / "target"
        early = self.once()
        self.file.symlink_to(target)
        self.failureResultOf(self.writing(early), SerfError)
        self.assertFalse(target.exists())
        self.successResultOf(self.writing(self.once()))
        self.assertTrue(target.exists())

    def test_a_link_of_another_user_is_not_followed(self) -> None:
        self.file.symlink_to(self.folder / "target")
        if os.geteuid() == 0:
            os.lchown(self.file, 12345, -1)
        self.patch(os, "geteuid", lambda: 0)
        failure = self.failureResultOf(self.writing(self.once()), SerfError)
        self.assertIn("a link of another user", str(failure.value))

    def test_a_cancel_ends_the_check(self) -> None:
        self.answer = lambda command: Deferred()
        writing = self.writing(self.once(check="check"))
        writing.cancel()
        self.failureResultOf(writing, CancelledError)
        self.assertFalse(self.file.exists())

    def test_one_that_runs_as_a_service_refuses(self) -> None:
        self.assertRaises(InvalidRequest, self.template().write_once)


class RenderTests(TemplateCase):
    def test_the_file_is_written_when_the_view_is_ready_and_after_a_change(self) -> None:
        self.template()
        self.assertEqual((self.file.read_text(), self.ran()), ("n1\nn2\nn3\n", ["reload"]))
        self.nodes.fail("n3")
        self.run_for(LATE + 1.0)
        self.assertEqual((self.file.read_text(), self.ran()), ("n1\nn2\n", ["reload"]))

    def test_a_template_has_the_members_a_selection_and_the_agents_own_node(self) -> None:
        self.source.write_text(
            "{{ members.n2.address }} {{ members | list }} {{ select(role='web') }} {{ agent.name }}"
        )
        self.template()
        address = self.read_members()["n2"].address
        self.assertEqual(self.file.read_text(), f"{address} ['n1', 'n2', 'n3'] [] n1")

    def test_a_tag_with_the_name_of_a_method_is_got_and_all_tags_are_gone_through(self) -> None:
        self.nodes.add("items", {"items": "x", "get": "y"})
        self.source.write_text(
            '{{ members.get("items").tags.get("items") }} {{ members.n1.tags.get("items", "none") }}\n'
            '{{ members["items"].tags.items() | sort }} {{ members.n1.tags.items() | list }}\n'
        )
        self.template()
        self.assertEqual(self.file.read_text(), "x none\n[('get', 'y'), ('items', 'x')] []\n")

    def test_a_template_includes_files_of_its_folder_only(self) -> None:
        (self.folder / "part").write_text("a part")
        self.source.write_text("{% include 'part' %}")
        self.template()
        self.assertEqual(self.file.read_text(), "a part")
        self.source.write_text("{% include '../../etc/passwd' %}")
        self.template()
        self.assertEqual(self.file.read_text(), "a part")
        self.assertEqual(self.logged("t.j2, line 1: "), 1)

    def test_what_can_not_be_rendered_is_logged_with_its_line_and_the_next_change_tries_again(
        self,
    ) -> None:
        for wrong in (
            "{{ nobody }}",
            "{{ agent.tags.nobody.x }}",
            "{{ 1 / 0 }}",
            "{{ range(10 ** 9) | list }}",
            "{{ select.__self__ }}",
            "{{ members.n1.tags.update(a='b') }}",
        ):
            self.source.write_text(
                f"one\n{{% if members.n3.status == 'alive' %}}\n{wrong}\n{{% endif %}}\n"
            )
            made = self.template()
            self.run_for(61.0)
            made.stopService()
            self.assertEqual(self.logged("t.j2, line 3: "), 1, wrong)
            self.assertFalse(self.file.exists())
            self.log.events.clear()
        self.template()
        self.nodes.fail("n3")
        self.run_for(LATE + 1.0)
        self.assertEqual((self.file.read_text(), self.ran()), ("one\n", ["reload"]))


class StrangerTests(TemplateCase):
    """Names and tags that could become lines of a configuration do not reach one."""

    def setUp(self) -> None:
        super().setUp()
        self.nodes.add("w1", {"role": "web", "http": "8000"})
        for name, tag in (
            ("w2\n    server evil 10.0.0.1:80", "8000"),
            ("w3 weight 0", "8000"),
            ("w4\u00a0", "8000"),
            ("w5", "8000\n    server evil 10.0.0.1:80"),
            ("w6", "8000\x85"),
            ("w7", "99999"),
            ("w8", "none"),
        ):
            self.nodes.add(name, {"role": "web", "http": tag})

    def test_such_members_are_left_out_and_the_log_names_them_once(self) -> None:
        self.source.write_text(
            "{{ members | list }} {{ select(role='web') | map(attribute='name') | list }}"
        )
        self.template()
        self.assertEqual(
            self.file.read_text(), "['n1', 'n2', 'n3', 'w1', 'w7', 'w8'] ['w1', 'w7', 'w8']"
        )
        self.nodes.fail("n3")
        self.run_for(2 * LATE)
        (line,) = (text for text in self.log.texts if "left out" in text)
        self.assertIn(
            r"'w2\n    server evil 10.0.0.1:80', 'w3 weight 0', 'w4\xa0', 'w5', 'w6'", line
        )

    def test_the_own_node_is_left_out_too_and_for_the_name_of_a_tag(self) -> None:
        self.serf.set_tags({"a\nb": "1"})
        self.run_for(LATE)
        self.source.write_text("{{ agent is defined }} {{ 'n1' in members }}")
        self.template()
        self.assertEqual(self.file.read_text(), "False False")

    def test_the_examples_make_files_that_are_valid(self) -> None:
        for name, expected in (
            ("hosts.j2", ["n1.serf", "n2.serf", "n3.serf", "w1.serf", "w7.serf", "w8.serf"]),
            ("haproxy.cfg.j2", ["w1"]),
        ):
            self.source.write_text((EXAMPLES / name).read_text())
            self.template().stopService()
            lines = [line.split() for line in self.file.read_text().splitlines()]
            found = [words[1] for words in lines if words and words[0] in ("server", "127.0.0.1")]
            self.assertEqual([name for name in found if name != "localhost"], expected)
        if shutil.which("haproxy") is None:
            raise SkipTest("there is no haproxy")
        subprocess.run(["haproxy", "-c", "-f", self.file], check=True, capture_output=True)


class TimeTests(TemplateCase):
    def test_a_burst_is_rendered_once_after_it_is_quiet(self) -> None:
        for number in range(20):
            self.nodes.add(f"w{number:02}")
        self.run_for(LATE)
        view = self.ready_view()
        self.template(
            view=view, settle=4.0
        )  # the agent tells of changes each three seconds while there are more
        self.commands.clear()
        told: list[float] = []
        view.on_change(lambda old, new: told.append(self.clock.seconds()))
        for number in range(20):
            self.nodes.fail(f"w{number:02}")
            self.run_for(0.3)
        self.run_for(20.0)
        self.assertEqual(len(told), 20)
        self.assertGreater(told[-1], told[0] + 2.0)
        ((at, _),) = self.commands
        self.assertTrue(4.0 <= at - told[-1] < 4.2, (at, told))
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")

    def test_while_changes_never_end_the_file_is_written_every_at_most_seconds(self) -> None:
        self.source.write_text("{{ members.n3.tags.number }}")
        self.set_tags("n3", number="x")
        self.run_for(LATE)
        self.template(view=self.ready_view(), settle=9.0, at_most=12.0)
        self.commands.clear()
        for number in range(20):
            self.set_tags("n3", number=str(number))
            self.run_for(3.0)
        gaps = [later - earlier for (earlier, _), (later, _) in itertools.pairwise(self.commands)]
        self.assertGreater(len(gaps), 2)
        self.assertTrue(all(12.0 <= gap < 12.0 + LATE for gap in gaps), gaps)

    def test_changes_during_a_reload_are_rendered_after_it(self) -> None:
        waiting: list[Deferred[bytes]] = []

        def wait(command: str) -> Deferred[bytes]:
            waiting.append(Deferred())
            return waiting[-1]

        self.answer = wait
        self.template()
        self.nodes.fail("n3")
        self.run_for(2 * LATE)
        self.assertEqual((len(waiting), self.file.read_text()), (1, "n1\nn2\nn3\n"))
        waiting[0].callback(b"")
        self.run_for(1.5)
        self.assertEqual((len(waiting), self.file.read_text()), (2, "n1\nn2\n"))
        waiting[1].callback(b"")

    def test_while_the_view_is_stale_nothing_is_written(self) -> None:
        view = self.ready_view()
        made = self.template(view=view)
        self.ran()
        self.nodes.fail("n3")
        self.run_for(LATE - 1.0)
        for name in ("n1", "n2"):
            self.nodes.fail(name)
        self.run_for(0.2)
        self.assertTrue(view.stale)
        made._runner._member_changed(None, None)
        self.file.write_text("old")
        self.run_for(30.0)
        self.assertEqual((self.file.read_text(), self.ran()), ("old", []))
        for name in ("n1", "n2"):
            self.nodes.recover(name)
        self.run_for(60.0)
        self.assertFalse(view.stale)
        self.assertEqual((self.file.read_text()[:2], self.ran()[:1]), ("n1", ["reload"]))

    def test_a_view_that_turns_stale_during_the_check_keeps_the_file(self) -> None:
        checking: Deferred[bytes] = Deferred()
        self.answer = lambda command: checking
        view = self.ready_view()
        self.template(view=view, check="check %s")
        for name in ("n1", "n2"):
            self.nodes.fail(name)
        self.run_for(0.2)
        checking.callback(b"")
        self.assertFalse(self.file.exists())
        self.assertEqual(os.listdir(self.folder), ["t.j2"])

    def test_after_a_stop_nothing_is_rendered_and_after_another_start_it_goes_on(self) -> None:
        made = self.template()
        self.successResultOf(made.stopService())
        self.nodes.fail("n3")
        self.run_for(3 * LATE)
        early = Template(self.new_view(), self.source, self.file)
        early.startService()
        early.stopService()  # before its view is ready
        self.run_for(1.0)
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")
        made.view.stopService()  # as the application does that both belong to
        made.startService()
        self.run_for(0.5)
        self.assertEqual(self.file.read_text(), "n1\nn2\n")


class WriteTests(TemplateCase):
    def test_a_file_with_the_same_bytes_is_not_written_and_reloaded_once_at_the_start(self) -> None:
        self.file.write_text("n1\nn2\nn3\n")
        before = self.file.stat()
        self.template(check="check %s")
        after = self.file.stat()
        self.assertEqual((before.st_ino, before.st_mtime_ns), (after.st_ino, after.st_mtime_ns))
        self.assertEqual(self.ran(), ["reload"])
        self.run_for(100.0)
        self.assertEqual(self.ran(), [])

    def test_a_file_stays_for_a_minute_while_the_agent_knows_only_itself(self) -> None:
        """After a restart of the machine, the agent may find its cluster some seconds later."""
        self.nodes.add("n4", join=False)
        self.serf = self.new_serf("n4")
        self.file.write_text("n1\n")
        self.template()
        self.run_for(50.0)
        self.assertEqual(
            (self.file.read_text(), self.ran(), self.logged("old file stays")), ("n1\n", [], 1)
        )
        self.run_for(20.0)
        self.assertEqual((self.file.read_text(), self.ran()), ("n4\n", ["reload"]))

    def test_the_file_of_an_isolated_agent_stays_until_a_minute_after_its_last_failure(
        self,
    ) -> None:
        self.nodes = self.cluster(8)
        self.nodes.failure_detection = 15.0  # so that all failures take more than a minute
        self.serf = self.new_serf("n1")
        view = self.template().view
        self.ran()
        self.nodes.partition(["n1"])
        while len(view.select()) > 1:
            self.run_for(1.0)
        self.run_for(58.0)
        self.assertEqual((len(self.file.read_text().split()), self.ran()), (8, []))
        self.run_for(4.0)
        self.assertEqual((self.file.read_text(), self.ran()), ("n1\n", ["reload"]))

    def test_a_cut_that_heals_changes_no_file_and_does_not_delay_the_next_death(self) -> None:
        self.nodes = self.cluster(8)
        self.serf = self.new_serf("n1")
        self.template()
        self.ran()
        self.nodes.partition(["n1"])
        self.run_for(10.0)
        self.nodes.heal()
        self.run_for(10.0)
        self.assertEqual(self.ran(), [])
        self.nodes.fail("n8")
        self.run_for(3.5)
        self.assertNotIn("n8", self.file.read_text())

    def test_a_file_that_can_not_be_written_is_logged_and_tried_again(self) -> None:
        self.file = self.folder / "later" / "out"
        self.template()
        self.assertEqual((self.logged("out: cannot write the file: "), self.ran()), (1, []))
        self.file.parent.mkdir()
        self.run_for(61.0)
        self.assertEqual((self.file.read_text(), self.ran()), ("n1\nn2\nn3\n", ["reload"]))


class CommandTests(TemplateCase):
    def test_the_check_gets_the_new_file_before_it_replaces_the_old_one(self) -> None:
        self.file.write_text("old")
        seen: list[tuple[str, str, str]] = []

        def check(command: str) -> Deferred[bytes]:
            if command.startswith("check"):
                _, name, last = shlex.split(command)
                seen.append((Path(name).read_text(), self.file.read_text(), last))
            return succeed(b"")

        self.answer = check
        self.template(check="check %s x")
        self.assertEqual(seen, [("n1\nn2\nn3\n", "old", "x")])
        self.assertEqual([command.split()[0] for command in self.ran()], ["check", "reload"])

    def test_a_failing_check_leaves_the_old_file_and_is_run_again_after_a_minute_and_at_the_next_change(
        self,
    ) -> None:
        self.file.write_text("old")
        self.answer = self.refuse
        self.template(check="check %s")
        self.assertEqual(len(self.ran()), 1)
        self.assertEqual(
            self.logged("out: the check failed: exit code 1: line 3: no such thing"), 1
        )
        self.assertEqual(
            (self.file.read_text(), sorted(os.listdir(self.folder))), ("old", ["out", "t.j2"])
        )
        self.run_for(60.0)
        self.assertEqual((self.file.read_text(), len(self.ran())), ("old", 1))
        self.answer = lambda command: succeed(b"")
        self.nodes.fail("n3")
        self.run_for(2 * LATE)
        self.assertEqual((self.file.read_text(), len(self.ran())), ("n1\nn2\n", 2))

    def test_a_reload_that_fails_is_logged_and_run_again_after_a_minute_until_one_succeeds(
        self,
    ) -> None:
        self.answer = self.refuse
        self.template()
        self.run_for(60.5)
        self.assertEqual(
            (self.file.read_text(), self.ran()), ("n1\nn2\nn3\n", ["reload", "reload"])
        )
        self.assertEqual(self.logged("out: the reload failed: exit code 1"), 2)
        self.answer = lambda command: succeed(b"")
        self.run_for(200.0)
        self.assertEqual(self.ran(), ["reload"])

    def test_a_stop_kills_a_check_and_waits_for_a_reload(self) -> None:
        waiting: list[Deferred[bytes]] = []

        def wait(command: str) -> Deferred[bytes]:
            waiting.append(Deferred())
            return waiting[-1]

        made = self.template(check="check %s")  # with which a reload is over
        self.answer = wait
        self.nodes.fail("n3")
        self.run_for(2 * LATE)
        self.assertEqual(len(waiting), 1)
        self.successResultOf(made.stopService())
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")
        made = self.template()
        stopped = made.stopService()
        self.assertNoResult(stopped)
        waiting[1].callback(b"")
        self.successResultOf(stopped)


class SeveralFilesTests(TemplateCase):
    def start(self, **files: dict[str, Any]) -> None:
        """Start a template of the same view for each file name, with its options."""
        view = self.ready_view()
        for name, options in files.items():
            template = Template(view, self.source, self.folder / name, **options)
            self.addCleanup(template.stopService)
            template.startService()
        self.run_for(5.0)

    def test_all_files_of_a_change_are_written_and_then_each_command_runs_once(self) -> None:
        reloads = []

        def run(command: str) -> Deferred[bytes]:
            if command != "check":
                reloads.append((command, {(self.folder / name).read_text() for name in "abc"}))
            return deferLater(self.clock, 1.0, bytes)

        self.answer = run
        self.start(
            a={"reload": "proxy"},
            b={"reload": "proxy", "check": "check", "settle": 5.0},
            c={"reload": "dns"},
        )
        self.assertEqual(len(reloads), 2)
        reloads.clear()
        self.nodes.fail("n3")
        self.run_for(20.0)
        self.assertCountEqual(reloads, [("proxy", {"n1\nn2\n"}), ("dns", {"n1\nn2\n"})])

    def test_a_slow_reload_holds_back_its_own_files_only(self) -> None:
        durations = {"slow": 20.0, "quick": 0.0}
        self.answer = lambda command: deferLater(self.clock, durations[command], bytes)
        self.start(a={"reload": "slow"}, b={"reload": "slow"}, c={"reload": "quick"})
        self.nodes.fail("n3")
        self.run_for(10.0)
        outdated = [name for name in "abc" if "n3" in (self.folder / name).read_text()]
        self.assertEqual(outdated, ["a", "b"])
        self.run_for(30.0)
        self.assertEqual(self.ran().count("slow"), 2)

    def test_a_shared_reload_that_fails_runs_once_a_minute(self) -> None:
        self.answer = lambda command: deferLater(self.clock, 0.1, self.refuse, command)
        self.start(a={"reload": "proxy"}, b={"reload": "proxy"})
        self.run_for(60.0)
        self.assertEqual(self.ran(), ["proxy", "proxy"])


class RefusalTests(TemplateCase):
    def test_a_wrong_template_is_refused_with_its_line(self) -> None:
        for text, line in (
            ("a\n{% for %}", 2),
            ("{{ a", 1),
            ("a\n\n{% endif %}", 3),
            ("{{ x | nosuch }}", 1),
        ):
            self.source.write_text(text)
            error = self.assertRaises(
                InvalidRequest, Template, self.new_view(), self.source, self.file
            )
            self.assertIn(f"{self.source}, line {line}: ", str(error))

    def test_a_template_that_can_not_be_read_is_refused(self) -> None:
        fifo = self.folder / "fifo"
        os.mkfifo(fifo)
        binary = self.folder / "binary"
        binary.write_bytes(b"\xff")
        for source, reason in (
            (self.folder / "none", "No such file"),
            (self.folder, "it is a directory"),
            (fifo, "it is a FIFO"),
            (binary, "codec can't decode"),
        ):
            error = self.assertRaises(InvalidRequest, Template, self.new_view(), source, self.file)
            self.assertIn(f"cannot read {source}: ", str(error))
            self.assertIn(reason, str(error))

    def test_a_bad_argument_is_refused_by_its_name(self) -> None:
        for options, what in (
            ({"check": " "}, "check"),
            ({"reload": ["x"]}, "reload"),
            ({"reload": "a\0"}, "reload"),
            ({"settle": -1}, "settle"),
            ({"settle": 11.0}, "must not be greater than at_most"),
            ({"at_most": 0}, "at_most"),
            ({"mode": "640"}, "mode"),
            ({"mode": 0o10000}, "mode"),
            ({"mode": True}, "mode"),
            ({"destination": ""}, "destination"),
            ({"source": b"x"}, "source"),
            ({"source": 3}, "source"),
            ({"view": None}, "view"),
        ):
            arguments = {
                "view": self.new_view(),
                "source": self.source,
                "destination": self.file,
                **options,
            }
            self.assertIn(f"{what}", str(self.assertRaises(InvalidRequest, Template, **arguments)))

    def test_without_jinja2_the_error_names_the_extra(self) -> None:
        with mock.patch.dict(sys.modules, {"jinja2": None}):
            error = self.assertRaises(
                InvalidRequest, Template, self.new_view(), self.source, self.file
            )
        self.assertIn("pip install jinja2", str(error))


# With real commands, in the reactor.


async def write(folder: Path, **commands: str) -> None:
    """Write the file ``a b`` in a folder once, with these commands."""
    (folder / "t.j2").write_text(NAMES)
    async with Serf(EmbeddedCluster(reactor, nodes=2, seed=1).endpoints()) as serf:
        view = await ClusterView(serf).when_ready()
        try:
            await Template(view, folder / "t.j2", folder / "a b", **commands).write_once()  # type: ignore[arg-type]
        finally:
            await view.stopService()


@in_reactor
async def test_a_shell_runs_the_commands_and_a_reload_may_leave_a_program_running(
    tmp_path: Path,
) -> None:
    copy, pid = tmp_path / "copy", tmp_path / "pid"
    reload = f"cp {shlex.quote(str(tmp_path / 'a b'))} {copy}; sleep 1000 & echo $! > {pid}"
    await write(tmp_path, check="grep -q n1 %s", reload=reload)
    assert copy.read_text() == "n1\nn2\n"
    assert _runs(int(pid.read_text()))
    os.kill(int(pid.read_text()), signal.SIGKILL)


@in_reactor
async def test_the_end_of_a_commands_output_is_reported_and_cannot_contain_the_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SERF_RPC_AUTH", "s3cret")
    with pytest.raises(SerfError, match=r"no key$"):
        await write(tmp_path, reload="seq 1000; echo ${SERF_RPC_AUTH-no key}; false")


@in_reactor
async def test_a_check_that_hangs_is_killed_with_what_it_has_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(constant, "HANDLER_TIMEOUT", 1.0)
    pids = tmp_path / "pids"
    with pytest.raises(SerfError, match="a b: the check failed: killed after 1 s"):
        await write(tmp_path, check=f"sleep 1000 & echo $! $$ > {pids}; wait")
    assert not (tmp_path / "a b").exists()
    for pid in pids.read_text().split():
        assert holds_in_time(lambda pid=pid: not _runs(int(pid)))  # type: ignore[misc]


def _runs(pid: int) -> bool:
    try:
        return " Z " not in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
