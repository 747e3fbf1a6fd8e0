"""
Checks for the arguments of commands, numbers of seconds, counts and paths.

The functions for command arguments raise TypeError or ValueError, which `txserf.rpc.commands` turns into an
`InvalidRequest` with the name of the command. All other checks raise `InvalidRequest` themselves.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from itertools import accumulate
from typing import Any

import attrs

from txserf import constant
from txserf.errors import InvalidRequest
from txserf.rpc import codec

_INT64 = 2**63 - 1
_UINT64 = 2**64 - 1

#: A second in nanoseconds, the unit of Serf's timeouts.
SECOND = 1_000_000_000
_LEAST_TIMEOUT = (
    1_000_000  # of a query, in nanoseconds; no query can be answered within a millisecond
)


@attrs.frozen
class Kind:
    """
    The values that an argument accepts.

    :ivar name: a description for the docs.
    :ivar convert: checks a value and returns it in its usual type. It raises TypeError or ValueError with a text that
        continues the name of the argument, such as "must be str, not int".
    :ivar on_wire: converts the result for sending; None if nothing has to be converted.
    :ivar typed: converts the result in the typed API; None if nothing has to be converted.
    """

    name: str
    convert: Callable[[Any], Any]
    on_wire: Callable[[Any], Any] | None = None
    typed: Callable[[Any], Any] | None = None


def _type(value: object) -> str:
    return "None" if value is None else type(value).__name__


# Unlike str(), it returns the value of an enum member, not its name.
_plain: Callable[[str], str] = str.__str__


def _text(value: Any) -> str:
    if value.__class__ is str:
        return value
    if isinstance(value, str):
        return _plain(value)
    raise TypeError(f"must be str, not {_type(value)}")


def _filled_text(value: Any) -> str:
    text = _text(value)
    if not text:
        raise ValueError("must not be empty")
    return text


def _payload(value: Any) -> bytes:
    if isinstance(value, str):
        return codec.as_bytes(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    raise TypeError(f"must be bytes or str, not {_type(value)}")


def _event_payload(value: Any) -> bytes:
    payload = _payload(value)
    limit = constant.PAYLOAD_SIZE_LIMIT
    if limit is not None and len(payload) > limit:
        raise ValueError(
            f"has {len(payload)} bytes, but the limit is {limit} (constant.PAYLOAD_SIZE_LIMIT)"
        )
    return payload


def _flag(value: Any) -> bool:
    if isinstance(value, bool):
        return value
    raise TypeError(f"must be bool, not {_type(value)}")


def _integer(most: int) -> Callable[[Any], int]:
    def convert(value: Any) -> int:
        if not isinstance(value, int) or isinstance(value, bool):
            raise TypeError(f"must be int, not {_type(value)}")
        if not 0 <= value <= most:
            raise ValueError(f"must be from 0 to {most}, not {value}")
        return int(value)

    return convert


def _version(value: Any) -> int:
    version = _integer(_UINT64)(value)
    if version != 1:
        raise ValueError(f"must be 1, the only version of Serf's RPC, not {value}")
    return version


def _nanoseconds(value: Any) -> int:
    if isinstance(value, timedelta):
        value = value // timedelta(microseconds=1) * 1_000
    nanoseconds = _integer(_INT64)(value)
    if 0 < nanoseconds < _LEAST_TIMEOUT:
        raise ValueError(
            f"must be in nanoseconds, and {nanoseconds} is less than a millisecond; use a timedelta for seconds"
        )
    return nanoseconds


def _duration(value: Any) -> object:
    if isinstance(value, (int, float, timedelta)) and not isinstance(value, bool):
        return value
    raise TypeError(f"must be a number or a timedelta, not {_type(value)}")


def _texts(value: Any) -> tuple[str, ...]:
    if isinstance(value, (str, bytes, Mapping)) or not isinstance(value, Iterable):
        raise TypeError(f"must be a list of str, not {_type(value)}")
    items = tuple(value)
    for item in items:
        if not isinstance(item, str):
            raise TypeError(f"must be a list of str, but contains {_type(item)}")
    return tuple(map(_plain, items))


def _text_map(value: Any) -> dict[str, str]:
    if not isinstance(value, Mapping):
        raise TypeError(f"must be a dict of str to str, not {_type(value)}")
    for key, item in value.items():
        if not isinstance(key, str) or not isinstance(item, str):
            raise TypeError(
                f"must be a dict of str to str, but contains {_type(key)} to {_type(item)}"
            )
    return {_plain(key): _plain(item) for key, item in value.items()}


def _payload_on_wire(payload: bytes) -> bytes | None:
    # An empty payload is sent as nil, because newer agents refuse an empty bin in ``_serf_ping``.
    return payload or None


# Finds the parentheses of a Go pattern. Those in a quotation, an escape or a character class are part of that match.
_PATTERN_PART = re.compile(
    r"(?s)\\Q.*?(?:\\E|\Z)|\\.|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]\\])*\]?|[()]"
)


def anchor_pattern(pattern: str) -> str:
    """
    Return a pattern that matches only if *pattern* matches the whole text.

    Agents put ``^`` and ``$`` around the patterns of ``members-filtered`` without a group, and use those of ``query``
    unchanged. A pattern with an unmatched ``)`` is returned unchanged, because the group would make it valid.
    """
    parts = _PATTERN_PART.findall(pattern)
    if min(accumulate((part == "(") - (part == ")") for part in parts), default=0) < 0:
        return pattern
    quotes = parts and parts[-1].startswith(r"\Q") and not parts[-1].endswith(r"\E")
    end = r"\E" if quotes else ""  # otherwise the quotation would include the end of the group
    return f"^(?:{pattern}{end})$"


def _whole_text(pattern: str) -> str:
    return anchor_pattern(pattern) if pattern else ""  # an empty text selects everything


def _whole_texts(patterns: dict[str, str]) -> dict[str, str]:
    return {tag: anchor_pattern(pattern) for tag, pattern in patterns.items()}


TEXT = Kind("str", _text)
FILLED_TEXT = Kind("str, not empty", _filled_text)
PATTERN = Kind("str", _text, typed=_whole_text)
PAYLOAD = Kind("bytes or str", _payload, _payload_on_wire)
EVENT_PAYLOAD = Kind(
    "bytes or str, up to constant.PAYLOAD_SIZE_LIMIT", _event_payload, _payload_on_wire
)
FLAG = Kind("bool", _flag)
VERSION = Kind("1", _version)
UINT8 = Kind("int, 0 to 255", _integer(255))
UINT64 = Kind("int, 0 to 2^64-1", _integer(_UINT64))
NANOSECONDS = Kind("int of nanoseconds (0: the agent's default) or timedelta", _nanoseconds)
DURATION = Kind("number or timedelta", _duration)
TEXTS = Kind("list of str", _texts)
TEXT_MAP = Kind("dict of str to str", _text_map)
PATTERN_MAP = Kind("dict of str to str", _text_map, typed=_whole_texts)

#: The default of a required argument.
REQUIRED: Any = object()


@attrs.frozen
class Arg:
    """
    An argument of a command.

    :ivar name: its name in Serf's RPC.
    :ivar python_name: its name in the typed API.
    :ivar default: its value if the caller omits it; `REQUIRED` if that is an error.
    :ivar secret: whether it is always shown as ``'***'``.
    :ivar sent: whether it is sent. False for an argument that agents do not know.
    """

    name: str
    kind: Kind
    python_name: str
    default: Any = REQUIRED
    secret: bool = False
    sent: bool = True

    @property
    def required(self) -> bool:
        return self.default is REQUIRED


def check_seconds(value: object, what: str) -> float:
    """Return a number that is not negative; raise `InvalidRequest` for anything else."""
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        if value >= 0:  # NaN is not
            return float(value)
    raise InvalidRequest(f"{what} must be a number of seconds, not {value!r}")


def check_positive_seconds(value: object, what: str) -> float:
    """Return a positive, finite number; raise `InvalidRequest` for anything else."""
    number = check_seconds(value, what)
    if 0 < number < math.inf:
        return number
    raise InvalidRequest(f"{what} must be a number of seconds above 0, not {value!r}")


def check_positive_int(value: Any, what: str) -> int:
    """Return an int of at least 1; raise `InvalidRequest` for anything else."""
    if isinstance(value, int) and not isinstance(value, bool) and value >= 1:
        return value
    raise InvalidRequest(f"{what} must be an int of at least 1, not {value!r}")


def timeout_to_nanoseconds(timeout: float | None) -> int:
    """
    Convert the timeout of a query from seconds to nanoseconds.

    :param timeout: at least 0.001 seconds; None for the agent's own timeout, which is sent as 0.
    :raises InvalidRequest: for anything else.
    """
    if timeout is None:
        return 0
    least, most = _LEAST_TIMEOUT / SECOND, _INT64 // 2 // SECOND
    if not least <= check_seconds(timeout, "query: timeout") <= most:
        raise InvalidRequest(f"query: timeout must be from {least} s to {most} s, not {timeout}")
    return round(timeout * SECOND)


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """
    Return a hint such as ``" (did you mean Status?)"`` for a misspelled *word*.

    :returns: an empty text if no known word is similar. Upper and lower case make no difference.
    """
    from difflib import get_close_matches  # imported here, because few programs need it

    by_folded = {name.casefold(): name for name in known}
    near = get_close_matches(word.casefold(), by_folded, n=1)
    return f" (did you mean {by_folded[near[0]]}?)" if near else ""
