"""``txserf members --watch``: show the members, and then every change."""

import json
import math
from collections import Counter
from collections.abc import Sequence

import click
from twisted.internet.task import deferLater
from twisted.logger import LogLevel

from txserf._app.cli.context import CommandContext
from txserf._app.cli.options import BASIC_FORMATS
from txserf._app.cli.output import CommandOutput
from txserf._app.cli.selector import Selector
from txserf._app.formatting.console import CLEAR_SCREEN, Console, Styled, load_widths
from txserf._app.formatting.members import MEMBER_HEADER, member_row
from txserf._cluster.membership.view import ClusterView
from txserf._core.rpc.model import Member
from txserf._core.session.state import SerfState

# The table on a terminal is redrawn at most once in this many seconds.
_REDRAW_INTERVAL = 0.25

_CHANGE_STYLES = {
    "member": "member",
    "added": "member-join",
    "changed": "member-update",
    "removed": "member-reap",
}


async def watch_members(context: CommandContext, select: Sequence[str]) -> None:
    """Show the members that match, and follow them until ``--timeout``."""
    selector = Selector(select)
    output = context.output
    if output.format not in BASIC_FORMATS:
        raise click.UsageError(
            f"--watch does not work with -o {output.format}; use table, text, json or jsonl"
        )

    load_widths()
    view = ClusterView(context.serf)
    try:
        if output.console.can_redraw:
            await context.run_until_timeout(_redraw_table(context, view, selector))
        else:
            await context.run_until_timeout(_print_changes(output, view, selector))
    finally:
        await view.stopService()


async def _print_changes(output: CommandOutput, view: ClusterView, selector: Selector) -> None:
    """Print a line for every member, and then a line for every change."""
    await view.when_ready(math.inf)
    changes = view.changes()
    for member in selector.filter(view.members.values()):
        _print_change(output, "member", member)

    async for change in changes:
        was_selected = change.old is not None and selector.matches(change.old)
        is_selected = change.new is not None and selector.matches(change.new)
        latest = change.new or change.old
        assert latest is not None

        if is_selected and not was_selected:
            _print_change(output, "added", latest)
        elif was_selected and not is_selected:
            _print_change(output, "removed", latest)
        elif is_selected and change.new != change.old:
            _print_change(output, "changed", latest)


def _print_change(output: CommandOutput, kind: str, member: Member) -> None:
    if output.is_json:
        output.write_line(json.dumps({**member.as_dict(), "type": kind}))
    else:
        row = (Styled(kind, _CHANGE_STYLES[kind]), *member_row(member))
        output.write_table([row])


async def _redraw_table(context: CommandContext, view: ClusterView, selector: Selector) -> None:
    """Draw the table, and draw it again whenever it would look different."""
    console = context.output.console
    await view.when_ready(math.inf)
    context.log.level = LogLevel.error  # because warnings would appear in the middle of the table
    context.output.write(CLEAR_SCREEN)

    drawn_state = None
    while True:
        connection_error = context.serf.why_disconnected
        state = (view.members, console.size, connection_error)
        if state != drawn_state:
            members = selector.filter(view.members.values())
            context.output.write(_format_screen(console, members, connection_error))
            drawn_state = state

        await deferLater(context.serf.clock, _REDRAW_INTERVAL)
        if context.serf.state is SerfState.FAILED:
            await context.serf.when_connected(math.inf)  # ends the command at a refused RPC key


def _format_screen(console: Console, members: list[Member], connection_error: str | None) -> str:
    counts = Counter(str(member.status) for member in members)
    totals = [f"{count} {status}" for status, count in sorted(counts.items())]
    summary = ", ".join(totals) or "no members"
    if connection_error is None:
        status_line = console.styled(summary, "hint")
    else:
        status_line = console.styled(f"{summary}; {connection_error}", "error")

    # Failed members come first, because the others may not fit on the screen.
    members = sorted(members, key=lambda member: member.status != "failed")
    table = console.format_table(map(member_row, members), MEMBER_HEADER)
    return console.format_screen([status_line, "", *table])
