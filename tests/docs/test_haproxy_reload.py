"""
The recipe's ``systemctl reload haproxy`` succeeds only if HAProxy has loaded the new file.

The tests need root, because HAProxy's worker changes its user. They use the ``haproxy`` on PATH,
and also a program that starts its workers as HAProxy 3.1 and later do.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.helpers.agents import free_ports, holds_in_time
from tests.helpers.documented_files import documented_file

pytestmark = [
    pytest.mark.linux,
    pytest.mark.slow_or_extra,
    pytest.mark.skipif(os.getuid() != 0, reason="it needs root"),
    pytest.mark.skipif(
        not (shutil.which("haproxy") and shutil.which("pgrep")), reason="it needs haproxy and pgrep"
    ),
]

CONFIG = """
global
    {user}
listen site
    bind 127.0.0.1:{port}
"""

# The worker exists before it has its port, tries for two seconds, and then changes its user.
LIKE_HAPROXY_3_1 = r"""
import os, pathlib, pwd, re, signal, socket, sys, time

def work(config):
    try:
        listener = socket.create_server(("127.0.0.1", int(re.search(r":(\d+)", config)[1])))
    except OSError:
        time.sleep(2)
        os._exit(1)
    if "user nobody" in config:
        os.setuid(pwd.getpwnam("nobody").pw_uid)
    print("Loading success", flush=True)
    signal.pause()

signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
while True:
    if os.fork() == 0:
        work(pathlib.Path(sys.argv[1]).read_text())
    signal.sigwait([signal.SIGUSR2])
"""

masters = pytest.mark.parametrize(
    "master",
    [
        pytest.param(["haproxy", "-W", "-f"], id="haproxy"),
        pytest.param([sys.executable, "-c", LIKE_HAPROXY_3_1], id="like 3.1"),
    ],
)


def configure(config: Path, port: int, user: str = "user nobody") -> None:
    config.write_text(CONFIG.format(user=user, port=port))


@contextmanager
def running(master: list[str], config: Path) -> Iterator[int]:
    """Run HAProxy, and yield the process ID of its master."""
    log = config.with_name("log")
    with (
        log.open("w") as output,
        subprocess.Popen(
            [*master, config], stdout=output, stderr=output, process_group=0
        ) as process,
    ):
        try:
            assert holds_in_time(lambda: "Loading success" in log.read_text()), log.read_text()
            yield process.pid
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def reload_succeeds(pid: int, config: Path) -> bool:
    """Run the commands of the drop-in, as systemd would."""
    drop_in = documented_file("/etc/systemd/system/haproxy.service.d/reload.conf")
    commands = re.findall("^ExecReload=(.+)", drop_in.replace("\\\n", ""), re.MULTILINE)
    script = "\n".join(commands).replace("/usr/sbin/", "").replace("haproxy --", "nobody --")
    environment = os.environ | {"MAINPID": str(pid), "CONFIG": str(config)}
    return subprocess.run(["sh", "-ec", script], env=environment).returncode == 0


@masters
def test_a_reload_fails_while_a_port_is_in_use_and_succeeds_once_it_is_free(
    master: list[str], tmp_path: Path
) -> None:
    config = tmp_path / "haproxy.cfg"
    old_port, new_port = free_ports(2)
    configure(config, old_port)
    with running(master, config) as pid:
        configure(config, new_port)
        with socket.create_server(("127.0.0.1", new_port)):
            assert not reload_succeeds(pid, config)

        assert reload_succeeds(pid, config)
        socket.create_connection(("127.0.0.1", new_port)).close()


@masters
def test_the_first_reload_replaces_a_worker_that_ran_as_another_user(
    master: list[str], tmp_path: Path
) -> None:
    config = tmp_path / "haproxy.cfg"
    old_port, new_port = free_ports(2)
    configure(config, old_port, user="")
    with running(master, config) as pid:
        configure(config, new_port)
        assert reload_succeeds(pid, config)
        socket.create_connection(("127.0.0.1", new_port)).close()
