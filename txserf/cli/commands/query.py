"""``txserf query``: send a query, and show the answers."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from txserf.cli.commands.decorator import IncompleteResult, command
from txserf.cli.options import BASIC_FORMATS, read_payload, select_argument

if TYPE_CHECKING:
    from txserf.cli.context import CommandContext
    from txserf.cli.output import CommandOutput
    from txserf.serf.query import Query
    from txserf.serf.serf import Serf


@command("query load", "query restart role=web --payload now", formats=(*BASIC_FORMATS, "names"))
@click.argument("name")
@select_argument
@click.option(
    "--payload",
    metavar="PAYLOAD",
    help="Send this text. If it is -, it is read from standard input.",
)
@click.option(
    "--expect",
    metavar="N|all",
    help="Stop after N answers. "
    "If there are fewer, or if not all members answer, the exit code is 3.",
)
async def query(
    context: CommandContext,
    name: str,
    select: tuple[str, ...],
    payload: str | None,
    expect: str | None,
) -> None:
    """
    Send a query to all or some members, and show their answers. The command ends when all living
    members have answered, and names those that have not.

    What the members do depends on their handlers for NAME, see txserf run --help.
    """
    required = _parse_expect(expect)
    nodes, tags = await _choose_recipients(context.serf, name, select)
    pending = context.serf.query(
        name,
        read_payload(payload),
        nodes=nodes,
        tags=tags,
        acks=context.output.format == "json",
        timeout=context.timeout,
        expect="all",
    )
    answered, missing = await _print_results(context.output, pending, required)

    total = max(answered + len(missing), required)
    summary = f"{answered} of {total} answered"
    if missing:
        summary += f"; no answer from {_join_names(missing)}"

    if expect == "all":
        incomplete = bool(missing)
    else:
        incomplete = answered < required
    if incomplete:
        raise IncompleteResult(summary)

    is_interactive = context.output.format == "table" and expect is None
    if missing or is_interactive:
        context.log.write(summary)


def _parse_expect(expect: str | None) -> int:
    """Return the number of answers that ``--expect`` requires, or 0 if it names no number."""
    if expect is None or expect == "all":
        return 0
    if not re.fullmatch("[0-9]{1,9}", expect):
        raise click.UsageError(f"--expect must be a number or all, not {expect!r}")
    return int(expect)


async def _choose_recipients(
    serf: Serf, name: str, select: Sequence[str]
) -> tuple[list[str] | None, dict[str, str]]:
    """Return the *nodes* and *tags* for the query, or raise `IncompleteResult` if none match."""
    from txserf.cli.selector import Selector, escape_names

    Selector(select)  # reports a mistake before the agent is asked
    members = await serf.members()
    living = [member for member in members if member.status == "alive"]

    selector = Selector(escape_names(select, members), default_status="alive")
    selected = selector.filter(living)
    if not selected:
        message = f"query {name}: {selector.explain_no_match(living)}"
        if selector.has_names:
            message += "; use --payload to send a text"
        raise IncompleteResult(message)
    return selector.query_filters(selected)


async def _print_results(
    output: CommandOutput, pending: Query, limit: int
) -> tuple[int, list[str]]:
    """
    Print the answers. Return their number, and the names of the members that did not answer.

    :param limit: stop after this many answers. Then nobody counts as missing. 0 means no limit.
    """
    from txserf.rpc import codec

    answers = await _stream_answers(output, pending, limit)

    missing: list[str] = []
    acks: list[str] = []
    stopped_early = limit > 0 and len(answers) == limit
    if not stopped_early:
        result = await pending
        missing = result.missing
        acks = result.acks

    if output.format == "json":
        payloads = {node: codec.readable(payload) for node, payload in answers.items()}
        output.write_json({"acks": sorted(acks), "answers": payloads, "missing": missing})
    return len(answers), missing


async def _stream_answers(output: CommandOutput, pending: Query, limit: int) -> dict[str, bytes]:
    """Collect the answers, and print them as they arrive if the format has a line for each."""
    from txserf.rpc.model import Answer

    format_record = output.record_formatter(with_time=False)
    answers: dict[str, bytes] = {}
    try:
        async for record in pending:
            if not isinstance(record, Answer):
                continue

            if output.format == "names":
                output.write_names([record.node])
            elif output.format == "jsonl":
                output.write_line(format_record(record))
            elif output.format in ("table", "text"):
                # The output of a script ends with a newline.
                stripped = Answer(record.node, record.payload.removesuffix(b"\n"))
                output.write_line(format_record(stripped))

            answers[record.node] = record.payload
            if len(answers) == limit:
                break
    finally:
        pending.cancel()
    return answers


def _join_names(names: Sequence[str]) -> str:
    """Return names as in "a, b and c"."""
    *others, last = names
    if not others:
        return last
    return f"{', '.join(others)} and {last}"
