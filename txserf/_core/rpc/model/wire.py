"""Turns values back into what an agent sends."""

from typing import Any

import msgspec
from msgspec import Struct

from txserf._core.rpc.model.events import MemberEvent
from txserf._core.rpc.model.results import Coordinate


def to_wire(value: Struct) -> dict[str, Any]:
    """Return a value in the form that an agent sends, for the embedded agent."""
    if isinstance(value, MemberEvent):
        return {"Event": value.type, "Members": [to_wire(member) for member in value.members]}

    record: dict[str, Any] = msgspec.to_builtins(value, builtin_types=(bytes,), order="sorted")
    return {name: None if item == b"" else item for name, item in record.items()}


def coordinate_to_wire(coordinate: Coordinate | None) -> dict[str, Any]:
    """Return the reply to ``get-coordinate``, for the embedded agent."""
    is_known = coordinate is not None
    if coordinate is None:
        coordinate = Coordinate(error=0.0, height=0.0)

    fields = to_wire(coordinate)
    fields["Vec"] = list(coordinate.vec) or None
    return {"Coord": fields, "Ok": is_known}
