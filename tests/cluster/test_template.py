"""`Template`: its arguments, `write_once`, and real shell commands."""

from __future__ import annotations

import itertools
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import SkipTest, mock

import pytest
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater

from tests.agents import holds_in_time
from tests.cluster.view_case import EVENT_DELAY, ViewCase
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

LIST_NAMES = "{% for member in select() %}\n{{ member.name }}\n  {% endfor %}\n"


class TemplateCase(ViewCase):
    """
    A test with a template file. Shell commands are recorded instead of run.

    :ivar commands: the time and the command line of every command.
    :ivar on_command: receives a command line, and returns the Deferred of its output.
    """

    def setUp(self) -> None:
        super().setUp()
        self.folder = new_folder(self)
        self.source = self.folder / "t.j2"
        self.file = self.folder / "out"
        self.source.write_text(LIST_NAMES)
        self.log = Log(self)
        self.commands: list[tuple[float, str]] = []
        self.on_command: Callable[[str], Deferred[bytes]] = self.pass_command
        self.pending_commands: list[Deferred[bytes]] = []
        self.patch(template_runner, "run_shell", self.fake_run_shell)

    def fake_run_shell(
        self, reactor: object, command: str, stdin: bytes, env: object, *, allow_background: bool
    ) -> Deferred[bytes]:
        self.commands.append((self.clock.seconds(), command))
        return self.on_command(command)

    def start_template(self, view: ClusterView | None = None, **options: Any) -> Template:
        """Start a template, and wait for its first update."""
        if view is None:
            view = self.new_view()
        options.setdefault("reload", "reload")
        template = Template(view, self.source, self.file, **options)
        self.addCleanup(template.stopService)

        template.startService()
        self.run_for(0.5)
        return template

    def pop_commands(self) -> list[str]:
        """Return the commands since the last call."""
        commands = self.commands
        self.commands = []
        return [command for _, command in commands]

    def pass_command(self, command: str) -> Deferred[bytes]:
        return succeed(b"")

    def hold_command(self, command: str) -> Deferred[bytes]:
        """Keep the command running until the test fires its Deferred in `pending_commands`."""
        finished: Deferred[bytes] = Deferred()
        self.pending_commands.append(finished)
        return finished

    def fail_command(self, command: str) -> Deferred[bytes]:
        raise ScriptFailed("exit code 1", output=b"line 3: no such thing\n")

    def count_logged(self, text: str) -> int:
        return sum(text in line for line in self.log.texts)


class WriteOnceTests(TemplateCase):
    """`Template.write_once`."""

    def new_template(self, **options: Any) -> Template:
        return Template(self.ready_view(), self.source, self.file, **options)

    def write_once(self, template: Template) -> Deferred[None]:
        """Call `Template.write_once`, and give the agent time to answer."""
        written = template.write_once()
        self.run_for(0.1)
        return written

    def test_the_file_is_written_and_later_changes_are_ignored(self) -> None:
        first = self.new_template(reload="reload")
        second = self.new_template(reload="reload")
        for template, commands in ((first, ["reload"]), (first, []), (second, [])):
            self.successResultOf(self.write_once(template))
            self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")
            self.assertEqual(self.pop_commands(), commands)

        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY + 1.0)
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")
        self.assertEqual(self.pop_commands(), [])

    def test_a_failure_is_returned_and_not_logged(self) -> None:
        self.on_command = self.fail_command
        template = self.new_template(check="check")
        error = self.failureResultOf(self.write_once(template), SerfError).value
        self.assertIn("the check failed: exit code 1: line 3: no such thing", str(error))
        self.assertFalse(self.file.exists())
        self.assertEqual(self.count_logged("the check failed"), 0)

    def test_the_next_run_repeats_a_failed_reload_until_it_succeeds(self) -> None:
        self.on_command = self.fail_command
        for _ in range(2):
            self.failureResultOf(self.write_once(self.new_template(reload="reload")), SerfError)
        self.on_command = self.pass_command
        for _ in range(2):
            self.successResultOf(self.write_once(self.new_template(reload="reload")))
        self.assertEqual(self.pop_commands(), ["reload"] * 3)
        self.assertEqual(sorted(os.listdir(self.folder)), ["out", "t.j2"])

    def test_every_run_reloads_if_the_folder_is_read_only(self) -> None:
        self.file.write_text("n1\nn2\nn3\n")
        with mock.patch("os.access", return_value=False):
            self.successResultOf(self.write_once(self.new_template(reload="reload")))
        self.assertEqual(self.pop_commands(), ["reload"])

    def test_the_mode_is_set_even_if_the_content_is_right(self) -> None:
        for mode in (0o644, 0o600):
            self.successResultOf(self.write_once(self.new_template(mode=mode)))
        self.assertEqual(self.file.stat().st_mode & 0o777, 0o600)

    def test_only_a_link_that_was_there_at_the_start_is_followed(self) -> None:
        target = self.folder / "target"
        early = self.new_template()
        self.file.symlink_to(target)
        self.failureResultOf(self.write_once(early), SerfError)
        self.assertFalse(target.exists())
        self.successResultOf(self.write_once(self.new_template()))
        self.assertTrue(target.exists())

    def test_a_link_of_another_user_is_not_followed(self) -> None:
        self.file.symlink_to(self.folder / "target")
        if os.geteuid() == 0:
            os.lchown(self.file, 12345, -1)
        self.patch(os, "geteuid", lambda: 0)
        failure = self.failureResultOf(self.write_once(self.new_template()), SerfError)
        self.assertIn("a link of another user", str(failure.value))

    def test_cancelling_kills_the_check(self) -> None:
        self.on_command = self.hold_command
        written = self.write_once(self.new_template(check="check"))
        written.cancel()
        self.failureResultOf(written, CancelledError)
        self.assertFalse(self.file.exists())

    def test_a_running_template_rejects_write_once(self) -> None:
        self.assertRaises(InvalidRequest, self.start_template().write_once)


class RenderTests(TemplateCase):
    def test_the_file_is_written_when_the_view_is_ready_and_after_a_change(self) -> None:
        self.start_template()
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")
        self.assertEqual(self.pop_commands(), ["reload"])

        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY + 1.0)
        self.assertEqual(self.file.read_text(), "n1\nn2\n")
        self.assertEqual(self.pop_commands(), ["reload"])

    def test_a_template_can_use_members_select_and_agent(self) -> None:
        self.source.write_text(
            "{{ members.n2.address }} {{ members | list }} "
            "{{ select(role='web') }} {{ agent.name }}"
        )
        self.start_template()
        address = self.read_members()["n2"].address
        self.assertEqual(self.file.read_text(), f"{address} ['n1', 'n2', 'n3'] [] n1")

    def test_tags_can_have_the_names_of_dict_methods(self) -> None:
        self.nodes.add("items", {"items": "x", "get": "y"})
        self.source.write_text(
            '{{ members.get("items").tags.get("items") }} '
            '{{ members.n1.tags.get("items", "none") }}\n'
            '{{ members["items"].tags.items() | sort }} {{ members.n1.tags.items() | list }}\n'
        )
        self.start_template()
        self.assertEqual(self.file.read_text(), "x none\n[('get', 'y'), ('items', 'x')] []\n")

    def test_a_template_includes_files_of_its_folder_only(self) -> None:
        (self.folder / "part").write_text("a part")
        self.source.write_text("{% include 'part' %}")
        self.start_template()
        self.assertEqual(self.file.read_text(), "a part")

        self.source.write_text("{% include '../../etc/passwd' %}")
        self.start_template()
        self.assertEqual(self.file.read_text(), "a part")
        self.assertEqual(self.count_logged("t.j2, line 1: "), 1)

    def test_a_render_error_is_logged_and_retried_at_the_next_change(self) -> None:
        for expression in (
            "{{ nobody }}",
            "{{ agent.tags.nobody.x }}",
            "{{ 1 / 0 }}",
            "{{ range(10 ** 9) | list }}",
            "{{ select.__self__ }}",
            "{{ members.n1.tags.update(a='b') }}",
        ):
            self.source.write_text(
                f"one\n{{% if members.n3.status == 'alive' %}}\n{expression}\n{{% endif %}}\n"
            )
            template = self.start_template()
            self.run_for(61.0)
            template.stopService()
            self.assertEqual(self.count_logged("t.j2, line 3: "), 1, expression)
            self.assertFalse(self.file.exists())
            self.log.events.clear()
        self.start_template()
        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY + 1.0)
        self.assertEqual(self.file.read_text(), "one\n")
        self.assertEqual(self.pop_commands(), ["reload"])


class UnsafeMemberTests(TemplateCase):
    """Names and tags cannot inject lines into a configuration file."""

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

    def test_unsafe_members_are_left_out_and_logged_once(self) -> None:
        self.source.write_text(
            "{{ members | list }} {{ select(role='web') | map(attribute='name') | list }}"
        )
        self.start_template()
        self.assertEqual(
            self.file.read_text(), "['n1', 'n2', 'n3', 'w1', 'w7', 'w8'] ['w1', 'w7', 'w8']"
        )

        self.nodes.fail("n3")
        self.run_for(2 * EVENT_DELAY)
        (line,) = (text for text in self.log.texts if "left out" in text)
        self.assertIn(
            r"'w2\n    server evil 10.0.0.1:80', 'w3 weight 0', 'w4\xa0', 'w5', 'w6'", line
        )

    def test_an_unsafe_tag_name_hides_even_the_local_node(self) -> None:
        self.serf.set_tags({"a\nb": "1"})
        self.run_for(EVENT_DELAY)
        self.source.write_text("{{ agent is defined }} {{ 'n1' in members }}")
        self.start_template()
        self.assertEqual(self.file.read_text(), "False False")

    def test_the_examples_render_valid_files(self) -> None:
        for name, expected in (
            ("hosts.j2", ["n1.serf", "n2.serf", "n3.serf", "w1.serf", "w7.serf", "w8.serf"]),
            ("haproxy.cfg.j2", ["w1"]),
        ):
            self.source.write_text((EXAMPLES / name).read_text())
            self.start_template().stopService()
            lines = [line.split() for line in self.file.read_text().splitlines()]
            found = [words[1] for words in lines if words and words[0] in ("server", "127.0.0.1")]
            self.assertEqual([name for name in found if name != "localhost"], expected)
        if shutil.which("haproxy") is None:
            raise SkipTest("there is no haproxy")
        subprocess.run(["haproxy", "-c", "-f", self.file], check=True, capture_output=True)


class SchedulingTests(TemplateCase):
    def test_a_burst_is_rendered_once_after_it_is_quiet(self) -> None:
        for number in range(20):
            self.nodes.add(f"w{number:02}")
        self.run_for(EVENT_DELAY)
        view = self.ready_view()
        # During a burst, the agent sends events every three seconds, so settle must be longer.
        self.start_template(view=view, settle=4.0)
        self.commands.clear()
        change_times: list[float] = []
        view.on_change(lambda old, new: change_times.append(self.clock.seconds()))
        for number in range(20):
            self.nodes.fail(f"w{number:02}")
            self.run_for(0.3)
        self.run_for(20.0)
        self.assertEqual(len(change_times), 20)
        self.assertGreater(change_times[-1], change_times[0] + 2.0)
        self.assertEqual(len(self.commands), 1)

        reloaded_at, _ = self.commands[0]
        self.assertTrue(4.0 <= reloaded_at - change_times[-1] < 4.2, (reloaded_at, change_times))
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")

    def test_constant_changes_are_rendered_after_at_most(self) -> None:
        self.source.write_text("{{ members.n3.tags.number }}")
        self.set_tags("n3", number="x")
        self.run_for(EVENT_DELAY)
        self.start_template(view=self.ready_view(), settle=9.0, at_most=12.0)
        self.commands.clear()
        for number in range(20):
            self.set_tags("n3", number=str(number))
            self.run_for(3.0)
        reload_times = [time for time, _ in self.commands]
        gaps = [later - earlier for earlier, later in itertools.pairwise(reload_times)]
        self.assertGreater(len(gaps), 2)
        self.assertTrue(all(12.0 <= gap < 12.0 + EVENT_DELAY for gap in gaps), gaps)

    def test_changes_during_a_reload_are_rendered_after_it(self) -> None:

        self.on_command = self.hold_command
        self.start_template()
        self.nodes.fail("n3")
        self.run_for(2 * EVENT_DELAY)
        self.assertEqual(len(self.pending_commands), 1)
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")

        self.pending_commands[0].callback(b"")
        self.run_for(1.5)
        self.assertEqual(len(self.pending_commands), 2)
        self.assertEqual(self.file.read_text(), "n1\nn2\n")
        self.pending_commands[1].callback(b"")

    def test_while_the_view_is_stale_nothing_is_written(self) -> None:
        view = self.ready_view()
        template = self.start_template(view=view)
        self.pop_commands()

        self.nodes.fail("n3")
        self.run_for(EVENT_DELAY - 1.0)
        for name in ("n1", "n2"):
            self.nodes.fail(name)
        self.run_for(0.2)
        self.assertTrue(view.stale)

        template._runner._member_changed(None, None)
        self.file.write_text("old")
        self.run_for(30.0)
        self.assertEqual(self.file.read_text(), "old")
        self.assertEqual(self.pop_commands(), [])

        for name in ("n1", "n2"):
            self.nodes.recover(name)
        self.run_for(60.0)
        self.assertFalse(view.stale)
        self.assertEqual(self.file.read_text()[:2], "n1")
        self.assertEqual(self.pop_commands()[:1], ["reload"])

    def test_a_view_that_turns_stale_during_the_check_keeps_the_file(self) -> None:
        checking: Deferred[bytes] = Deferred()
        self.on_command = lambda command: checking
        view = self.ready_view()
        self.start_template(view=view, check="check %s")
        for name in ("n1", "n2"):
            self.nodes.fail(name)
        self.run_for(0.2)
        checking.callback(b"")
        self.assertFalse(self.file.exists())
        self.assertEqual(os.listdir(self.folder), ["t.j2"])

    def test_a_stopped_template_renders_nothing_until_it_restarts(self) -> None:
        template = self.start_template()
        self.successResultOf(template.stopService())
        self.nodes.fail("n3")
        self.run_for(3 * EVENT_DELAY)
        early = Template(self.new_view(), self.source, self.file)
        early.startService()
        early.stopService()  # before its view is ready
        self.run_for(1.0)
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")

        template.view.stopService()  # as their parent service would
        template.startService()
        self.run_for(0.5)
        self.assertEqual(self.file.read_text(), "n1\nn2\n")


class WriteTests(TemplateCase):
    def test_an_unchanged_file_is_only_reloaded_at_the_start(self) -> None:
        self.file.write_text("n1\nn2\nn3\n")
        before = self.file.stat()
        self.start_template(check="check %s")
        after = self.file.stat()
        self.assertEqual(before.st_ino, after.st_ino)
        self.assertEqual(before.st_mtime_ns, after.st_mtime_ns)
        self.assertEqual(self.pop_commands(), ["reload"])

        self.run_for(100.0)
        self.assertEqual(self.pop_commands(), [])

    def test_a_file_stays_for_a_minute_while_the_agent_knows_only_itself(self) -> None:
        """After a restart of the machine, the agent may find its cluster some seconds later."""
        self.nodes.add("n4", join=False)
        self.serf = self.new_serf("n4")
        self.file.write_text("n1\n")
        self.start_template()
        self.run_for(50.0)
        self.assertEqual(self.file.read_text(), "n1\n")
        self.assertEqual(self.pop_commands(), [])
        self.assertEqual(self.count_logged("old file stays"), 1)

        self.run_for(20.0)
        self.assertEqual(self.file.read_text(), "n4\n")
        self.assertEqual(self.pop_commands(), ["reload"])

    def test_isolation_holds_the_file_until_a_minute_after_the_last_failure(self) -> None:
        self.nodes = self.cluster(8)
        self.nodes.failure_detection = 15.0  # so that all failures take more than a minute
        self.serf = self.new_serf("n1")
        view = self.start_template().view
        self.pop_commands()

        self.nodes.partition(["n1"])
        while len(view.select()) > 1:
            self.run_for(1.0)
        self.run_for(58.0)
        self.assertEqual(len(self.file.read_text().split()), 8)
        self.assertEqual(self.pop_commands(), [])

        self.run_for(4.0)
        self.assertEqual(self.file.read_text(), "n1\n")
        self.assertEqual(self.pop_commands(), ["reload"])

    def test_a_healed_partition_neither_changes_nor_delays_the_file(self) -> None:
        self.nodes = self.cluster(8)
        self.serf = self.new_serf("n1")
        self.start_template()
        self.pop_commands()

        self.nodes.partition(["n1"])
        self.run_for(10.0)
        self.nodes.heal()
        self.run_for(10.0)
        self.assertEqual(self.pop_commands(), [])

        self.nodes.fail("n8")
        self.run_for(3.5)
        self.assertNotIn("n8", self.file.read_text())

    def test_a_write_error_is_logged_and_retried(self) -> None:
        self.file = self.folder / "later" / "out"
        self.start_template()
        self.assertEqual(self.count_logged("out: cannot write the file: "), 1)
        self.assertEqual(self.pop_commands(), [])

        self.file.parent.mkdir()
        self.run_for(61.0)
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")
        self.assertEqual(self.pop_commands(), ["reload"])


class CommandTests(TemplateCase):
    def test_the_check_gets_the_new_file_before_it_replaces_the_old_one(self) -> None:
        self.file.write_text("old")
        seen: list[tuple[str, str, str]] = []

        def check(command: str) -> Deferred[bytes]:
            if command.startswith("check"):
                _, name, last = shlex.split(command)
                seen.append((Path(name).read_text(), self.file.read_text(), last))
            return succeed(b"")

        self.on_command = check
        self.start_template(check="check %s x")
        self.assertEqual(seen, [("n1\nn2\nn3\n", "old", "x")])
        self.assertEqual(
            [command.split()[0] for command in self.pop_commands()], ["check", "reload"]
        )

    def test_a_failed_check_keeps_the_old_file_and_is_retried(self) -> None:
        self.file.write_text("old")
        self.on_command = self.fail_command
        self.start_template(check="check %s")
        self.assertEqual(len(self.pop_commands()), 1)
        self.assertEqual(
            self.count_logged("out: the check failed: exit code 1: line 3: no such thing"), 1
        )
        self.assertEqual(self.file.read_text(), "old")
        self.assertEqual(sorted(os.listdir(self.folder)), ["out", "t.j2"])

        self.run_for(60.0)
        self.assertEqual(self.file.read_text(), "old")
        self.assertEqual(len(self.pop_commands()), 1)

        self.on_command = self.pass_command
        self.nodes.fail("n3")
        self.run_for(2 * EVENT_DELAY)
        self.assertEqual(self.file.read_text(), "n1\nn2\n")
        self.assertEqual(len(self.pop_commands()), 2)

    def test_a_failed_reload_is_retried_every_minute(self) -> None:
        self.on_command = self.fail_command
        self.start_template()
        self.run_for(60.5)
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")
        self.assertEqual(self.pop_commands(), ["reload", "reload"])
        self.assertEqual(self.count_logged("out: the reload failed: exit code 1"), 2)

        self.on_command = self.pass_command
        self.run_for(200.0)
        self.assertEqual(self.pop_commands(), ["reload"])

    def test_a_stop_kills_a_check_and_waits_for_a_reload(self) -> None:

        template = self.start_template(check="check %s")  # Its first update is complete.
        self.on_command = self.hold_command
        self.nodes.fail("n3")
        self.run_for(2 * EVENT_DELAY)
        self.assertEqual(len(self.pending_commands), 1)
        self.successResultOf(template.stopService())
        self.assertEqual(self.file.read_text(), "n1\nn2\nn3\n")

        template = self.start_template()
        stopped = template.stopService()
        self.assertNoResult(stopped)

        self.pending_commands[1].callback(b"")
        self.successResultOf(stopped)


class ReloadGroupTests(TemplateCase):
    def start_templates(self, **files: dict[str, Any]) -> None:
        """Start a template of the same view for each file name, with its options."""
        view = self.ready_view()
        for name, options in files.items():
            template = Template(view, self.source, self.folder / name, **options)
            self.addCleanup(template.stopService)
            template.startService()
        self.run_for(5.0)

    def test_each_reload_runs_once_after_all_files_are_written(self) -> None:
        reloads = []

        def record_reload(command: str) -> Deferred[bytes]:
            if command != "check":
                contents = {(self.folder / name).read_text() for name in "abc"}
                reloads.append((command, contents))
            return deferLater(self.clock, 1.0, bytes)

        self.on_command = record_reload
        self.start_templates(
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
        self.on_command = lambda command: deferLater(self.clock, durations[command], bytes)
        self.start_templates(a={"reload": "slow"}, b={"reload": "slow"}, c={"reload": "quick"})

        self.nodes.fail("n3")
        self.run_for(10.0)
        outdated = [name for name in "abc" if "n3" in (self.folder / name).read_text()]
        self.assertEqual(outdated, ["a", "b"])

        self.run_for(30.0)
        self.assertEqual(self.pop_commands().count("slow"), 2)

    def test_a_shared_reload_that_fails_runs_once_a_minute(self) -> None:
        self.on_command = lambda command: deferLater(self.clock, 0.1, self.fail_command, command)
        self.start_templates(a={"reload": "proxy"}, b={"reload": "proxy"})
        self.run_for(60.0)
        self.assertEqual(self.pop_commands(), ["proxy", "proxy"])


class ArgumentTests(TemplateCase):
    def test_a_syntax_error_is_reported_with_its_line(self) -> None:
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

    def test_an_unreadable_template_is_rejected(self) -> None:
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

    def test_the_error_names_the_invalid_argument(self) -> None:
        for options, expected in (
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
            error = self.assertRaises(InvalidRequest, Template, **arguments)
            self.assertIn(expected, str(error))

    def test_the_error_says_how_to_install_jinja2(self) -> None:
        with mock.patch.dict(sys.modules, {"jinja2": None}):
            error = self.assertRaises(
                InvalidRequest, Template, self.new_view(), self.source, self.file
            )
        self.assertIn("pip install jinja2", str(error))


# These tests run real commands in the real reactor.


async def write_with_commands(folder: Path, **commands: Any) -> None:
    """Write the file ``a b`` in a folder once, with these commands."""
    (folder / "t.j2").write_text(LIST_NAMES)
    async with Serf(EmbeddedCluster(reactor, nodes=2, seed=1).endpoints()) as serf:
        view = await ClusterView(serf).when_ready()
        try:
            await Template(view, folder / "t.j2", folder / "a b", **commands).write_once()
        finally:
            await view.stopService()


@in_reactor
async def test_a_reload_can_leave_a_program_running(
    tmp_path: Path,
) -> None:
    copy = tmp_path / "copy"
    pid = tmp_path / "pid"
    reload = f"cp {shlex.quote(str(tmp_path / 'a b'))} {copy}; sleep 1000 & echo $! > {pid}"
    await write_with_commands(tmp_path, check="grep -q n1 %s", reload=reload)
    assert copy.read_text() == "n1\nn2\n"
    assert is_running(int(pid.read_text()))
    os.kill(int(pid.read_text()), signal.SIGKILL)


@in_reactor
async def test_the_error_ends_with_the_output_and_contains_no_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SERF_RPC_AUTH", "s3cret")
    with pytest.raises(SerfError, match=r"no key$"):
        await write_with_commands(tmp_path, reload="seq 1000; echo ${SERF_RPC_AUTH-no key}; false")


@in_reactor
async def test_a_hanging_check_is_killed_with_its_children(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(constant, "HANDLER_TIMEOUT", 1.0)
    pids = tmp_path / "pids"
    with pytest.raises(SerfError, match="a b: the check failed: killed after 1 s"):
        await write_with_commands(tmp_path, check=f"sleep 1000 & echo $! $$ > {pids}; wait")
    assert not (tmp_path / "a b").exists()

    child, shell = map(int, pids.read_text().split())
    assert holds_in_time(lambda: not is_running(child))
    assert holds_in_time(lambda: not is_running(shell))


def is_running(pid: int) -> bool:
    try:
        return " Z " not in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
