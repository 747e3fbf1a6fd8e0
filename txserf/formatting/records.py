"""Format a record as a line of text or JSON."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import datetime, timezone
from typing import Any, TypeAlias

from twisted.logger import formatTime

from txserf.formatting.console import Cell, Console, display_width, printable
from txserf.formatting.members import format_address, format_tags
from txserf.rpc import codec
from txserf.rpc.model import (
    Ack,
    Answer,
    Event,
    Gap,
    LogLine,
    Member,
    MemberEvent,
    QueryEvent,
    UserEvent,
)

#: A record that can be shown.
Record: TypeAlias = "Member | Event | Gap | LogLine | Answer"

#: Returns the line of a record.
Format = Callable[[Record], str]

# Column widths on a terminal, for the kind of a record and for names. The name column grows up to _LONG_NAME.
_KIND, _NAME, _LONG_NAME = 13, 8, 24


def line_format(name: str, look: Console, now: Callable[[], float] | None) -> Format:
    """
    Return the function that formats records.

    :param name: ``text`` or ``json``.
    :param look: the style of text. On a terminal, lines have columns.
    :param now: returns the time in seconds since 1970, which is part of every line. None leaves it out.
    """
    if name == "json":
        return as_json if now is None else lambda record: as_json(record, now())
    if now is None:
        return as_text
    if look.is_terminal:
        return Columns(look, now)
    return lambda record: f"{formatTime(now())} {as_text(record)}"


def as_text(record: Record) -> str:
    """Return a record as plain text. Control characters are escaped."""
    match record:
        case Member():
            name, tags = printable(record.name), printable(format_tags(record))
            return f"member {name} {format_address(record) or '-'} {printable(str(record.status))} {tags}".rstrip()
        case UserEvent() | QueryEvent():
            name, payload = printable(record.name), printable(_payload(record))
            return f"{record.type} {name} ltime={record.ltime} {payload}".rstrip()
        case MemberEvent():
            return f"{record.type} {' '.join(printable(member.name) for member in record.members)}"
        case Answer():
            return f"answer {printable(record.node)} {printable(_payload(record))}".rstrip()
        case Gap():
            return f"gap of {_seconds(record)} s: events may have been missed"
        case LogLine():
            return f"log {printable(record.line)}"


class Columns:
    """
    Formats records in colored columns for a terminal.

    :param look: the style of text on the terminal.
    :param now: returns the time in seconds since 1970.
    """

    def __init__(self, look: Console, now: Callable[[], float]) -> None:
        self._look = look
        self._now = now
        self._name = _NAME

    def __call__(self, record: Record) -> str:
        """Return the line of a record."""
        kind, name, rest = _cells(record)
        if rest:
            self._name = max(self._name, min(display_width(printable(name)), _LONG_NAME))
        cells = [
            self._look.styled(formatTime(self._now(), "%H:%M:%S"), "time"),
            self._look.cell((kind, kind), _KIND),
            self._look.cell(name, self._name),
            *(self._look.cell(cell) for cell in rest if cell),
        ]
        return "  ".join(cells).rstrip()


def _cells(record: Record) -> tuple[str, str, list[Cell]]:
    """Return the kind, the name and the other cells of a record."""
    match record:
        case Member():
            status = str(record.status)
            return (
                "member",
                record.name,
                [format_address(record) or "-", (status, status), format_tags(record)],
            )
        case UserEvent() | QueryEvent():
            return record.type, record.name, [_payload(record), (f"LTime {record.ltime}", "hint")]
        case MemberEvent(members=(member,)):
            return record.type, member.name, [format_address(member) or "-", format_tags(member)]
        case MemberEvent():
            return record.type, " ".join(member.name for member in record.members), []
        case Answer():
            return "answer", record.node, [_payload(record)]
        case Gap():
            return "gap", f"{_seconds(record)} s", ["events may have been missed"]
        case LogLine():
            text = f"{record.subsystem}: {record.text}" if record.subsystem else record.text
            return "log", record.level, [text]


def _payload(record: UserEvent | QueryEvent | Answer) -> str:
    return codec.readable(record.payload)


def _seconds(gap: Gap) -> str:
    return f"{gap.resumed_at - gap.lost_at:.3f}"


def as_json(record: Record, at: float | None = None) -> str:
    """
    Return a record as a JSON object in ASCII. Its ``type`` is the kind of record.

    :param at: when the record arrived, in seconds since 1970. It becomes the field ``time`` (ISO 8601, UTC), unless the
        record is a log line with its own time. None leaves the field out.
    """
    return json.dumps(record_fields(record, at))


def record_fields(record: Record | Ack, at: float | None = None) -> dict[str, Any]:
    """Return the fields of the JSON object that `as_json` returns."""
    fields = _fields(record)
    if at is not None and fields.get("time") is None:
        fields["time"] = iso_date(at)
    return fields


def iso_date(at: float) -> str:
    """Return a time in seconds since 1970 as an ISO 8601 date."""
    return datetime.fromtimestamp(at, timezone.utc).isoformat(timespec="microseconds")


def _fields(record: Record | Ack) -> dict[str, Any]:
    match record:
        case Member():
            return {"type": "member", **record.as_dict()}
        case Ack():
            return {"type": "ack", "node": codec.readable(record.node)}
        case Answer():
            return {
                "type": "answer",
                "node": codec.readable(record.node),
                "payload": _payload(record),
            }
        case LogLine():
            return {
                "type": "log",
                "level": record.level,
                "subsystem": record.subsystem,
                "text": record.text,
                "time": None if record.time is None else record.time.isoformat(),
            }
        case _:
            return record.as_dict()
