"""A program that is running continues after a deploy has deleted its release."""

import shutil
import signal
import subprocess
import sys

import pytest

from tests.helpers.agents import holds_in_time
from tests.helpers.paths import ROOT
from tests.helpers.program import run_program

pytestmark = [pytest.mark.subprocess, pytest.mark.usefixtures("with_tls")]

# After this statement, Python finds no further module.
DELETE_RELEASE = "import sys; sys.meta_path.clear()"

FAILOVER = f"""
from twisted.internet.testing import MemoryReactorClock
from txserf._core.connection.hosts import Host, make_endpoint
make_endpoint(Host("127.0.0.1", 7373), MemoryReactorClock(), 1)
{DELETE_RELEASE}
make_endpoint(Host("localhost", 7373), MemoryReactorClock(), 1)
"""

# The same happens if ``twistd --uid`` switches to a user who cannot read Python's own modules.
FIRST_LOOKUP = f"""
import socket, txserf
txserf.Serf("127.0.0.1")
{DELETE_RELEASE}
socket.getaddrinfo("127.0.0.1", 7373)
"""

EVENTS_ON_A_TERMINAL = f"""
from txserf import UserEvent
from txserf._app.formatting.console import Console
from txserf._app.formatting.records import ColumnFormatter
console = Console(None)
format_line = ColumnFormatter(console, lambda: 0)
{DELETE_RELEASE}
format_line(UserEvent("東京", b"v2", 1, False))
console.format_screen(["a line that is too long " * 100])
"""

MISTAKE_IN_A_TEMPLATE = f"""
import contextlib, jinja2, txserf._cluster.templates.sandbox
{DELETE_RELEASE}
with contextlib.suppress(jinja2.UndefinedError):
    jinja2.Template("{{{{ no.such_name }}}}").render()
"""


@pytest.mark.parametrize(
    "program",
    [FAILOVER, FIRST_LOOKUP, EVENTS_ON_A_TERMINAL, MISTAKE_IN_A_TEMPLATE],
    ids=["failover", "lookup", "events", "template"],
)
def test_what_may_happen_later_needs_no_further_import(program):
    argv = [sys.executable, "-c", program]
    process = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True)
    assert (process.returncode, process.stderr) == (0, "")


def test_a_reload_can_add_the_first_template(tmp_path):
    release = shutil.copytree(ROOT / "txserf", tmp_path / "txserf")
    config = tmp_path / "txserf.toml"
    config.write_text("embedded = 1")
    (tmp_path / "count.j2").write_text("{{ members | length }}")

    argv = [sys.executable, "-m", "txserf", "run", "--config", config]
    with run_program(*argv, folder=tmp_path, agents=[]) as program:
        program.wait_for_output("ready")
        shutil.rmtree(release)
        config.write_text('embedded = 1\n[[template]]\nsource = "count.j2"\ndestination = "count"')
        program.process.send_signal(signal.SIGHUP)

        program.wait_for_output("reload")
        assert "reloaded" in program.output
        assert holds_in_time((tmp_path / "count").exists)
        assert program.terminate() == 0
