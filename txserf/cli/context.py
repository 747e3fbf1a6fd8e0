"""One run of a command: its connection, its output and its exit code."""

from __future__ import annotations

import json
import math
import os
import sys
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import IO, TYPE_CHECKING, Any, TypeAlias

import click
from twisted.internet.defer import Deferred, TimeoutError, ensureDeferred
from twisted.logger import LogLevel

from txserf import constant
from txserf.config.agents import MAX_RECONNECT_DELAY
from txserf.connection.hosts import HostItem
from txserf.errors import ConnectError, InvalidRequest, SerfError, reason_text
from txserf.formatting import inventories, records
from txserf.formatting.console import Cell, Console
from txserf.rpc.arguments import did_you_mean
from txserf.rpc.model import Member
from txserf.serf.serf import Serf
from txserf.system.reactors import time_of_day

if TYPE_CHECKING:
    from txserf.cli.runner import StderrLog

#: A coroutine function that does what the user wants.
Command: TypeAlias = "Callable[[Invocation], Coroutine[Any, Any, None]]"


class Invocation:
    """
    One run of a command.

    :param options: the values of ``--output`` and ``--timeout``.
    :param hosts: the agents.
    :param out: standard output, or None if it is closed.
    :param log: standard error. If the command fails, it receives one line.
    :ivar serf: the connection.
    :ivar timeout: the value of ``--timeout`` in seconds, or None without this option.
    :ivar output: the format that ``--output`` chooses.
    :ivar look: how text looks on *out*.
    :ivar left_out: a text for everything that the output cannot contain. The user sees these texts at the end.
    """

    def __init__(
        self,
        options: Mapping[str, Any],
        hosts: Sequence[HostItem],
        reactor: Any,
        out: IO[str] | None,
        log: StderrLog,
    ) -> None:
        self.timeout: float | None = options["timeout"]
        limit = constant.SERF_TIMEOUT if self.timeout is None else self.timeout
        self.serf = Serf(
            hosts,
            reactor=reactor,
            timeout=limit,
            connect_timeout=min(limit, constant.CONNECT_TIMEOUT),
        )
        self.serf.factory.maxDelay = MAX_RECONNECT_DELAY
        self.look = Console(out)
        self.output: str = options["output"] or ("table" if self.look.is_terminal else "text")
        self.left_out: list[str] = []
        self._out = out
        self.log = log

    async def exit_code(self, command: Command) -> int:
        """Connect, run the command, and return its exit code."""
        self.serf.factory.maxRetries = 0  # type: ignore[assignment]  # Twisted's type is None
        self.serf.when_connected(math.inf).addCallbacks(
            lambda _: self.keep_connecting(), lambda _: None
        )
        try:
            async with self.serf:
                await command(self)
        except click.ClickException as error:
            code, why = error.exit_code, error.message
        except InvalidRequest as error:
            code, why = 2, str(error)
        except SerfError as error:
            code, why = 1, reason_text(error)
        else:
            return 0
        finally:
            if self.left_out:
                self.log.write(f"left out: {', '.join(self.left_out)}")
        self.log.drop()
        self.log.write(why)
        return code

    def keep_connecting(self) -> None:
        """Try all agents until one answers, not only once, and log why that takes so long."""
        self.serf.factory.maxRetries = None
        if self.timeout is None:
            self.log.level = LogLevel.warn

    async def limited(self, work: Coroutine[Any, Any, None] | Deferred[None]) -> bool:
        """
        Wait for *work* for up to ``--timeout`` seconds, and return whether it finished.

        :raises ConnectError: if no agent could be reached in this time.
        """
        self.keep_connecting()  # because the agent may start later
        doing = ensureDeferred(work)
        if self.timeout is not None:
            doing.addTimeout(self.timeout, self.serf.clock)
        try:
            await doing
        except TimeoutError:
            self.check_agent()
            return False
        return True

    def check_agent(self) -> None:
        """Raise `ConnectError` if no agent has answered."""
        if not self.serf.factory.connections:
            raise ConnectError(
                f"no agent answered within {self.timeout:g} s: {self.serf.why_disconnected}"
            )

    async def member(self, name: str) -> Member:
        """Return the member with this name, or raise `SerfError`."""
        members = {member.name: member for member in await self.serf.members()}
        if name not in members:
            raise SerfError(f"there is no member {name!r}{did_you_mean(name, members)}")
        return members[name]

    @property
    def is_json(self) -> bool:
        return self.output in ("json", "jsonl")

    def write(self, *texts: str) -> None:
        """Write lines immediately."""
        self.draw("".join(f"{line}\n" for line in texts))

    def draw(self, text: str) -> None:
        """Write characters immediately, without adding a line break."""
        if self._out is not None:
            self._out.write(text)
            self._out.flush()

    def lines(self, *, timed: bool = True) -> records.Format:
        """
        Return the function that formats a record as a line.

        :param timed: whether a line of ``text`` begins with the time. The other outputs always have the time.
        """
        now = partial(time_of_day, self.serf.clock)
        if self.output == "table":
            return records.Columns(self.look, now)
        plain = Console(None)  # even on a terminal, because -o text asks for plain text
        name = "json" if self.is_json else "text"
        return records.line_format(name, plain, now if timed or self.is_json else None)

    def show_rows(
        self, rows: Iterable[Sequence[Cell]], header: Sequence[str] = (), *, cut: bool = False
    ) -> None:
        """Write rows in columns. Only a table has the header."""
        self.write(*self.look.columns(rows, header if self.output == "table" else (), cut=cut))

    def show(self, record: Any, *texts: str) -> None:
        """Write a result: *record* as JSON, or *texts* as lines."""
        if self.is_json:
            self.write(json.dumps(record, indent=2 if self.output == "json" else None))
        else:
            self.write(*texts)

    def show_list(
        self, records: Sequence[Any], rows: Iterable[Sequence[Cell]], header: Sequence[str]
    ) -> None:
        """Write a list as one JSON document, as JSON lines, or as a table."""
        if self.output == "json":
            self.write(json.dumps(records, indent=2))
        elif self.output == "jsonl":
            self.write(*map(json.dumps, records))
        else:
            self.show_rows(rows, header, cut=True)

    def show_members(self, members: Sequence[Member]) -> None:
        """Write members as names, as lines for /etc/hosts, as JSON or as a table."""
        if self.output == "names":
            self.write(*inventories.names((member.name for member in members), self.left_out))
        elif self.output == "hosts":
            self.write(*inventories.hosts(members, self.left_out))
        else:
            records = [member.as_dict() for member in members]
            self.show_list(
                records, map(inventories.member_cells, members), inventories.MEMBER_HEADER
            )


def read_payload(given: str | None) -> bytes:
    """Return a payload as bytes. If it is ``-``, read it from standard input."""
    return sys.stdin.buffer.read() if given == "-" else os.fsencode(given or "")
