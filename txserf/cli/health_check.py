"""The loop of ``txserf advertise``: run a check, and set or withdraw tags."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from contextlib import suppress
from typing import cast

import attrs
from twisted.internet.defer import TimeoutError
from twisted.internet.task import deferLater
from twisted.logger import formatTime

from txserf.cli.output import CommandOutput
from txserf.errors import ConnectionLost, RequestTimeout, printable
from txserf.formatting.records import iso_date
from txserf.serf.advertise import Advertisement
from txserf.serf.serf import Serf
from txserf.system import processes
from txserf.system.reactors import IReactor, time_of_day

# The tags are withdrawn after this many failed checks in a row.
_MAX_FAILURES = 2


@attrs.define
class CheckedTags:
    """
    Tags that the agent's node has while a check passes.

    :param check: a shell command. None always passes.
    :param interval: seconds between the starts of two checks.
    """

    _serf: Serf
    _output: CommandOutput
    _tags: Mapping[str, str]
    _check: str | None
    _interval: float

    _advertisement: Advertisement | None = attrs.field(default=None, init=False)
    _confirmed: str | None = attrs.field(default=None, init=False)  # the change, if none is pending

    async def maintain(self) -> None:
        """Run until cancelled. Closing the `Serf` then withdraws the tags."""
        clock = self._serf.clock
        await self._serf.when_connected(math.inf)

        failures = 0
        while True:
            next_check = clock.seconds() + self._interval
            problem = await self._run_check()
            failures = failures + 1 if problem else 0

            # The Serf logs why its agent is unreachable, and the next round tries again.
            with suppress(RequestTimeout, ConnectionLost):
                if problem is None and self._confirmed != "advertised":
                    await self._advertise()
                elif failures >= _MAX_FAILURES and self._confirmed != "withdrawn":
                    await self._withdraw(f"the check failed: {problem}")
            await deferLater(clock, max(next_check - clock.seconds(), 0))

    async def _run_check(self) -> str | None:
        """Return why the check has failed, or None if it has passed."""
        if self._check is None:
            return None

        reactor = cast(IReactor, self._serf.clock)
        environment = processes.inherited_environment(rpc_auth=False)
        try:
            finished = processes.run_shell(reactor, self._check, b"", environment)
            await finished.addTimeout(self._interval, reactor)
        except TimeoutError:
            return f"killed after {self._interval:g} s"
        except processes.ScriptFailed as error:
            return processes.with_last_output(str(error), error.output)
        return None

    async def _advertise(self) -> None:
        self._confirmed = None
        if self._advertisement is None:
            self._advertisement = self._serf.advertise(self._tags)
        await self._advertisement.when_set(self._interval)
        self._confirm("advertised")

    async def _withdraw(self, reason: str) -> None:
        self._confirmed = None
        # The node can have the tags without an advertisement, for example from a killed process.
        # A new advertisement that is withdrawn immediately deletes them, and sets nothing.
        advertisement = self._advertisement or self._serf.advertise(self._tags)
        self._advertisement = None
        await advertisement.withdraw()
        self._confirm("withdrawn", reason)

    def _confirm(self, change: str, reason: str | None = None) -> None:
        """Remember and print a change that the agent has made."""
        self._confirmed = change
        now = time_of_day(self._serf.clock)
        if self._output.is_json:
            record = {"type": change, "tags": self._tags, "reason": reason, "time": iso_date(now)}
            self._output.write_line(json.dumps(record))
            return

        tags = " ".join(f"{tag}={value}" for tag, value in self._tags.items())
        line = f"{formatTime(now)} {change} {tags}"
        if reason is not None:
            line += f": {reason}"
        self._output.write_line(printable(line))
