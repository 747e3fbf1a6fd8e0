"""The commands for events, queries and the agent's log."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from txserf import constant
from txserf.cli.options import ABOVE_0, PLAIN, IncompleteResult, command, select
from txserf.formatting.console import printable

if TYPE_CHECKING:
    from txserf.cli.context import Invocation
    from txserf.serf.query import Query


@command("event deploy v2", "event deploy - <release.json")
@click.argument("name")
@click.argument("payload", required=False)
@click.option(
    "--coalesce", is_flag=True, help="Deliver only the last of several events with this name."
)
async def event(run: Invocation, name: str, payload: str | None, coalesce: bool) -> None:
    """
    Send a user event to all members. To reach only some of them, or to see who has received it, use txserf query.

    If PAYLOAD is -, it is read from standard input.
    """
    from txserf.cli.context import read_payload

    if run.look.is_terminal and payload:
        # Other commands select members in this way, so a person would reach all nodes by mistake.
        key, _, value = payload.partition("=")
        if any(member.tags.get(key) == value for member in await run.serf.members()):
            instead = f"txserf query {printable(name)} {printable(payload)}"
            raise click.UsageError(
                f"an event reaches all members; to reach only those with this tag, run '{instead}'"
            )
    constant.PAYLOAD_SIZE_LIMIT = None  # the agent knows its own limit
    await run.serf.event(name, read_payload(payload), coalesce=coalesce)
    run.show({"event": name}, f"sent the event {printable(name)}")


@command("query load", "query restart role=web --payload now", outputs=(*PLAIN, "names"))
@click.argument("name")
@select
@click.option(
    "--payload",
    metavar="PAYLOAD",
    help="Send this text. If it is -, it is read from standard input.",
)
@click.option(
    "--expect",
    metavar="N|all",
    help="Stop after N answers. If there are fewer, or if not all members answer, the exit code is 3.",
)
async def query(
    run: Invocation, name: str, select: tuple[str, ...], payload: str | None, expect: str | None
) -> None:
    """
    Send a query to all or some members, and show their answers. The command ends when all living members have answered, and
    names those that have not.

    What the members do depends on their handlers for NAME, see txserf run --help.
    """
    from txserf.cli.context import read_payload
    from txserf.cli.selector import Selection, escape_names
    from txserf.rpc import codec

    if expect is not None and not re.fullmatch("all|[0-9]{1,9}", expect):
        raise click.UsageError(f"--expect must be a number or all, not {expect!r}")
    enough = 0 if expect in (None, "all") else int(expect)
    Selection(select)  # reports a mistake before the agent is asked
    members = await run.serf.members()
    selection = Selection(escape_names(select, members), "alive")
    living = [member for member in members if member.status == "alive"]
    selected = selection.of(living)
    if not selected:
        hint = "; use --payload to send a text" if selection.name else ""
        raise IncompleteResult(f"query {name}: {selection.nobody(living)}{hint}")
    nodes, tags = selection.query_filters(selected)
    asked = run.serf.query(
        name,
        read_payload(payload),
        nodes=nodes,
        tags=tags,
        acks=run.output == "json",
        timeout=run.timeout,
        expect="all",
    )
    answers = await _show_answers(run, asked, enough)
    missing: list[str] = []
    acks: list[str] = []
    if not enough or len(answers) < enough:
        result = await asked
        missing, acks = result.missing, result.acks
    if run.output == "json":
        shown = {node: codec.readable(answer) for node, answer in answers.items()}
        run.show({"acks": sorted(acks), "answers": shown, "missing": missing})
    summary = f"{len(answers)} of {max(len(answers) + len(missing), enough)} answered"
    summary += f"; no answer from {_listed(missing)}" if missing else ""
    if missing if expect == "all" else len(answers) < enough:
        raise IncompleteResult(summary)
    if missing or (run.output == "table" and expect is None):
        run.log.write(summary)


def _listed(names: Sequence[str]) -> str:
    """Return names as in "a, b and c"."""
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))


async def _show_answers(run: Invocation, asked: Query, enough: int) -> dict[str, bytes]:
    """Show and return the answers. Stop after *enough* of them, unless this is 0."""
    from txserf.formatting import inventories
    from txserf.rpc.model import Answer

    answers: dict[str, bytes] = {}
    line = run.lines(timed=False)
    try:
        async for record in asked:
            if not isinstance(record, Answer):
                continue
            answers[record.node] = record.payload
            if run.output == "names":
                run.write(*inventories.names([record.node], run.left_out))
            elif run.output != "json":
                # The output of a script ends with a newline.
                text = record.payload if run.is_json else record.payload.removesuffix(b"\n")
                run.write(line(Answer(record.node, text)))
            if len(answers) == enough:
                break
    finally:
        asked.cancel()
    return answers


@command("events user:deploy,member-failed", "events -o jsonl -n 10")
@click.argument("filter", default="*")
@click.option(
    "-n",
    "--count",
    metavar="N",
    type=ABOVE_0,
    help="Exit after N events. If --timeout passes first, the exit code is 3.",
)
async def events(run: Invocation, filter: str, count: int | None) -> None:
    """
    Show events as they arrive, until you press Ctrl-C. FILTER is a list such as user:deploy,member-failed.
    """
    from txserf.rpc.model import Gap

    stream = run.serf.stream(filter, gaps=True)
    line = run.lines()
    seen = 0

    async def follow() -> None:
        nonlocal seen
        await stream.when_active(math.inf)
        async for event in stream:
            run.write(line(event))
            seen += not isinstance(event, Gap)
            if seen == count:
                return

    if not await run.limited(follow()) and count is not None:
        raise IncompleteResult(f"events: received {seen} of {count}")


@command("monitor", "monitor debug --timeout 10")
@click.argument("level", default="INFO")
async def monitor(run: Invocation, level: str) -> None:
    """
    Show the agent's log until you press Ctrl-C. LEVEL is the lowest level to show: TRACE, DEBUG, INFO, WARN or ERR.
    """
    log = run.serf.monitor(level.upper())
    shown = run.lines()

    async def follow() -> None:
        await log.when_active(math.inf)
        async for line in log:
            # The agent's own line already begins with the time.
            run.write(printable(line.line) if run.output == "text" else shown(line))

    await run.limited(follow())
