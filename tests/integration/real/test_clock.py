"""The programs of txserf, on a machine whose clock is set back."""

import socket
import subprocess
import sys

import pytest

from tests.helpers.agents import HANG_TIMEOUT

# A clock that always runs backwards, so a timer that relies on it never fires.
PROGRAM = """
import sys, time
now = time.monotonic
time.time = lambda: 1.7e9 - now()
from txserf._app.cli.main import main
sys.exit(main(sys.argv[1:]))
"""


@pytest.mark.parametrize("command", [["wait", "1"], ["run"]])
def test_retries_continue_when_the_system_clock_is_set_back(
    command: list[str],
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HANG_TIMEOUT)
        agent = f"127.0.0.1:{server.getsockname()[1]}"
        argv = [sys.executable, "-c", PROGRAM, *command, "--agent", agent]
        program = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            for _ in range(2):  # after the first attempt there is a pause
                server.accept()[0].close()
        finally:
            program.kill()
            program.wait()
