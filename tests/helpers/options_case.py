"""The base class for tests that load options in a temporary directory."""

import os
import sys
from typing import Any

from twisted.application.app import ServerOptions
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.folders import new_folder
from txserf._app.service.context import ServiceContext
from txserf._app.service.options import Options


class OptionsCase(SynchronousTestCase):
    def setUp(self) -> None:
        path = list(sys.path)
        self.addCleanup(setattr, sys, "path", path)
        self.folder = new_folder(self)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)

    def load_options(
        self, *arguments: str, plugin: str = "txserf", **twistd: Any
    ) -> ServiceContext:
        """Parse a command line as ``twistd`` does for a plugin."""
        options = Options()
        options.parent = ServerOptions()
        options.parent.subCommand = plugin
        options.parent.update(twistd)
        options.parseOptions(arguments)
        return options.context

    def error_message(self, *arguments: str, **twistd: Any) -> str:
        line = str(self.assertRaises(SystemExit, self.load_options, *arguments, **twistd))
        return line.removeprefix("txserf: ").removesuffix("; see 'twistd txserf --help'")

    def write_file(self, text: str, name: str = "c.toml") -> str:
        (self.folder / name).write_text(text)
        return name
