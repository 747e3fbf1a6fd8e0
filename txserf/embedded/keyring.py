"""
The keyrings of the nodes, and the commands that change them.

Like Serf (``serf/keymanager.go``), an agent sends a key command to all nodes as an internal query.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from txserf.embedded.queries import INTERNAL, Content, KeyAnswer, Question, Refused
from txserf.rpc.codec import as_bytes
from txserf.rpc.model import KeyReply

if TYPE_CHECKING:
    from txserf.embedded.agent import EmbeddedAgent
    from txserf.embedded.process import AgentProcess

# Serf's answers to key commands if the gossip is not encrypted.
_NOT_ENCRYPTED = "No keyring to modify (encryption not enabled)"
_NOTHING_TO_LIST = "Keyring is empty (encryption not enabled)"

_LIST = "list-keys"


class KeyFailure(ValueError):
    """A key command failed on a node. The text is the node's answer."""


class Keyring:
    """
    The keys that a node accepts. It encrypts its own gossip with the first one.

    :param keys: keys of 16, 24 or 32 bytes, encoded in base64.
    """

    def __init__(self, *keys: str) -> None:
        self._keys: list[bytes] = []
        for key in keys:
            self.install(_decoded(key))

    @property
    def keys(self) -> list[str]:
        """The keys in base64, the primary key first."""
        return [base64.b64encode(key).decode() for key in self._keys]

    def install(self, key: bytes) -> None:
        """Add a key, unless the node already has it."""
        if len(key) not in (16, 24, 32):
            raise KeyFailure("key size must be 16, 24 or 32 bytes")
        if key not in self._keys:
            self._keys.append(key)

    def use(self, key: bytes) -> None:
        """Make this the primary key, with which the node encrypts."""
        if key not in self._keys:
            raise KeyFailure("Requested key is not in the keyring")
        self._keys.remove(key)
        self._keys.insert(0, key)

    def remove(self, key: bytes) -> None:
        """Remove a key, if the node has it."""
        if self._keys and key == self._keys[0]:
            raise KeyFailure("Removing the primary key is not allowed")
        if key in self._keys:
            self._keys.remove(key)


class KeyCommands:
    """Sends key commands from one node to all, and carries out those that arrive."""

    def __init__(self, node: AgentProcess, owner: EmbeddedAgent) -> None:
        self._node = node
        self._owner = owner  # its keyring can be replaced at any time

    # -- sending

    async def run(self, command: str, key: str) -> tuple[str, KeyReply]:
        """
        Send a key command to all nodes.

        :param command: the command's name on the wire.
        :param key: the key in base64, or empty for ``list-keys``.
        :returns: an error, which is empty on success, and the answers of the nodes.
        """
        try:
            return await self._ask(command, _decoded(key))
        except (KeyFailure, Refused) as failure:
            return str(failure), KeyReply()

    async def _ask(self, command: str, key: bytes) -> tuple[str, KeyReply]:
        nodes = len(self._node.knowledge.present)
        answers: dict[str, KeyAnswer] = {}
        over: Deferred[None] = Deferred()

        def heard(kind: str, node: str, content: Content) -> None:
            if isinstance(content, KeyAnswer):
                answers[node] = content
            if not over.called and (kind == "done" or len(answers) == nodes):
                over.callback(None)

        self._node.queries.ask(heard, f"{INTERNAL}{command}", key)
        await over
        return _result(answers, nodes)

    # -- receiving

    def answer(self, question: Question) -> KeyAnswer | None:
        """Carry out a key command. Return None for a ping, which only needs an ack."""
        ring, command = self._owner.keyring, question.name.removeprefix(INTERNAL)
        if command == "ping":
            return None
        if ring is None:
            return KeyAnswer(_NOTHING_TO_LIST if command == _LIST else _NOT_ENCRYPTED)
        if command == _LIST:
            return KeyAnswer(keys=tuple(ring.keys))
        change = {"install-key": ring.install, "use-key": ring.use, "remove-key": ring.remove}[
            command
        ]
        try:
            change(question.payload)
        except KeyFailure as failure:
            return KeyAnswer(str(failure))
        return KeyAnswer()


def _result(answers: Mapping[str, KeyAnswer], nodes: int) -> tuple[str, KeyReply]:
    keys: dict[str, int] = {}
    for answer in answers.values():
        for key in answer.keys:
            keys[key] = keys.get(key, 0) + 1
    messages = {node: answer.message for node, answer in answers.items() if answer.message}
    errors = len(messages)
    error = ""
    if errors:
        error = f"{errors}/{nodes} nodes reported failure"
    elif len(answers) != nodes:
        error = f"{len(answers)}/{nodes} nodes reported success"
    return error, KeyReply(keys, messages, nodes, errors, len(answers))


def _decoded(key: str) -> bytes:
    try:
        return base64.b64decode(as_bytes(key), validate=True)
    except binascii.Error:
        raise KeyFailure("illegal base64 data at input byte 0") from None
