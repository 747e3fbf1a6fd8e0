"""The table of options, and the configuration file."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import new_folder
from txserf.config import settings
from txserf.config.loader import ConfigLoader
from txserf.config.settings import SETTINGS, ConfigError


class FileCase(SynchronousTestCase):
    def file(self, text: str | bytes, name: str = "txserf.toml") -> Path:
        """Write a file."""
        path = new_folder(self) / name
        path.write_bytes(text.encode() if isinstance(text, str) else text)
        return path

    def refusal(self, text: str | bytes) -> str:
        """Return the error for a file with this text, with FILE in place of its path."""
        path = self.file(text)
        told = str(self.assertRaises(ConfigError, settings.load, path))
        self.assertIn(str(path), told)
        return told.replace(str(path), "FILE")


class LoadTests(FileCase):
    def test_the_keys_are_the_names_of_the_options(self) -> None:
        path = self.file(
            'agent = "db1,db2"\nhandler = ["user:deploy=./deploy.sh"]\nhandler-timeout = 2.5\n'
        )
        self.assertEqual(
            settings.load(path),
            {"agent": "db1,db2", "handler": ("user:deploy=./deploy.sh",), "handler-timeout": 2.5},
        )

    def test_every_option_may_be_in_it_but_the_files_own_name(self) -> None:
        for row in SETTINGS:
            value = row.default or {str: "x", bool: True}.get(row.kind.type, 1)
            if row.kind.multiple:
                value = []
            text = f"{row.name} = {json.dumps(value)}"
            if row.name == "config":
                self.assertIn("there is no option 'config'", self.refusal(text))
            else:
                self.assertEqual(list(settings.load(self.file(text))), [row.name])

    def test_an_unknown_key_that_is_near_to_a_known_one_is_refused_with_that(self) -> None:
        for key, known in {
            "agents": "agent",
            "agnet": "agent",
            "Handler": "handler",
            "log_format": "log-format",
        }.items():
            told = self.refusal(f'{key} = "x"')
            self.assertIn(f"FILE: there is no option {key!r} (did you mean {known}?)", told)

    def test_a_table_is_refused_by_name(self) -> None:
        told = "there is no option 'txserf'; write options at the top of the file, not in a table"
        self.assertIn(told, self.refusal('[txserf]\nagent = "x"'))

    def test_a_port_may_be_a_number(self) -> None:
        self.assertEqual(settings.load(self.file("http = 9100")), {"http": "9100"})
        self.assertEqual(settings.load(self.file('http = "tcp:9100"')), {"http": "tcp:9100"})
        for wrong in ("0", "65536", "true"):
            self.assertIn("http must be text or a port", self.refusal(f"http = {wrong}"))

    def test_a_wrong_value_is_refused_with_what_the_option_takes(self) -> None:
        for text, told in {
            "agent = 7373": "agent must be text",
            "handler = [1]": "handler must be a list of text",
            "concurrency = 0": "concurrency must be a whole number above 0",
            "concurrency = true": "concurrency must be a whole number above 0",
            "concurrency = 1.5": "concurrency must be a whole number above 0",
            "handler-timeout = -1": "handler-timeout must be a number of seconds",
            "handler-timeout = nan": "handler-timeout must be a number of seconds",
            "handler-timeout = inf": "handler-timeout must be a number of seconds",
            f"handler-timeout = 0x{'f' * 10_000}": "handler-timeout must be a number of seconds",
            "drain-timeout = 0": "drain-timeout must be a number of seconds above 0",
            "embedded = 1001": "embedded must be a whole number from 1 to 1000",
            "embedded-port = 65536": "embedded-port must be a whole number from 1 to 65535",
            "embedded-quiet = 1": "embedded-quiet must be true or false",
            'log-format = "xml"': "log-format must be text or json",
            "template = [1]": "template must be an array of tables",
        }.items():
            self.assertEqual(self.refusal(text), f"FILE: {told}")

    def test_a_refusal_shows_no_value_that_may_hold_a_key(self) -> None:
        for text in (
            'agent = ["serf://a?AuthKey=s3cret"]',
            'agent = "serf://a?AuthKey=s3cret',
            "s3cret = 1\x00",
        ):
            self.assertNotIn("s3cret", self.refusal(text).replace("'s3cret'", "NAME"))

    def test_what_is_not_toml_is_refused_with_its_place(self) -> None:
        self.assertIn("FILE is not TOML: ", self.refusal("agent = = 1"))
        self.assertIn("line 1", self.refusal("agent = = 1"))

    def test_what_is_nested_too_deep_is_refused(self) -> None:
        for text in ("[" * 5000, "[" * 5000 + "]" * 5000, "{a = " * 5000):
            self.assertEqual(
                self.refusal(f"handler = {text}"), "FILE is not TOML: it is nested too deeply"
            )

    def test_what_is_no_regular_file_is_refused_and_not_waited_for(self) -> None:
        path = new_folder(self) / "fifo"
        os.mkfifo(path)
        for name, kind in (
            (path, "a FIFO"),
            (path.parent, "a directory"),
            (Path("/dev/zero"), "a device"),
        ):
            told = str(self.assertRaises(ConfigError, settings.load, name))
            self.assertEqual(told, f"cannot read {name}: it is {kind}")

    def test_what_is_not_utf8_is_refused(self) -> None:
        self.assertIn("FILE is not TOML: ", self.refusal(b'agent = "\xff"'))

    def test_a_file_that_is_not_there_is_refused(self) -> None:
        told = str(self.assertRaises(ConfigError, settings.load, Path("/nowhere/txserf.toml")))
        self.assertEqual(told, "cannot read /nowhere/txserf.toml: No such file or directory")

    def test_where_nothing_reads_toml_the_extra_is_named(self) -> None:
        path = self.file("")
        with mock.patch.dict(sys.modules, {"tomllib": None, "tomli": None}):
            told = str(self.assertRaises(ConfigError, settings.load, path))
        self.assertRegex(told, r"^--config needs tomli; run: pip install tomli$")


class CheckTests(SynchronousTestCase):
    def refusal(self, **given: object) -> str:
        return str(self.assertRaises(ConfigError, ConfigLoader(given).load))

    def test_options_of_the_embedded_cluster_need_it(self) -> None:
        for name in ("embedded_port", "embedded_quiet"):
            self.assertIn("need --embedded", self.refusal(**{name: 1}))

    def test_the_port_of_the_last_embedded_agent_has_to_exist(self) -> None:
        self.assertIn("--embedded-port is too high", self.refusal(embedded=2, embedded_port=65535))

    def test_agents_are_real_or_embedded(self) -> None:
        self.assertIn("not both", self.refusal(agent="a", embedded=1))

    def test_a_state_needs_handlers(self) -> None:
        self.assertIn("--state needs", self.refusal(state="/tmp/x"))

    def test_the_folder_of_a_state_has_to_be_there(self) -> None:
        self.assertIn("no directory /nowhere", self.refusal(state="/nowhere/x", handler=["true"]))
        link = new_folder(self) / "link"
        link.symlink_to("/nowhere/x")
        self.assertIn("no directory /nowhere", self.refusal(state=str(link), handler=["true"]))

    def test_a_state_is_a_regular_file(self) -> None:
        folder = new_folder(self)
        os.mkfifo(folder / "fifo")
        (folder / "link").symlink_to("fifo")
        for path, kind in {
            "/": "a directory",
            "/dev/null": "a device",
            str(folder / "fifo"): "a FIFO",
            str(folder / "link"): "a FIFO",
        }.items():
            self.assertEqual(
                self.refusal(state=path, handler=["true"]), f"--state {path} is {kind}, not a file"
            )

    def test_a_state_that_the_system_refuses_is_refused_by_name(self) -> None:
        folder = new_folder(self)
        (folder / "file").touch()
        (folder / "loop").symlink_to("loop")
        for path, told in {
            f"/{'a' * 5000}": "File name too long",
            str(folder / "file" / "x"): "Not a directory",
            str(folder / "loop"): "Too many levels of symbolic links",
            "/tmp/a\0b": "null",
        }.items():
            self.assertIn(told, self.refusal(state=path, handler=["true"]))

    def test_a_state_may_be_there_already_or_not_and_may_be_a_link(self) -> None:
        folder = new_folder(self)
        (folder / "file").touch()
        (folder / "link").symlink_to("file")
        (folder / "later").symlink_to("not-yet")
        for name in ("file", "link", "later", "new"):
            ConfigLoader({"state": str(folder / name), "handler": ["true"]}).load()
