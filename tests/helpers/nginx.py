"""A real nginx in front of txserf, configured as the manual says."""

import re
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from twisted.internet.task import deferLater

from tests.helpers.agents import free_ports
from tests.helpers.in_reactor import reactor
from tests.helpers.paths import DOCS

needs_nginx = pytest.mark.skipif(shutil.which("nginx") is None, reason="no nginx on PATH")


@asynccontextmanager
async def documented_nginx(folder: Path, txserf_port: int) -> AsyncIterator[int]:
    """Serve txserf at ``/serf/``, only to 127.0.0.1, and yield the port of nginx."""
    guide = (DOCS / "http.rst").read_text()
    (block,) = re.findall(r"code-block:: nginx\n\n((?:    .*\n)+)", guide)
    (port,) = free_ports(1)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {folder}/pid; events {{}}\n"
        f"http {{ access_log off; {paths} server {{ listen 127.0.0.1:{port};\n"
        + block.replace("9100", str(txserf_port)).replace("192.0.2.0/24", "127.0.0.1")
        + "}}"
    )

    log = folder / "error.log"
    nginx = subprocess.Popen(["nginx", "-e", log, "-c", folder / "nginx.conf", "-p", folder])
    try:
        while not (folder / "pid").exists():
            assert nginx.poll() is None, log.read_text()
            await deferLater(reactor, 0.05)
        yield port
    finally:
        nginx.terminate()
        nginx.wait()
