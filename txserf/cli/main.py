"""The command ``txserf``: run a command line and return its exit code."""

from __future__ import annotations

import contextlib
import io
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import click
from click import Context, HelpFormatter

from txserf import __version__
from txserf.cli.commands.agent import force_leave, info, join, keys, leave, tags
from txserf.cli.commands.events import event, events, monitor, query
from txserf.cli.commands.members import members, nearest, rtt, show, wait
from txserf.cli.commands.service import COMPLETE, complete, completion, demo, run, template
from txserf.cli.options import OUTPUTS, common_options, end_with_examples
from txserf.errors import hides_arguments


class Program(click.Group):
    """
    The group of all commands.

    :param sections: the commands by their headings in ``--help``.
    """

    def __init__(self, sections: Mapping[str, Sequence[click.Command]]) -> None:
        super().__init__(
            "txserf",
            [row for section in sections.values() for row in section],
            params=common_options(OUTPUTS),
            help="Show, follow and control a Serf cluster through one of its agents.",
            epilog=end_with_examples(["members role=web", "query deploy role=web", "query --help"]),
            context_settings={"help_option_names": ["-h", "--help"]},
        )
        self._sections = sections

    def invoke(self, ctx: Context) -> Any:
        """Use the options before the command as defaults for those after it."""
        given = {name: value for name, value in ctx.params.items() if value is not None}
        ctx.default_map = dict.fromkeys(self.commands, given)
        return super().invoke(ctx)

    def resolve_command(self, ctx: Context, args: list[str]) -> Any:
        """Return the command. If it is unknown, suggest a similar name."""
        if args[0] not in self.commands and not ctx.resilient_parsing:
            from txserf.rpc.arguments import did_you_mean

            ctx.fail(f"there is no command {args[0]!r}{did_you_mean(args[0], self.commands)}")
        return super().resolve_command(ctx, args)

    def format_options(self, ctx: Context, formatter: HelpFormatter) -> None:
        """List the commands under their headings, then the options."""
        width = max(map(len, self.commands))
        for heading, rows in self._sections.items():
            with formatter.section(heading):
                formatter.write_dl(
                    [(f"{row.name:{width}}", row.get_short_help_str(100)) for row in rows]
                )
        click.Command.format_options(self, ctx, formatter)


PROGRAM = Program(
    {
        "Members": [members, show, wait, nearest, rtt],
        "Events and queries": [event, query, events, monitor],
        "The agent": [info, join, leave, force_leave, tags, keys],
        "Programs": [template, run, demo, completion],
    }
)
click.version_option(__version__, message="txserf %(version)s", help="Show the version.")(PROGRAM)


@hides_arguments
def main(argv: Sequence[str] | None = None) -> int:
    """
    Run a command line, and return the exit code.

    :param argv: the arguments without the program's name. None means ``sys.argv``.
    """
    sys.stdout, sys.stderr = _safe(sys.stdout), _safe(sys.stderr)
    try:
        try:
            words = list(sys.argv[1:] if argv is None else argv) or ["--help"]
            instruction = os.environ.pop(COMPLETE, None)
            if instruction is not None:
                return complete(PROGRAM, instruction)
            # PROGRAM.main() handles closed pipes and Ctrl-C in another way.
            with PROGRAM.make_context("txserf", words) as context:
                code: int = PROGRAM.invoke(context)
            return code
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()  # raises an error if the disk is full
    except click.exceptions.Exit as end:  # after --help
        return end.exit_code
    except click.UsageError as error:
        return _failed(2, _sentence(error))
    except BrokenPipeError:
        _forget_output()
        return 141  # 128 + SIGPIPE, which Windows does not define
    except OSError as error:
        _forget_output()
        return _failed(1, f"cannot write the output: {error.strerror}")
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


def _sentence(error: click.UsageError) -> str:
    """Say in one line what is wrong with a command line, and what to do."""
    context, parameter = error.ctx, getattr(error, "param", None)
    text = " ".join(error.format_message().split()).rstrip(".")
    if isinstance(error, click.NoSuchOption):
        near = f" (did you mean {error.possibilities[0]}?)" if error.possibilities else ""
        text = f"there is no option {error.option_name!r}{near}"
    elif isinstance(error, click.MissingParameter):
        text = text.partition(". ")[0]  # click repeats the choices after that
    elif context and parameter:
        name = (
            max(parameter.opts, key=len)
            if isinstance(parameter, click.Option)
            else context.info_name
        )
        return f"{name}: {error.message.rstrip('.')}"
    text = f"{text[0].lower()}{text[1:]}"
    if not context or text.endswith("?)"):
        return text
    if isinstance(error, click.NoSuchOption) or isinstance(context.command, click.Group):
        return f"{text}; run '{context.command_path} --help' for a list"
    return f"{text}; see '{context.command_path} --help'"


def _failed(code: int, text: str) -> int:
    with contextlib.suppress(OSError, ValueError):
        if sys.stderr is not None:
            sys.stderr.write(f"txserf: {text if text.isprintable() else repr(text)[1:-1]}\n")
    return code


def _safe(stream: Any) -> Any:
    """
    Return a stream that writes everything or raises an error.

    Members' names may contain characters that the stream's encoding lacks, so they are escaped. With ``PYTHONUNBUFFERED``,
    Python's own stream does not notice that a full disk accepted only part of a text.
    """
    if isinstance(stream, io.TextIOWrapper):
        stream.reconfigure(errors="backslashreplace")
        if isinstance(stream.buffer, io.RawIOBase):
            return open(stream.fileno(), "w", 1, stream.encoding, stream.errors, closefd=False)
    return stream


def _forget_output() -> None:
    """Discard the rest of the output, so that it causes no further errors at exit."""
    with contextlib.suppress(OSError, ValueError, AttributeError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
