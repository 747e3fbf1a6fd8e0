"""
Decodes requests like Serf's agent.

IncompleteResult values are zero or empty. A value of the wrong type closes the connection.
"""

from __future__ import annotations

from typing import Any, get_origin

import msgspec

from txserf.rpc import arguments
from txserf.rpc.arguments import Kind
from txserf.rpc.codec import as_bytes
from txserf.rpc.commands import Command


class Closed(Exception):
    """The agent closes the connection without a reply. The text is for its log."""


_PAYLOADS = (arguments.PAYLOAD, arguments.EVENT_PAYLOAD)
_TYPES: dict[Kind, Any] = {
    arguments.TEXT: str,
    arguments.FILLED_TEXT: str,
    arguments.FLAG: bool,
    arguments.VERSION: int,
    arguments.UINT8: int,
    arguments.UINT64: int,
    arguments.NANOSECONDS: int,
    arguments.PATTERN: str,
    arguments.PATTERN_MAP: dict[str, str],
    arguments.TEXTS: tuple[str, ...],
    arguments.TEXT_MAP: dict[str, str],
}


def _decode(value: Any, kind: Any) -> Any:
    if value is None:
        return (get_origin(kind) or kind)()
    try:
        return msgspec.convert(value, kind)
    except (
        msgspec.ValidationError,
        UnicodeEncodeError,
    ) as error:  # the latter for bytes instead of a number
        raise Closed(str(error)) from None


def _payload(value: Any) -> bytes:
    if value is not None and not isinstance(value, (bytes, str)):
        raise Closed(f"a payload must be bytes or str, not {type(value).__name__}")
    return as_bytes(value or b"")


def decode_header(value: Any, command: str, seq: int) -> tuple[str, int]:
    """
    Return the command and Seq of a header.

    :param command: the command of the previous header, which is repeated if this one has none. This happens when the
        agent has refused a request without reading its body, and then reads the body as a header.
    :param seq: the Seq of the previous header, for the same case.
    """
    header = _decode(value, dict[str, Any])
    return _decode(header.get("Command", command), str), _decode(header.get("Seq", seq), int)


def decode_body(row: Command, value: Any) -> dict[str, Any]:
    """Return the arguments in the body of a request."""
    body = _decode(value, dict[str, Any])
    return {
        arg.name: _payload(body.get(arg.name))
        if arg.kind in _PAYLOADS
        else _decode(body.get(arg.name), _TYPES[arg.kind])
        for arg in row.args
        if arg.sent
    }
