"""Random values and invalid bytes for the fuzzers."""

import random
from typing import Any

#: Texts that Serf uses, similar ones, and some that break careless code.
WORDS = (
    "", "n1", "alive", "user", "query", "user:deploy", "member-join", "member-promoted", "*", ",",
    ":", "(", "a|b", "Seq", "Error", "ack", "response", "done", "\udcff\udcfe", "é", "\x00",
    "x" * 300, "[::1]:7946", "127.0.0.1:1",
)  # fmt: skip
KEYS = (
    "Seq", "Error", "Members", "Name", "Addr", "Port", "Tags", "Status", "Event", "LTime",
    "Payload", "Coalesce", "ID", "Type", "From", "Log", "Num", "Messages", "Keys", "NumNodes",
    "NumErr", "NumResp", "Coord", "Ok", "Vec", "Height", "Adjustment", "agent", "", "x",
)  # fmt: skip


def random_value(rng: random.Random, depth: int = 3) -> Any:
    """Return a value of any MessagePack type, nested at most *depth* levels deep."""
    kinds = ["boundary", "word", "word", "word", "bytes", "constant", "float", "integer"]
    if depth > 0:
        kinds += ["list", "map"]

    match rng.choice(kinds):
        case "boundary":
            return rng.choice((0, 1, -1, 127, 255, 2**31, 2**63 - 1, -(2**63), 2**64 - 1))
        case "word":
            return rng.choice(WORDS)
        case "bytes":
            return rng.randbytes(rng.choice((0, 1, 4, 16, 40)))
        case "constant":
            return rng.choice((None, True, False))
        case "float":
            return rng.choice((0.0, 1.5, -1e300, float("inf"), float("nan")))
        case "integer":
            return rng.randrange(100)
        case "list":
            return [random_value(rng, depth - 1) for _ in range(rng.randrange(5))]
        case "map":
            return {rng.choice(KEYS): random_value(rng, depth - 1) for _ in range(rng.randrange(6))}


def invalid_bytes(rng: random.Random, *, deep: bool) -> bytes:
    """
    Return bytes that are not a valid message.

    :param deep: also nest up to a thousand large lists. Use this only before the handshake.
        Afterwards, such lists are allowed, and each takes half a megabyte.
    """
    if deep and rng.random() < 0.3:
        return b"\xdd\x00\x00\xff\xff" * rng.randrange(1, 1000)
    return rng.choice(
        (
            rng.randbytes(rng.randrange(1, 200)),
            b"\xc1",
            b"\x91" * rng.randrange(1, 3000),
            b"\x81\xa1x" * rng.randrange(1, 3000),
            b"\xdd\x00\x00\xff\xff" * rng.randrange(1, 20),
            b"\xdf\xff\xff\xff\xff",
            b"\xdb\x03\xff\xff\xff" + b"x" * rng.randrange(1000),
            b"\xc6\xff\xff\xff\xff",
            b"\xc9\xff\xff\xff\xff\x05",
            b"HTTP/1.1 400 Bad Request\r\n\r\n",
            b"\x15\x03\x01\x00\x02\x02\x46",
        )
    )


def mutate(rng: random.Random, value: Any) -> Any:
    """Return a copy of *value* with one random change."""
    if isinstance(value, dict) and value and rng.random() < 0.8:
        key = rng.choice(list(value))
        if rng.random() < 0.8:
            return {**value, key: mutate(rng, value[key])}
        return {**value, rng.choice(KEYS): 1}
    if isinstance(value, list) and value and rng.random() < 0.8:
        index = rng.randrange(len(value))
        items = list(value)
        items[index] = mutate(rng, items[index])
        return items
    return random_value(rng)
