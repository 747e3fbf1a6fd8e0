"""The values of the fluent API: `Request`, `Response` and `Responses`."""

from collections.abc import Mapping
from typing import Any

import msgspec

from txserf._core.rpc import commands
from txserf._core.rpc.commands import Command


class Request(msgspec.Struct, eq=False):
    """
    A command that was sent, with its Seq and its arguments.

    :ivar command: its row of the table; ``request.command.wire`` is its name.
    :ivar seq: its Seq.
    :ivar values: its arguments, including defaults, with Serf's own names. A key is shown as
        ``'***'``.
    """

    command: Command
    seq: int
    values: Mapping[str, Any]

    def __reduce__(self) -> tuple[Any, ...]:
        # A `Command` contains functions, which cannot be pickled, so store its name instead.
        return _unpickle_request, (self.command.name, self.seq, self.values)

    def __repr__(self) -> str:
        return (
            f"<Request{_repr_name(self.command)}: {self.command.name}, {self.seq}, {self.values}>"
        )


class Response(msgspec.Struct, eq=False):
    """
    A reply, or a record of a stream.

    :ivar request: the `Request` that it answers.
    :ivar error: the agent's error; empty if there is none.
    :ivar body: the body as the agent sent it, a dict with str keys, or None. Binary values are
        bytes. Text that is not UTF-8 is decoded with ``surrogateescape``. After a reconnect,
        txserf renumbers the ``ID`` of incoming queries, so that it stays unique.
    """

    request: Request
    error: str
    body: Any

    @property
    def header(self) -> dict[str, Any]:
        """The header of the reply: ``{"Seq": int, "Error": str}``."""
        return {"Seq": self.seq, "Error": self.error}

    @property
    def seq(self) -> int:
        """The Seq of the request."""
        return self.request.seq

    @property
    def is_success(self) -> bool:
        """Whether the command worked. A ``join`` must have joined at least one address."""
        if self.error:
            return False
        succeeded = self.request.command.succeeded
        if succeeded is None:
            return True
        return self.body is not None and succeeded(self.body)

    def __repr__(self) -> str:
        return f"<Response{_repr_name(self.request.command)}: {self.request!r}, {self.header}>"


class ResponseStreamResult(Response, eq=False):
    """A record of a stream, a monitor or a query."""

    def __repr__(self) -> str:
        return f"<ResponseStreamResult: {self.request!r}, {self.header}>"


class Responses(list[Response]):
    """The responses to a ``request()``, in order of Seq."""

    __slots__ = ()

    @property
    def is_success(self) -> bool:
        """Whether all commands worked."""
        return all(response.is_success for response in self)


def _repr_name(command: Command) -> str:
    """Return a command's name as in serf-python's classes, such as ``ForceLeave``."""
    return command.name.title().replace("-", "")


def _unpickle_request(name: str, seq: int, values: Mapping[str, Any]) -> Request:
    return Request(commands.BY_NAME[name], seq, values)
