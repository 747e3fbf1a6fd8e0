"""The commands that run other programs: templates, the service, and the completion of a shell."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click import Context, Parameter

from txserf.cli.options import cluster_option, command, end_with_examples

if TYPE_CHECKING:
    from txserf.cli.context import Invocation

#: The variable by which the completion script of a shell asks txserf for words.
COMPLETE = "_TXSERF_COMPLETE"


@command("template hosts.j2 hosts.serf", "template web.j2 web.cfg --reload ./reload.sh --watch")
@click.argument("source", type=click.Path())
@click.argument("destination", type=click.Path())
@click.option(
    "--check",
    metavar="COMMAND",
    help="Test the new file with this command before using it. %s is the file's name.",
)
@click.option("--reload", metavar="COMMAND", help="Run this command after the file has changed.")
@click.option("--mode", metavar="MODE", help="Set the permissions of the file, such as 0640.")
@click.option(
    "--watch", is_flag=True, help="Keep running, and update the file whenever a member changes."
)
async def template(
    run: Invocation,
    source: str,
    destination: str,
    check: str | None,
    reload: str | None,
    mode: str | None,
    watch: bool,
) -> None:
    """Write the members to a file, using a Jinja2 template. First run: pip install jinja2"""
    from twisted.internet.defer import Deferred

    from txserf.cluster.template import Template
    from txserf.cluster.view import ClusterView

    if mode is not None and not re.fullmatch("0?[0-7]{3}", mode):
        raise click.UsageError(f"--mode must be octal digits such as 0640, not {mode!r}")
    view = ClusterView(run.serf)
    made = Template(
        view,
        os.path.abspath(source),
        os.path.abspath(destination),
        check=check,
        reload=reload,
        mode=None if mode is None else int(mode, 8),
    )
    try:
        if watch:
            made.startService()
            await run.limited(Deferred())
        else:
            await view.when_ready()
            await made.write_once()
    finally:
        await made.stopService()
        await view.stopService()


# ``txserf demo`` starts 30 agents, and serves the page on a free port.
_DEMO = {"embedded": "30", "http": "tcp:0:interface=127.0.0.1"}


class _Service(click.Command):
    """A command that runs ``twistd txserf``, and has the same options."""

    def get_params(self, ctx: Context) -> list[Parameter]:
        from txserf.config.settings import SETTINGS

        options = [*(row.to_click_option() for row in SETTINGS), cluster_option()]
        if self.name == "demo":
            for option in options:
                option.default = _DEMO.get(option.name, option.default)
                # All options also work here, but few people need them.
                option.hidden = not option.name.startswith(("embedded", "http"))
        return [*options, *super().get_params(ctx)]


@click.command(
    cls=_Service,
    epilog=end_with_examples(
        ["run --app mypackage.ops:router", "run --handler 'user:deploy=./deploy.sh'"]
    ),
)
def run(**values: Any) -> int:
    """Run scripts and Python functions when events arrive. Without any, show the members and all events."""
    return _serve(values)


@click.command(cls=_Service, epilog=end_with_examples(["demo", "demo --http 9100"]))
def demo(**values: Any) -> int:
    """Run a small simulated cluster with a web page. You do not need Serf, and all options of run work too."""
    return _serve(values)


def _serve(values: dict[str, Any]) -> int:
    """Run the service of `makeService` like ``twistd -n txserf``, but without a pid file, and without a search for plugins."""
    import asyncio

    from twisted.application.service import ServiceMaker
    from twisted.internet import asyncioreactor
    from twisted.scripts.twistd import ServerOptions, runApp  # type: ignore[attr-defined]  # they are there on every system

    from txserf.config.profiles import resolve_agent_options
    from txserf.config.settings import ConfigError, load
    from txserf.service.options import Options

    context = click.get_current_context()
    for name in ("output", "timeout"):
        if context.find_root().params[name] is not None:
            context.fail(f"{context.info_name} has no --{name}")
    # With this reactor, handlers can await libraries for asyncio. Each call takes a fifth more time.
    loop = asyncio.SelectorEventLoop()  # Twisted cannot use the default loop of Windows
    asyncio.set_event_loop(loop)
    asyncioreactor.install(loop)
    twistd: Any = ServerOptions()
    twistd.parseOptions(["--nodaemon", "--no_save"])
    twistd["pidfile"] = ""  # on Windows, there is no such option
    options = Options(twistd)
    try:
        file = {} if values["config"] is None else load(Path(values["config"]))
        # $TXSERF_CLUSTER counts less than the file and --embedded.
        if values["cluster"] or not (values["embedded"] or {"agent", "embedded"} & file.keys()):
            values["agent"], values["auth_key_file"] = resolve_agent_options(values)
        options.load(values)
    except ConfigError as error:
        raise click.UsageError(str(error)) from None
    twistd.subCommand, twistd.subOptions = "txserf", options
    twistd.loadedPlugins = {"txserf": ServiceMaker("txserf", "txserf.service", "", "txserf")}
    runApp(twistd)
    return 0


@click.command(
    epilog=end_with_examples(
        ["completion bash >>~/.bashrc", "completion fish >~/.config/fish/completions/txserf.fish"]
    )
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: Context, shell: str) -> int:
    """Print a script for the completion in your shell. It also completes the names of members and clusters."""
    return complete(context.find_root().command, f"{shell}_source")


def complete(program: click.Command, instruction: str) -> int:
    """Print the words or the script that a shell asks for."""
    from click.shell_completion import shell_complete

    return shell_complete(program, {}, "txserf", COMPLETE, instruction)
