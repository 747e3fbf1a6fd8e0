"""Importing txserf installs no reactor, and loads the upper layers at their first use."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from twisted.trial.unittest import SynchronousTestCase

import txserf

pytestmark = pytest.mark.subprocess

ROOT = Path(__file__).parents[1]


def modules_after(statement: str) -> set[str]:
    """Run *statement* in a new interpreter, and return the modules that it loaded."""
    script = f"import sys; sys.path.insert(0, sys.argv[1]); {statement}; print(*sys.modules)"
    argv = [sys.executable, "-W", "error", "-c", script, str(ROOT)]
    process = subprocess.run(argv, check=True, capture_output=True, text=True)
    return set(process.stdout.split())


class ImportTests(SynchronousTestCase):
    def test_importing_txserf_loads_only_constants_and_errors(self) -> None:
        loaded = modules_after("import txserf")
        ours = {name for name in loaded if name.partition(".")[0] == "txserf"}
        self.assertEqual(ours, {"txserf", "txserf._version", "txserf.constant", "txserf.errors"})

    def test_creating_a_serf_does_not_import_endpoints_or_tls(self) -> None:
        loaded = modules_after("import txserf; txserf.Serf()")
        deferred_modules = {"twisted.internet.endpoints", "twisted.internet.reactor", "OpenSSL"}
        self.assertEqual(loaded & deferred_modules, set())

    def test_the_embedded_cluster_is_loaded_at_its_first_use(self) -> None:
        loaded = modules_after("import txserf; txserf.embedded.EmbeddedCluster()")
        self.assertIn("txserf.embedded", loaded)
        self.assertNotIn("twisted.internet.reactor", loaded)
        self.assertIn("embedded", dir(txserf))

    def test_no_import_installs_a_reactor(self) -> None:
        statement = "import txserf; [getattr(txserf, name) for name in txserf.__all__]"
        others = "import txserf.cli.main, txserf.service.tap, txserf.web.api, txserf.web.service"
        self.assertNotIn("twisted.internet.reactor", modules_after(f"{statement}; {others}"))
