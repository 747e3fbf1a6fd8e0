"""``txserf members --watch``: the members, and every change."""

from __future__ import annotations

import json
import math
from collections import Counter

import click
from twisted.internet.task import deferLater
from twisted.logger import LogLevel

from txserf.cli.context import Invocation
from txserf.cli.options import PLAIN
from txserf.cli.selector import Selection
from txserf.cluster.view import ClusterView
from txserf.formatting import inventories
from txserf.rpc.model import Member

# Seconds between two checks whether the table on a terminal has changed.
_REDRAW_EVERY = 0.25

_CLEAR = "\x1b[2J"

# The style of each kind of change.
_KINDS = {
    "member": "member",
    "added": "member-join",
    "changed": "member-update",
    "removed": "member-reap",
}


async def watch_members(run: Invocation, selection: Selection) -> None:
    """Show the members that match, and follow them until ``--timeout``."""
    if run.output not in PLAIN:
        raise click.UsageError(
            f"--watch does not work with -o {run.output}; use table, text, json or jsonl"
        )
    view = ClusterView(run.serf)
    redraws = run.output == "table" and run.look.can_redraw
    work = _redraw(run, view, selection) if redraws else _write_changes(run, view, selection)
    try:
        await run.limited(work)
    finally:
        await view.stopService()


async def _write_changes(run: Invocation, view: ClusterView, selection: Selection) -> None:
    await view.when_ready(math.inf)
    changes = view.changes()
    for member in selection.of(view.members.values()):
        _write_change(run, "member", member)
    async for change in changes:
        old, new = (
            member if member is not None and selection.has(member) else None
            for member in (change.old, change.new)
        )
        if new is not None and new != old:
            _write_change(run, "added" if old is None else "changed", new)
        elif old is not None and new is None:
            _write_change(run, "removed", change.new or old)


def _write_change(run: Invocation, kind: str, member: Member) -> None:
    if run.is_json:
        run.write(json.dumps({**member.as_dict(), "type": kind}))
    else:
        run.write(*run.look.columns([[(kind, _KINDS[kind]), *inventories.member_cells(member)]]))


async def _redraw(run: Invocation, view: ClusterView, selection: Selection) -> None:
    """Draw the table, and draw it again after every change."""
    changes = 0

    def changed(old: Member | None, new: Member | None) -> None:
        nonlocal changes
        changes += 1

    await view.when_ready(math.inf)
    run.log.level = LogLevel.error  # because other lines would appear in the middle of the table
    forget = view.on_change(changed)
    run.draw(_CLEAR)
    drawn: object = None
    try:
        while True:
            state = (changes, run.look.size, run.serf.why_disconnected)
            if state != drawn:
                run.draw(run.look.redrawn(_frame(run, view, selection)))
                drawn = state
            await deferLater(run.serf.clock, _REDRAW_EVERY)
            await view.when_ready(math.inf)  # raises an error if the view has failed
    finally:
        forget()


def _frame(run: Invocation, view: ClusterView, selection: Selection) -> list[str]:
    # Failed members come first, because the others may not fit on the screen.
    members = sorted(
        selection.of(view.members.values()), key=lambda member: member.status != "failed"
    )
    why = run.serf.why_disconnected
    lines = run.look.columns(map(inventories.member_cells, members), inventories.MEMBER_HEADER)
    counts = Counter(str(member.status) for member in members)
    summary = (
        ", ".join(f"{count} {status}" for status, count in sorted(counts.items())) or "no members"
    )
    return [
        run.look.styled(summary, "hint")
        if why is None
        else run.look.styled(f"{summary}; {why}", "error"),
        "",
        *lines,
    ]
