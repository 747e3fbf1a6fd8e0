"""``txserf run`` and ``txserf demo``, which start the service."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from click import Context, Parameter

from txserf._app.cli.commands.decorator import format_examples
from txserf._app.cli.options import cluster_option

_RUN_EXAMPLES = ["run --app mypackage.ops:router", "run --handler 'user:deploy=./deploy.sh'"]
_DEMO_EXAMPLES = ["demo", "demo --http 9100"]

# The demo starts 30 agents, and serves the page on a free port.
_DEMO_DEFAULTS = {"embedded": "30", "http": "tcp:0:interface=127.0.0.1"}


class _ServiceCommand(click.Command):
    """A command with the options of ``twistd txserf``, which are loaded only when needed."""

    def get_params(self, ctx: Context) -> list[Parameter]:
        from txserf._app.config.settings import SETTINGS

        options = [setting.to_click_option() for setting in SETTINGS]
        options.append(cluster_option())
        if self.name == "demo":
            for option in options:
                option.default = _DEMO_DEFAULTS.get(option.name, option.default)
                # All options also work here, but few people need them.
                option.hidden = not option.name.startswith(("embedded", "http"))
        return [*options, *super().get_params(ctx)]


@click.command(cls=_ServiceCommand, epilog=format_examples(_RUN_EXAMPLES))
def run(**values: Any) -> int:
    """
    Run scripts and Python functions when events arrive. Without any, show the members and all
    events.
    """
    return _run_twistd(values)


@click.command(cls=_ServiceCommand, epilog=format_examples(_DEMO_EXAMPLES))
def demo(**values: Any) -> int:
    """
    Run a small simulated cluster with a web page. You do not need Serf, and all options of run work
    too.
    """
    return _run_twistd(values)


def _run_twistd(values: dict[str, Any]) -> int:
    """Do what ``twistd -n txserf`` does, but without a pid file or a search for plugins."""
    from twisted.application.service import ServiceMaker

    # ServerOptions exists on every system, but mypy does not see it as exported.
    from twisted.scripts.twistd import ServerOptions, runApp  # type: ignore[attr-defined]

    from txserf._app.config.settings import ConfigError
    from txserf._app.service.options import Options

    ctx = click.get_current_context()
    for name in ("output", "timeout"):
        if ctx.find_root().params[name] is not None:
            ctx.fail(f"{ctx.info_name} has no --{name}")

    _install_asyncio_reactor()

    twistd_options: Any = ServerOptions()
    twistd_options["pidfile"] = ""  # on Windows, there is no such option
    twistd_options.parseOptions(["--nodaemon", "--no_save"])

    options = Options(twistd_options, is_demo=ctx.command is demo)
    try:
        _apply_cluster_profile(values)
        options.load(values)
    except ConfigError as error:
        options.watchdog.start_failed(2)
        raise click.UsageError(str(error)) from None

    plugin = ServiceMaker("txserf", "txserf.service", description="", tapname="txserf")
    twistd_options.loadedPlugins = {"txserf": plugin}
    twistd_options.subCommand = "txserf"
    twistd_options.subOptions = options
    runApp(twistd_options)
    return 0


def _install_asyncio_reactor() -> None:
    """Let handlers await libraries for asyncio. This makes every call a fifth slower."""
    import asyncio

    from twisted.internet import asyncioreactor

    loop = asyncio.SelectorEventLoop()  # Twisted cannot use the default loop of Windows
    asyncio.set_event_loop(loop)
    asyncioreactor.install(loop)


def _apply_cluster_profile(values: dict[str, Any]) -> None:
    """Set the agents and their RPC key in *values* from ``--cluster`` or ``$TXSERF_CLUSTER``."""
    from txserf._app.cli.profiles import resolve_agent_options
    from txserf._app.config.settings import load

    from_file = {}
    if values["config"] is not None:
        from_file = load(Path(values["config"]))

    # --embedded and the configuration file take precedence over $TXSERF_CLUSTER.
    has_agents = values["embedded"] or "agent" in from_file or "embedded" in from_file
    if values["cluster"] or not has_agents:
        values["agent"], values["auth_key_file"] = resolve_agent_options(values)
