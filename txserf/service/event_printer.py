"""Write a line for every member, and then for every event."""

from __future__ import annotations

import math
from collections.abc import Callable

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from txserf.errors import SerfError
from txserf.formatting.members import name_order
from txserf.formatting.records import Format
from txserf.serf.serf import Serf


class EventPrinter(Service):
    """
    A service that writes all members, and then every event as it arrives.

    :param serf: the connection. Its owner starts and stops it.
    :param write: called with every line.
    :param format: formats the lines.
    """

    def __init__(self, serf: Serf, write: Callable[[str], object], format: Format) -> None:
        self._serf = serf
        self._write = write
        self._format = format
        self._printing: Deferred[None] = succeed(None)

    def startService(self) -> None:
        """Start to follow the cluster."""
        super().startService()  # type: ignore[no-untyped-call]  # Twisted's own
        self._printing = Deferred.fromCoroutine(self._print_events())
        # The errors of agents are reported by RouterService.
        self._printing.addErrback(Failure.trap, CancelledError, SerfError)

    def stopService(self) -> None:
        """Stop writing. The stream ends with its `Serf`."""
        super().stopService()  # type: ignore[no-untyped-call]  # Twisted's own
        self._printing.cancel()

    async def _print_events(self) -> None:
        # Open the stream before reading the members, so that no change in between is missed.
        events = self._serf.stream("*", gaps=True)
        await events.when_active(math.inf)

        members = await self._serf.members(timeout=math.inf)
        for member in sorted(members, key=name_order):
            self._write(self._format(member))

        async for event in events:
            self._write(self._format(event))
