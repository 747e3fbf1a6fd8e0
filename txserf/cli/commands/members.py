"""The commands that show members."""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING

import click

from txserf.cli.options import (
    ABOVE_0,
    OUTPUTS,
    PLAIN,
    PORT,
    SECONDS,
    IncompleteResult,
    command,
    member_names,
    select,
)
from txserf.errors import RequestTimeout, RpcError
from txserf.formatting.console import printable

if TYPE_CHECKING:
    from txserf.cli.context import Invocation


@command("members role=web", "members failed -o json", outputs=OUTPUTS)
@select
@click.option("--watch", is_flag=True, help="Keep running, and show every change.")
@click.option(
    "--port",
    metavar="PORT",
    type=PORT,
    help="With -o prometheus, use this port, not the gossip port.",
)
@click.option(
    "--port-tag", metavar="TAG", help="With -o prometheus, use the port that this tag contains."
)
@click.option(
    "--list",
    "listed",
    is_flag=True,
    help="Do nothing. Ansible passes this option to inventory programs.",
)
@click.option(
    "--host", metavar="NAME", help="With -o ansible, print only the variables of this host."
)
async def members(
    run: Invocation,
    select: tuple[str, ...],
    watch: bool,
    port: int | None,
    port_tag: str | None,
    listed: bool,
    host: str | None,
) -> None:
    """Show the members of the cluster. -o hosts, ansible and prometheus show living members by default."""
    from txserf.cli.commands.members_watch import watch_members
    from txserf.cli.selector import Selection
    from txserf.formatting import inventories

    for name, value, output in (
        ("--port", port, "prometheus"),
        ("--port-tag", port_tag, "prometheus"),
        ("--list", listed, "ansible"),
        ("--host", host, "ansible"),
    ):
        if value and run.output != output:
            raise click.UsageError(f"{name} needs -o {output}")
    if watch:
        await watch_members(run, Selection(select))
        return
    # Programs connect to the members in these outputs.
    status = "alive" if run.output in ("hosts", "ansible", "prometheus") else None
    found = await Selection(select, status).ask(run)
    if run.output == "ansible":
        inventory = inventories.inventory(found, run.left_out)
        shown = inventory if host is None else inventory["_meta"]["hostvars"].get(host, {})
        run.write(json.dumps(shown, indent=2))
    elif run.output == "prometheus":
        run.write(json.dumps(inventories.targets(found, port, port_tag), indent=2))
    else:
        run.show_members(found)


@command("show", "show n2 -o json")
@click.argument("node", required=False, shell_complete=member_names)
async def show(run: Invocation, node: str | None) -> None:
    """Show all details of a member. Without NODE, show the agent's own node."""
    from txserf.formatting.members import format_address

    own = await run.serf.me()
    member = own if node is None else await run.member(node)
    try:
        seconds = await run.serf.rtt(own.name, member.name)
    except RpcError:  # the agent has no coordinates
        seconds = None
    if run.is_json:
        run.show({**member.as_dict(), "seconds": seconds})
        return
    run.show_rows(
        [
            ("name", (member.name, "member")),
            ("address", format_address(member) or "-"),
            ("status", (str(member.status), str(member.status))),
            ("round trip", "-" if seconds is None else _milliseconds(seconds)),
            ("protocol", "{2} (from {0} to {1})".format(*member.protocol)),
            ("delegate", "{2} (from {0} to {1})".format(*member.delegate)),
            *((f"tag {key}", value) for key, value in sorted(member.tags.items())),
        ]
    )


@command("wait 3", "wait 1 role=db --timeout 60", outputs=(*PLAIN, "names", "hosts"))
@click.argument("number", type=ABOVE_0)
@select
async def wait(run: Invocation, number: int, select: tuple[str, ...]) -> None:
    """
    Wait until at least NUMBER members are alive, and show them. If --timeout passes first, the exit code is 3.
    """
    from txserf.cli.selector import Selection
    from txserf.cluster.view import ClusterView

    run.keep_connecting()  # because the agent may start later
    selection = Selection(select, "alive")
    view = ClusterView(run.serf)
    try:
        await view.wait_for(
            lambda members: len(selection.of(members)) >= number,
            status=None,
            timeout=math.inf if run.timeout is None else run.timeout,
        )
    except RequestTimeout:
        run.check_agent()
        found = selection.of(view.members.values())
        others = Selection(select).of(view.members.values())
        missing = [f"{each.name} ({each.status})" for each in others if each not in found]
        message = f"wait: found {len(found)} of {number} members"
        message += f" ({', '.join(each.name for each in found)})" if found else ""
        raise IncompleteResult(
            f"{message}; missing: {', '.join(missing)}" if missing else message
        ) from None
    else:
        run.show_members(selection.of(view.members.values()))
    finally:
        await view.stopService()


@command("nearest role=db -n 1", "nearest --from n2 --within 0.05", outputs=(*PLAIN, "names"))
@select
@click.option(
    "--from",
    "origin",
    metavar="NODE",
    shell_complete=member_names,
    help="Measure from this node, and leave it out. The default is the agent's own.",
)
@click.option("-n", "--count", metavar="N", type=ABOVE_0, help="Show at most N members.")
@click.option(
    "--within",
    metavar="SECONDS",
    type=SECONDS,
    help="Show only members with a round trip up to this.",
)
async def nearest(
    run: Invocation,
    select: tuple[str, ...],
    origin: str | None,
    count: int | None,
    within: float | None,
) -> None:
    """Show the living members with the shortest round trip."""
    from txserf.cli.selector import Selection
    from txserf.cluster.coordinates import CoordinateCache
    from txserf.formatting import inventories

    members = [each for each in await Selection(select, "alive").ask(run) if each.name != origin]
    near = (await CoordinateCache(run.serf).nearest(origin, members, within))[:count]
    if run.output == "names":
        run.show_members([member for member, _ in near])
        return
    run.show_list(
        [{**member.as_dict(), "seconds": seconds} for member, seconds in near],
        [
            [*inventories.member_cells(member)[:2], _milliseconds(seconds)]
            for member, seconds in near
        ],
        (*inventories.MEMBER_HEADER[:2], "RTT"),
    )


@command("rtt n2", "rtt n2 n3")
@click.argument("node", shell_complete=member_names)
@click.argument("other", required=False, shell_complete=member_names)
async def rtt(run: Invocation, node: str, other: str | None) -> None:
    """Estimate the round trip between two nodes. The default for OTHER is the agent's own node."""
    if other is None:
        other = (await run.serf.me()).name
    seconds = await run.serf.rtt(node, other)
    record = {"node": node, "other": other, "seconds": seconds}
    run.show(record, f"{printable(node)} {printable(other)} {_milliseconds(seconds)}")


def _milliseconds(seconds: float) -> str:
    return f"{seconds * 1000:.3f} ms"
