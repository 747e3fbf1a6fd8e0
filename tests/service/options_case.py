"""The base class for tests that load options in a temporary directory."""

from __future__ import annotations

import os
import sys
from typing import Any

import click
from twisted.application.app import ServerOptions
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import new_folder
from txserf._app.config.settings import SETTINGS, ConfigError
from txserf._app.service.options import Options


class OptionsCase(SynchronousTestCase):
    def setUp(self) -> None:
        path = list(sys.path)
        self.addCleanup(setattr, sys, "path", path)
        self.folder = new_folder(self)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)

    def load_options(self, *arguments: str, **twistd: Any) -> Options:
        parent = ServerOptions()
        parent.update(twistd)
        options = Options(parent)
        parameters: list[click.Parameter] = [setting.to_click_option() for setting in SETTINGS]
        command = click.Command("run", params=parameters)
        options.load(command.make_context("run", list(arguments)).params)
        return options

    def error_message(self, *arguments: str, **twistd: Any) -> str:
        return str(self.assertRaises(ConfigError, self.load_options, *arguments, **twistd))

    def write_file(self, text: str, name: str = "c.toml") -> str:
        (self.folder / name).write_text(text)
        return name
