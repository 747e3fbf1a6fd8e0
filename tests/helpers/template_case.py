"""The base class for tests of templates."""

from collections.abc import Callable
from typing import Any, NoReturn

from twisted.internet.defer import Deferred, succeed

from tests.helpers.folders import new_folder
from tests.helpers.log import Log
from tests.helpers.view_case import ViewCase
from txserf._cluster.membership.view import ClusterView
from txserf._cluster.templates.template import Template
from txserf._support import processes
from txserf._support.processes import ScriptFailed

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
        self.patch(processes, "run_shell", self.fake_run_shell)

    def fake_run_shell(
        self, reactor: object, command: str, stdin: bytes, env: object, **options: object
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

    def fail_command(self, command: str) -> NoReturn:
        raise ScriptFailed("exit code 1", output=b"line 3: no such thing\n")

    def count_logged(self, text: str) -> int:
        return sum(text in line for line in self.log.texts)
