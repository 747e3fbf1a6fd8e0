"""
Share feature flags between nodes, although gossip loses and reorders events.

    python flags.py [KEY=VALUE ...]     once on each node; sets these flags, and prints all changes

Any node can set a flag. An event announces the change, but is only a shortcut: every few seconds,
each node asks the others for what it lacks. So a node that was down, cut off or new catches up.
Of two values for a key, the later one wins, by the clocks of the machines. The flags are only in
memory, so they are lost if all programs stop together.

Every member of the cluster can set any number of flags, so use this only if you trust them all.
Every query passes through all nodes, and an answer has room for about 25 short flags. So this suits
a few hundred flags on a few dozen nodes.
"""

import contextlib
import hashlib
import logging
import math
import sys
from collections.abc import Callable, Mapping
from typing import NamedTuple

from msgspec.json import decode, encode
from twisted.internet.task import deferLater, react

import txserf

INTERVAL = 3  # seconds between two attempts to catch up
FLAG_LIMIT = 450  # bytes; an event has room for about 480
PAGE_LIMIT = 800  # bytes; an answer has room for about 980, including the name of its node

AGENT_IS_DOWN = (txserf.ConnectionLost, txserf.RequestTimeout)


class Flag(NamedTuple):
    """A value of a key. The greater tuple wins, so the order of arrival does not matter."""

    version: int
    key: str
    value: str


class Flags:
    """The flags of one node. Await `follow` inside ``serf.handling(flags.router)``."""

    def __init__(self, serf: txserf.Serf, on_change: Callable[[str, str], object]) -> None:
        self.serf = serf
        self.on_change = on_change
        self.flags: dict[str, Flag] = {}
        self.router = txserf.Router()
        self.router.user_event("flag")(self.event_received)
        self.router.query("flags")(self.answer)

    def get(self, key: str) -> str | None:
        return self.flags[key].value if key in self.flags else None

    async def set(self, key: str, value: str) -> None:
        """Set a flag here, and announce it. Raise ValueError if it is too large, or not text."""
        version = int(self.serf.clock.seconds() * 1000)
        if key in self.flags:  # the node that has set it may have a clock that is ahead
            version = max(version, self.flags[key].version + 1)
        flag = Flag(version, key, value)
        self.merge(flag)
        with contextlib.suppress(*AGENT_IS_DOWN):  # the others will ask for it
            await self.serf.event("flag", encode(flag))

    def merge(self, flag: Flag) -> None:
        is_text = isinstance(flag.key, str) and isinstance(flag.value, str)
        if not is_text or len(encode(flag)) > FLAG_LIMIT:
            raise ValueError(f"a flag must be text, and fit into {FLAG_LIMIT} bytes of JSON")
        if flag.key not in self.flags or flag > self.flags[flag.key]:
            self.flags[flag.key] = flag
            self.on_change(flag.key, flag.value)

    def event_received(self, event: txserf.UserEvent) -> None:
        try:
            self.merge(decode(event.payload, type=Flag))
        except ValueError:
            logging.warning("ignoring a malformed event")

    # Catching up. A node reads the flags of another in pages, the newest first. Each request has a
    # cursor, which is the last flag so far, and a digest of the asker's flags behind the cursor.
    # If the other node has the same digest, the rest is equal, and it answers with an empty page.

    def older_than(self, cursor: Flag | None) -> list[Flag]:
        older = (flag for flag in self.flags.values() if cursor is None or flag < cursor)
        return sorted(older, reverse=True)

    def digest(self, cursor: Flag | None) -> str:
        return hashlib.sha256(encode(self.older_than(cursor))).hexdigest()[:16]

    def answer(self, query: txserf.QueryEvent) -> bytes | None:
        try:
            cursor, digest = decode(query.payload, type=tuple[Flag | None, str])
        except ValueError:
            logging.warning("ignoring a malformed query")
            return None

        page: list[Flag] = []
        if digest != self.digest(cursor):
            for flag in self.older_than(cursor):
                if len(encode([*page, flag])) > PAGE_LIMIT:
                    break
                page.append(flag)
        return encode(page)

    async def ask(self, cursor: Flag | None, nodes: list[str] | None) -> Mapping[str, bytes]:
        payload = encode((cursor, self.digest(cursor)))
        result = await self.serf.query("flags", payload, nodes=nodes, acks=False, expect="all")
        return result.responses

    async def read_pages(self, node: str, answer: bytes) -> None:
        """Merge the first page of a node, and ask it for the others."""
        cursor = None
        while page := decode(answer, type=list[Flag]):
            if cursor is not None and page[-1] >= cursor:
                raise ValueError("the pages would never end")
            for flag in page:
                self.merge(flag)
            cursor = page[-1]
            answers = await self.ask(cursor, [node])
            if node not in answers:
                return  # the next attempt starts again
            answer = answers[node]

    async def catch_up(self) -> None:
        for node, answer in (await self.ask(cursor=None, nodes=None)).items():
            try:
                await self.read_pages(node, answer)
            except ValueError, txserf.RpcError:  # the agent refuses a name that is too long
                logging.warning("ignoring a malformed answer from %r", node)

    async def follow(self) -> None:
        """Keep catching up, until this is cancelled or the Serf is closed."""
        while True:
            with contextlib.suppress(*AGENT_IS_DOWN):
                await self.catch_up()
            await deferLater(self.serf.clock, INTERVAL)


def print_change(key: str, value: str) -> None:
    print(f"{key!r} = {value!r}", flush=True)


async def main(reactor: object, *settings: str) -> None:
    if not all("=" in setting for setting in settings):
        raise SystemExit("usage: python flags.py [KEY=VALUE ...]")

    async with txserf.Serf() as serf:
        await serf.when_connected(math.inf)  # the agent may start later
        flags = Flags(serf, print_change)
        async with serf.handling(flags.router):
            for setting in settings:
                key, _, value = setting.partition("=")
                try:
                    await flags.set(key, value)
                except ValueError as error:
                    raise SystemExit(f"cannot set {key!r}: {error}") from None
            await flags.follow()


if __name__ == "__main__":
    react(main, sys.argv[1:])
