"""The command line of `twistd txserf`: the options, and the refusals."""

from __future__ import annotations

import contextlib
import io
import os
import sys
import traceback
from pathlib import Path

from twisted.application.app import ServerOptions
from twisted.python.usage import UsageError

import txserf
from tests.service.options_case import OptionsCase
from txserf.config import settings
from txserf.config.settings import ConfigError
from txserf.rpc.model import UserEvent
from txserf.service.options import Options

PACKAGE = Path(txserf.__file__).parent


class OptionsTests(OptionsCase):
    def test_the_help_has_every_option_of_the_table_and_its_default(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as out:
            self.assertRaises(SystemExit, Options().parseOptions, ["--help"])
        told = " ".join(out.getvalue().split())
        for row in settings.SETTINGS:
            self.assertIn(f"--{row.name}", told)
            self.assertIn(row.help.split(",")[0].split(" or ")[0].split(" '")[0][:30], told)
            if row.default:
                self.assertIn(f"[default: {row.default_text}]", told)

    def test_handlers_add_up_in_their_order(self) -> None:
        router = self.options("--handler", "user:a=one", "--handler", "two").config.router
        self.assertEqual(router.scripts, ["one", "two"])

    def test_the_scripts_of_the_command_line_get_the_agents_key_where_that_is_asked_for(
        self,
    ) -> None:
        def given(*more: str) -> list[bool]:
            router = self.options("--handler", "one", *more).config.router
            return [handler.rpc_auth for handler in router.routes().handlers(UserEvent("x"))]  # type: ignore[attr-defined]

        self.assertEqual(given(), [False])
        self.assertEqual(given("--script-rpc-auth"), [True])
        self.assertEqual(given("--config", self.file("script-rpc-auth = true")), [True])

    def test_below_twistd_a_mistake_ends_the_process_with_one_line(self) -> None:
        for given, told in {
            "--concurrency=0": "--concurrency must be a whole number above 0, not '0'",
            "--agents": "No such option",
            "members": "Got unexpected extra argument",
        }.items():
            ended = str(
                self.assertRaises(SystemExit, Options(ServerOptions()).parseOptions, [given])
            )
            self.assertTrue(ended.startswith(f"txserf: {told}"), ended)
            self.assertTrue(ended.endswith("; see 'twistd txserf --help'"), ended)
            self.assertEqual(ended.count("\n"), 0)

    def test_each_option_of_the_command_line_wins_over_the_file(self) -> None:
        name = self.file(
            'handler = ["a", "b"]\nconcurrency = 3\nhandler-timeout = 4\nembedded-quiet = true\nembedded = 2'
        )
        options = self.options("--config", name, "--handler", "c", "--concurrency", "5")
        self.assertEqual(options.config.handler, ("c",))
        self.assertEqual([options.config.concurrency, options.config.handler_timeout], [5, 4])
        self.assertIs(options.config.embedded_quiet, True)

    def test_zero_on_the_command_line_wins_too(self) -> None:
        options = self.options(
            "--config", self.file("handler-timeout = 4"), "--handler-timeout", "0"
        )
        self.assertEqual(options.config.handler_timeout, 0)

    def test_an_application_is_found_where_twistd_is_started(self) -> None:
        self.file(
            "import txserf\nrouter = txserf.Router()\nrouter.any(print)", "txserf_test_local.py"
        )
        self.addCleanup(sys.modules.pop, "txserf_test_local")
        router = self.options("--app", "txserf_test_local:router").config.router
        self.assertEqual(len(router.routes().handlers(UserEvent("x"))), 1)

    def test_files_are_meant_where_twistd_is_started_and_scripts_where_it_works(self) -> None:
        (self.folder / "work").mkdir()
        (self.folder / "work" / "run.sh").touch(mode=0o755)
        options = self.options(
            "--config", self.file('state = "s"\nhandler = ["./run.sh"]'), rundir="work"
        )
        self.assertEqual(options.config.state, str(self.folder / "s"))
        os.chdir("work")
        self.assertEqual(options.loader.reload(options.config).warnings, ())
        self.assertIn("./run.sh does not exist", self.refusal("--handler", "./run.sh", rundir="/"))

    def test_what_can_not_work_is_refused_by_name(self) -> None:
        for arguments, told in {
            ("--handler", "nonsense=true"): "--handler 'nonsense=true'",
            ("--app", "txserf_nowhere:x"): "--app txserf_nowhere:x: there is no module",
            ("--agent", "a:0"): "--agent: ",
            ("--auth-key-file", "nowhere"): "cannot read --auth-key-file ",
            (
                "--auth-key-file",
                "k",
                "--embedded",
                "1",
            ): "use either --auth-key-file or --embedded, not both",
            ("--agent", "tcp:a:x"): "--agent: 'tcp:a***' is not a client endpoint: ValueError",
            ("--http", "nonsense"): "--http: 'nonsense'",
            ("--http-token-file", "t"): "--http-token-file needs --http",
            ("--http", "9100", "--http-token-file", "nowhere"): "--http-token-file ",
            ("--state", "nowhere/s", "--handler", "x"): "--state ",
            ("--http-allowed-host", "a"): "--http-allowed-host needs --http",
            ("--resync", "0"): "--resync must be a number of seconds above 0",
            ("--state", "s"): "--state needs",
            ("--config", "nowhere.toml"): "cannot read ",
            ("--concurrency", "0"): "--concurrency must be a whole number above 0, not '0'",
            (
                "--handler-timeout",
                "soon",
            ): "--handler-timeout must be a number of seconds, not 'soon'",
            ("--handler-timeout", "nan"): "--handler-timeout must be a number of seconds",
            ("--log-format", "xml"): "--log-format must be text or json",
        }.items():
            self.assertIn(told, self.refusal(*arguments))

    def test_the_token_of_the_site_is_read_from_a_file(self) -> None:
        path = self.folder / "token"
        path.write_text("t0ken\n")
        path.chmod(0o600)
        options = self.options("--http", "9100", "--http-token-file", "token")
        self.assertEqual(options.config.http_token, b"t0ken")
        self.assertNotIn("t0ken", repr(options) + repr(options.config))
        self.assertIsNone(self.options("--http", "9100").config.http_token)
        for unsendable in ("t0ken \n", "\tt0ken\n", " \n"):
            path.write_text(unsendable)
            told = self.refusal("--http", "9100", "--http-token-file", "token")
            self.assertIn("begins or ends with a blank", told)
            self.assertNotIn("t0ken", told)

    def test_nothing_that_is_shown_of_it_has_a_key(self) -> None:
        options = self.options("--agent", "serf://h?AuthKey=s3cret")
        self.assertNotIn("s3cret", repr(options.config))
        error = self.assertRaises(
            ConfigError,
            self.options,
            "--agent",
            "serf://h?AuthKey=s3cret",
            "--concurrency",
            "1",
            "--state",
            "s",
        )
        told = traceback.TracebackException.from_exception(error, capture_locals=True).format()
        ours = "".join(line for line in told if "s3cret" in line and str(PACKAGE) in line)
        self.assertEqual(ours, "")

    def test_a_json_log_goes_where_twistd_writes_its_own(self) -> None:
        for name in ("syslog", "logger"):
            self.assertIn(
                f"--{name}, not both", self.refusal("--log-format", "json", **{name: "x"})
            )
        self.options("--log-format", "text", syslog=True)

    def test_options_of_twistd_that_cannot_work_are_refused(self) -> None:
        for name in ("chroot", "euid", "python", "source", "file", "encrypted"):
            self.assertIn(f"twistd's --{name} is not supported", self.refusal(**{name: "x"}))

    def test_in_an_application_a_mistake_raises_and_the_log_cannot_be_changed(self) -> None:
        error = self.assertRaises(UsageError, Options().parseOptions, ["--log-format", "json"])
        self.assertIn("cannot change the log of your application", str(error))

    def test_a_file_that_the_new_user_cannot_write_fails_the_start(self) -> None:
        self.file("", "t.j2")
        options = self.options("--template", "t.j2:out", uid=65534)
        self.patch(os, "access", lambda path, mode: False)
        error = self.assertRaises(ConfigError, options.check_access)
        self.assertIn("no permission to create files", str(error))

    def test_on_windows_scripts_and_commands_are_refused(self) -> None:
        self.file("", "t.j2")
        self.options("--template", "t.j2:out")  # imports what depends on the real system
        self.patch(sys, "platform", "win32")
        self.assertIn("need a POSIX system", self.refusal("--handler", "true"))
        self.assertIn("need a POSIX system", self.refusal("--template", "t.j2:out:true"))
