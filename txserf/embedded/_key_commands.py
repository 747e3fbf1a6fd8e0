"""
The commands that list and change the keys of all nodes.

Like Serf (``serf/keymanager.go``), an agent sends a key command to all nodes as an internal query.
"""

from collections import Counter
from collections.abc import Mapping

from twisted.internet.defer import Deferred

from txserf._core.rpc.model import KeyReply
from txserf.embedded._errors import CommandError
from txserf.embedded._keyring import InvalidKey, Keyring, decode_key
from txserf.embedded._network import Network
from txserf.embedded._node import Node
from txserf.embedded._queries import OutgoingQuery, default_timeout
from txserf.embedded._query_messages import (
    INTERNAL_PREFIX,
    KeyResponse,
    QueryMessage,
    ResponsePayload,
)


async def send_key_command(
    network: Network, sender: Node, command: str, key: str
) -> tuple[str, KeyReply]:
    """
    Send a key command to all nodes, and wait for their responses.

    :param command: the command's name on the wire.
    :param key: the key in base64, or empty for ``list-keys``.
    :returns: an error, which is empty on success, and the summary of the responses.
    """
    node_count = len(sender.membership.reachable)
    responses: dict[str, KeyResponse] = {}
    finished: Deferred[None] = Deferred()

    def record_received(kind: str, node: str, payload: ResponsePayload) -> None:
        if isinstance(payload, KeyResponse):
            responses[node] = payload
        complete = kind == "done" or len(responses) == node_count
        if complete and not finished.called:
            finished.callback(None)

    try:
        message = QueryMessage(
            name=INTERNAL_PREFIX + command,
            payload=decode_key(key),
            ltime=sender.membership.query_clock,
            timeout=default_timeout(sender),
        )
        OutgoingQuery(network, sender, record_received).send(message)
    except (InvalidKey, CommandError) as error:
        return str(error), KeyReply()

    await finished
    return _summarize(responses, node_count)


def _summarize(responses: Mapping[str, KeyResponse], node_count: int) -> tuple[str, KeyReply]:
    key_counts: Counter[str] = Counter()
    errors = {}
    for node, response in responses.items():
        key_counts.update(response.keys)
        if response.error:
            errors[node] = response.error

    reply = KeyReply(dict(key_counts), errors, node_count, len(errors), len(responses))
    if errors:
        return f"{len(errors)}/{node_count} nodes reported failure", reply
    if len(responses) != node_count:
        return f"{len(responses)}/{node_count} nodes reported success", reply
    return "", reply


def apply_key_command(keyring: Keyring | None, message: QueryMessage) -> KeyResponse:
    """Execute a key command that has arrived at the node with this keyring."""
    command = message.name.removeprefix(INTERNAL_PREFIX)
    if command == "list-keys":
        if keyring is None:
            return KeyResponse("Keyring is empty (encryption not enabled)")
        return KeyResponse(keys=tuple(keyring.keys))

    if keyring is None:
        return KeyResponse("No keyring to modify (encryption not enabled)")
    try:
        if command == "install-key":
            keyring.install(message.payload)
        elif command == "use-key":
            keyring.use(message.payload)
        else:
            keyring.remove(message.payload)
    except InvalidKey as error:
        return KeyResponse(str(error))
    return KeyResponse()
