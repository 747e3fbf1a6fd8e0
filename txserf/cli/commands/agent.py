"""The commands that show or change the agent and its node."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from txserf import constant
from txserf.cli.options import command, member_names
from txserf.errors import KeyringError, SerfError
from txserf.formatting.console import printable

if TYPE_CHECKING:
    from txserf.cli.context import Invocation
    from txserf.rpc.model import KeyReply


@command("info", "info -o json")
async def info(run: Invocation) -> None:
    """Show information about the agent."""
    stats = await run.serf.stats()
    if run.is_json:
        run.show(stats)
        return
    rows = [
        (section, name, value)
        for section, values in sorted(stats.items())
        for name, value in sorted(values.items())
    ]
    run.show_rows(rows, ("SECTION", "NAME", "VALUE"))


def _check_one_agent(run: Invocation) -> None:
    """Refuse to change the node of whichever agent answers first."""
    if len(run.serf.factory.hosts) > 1:
        raise click.UsageError("this command changes one node; name one agent with --agent")


@command("join 10.0.0.12", "join 10.0.0.12:7946 10.0.0.13:7946 --replay")
@click.argument("address", nargs=-1, required=True)
@click.option("--replay", is_flag=True, help="Also deliver user events that were sent earlier.")
async def join(run: Invocation, address: tuple[str, ...], replay: bool) -> None:
    """
    Make the agent join a cluster. ADDRESS is the gossip address of a member, as HOST or HOST:PORT.
    """
    _check_one_agent(run)
    # The agent may need 10 seconds for each address.
    timeout = run.timeout or constant.SERF_TIMEOUT * (1 + len(address))
    node = (await run.serf.me()).name
    joined = await run.serf.join(address, replay=replay, timeout=timeout)
    record = {"node": node, "joined": joined, "addresses": address}
    run.show(record, f"{printable(node)} joined {joined} of {len(address)}")


@command("leave", "leave --agent 10.0.0.12")
async def leave(run: Invocation) -> None:
    """Make the agent leave its cluster and exit. To remove another node, run this command there, or name its agent with --agent."""
    _check_one_agent(run)
    node = (await run.serf.me()).name
    await run.serf.leave()
    run.show({"node": node, "left": True}, f"{printable(node)} has left")


@command("force-leave n2", "force-leave n2 --prune")
@click.argument("node", shell_complete=member_names)
@click.option("--prune", is_flag=True, help="Also remove the member from the list.")
@click.option("--yes", is_flag=True, help="Do this even if the member is alive.")
async def force_leave(run: Invocation, node: str, prune: bool, yes: bool) -> None:
    """Mark a failed member as left."""
    is_alive = (await run.member(node)).status == "alive"
    if is_alive and not yes:
        raise SerfError(f"{node} is alive; add --yes to force it to leave anyway")
    await run.serf.force_leave(node, prune=prune)
    # A living node stays in the cluster, unless it is pruned.
    done = "removed" if prune else "asked to leave" if is_alive else "marked as left"
    run.show({"node": node, "pruned": prune}, f"{done}: {printable(node)}")


@command("tags set drain=yes --agent 10.0.0.12", "tags delete drain --agent 10.0.0.12")
@click.argument("action", type=click.Choice(["set", "delete"]), required=False)
@click.argument("item", nargs=-1)
async def tags(run: Invocation, action: str | None, item: tuple[str, ...]) -> None:
    """
    Show or change the tags of the agent's own node. ITEM is KEY=VALUE to set a tag, or KEY to delete it.

    To change another node, run this command there, or name its agent with --agent.
    """
    if action is not None and not item:
        raise click.UsageError(f"tags {action} needs {'KEY=VALUE' if action == 'set' else 'KEY'}")
    if action is not None:
        _check_one_agent(run)
    if action == "set":
        await run.serf.set_tags(_parse_tags(item))
    elif action == "delete":
        await run.serf.set_tags(delete=item)
    own = await run.serf.me()
    shown = ", ".join(f"{key}={value}" for key, value in sorted(own.tags.items())) or "no tags"
    run.show({"node": own.name, "tags": own.tags}, printable(f"{own.name}: {shown}"))


def _parse_tags(items: tuple[str, ...]) -> dict[str, str]:
    parsed: dict[str, str] = {}
    for item in items:
        key, equals, value = item.partition("=")
        if not key or not equals:
            raise click.UsageError(f"tags set needs KEY=VALUE, not {item!r}")
        if key in parsed:
            raise click.UsageError(f"tags set: {key!r} is given twice, but a tag has one value")
        parsed[key] = value
    return parsed


@command("keys", "keys install - <gossip.key")
@click.argument("action", type=click.Choice(["list", "install", "use", "remove"]), default="list")
@click.argument("key", required=False)
async def keys(run: Invocation, action: str, key: str | None) -> None:
    """
    Show or change the keys that encrypt the gossip. If KEY is -, it is read from standard input, so that other users cannot see
    it.
    """
    if (action == "list") != (key is None):
        raise click.UsageError(f"keys {action} {'needs' if key is None else 'takes no'} KEY")
    serf = run.serf
    try:
        if key is None:
            reply = await serf.list_keys()
        else:
            change = {"install": serf.install_key, "use": serf.use_key, "remove": serf.remove_key}[
                action
            ]
            reply = await change(sys.stdin.readline().strip() if key == "-" else key)
    except KeyringError as error:
        messages = [] if error.reply is None else _messages(error.reply)
        raise SerfError("; ".join([f"{error.command}: {error.message}", *messages])) from None
    if action != "list":
        record = {"nodes": reply.nodes, "responses": reply.responses, "messages": reply.messages}
        run.show(
            record, f"{action}: done on {reply.responses} of {reply.nodes} nodes", *_messages(reply)
        )
    elif run.is_json:
        run.show({"keys": reply.keys, "nodes": reply.nodes})
    else:
        rows = [(key, f"{count}/{reply.nodes}") for key, count in sorted(reply.keys.items())]
        run.show_rows(rows, ("KEY", "NODES"))


def _messages(reply: KeyReply) -> list[str]:
    """Return every message once, with the names of the nodes that sent it."""
    nodes: dict[str, list[str]] = {}
    for node, text in sorted(reply.messages.items()):
        if text:
            nodes.setdefault(text, []).append(node)
    everyone = f"all {reply.nodes} nodes"
    return [
        printable(f"{everyone if len(names) == reply.nodes > 1 else ', '.join(names)}: {text}")
        for text, names in nodes.items()
    ]
