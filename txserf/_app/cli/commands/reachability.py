"""``txserf reachability``: find the members that queries do not reach."""

from __future__ import annotations

from typing import TYPE_CHECKING

from txserf._app.cli.commands.decorator import IncompleteResult, command
from txserf._support.text import short_list

if TYPE_CHECKING:
    from txserf._app.cli.context import CommandContext


@command("reachability", "reachability --timeout 10 -o json")
async def reachability(context: CommandContext) -> None:
    """
    Check that queries reach all live members. If a member does not acknowledge a ping, it is named,
    and the exit code is 3.

    A member whose UDP port is blocked stays alive, because agents also check each other over TCP.
    But it misses all queries.
    """
    own_name = (await context.serf.me()).name
    alive = {member.name for member in await context.serf.members(status="alive")}
    missing = await _ping(context, alive)
    acks = alive - missing

    result = {"acks": sorted(acks), "missing": sorted(missing)}
    summary = f"{len(acks)} of {len(alive)} live members acknowledged the ping"
    context.output.write_result(result, summary)
    if not missing:
        return

    if acks <= {own_name}:
        where = f"starting with {own_name} itself"
    else:
        where = "on these members"
    raise IncompleteResult(
        f"no ack from {short_list(sorted(missing))}; "
        f"check the firewall (UDP on the gossip port) and the advertised address, {where}"
    )


async def _ping(context: CommandContext, names: set[str]) -> set[str]:
    """Send the query of ``serf reachability``, and return the *names* that send no ack."""
    missing = set(names)
    ping = context.serf.query("_serf_ping", timeout=context.timeout)
    try:
        async for ack in ping:
            missing.discard(ack.node)
            if not missing:
                break
    finally:
        ping.cancel()
    return missing
