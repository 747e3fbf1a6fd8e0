"""
Replace the gossip key.

    python key_rotation.py              a new random key
    python key_rotation.py KEY          this key, in the form that ``serf keygen`` prints

Each step has to succeed on every node before the next one begins. So any two nodes always have
a key in common. A node that is down would miss the new key, and could never come back. If a step
fails, run this again with the key that it printed.
"""

from __future__ import annotations

import base64
import os
import sys

from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import react

import txserf


async def check_no_failed_members(serf: txserf.Serf) -> None:
    failed = await serf.members(status="failed")
    if failed:
        names = ", ".join(member.name for member in failed)
        raise SystemExit(
            f"{names}: down; start it again, or run 'serf force-leave' if it is gone for good"
        )


async def rotate(serf: txserf.Serf, key: str) -> None:
    keyring = await serf.list_keys()
    old_keys = set(keyring.keys) - {key}
    print(f"the new gossip key is {key}")
    await serf.install_key(key)

    # A node that missed the first step could not read what the others encrypt with the new key.
    await check_no_failed_members(serf)
    await serf.use_key(key)

    # A node that missed the second step would still encrypt with an old key.
    await check_no_failed_members(serf)
    for old_key in old_keys:
        await serf.remove_key(old_key)


async def main(reactor: IReactorCore, key: str) -> None:
    async with txserf.Serf() as serf:
        try:
            await rotate(serf, key)
            reply = await serf.list_keys()
        except txserf.KeyringError as error:
            for node, message in error.reply.messages.items():
                print(f"{node}: {message}")
            raise SystemExit(f"{error.command} failed: {error.message}") from None

        complete = reply.keys == {key: reply.nodes}
        assert complete, "a node has joined in the meantime, or somebody else rotates too"
        print(f"{reply.nodes} nodes have it, and no other")


if __name__ == "__main__":
    random_key = base64.b64encode(os.urandom(32)).decode()
    react(main, sys.argv[1:] or [random_key])
