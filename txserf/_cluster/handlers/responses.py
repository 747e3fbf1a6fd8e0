"""Answers to queries: how they are shortened, and which one reports the status of a node."""

import re
from collections.abc import Sequence

import attrs

from txserf._core.rpc.codec import as_bytes
from txserf._core.rpc.model import ERROR_PREFIX, QueryEvent, is_relay_error, send_response
from txserf._support.processes import tail
from txserf._support.reasons import reason_text
from txserf.errors import SerfError

# The limit is a setting of the agent, which only this refusal reveals.
_TOO_LONG = re.compile(r"response exceeds limit of (\d+) bytes")

# Bytes that each new attempt leaves free. The limit includes about 41 bytes and the node's name.
_HEADROOM = 80


class ResponseFailed(SerfError):
    """The answer to a query could not be sent, for example because it was not the first one."""


@attrs.frozen
class Response:
    """
    The answer of a handler, in two parts.

    :ivar fixed: the first part, which is never shortened.
    :ivar output: the output of a script. If it is too long, only its end is sent.
    """

    fixed: bytes = b""
    output: bytes = b""

    @classmethod
    def error(cls, reason: str, output: bytes = b"") -> Response:
        """Return the answer that reports a failure."""
        output = output.strip()
        if output:
            reason += ": "
        return cls(ERROR_PREFIX + as_bytes(reason), output)

    @classmethod
    def of_script(cls, output: bytes) -> Response:
        """Return the answer of a script. If it reports a failure itself, a cut keeps that."""
        if output.startswith(ERROR_PREFIX):
            return cls(ERROR_PREFIX, output.removeprefix(ERROR_PREFIX))
        return cls(output=output)

    async def send(self, query: QueryEvent) -> None:
        """Answer *query*, or raise `ResponseFailed`."""
        size = len(self.output)
        while True:
            try:
                await send_response(query, self.fixed + tail(self.output, size))
                return
            except SerfError as error:
                too_long = _TOO_LONG.search(str(error))
                # The agent also accepts a shorter answer after one that it could not relay.
                if too_long is None or size == 0:
                    if is_relay_error(error):
                        return
                    raise ResponseFailed(f"not answered: {reason_text(error)}") from None
            size = max(min(size, int(too_long[1])) - _HEADROOM, 0)


#: The status of a script that has succeeded without output.
OK = Response(b"ok")


async def send_status(query: QueryEvent, responses: Sequence[Response]) -> None:
    """
    Send one answer for all handlers of a query, because an agent accepts only one.

    This is the first failure, or else the first answer, or else `OK`.

    :raises ResponseFailed: if that answer was not sent.
    """
    errors = [response for response in responses if response.fixed.startswith(ERROR_PREFIX)]
    answers = [response for response in responses if response is not OK]
    status = [*errors, *answers, OK][0]
    try:
        await status.send(query)
    except ResponseFailed as error:
        if _TOO_LONG.search(str(error)):
            await Response.error("the answer is too long").send(query)
        raise
