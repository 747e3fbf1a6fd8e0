"""
What the commands of ``txserf`` share: the common options, the argument SELECT, and the decorator `command`.

``--help`` and every completion load this module and all commands. So that this is quick, these modules import most of txserf
inside their functions.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr, redirect_stdout, suppress
from functools import partial
from inspect import cleandoc
from typing import Any

import click
from click import Context, Option, Parameter

#: The formats that every command has, and all formats.
PLAIN = ("table", "text", "json", "jsonl")
OUTPUTS = (*PLAIN, "names", "hosts", "ansible", "prometheus")

_STATUSES = ("alive", "leaving", "left", "failed")


class IncompleteResult(click.ClickException):
    """Fewer members, events or answers than the user asked for."""

    exit_code = 3


def _number(
    kind: type[Any], what: str, least: int, most: float = sys.float_info.max
) -> Callable[[Any], Any]:
    """Return a function that reads a number. Its errors say *what* is needed."""

    def read(text: Any) -> Any:
        with suppress(ValueError):
            if least <= kind(text) <= most:
                return kind(text)
        raise click.BadParameter(f"{text!r} is not {what}")

    return read


SECONDS = _number(float, "a number of seconds", 0)
ABOVE_0 = _number(int, "a whole number above 0", 1)
PORT = _number(int, "a port from 1 to 65535", 1, 65535)


def member_names(ctx: Context, parameter: Parameter, incomplete: str) -> list[str]:
    """Ask the agent for member names that begin with *incomplete*."""
    from txserf.cli.main import main

    argv = ["members", "-o", "names", "--timeout", "2"]
    for name in ("agent", "cluster", "auth_key_file"):
        value = ctx.params.get(name) or ctx.find_root().params.get(name)
        argv += [] if value is None else [f"--{name.replace('_', '-')}", value]
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()):
        main(argv)
    return [name for name in out.getvalue().splitlines() if name.startswith(incomplete)]


def _selecting_words(ctx: Context, parameter: Parameter, incomplete: str) -> list[str]:
    statuses = [status for status in _STATUSES if status.startswith(incomplete)]
    return [*statuses, *member_names(ctx, parameter, incomplete)]


def _cluster_names(ctx: Context, parameter: Parameter, incomplete: str) -> list[str]:
    from txserf.config.profiles import read_clusters

    with suppress(click.UsageError):
        return [name for name in read_clusters() if name.startswith(incomplete)]
    return []


def select(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the argument SELECT, and explain it in the help."""
    about = (
        "SELECT is a tag such as role=web or drain!=yes, a status such as failed, or a name. "
        "Regular expressions work too."
    )
    function.__doc__ = f"{cleandoc(function.__doc__ or '')}\n\n{about}"
    return click.argument("select", nargs=-1, shell_complete=_selecting_words)(function)


def cluster_option(cls: type[Option] = Option) -> Option:
    about = "Use the agents and the key of this cluster in ~/.config/txserf/clusters.toml. The default is $TXSERF_CLUSTER."
    return cls(["-C", "--cluster"], metavar="NAME", help=about, shell_complete=_cluster_names)


class _Common(Option):
    """An option of all commands. Only ``txserf --help`` describes it."""

    def get_help_record(self, ctx: Context) -> tuple[str, str] | None:
        return super().get_help_record(ctx) if ctx.parent is None else None


def common_options(outputs: Sequence[str]) -> list[Parameter]:
    """Return the options of all commands."""
    agents = "Connect to the first of these agents that answers: HOST:PORT or serf://HOST:PORT?AuthKey=KEY, separated by "
    agents += "commas. The default is $SERF_RPC_ADDR or 127.0.0.1:7373."
    key = "Read the agents' key from this file instead of $SERF_RPC_AUTH."
    form = f"Print the result as {', '.join(OUTPUTS[:-1])} or {OUTPUTS[-1]}."
    limit = "Give up after this many seconds. The default is 10, but commands that follow or wait have no limit."
    return [
        _Common(["-a", "--agent"], metavar="HOSTS", help=agents),
        cluster_option(_Common),
        _Common(["--auth-key-file"], metavar="FILE", help=key, type=click.Path()),
        _Common(["-o", "--output"], metavar="FORM", help=form, type=click.Choice(outputs)),
        _Common(["--timeout"], metavar="SECONDS", help=limit, type=SECONDS),
    ]


def end_with_examples(lines: Sequence[str]) -> str:
    """Return the last part of a help text."""
    # \b: click must not wrap these lines.
    return "\n".join(["\b", "Examples:", *(f"  txserf {line}" for line in lines)])


def command(
    *examples: str, outputs: Sequence[str] = PLAIN
) -> Callable[[Callable[..., Any]], click.Command]:
    """
    Make a coroutine function a command that connects to an agent, and has the common options.

    The function receives an `Invocation` and the values of its own parameters.

    :param examples: command lines without ``txserf``.
    :param outputs: the formats that ``--output`` accepts.
    """
    return click.command(cls=_AgentCommand, epilog=end_with_examples(examples), outputs=outputs)


class _AgentCommand(click.Command):
    def __init__(self, *rest: Any, outputs: Sequence[str], **more: Any) -> None:
        super().__init__(*rest, **more)
        self._common = common_options(outputs)
        self.params += self._common
        names = ", ".join(option.opts[0] for option in self._common)
        self.epilog = f"txserf --help explains {names}.\n\n{self.epilog}"

    def invoke(self, ctx: Context) -> Any:
        """Run the function in the reactor, and return the exit code."""
        from txserf.cli.runner import run_in_reactor

        options = {option.name: ctx.params.pop(option.name) for option in self._common}
        assert self.callback is not None
        return run_in_reactor(partial(self.callback, **ctx.params), options)
