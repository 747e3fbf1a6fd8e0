"""`txserf run` in a separate process, for tests on real agents."""

import contextlib
import json
import os
import re
import sys
from pathlib import Path
from typing import Any

from twisted.internet import error
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ProcessProtocol, connectionDone
from twisted.python.failure import Failure

from tests.helpers.in_reactor import Waitable, in_folder, reactor, wait_for

ANY_PORT = "tcp:0:interface=127.0.0.1"


class ServiceProcess(Waitable, ProcessProtocol):
    """A Python process such as ``txserf run``, with its output and its log."""

    def __init__(self, folder: Path, *arguments: str) -> None:
        super().__init__()
        self.lines: list[str] = []
        self.log = ""
        self.ended: Deferred[int | None] = Deferred()
        self.has_exited = False
        self._partial_line = ""
        command = in_folder(folder, [sys.executable, *arguments])
        self.process = reactor.spawnProcess(self, command[0], command, env=os.environ)

    def outReceived(self, data: bytes) -> None:
        text = self._partial_line + data.decode()
        *lines, self._partial_line = text.split("\n")
        self.lines += lines
        self.changed()

    def errReceived(self, data: bytes) -> None:
        self.log += data.decode()
        self.changed()

    def processEnded(self, reason: Failure = connectionDone) -> None:
        assert isinstance(reason.value, (error.ProcessDone, error.ProcessTerminated))
        self.has_exited = True
        if not self.ended.called:  # it was cancelled if the test ran out of time
            signal_number = reason.value.signal
            self.ended.callback(-signal_number if signal_number else reason.value.exitCode)
        self.changed()

    def wait_for_exit(self) -> Deferred[None]:
        """Wait until the process has ended."""
        return self.until(lambda: self.has_exited)

    async def wait_for_log(self, part: str, times: int = 1) -> None:
        """Wait until the log has *part* at least *times* times."""
        await self.until(lambda: self.log.count(part) >= times)

    @property
    def logged_records(self) -> list[dict[str, Any]]:
        """The records of a JSON log, without a last line that is still incomplete."""
        complete, _, _ = self.log.rpartition("\n")
        return [json.loads(line) for line in complete.splitlines()]

    async def wait_for_line(self, part: str) -> str:
        """Wait for a line of output that contains *part*."""
        await self.until(lambda: any(part in line for line in self.lines))
        return next(line for line in self.lines if part in line)


class ServiceLauncher:
    """Starts a `ServiceProcess` with every call, and kills them all after the test."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._started: list[ServiceProcess] = []

    def __call__(self, *options: str) -> ServiceProcess:
        return self.python("-m", "txserf", "run", *options)

    def python(self, *arguments: str) -> ServiceProcess:
        """Start any other Python program."""
        service = ServiceProcess(self._folder, *arguments)
        self._started.append(service)
        return service

    def kill_all(self) -> None:
        for service in self._started:
            if not service.has_exited:
                service.process.resumeProducing()  # a test may have paused it
                with contextlib.suppress(error.ProcessExitedAlready):
                    service.process.signalProcess("KILL")
                wait_for(service.wait_for_exit())


async def wait_for_base_url(service: ServiceProcess) -> str:
    """Wait until the pages are served, and return their base URL."""
    pattern = re.compile(r"serving the cluster on (http://[0-9.:]+)/\n")
    await service.until(lambda: pattern.search(service.log) is not None)
    return str(pattern.findall(service.log)[0])
