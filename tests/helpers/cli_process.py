"""Run the command ``txserf`` in a separate process, with pipes or in a terminal."""

import contextlib
import errno
import os
import pty
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from types import MappingProxyType

from tests.helpers.agents import HANG_TIMEOUT

PROGRAM = [sys.executable, "-m", "txserf"]
#: Like `PROGRAM`, but for ``python -c``, so that other code can run first.
TXSERF = "from txserf.__main__ import main; raise SystemExit(main())"


def txserf(
    *argv: str, exit_code: int | None = 0, environ: Mapping[str, str] = MappingProxyType({})
) -> subprocess.CompletedProcess[str]:
    """
    Run a command with pipes.

    :param exit_code: the expected exit code, or None for any.
    :param environ: additional environment variables.
    """
    result = subprocess.run(
        [*PROGRAM, *argv],
        env=os.environ | environ,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=HANG_TIMEOUT,
    )
    assert "Traceback" not in result.stderr, result.stderr
    if exit_code is not None:
        assert result.returncode == exit_code, (result.returncode, result.stdout, result.stderr)
    return result


class TerminalProcess:
    """
    A command that runs in a pseudo-terminal.

    :ivar output: everything that has been read from the terminal.
    """

    def __init__(self, *argv: str, **environ: str) -> None:
        self._master, slave = pty.openpty()
        # Ctrl-C only becomes a signal in the controlling terminal of a session.
        self.process = subprocess.Popen(
            [sys.executable, "-c", _ACQUIRE_TERMINAL, *PROGRAM[1:], *argv],
            env=os.environ | {"TERM": "xterm-256color", **environ},
            stdin=slave,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
        )
        os.close(slave)
        self.output = ""

    def read_until(self, part: str) -> str:
        """Read until the output contains *part*, and return the whole output."""
        deadline = time.monotonic() + HANG_TIMEOUT
        while part not in self.output:
            assert time.monotonic() < deadline, f"no {part!r} in {self.output!r}"
            if not self._read(deadline):
                break
        assert part in self.output, self.output
        return self.output

    def press(self, keys: bytes) -> None:
        os.write(self._master, keys)

    def wait(self) -> int:
        """Read to the end; return the exit code."""
        deadline = time.monotonic() + HANG_TIMEOUT
        while self._read(deadline):
            assert time.monotonic() < deadline, self.output
        return self.process.wait(HANG_TIMEOUT)

    def _read(self, deadline: float) -> bool:
        select.select([self._master], [], [], max(0.0, deadline - time.monotonic()))
        try:
            data = os.read(self._master, 65536)
        except OSError as error:
            if error.errno != errno.EIO:  # nobody has the other end open
                raise
            return False
        self.output += data.decode()
        return bool(data)

    def close(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        os.close(self._master)


# Makes standard input the controlling terminal, then runs Python with the remaining arguments.
_ACQUIRE_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
"""


@contextlib.contextmanager
def in_terminal(*argv: str, **environ: str) -> Iterator[TerminalProcess]:
    """Run a command in a terminal, and kill it at the end if it still runs."""
    process = TerminalProcess(*argv, **environ)
    try:
        yield process
    finally:
        process.close()


@contextlib.contextmanager
def logged_out(*argv: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command like a background job after a logout: its terminal closes without a SIGHUP."""
    master, slave = pty.openpty()
    process = subprocess.Popen(
        [*PROGRAM, *argv], stdin=slave, stdout=slave, stderr=slave, start_new_session=True
    )
    os.close(slave)
    os.close(master)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def piped(*argv: str) -> Iterator[subprocess.Popen[str]]:
    """Run a command whose output is a pipe, and kill it at the end if it still runs."""
    process = subprocess.Popen(
        [*PROGRAM, *argv],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.send_signal(signal.SIGKILL)
        process.communicate()


def has_output(process: subprocess.Popen[str]) -> bool:
    """Return whether the pipe contains output. Call this only before reading from it."""
    assert process.stdout is not None
    return bool(select.select([process.stdout], [], [], 0.2)[0])
