"""``txserf keys``: show or change the keyring of the cluster."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from txserf.cli.commands.decorator import command
from txserf.errors import KeyringError, SerfError, printable

if TYPE_CHECKING:
    from txserf.cli.context import CommandContext
    from txserf.rpc.model import KeyReply


@command("keys", "keys install - <gossip.key")
@click.argument("action", type=click.Choice(["list", "install", "use", "remove"]), default="list")
@click.argument("key", required=False)
async def keys(context: CommandContext, action: str, key: str | None) -> None:
    """
    Show or change the keys that encrypt the gossip. If KEY is -, it is read from standard input, so
    that other users cannot see it.
    """
    if action == "list" and key is not None:
        raise click.UsageError("keys list takes no KEY")
    if action != "list" and key is None:
        raise click.UsageError(f"keys {action} needs KEY")
    if key == "-":
        key = sys.stdin.readline().strip()

    try:
        if key is None:
            await _list_keys(context)
        else:
            await _change_keyring(context, action, key)
    except KeyringError as error:
        messages = [f"{error.command}: {error.message}"]
        if error.reply is not None:
            messages += _node_messages(error.reply)
        raise SerfError("; ".join(messages)) from None


async def _list_keys(context: CommandContext) -> None:
    reply = await context.serf.list_keys()
    if context.output.is_json:
        context.output.write_json({"keys": reply.keys, "nodes": reply.nodes})
    else:
        rows = [(key, f"{count}/{reply.nodes}") for key, count in sorted(reply.keys.items())]
        context.output.write_table(rows, ("KEY", "NODES"))


async def _change_keyring(context: CommandContext, action: str, key: str) -> None:
    if action == "install":
        reply = await context.serf.install_key(key)
    elif action == "use":
        reply = await context.serf.use_key(key)
    else:
        reply = await context.serf.remove_key(key)

    result = {"nodes": reply.nodes, "responses": reply.responses, "messages": reply.messages}
    summary = f"{action}: done on {reply.responses} of {reply.nodes} nodes"
    context.output.write_result(result, summary, *_node_messages(reply))


def _node_messages(reply: KeyReply) -> list[str]:
    """Return every message once, with the names of the nodes that sent it."""
    nodes_by_message: dict[str, list[str]] = {}
    for node, message in sorted(reply.messages.items()):
        if message:
            nodes_by_message.setdefault(message, []).append(node)

    lines = []
    for message, nodes in nodes_by_message.items():
        if len(nodes) > 1 and len(nodes) == reply.nodes:
            senders = f"all {reply.nodes} nodes"
        else:
            senders = ", ".join(nodes)
        lines.append(printable(f"{senders}: {message}"))
    return lines
