"""Twisted finds the plugins of an installed txserf. ``.ci/release`` tests this for the wheel."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.subprocess

_LIST_PLUGINS = """
import sys
from twisted.application.service import IServiceMaker
from twisted.plugin import getPlugins

names = [plugin.tapname for plugin in getPlugins(IServiceMaker)]
print("txserf" in names, "txserf" in sys.modules)
"""


def test_twistd_lists_the_plugin_without_importing_txserf(tmp_path: Path) -> None:
    result = subprocess.run(
        [sys.executable, "-c", _LIST_PLUGINS], cwd=tmp_path, capture_output=True, text=True
    )
    assert (result.returncode, result.stdout) == (0, "True False\n"), result.stderr
