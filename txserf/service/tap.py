"""Create the service that ``txserf run`` and ``twistd txserf`` run."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.application.service import IService, Service
from twisted.internet.defer import Deferred
from twisted.logger import (
    FileLogObserver,
    FilteringLogObserver,
    ILogObserver,
    LogLevel,
    LogLevelFilterPredicate,
    textFileLogObserver,
)
from twisted.python.util import spewer

from txserf.config.agents import MAX_RECONNECT_DELAY
from txserf.config.loader import Config
from txserf.connection.hosts import Host
from txserf.errors import hides_arguments, reason_text
from txserf.formatting.console import Console, is_terminal
from txserf.formatting.records import line_format
from txserf.handlers.service import RouterService
from txserf.log import Logger
from txserf.serf.serf import Serf
from txserf.service.event_printer import EventPrinter
from txserf.service.lifecycle import MainService, SequentialMultiService
from txserf.service.options import Options
from txserf.service.output import BackgroundWriter
from txserf.service.reload import Reloader
from txserf.service.signals import ForcedExitService
from txserf.service.systemd import SystemdNotifier
from txserf.service.templates import TemplateService
from txserf.system.reactors import time_of_day

if TYPE_CHECKING:
    from txserf.embedded import EmbeddedCluster
    from txserf.web.metrics import HandlerMetrics
    from txserf.web.monitor import ClusterMonitor
    from txserf.web.service import WebService

_log = Logger(namespace="txserf.service")


class _CloseOnStop(Service):
    """Closes a `Serf` without starting it, so that it only connects if somebody uses it."""

    def __init__(self, serf: Serf) -> None:
        self._serf = serf

    def stopService(self) -> Deferred[None]:
        super().stopService()  # type: ignore[no-untyped-call]  # Twisted's own
        return self._serf.close()


@hides_arguments
def makeService(options: Options) -> IService:
    """
    Return the service for these options. Its parts stop in reverse order.

    In your own application, the service changes nothing global. It leaves the signals, the log,
    the reactor, systemd and the exit code to you.
    """
    config = options.config
    output = BackgroundWriter(sys.__stdout__)
    service = SequentialMultiService()
    if options.owns_process:
        service = MainService(_log_observer_factory(options, output), options.check_access)
    on_failure = service.fail
    write = partial(_write_line, output, on_failure)

    cluster: EmbeddedCluster | None = None
    if config.embedded is not None:
        from txserf.service.demo import make_cluster  # here, because only --embedded needs it

        cluster = make_cluster(config.embedded)
    serf = _make_serf(config, cluster)
    parts: list[Any] = [serf]
    view_serf = serf
    if len(config.hosts) > 1:
        # Views leave an isolated agent, but handlers stay for the events that it delivers later.
        view_serf = _make_serf(config, cluster)
        parts.append(_CloseOnStop(view_serf))

    handler_metrics = None
    if options.http is not None:
        handler_metrics = _make_handler_metrics()
    router_service = config.router.bind(
        serf,
        any_node=config.any_node or config.embedded is not None,
        concurrency=config.concurrency,
        timeout=config.handler_timeout or None,
        drain=config.drain_timeout,
        resync=config.resync or "auto",
        state=config.state,
        observer=handler_metrics,
    )
    router_service.failed = on_failure
    templates = TemplateService(view_serf, config.template, config.resync or "auto")
    web = None
    if options.http is not None:
        live, web = _make_web_services(
            options, view_serf, router_service, handler_metrics, templates, on_failure
        )
        parts += [live, web]
    parts += [
        templates,
        router_service,
    ]  # handlers stop first, because a template's reload may hang

    if not (config.handler or config.app or config.template):
        format = line_format("text", Console(sys.__stdout__), partial(time_of_day, serf.clock))
        parts.append(EventPrinter(serf, write, format))
    if cluster is not None:
        parts.insert(0, _make_demo(config, cluster, write, on_failure, web))
    if options.owns_process:
        notifier = SystemdNotifier(serf, lambda: router_service.unready)
        if not options.twistd.get("debug"):  # where Ctrl-C opens the debugger
            parts.insert(0, ForcedExitService())
        if hasattr(signal, "SIGHUP"):
            parts.append(Reloader(options, router_service, templates, notifier.reloading))
        parts.append(notifier)

    for part in parts:
        part.setServiceParent(service)
    result: IService = service
    return result


def _make_serf(config: Config, cluster: EmbeddedCluster | None) -> Serf:
    if cluster is None:
        serf = Serf(config.hosts)
    elif config.embedded_port is None:
        serf = Serf(cluster.endpoints())
    else:  # scripts then receive an address that they can use
        ports = range(config.embedded_port, config.embedded_port + len(cluster.agents))
        serf = Serf([Host("127.0.0.1", port, "") for port in ports])
    serf.factory.maxDelay = MAX_RECONNECT_DELAY
    return serf


def _write_line(
    output: BackgroundWriter, on_failure: Callable[[BaseException], object], line: str
) -> None:
    try:
        output.write(f"{line}\n")
    except OSError as error:  # nobody reads the output anymore
        _log.error("cannot write the output: {reason}", reason=reason_text(error))
        on_failure(error)


def _log_observer_factory(
    options: Options, output: BackgroundWriter
) -> Callable[[], ILogObserver] | None:
    """
    Return a function that creates the log observer, or None for the default.

    :param output: standard output. Only ``--logfile=-`` logs to it, so that the log does not mix with the events.
    """
    twistd = options.twistd
    in_foreground = twistd.get("nodaemon")
    console: Any = None
    if twistd.get("logfile") == "-":
        if not in_foreground:
            return None  # twistd refuses this
        console = output
    elif in_foreground and not twistd.get("logfile"):
        console = BackgroundWriter(sys.stderr)
    if console is not None and sys.gettrace() is spewer:
        console = (
            sys.stderr
        )  # with --spew, the thread of a BackgroundWriter would log its own calls forever
    if options.config.log_format == "json":
        from txserf.service import json_log

        if console is None:
            return partial(json_log.file_observer, twistd.get("logfile") or "twistd.log")
        return partial(FileLogObserver, console, json_log.format_line)
    if console is None or twistd.get("syslog") or twistd.get("logger"):
        return None
    is_demo = options.config.embedded is not None and not options.config.embedded_quiet
    if is_demo and console is not output and is_terminal(sys.stderr):
        return partial(_make_warning_observer, console)
    return partial(textFileLogObserver, console)


def _make_warning_observer(console: Any) -> ILogObserver:
    # The demo and the log share one terminal, where ordinary log lines would hide the events.
    serious = LogLevelFilterPredicate(LogLevel.warn)
    observer: ILogObserver = FilteringLogObserver(textFileLogObserver(console), [serious])
    return observer


def _make_handler_metrics() -> HandlerMetrics | None:
    try:
        from txserf.web.metrics import HandlerMetrics
    except ImportError:  # /metrics then explains what is missing
        return None
    return HandlerMetrics()


def _make_web_services(
    options: Options,
    view_serf: Serf,
    router_service: RouterService,
    handler_metrics: HandlerMetrics | None,
    templates: TemplateService,
    on_failure: Callable[[BaseException], object],
) -> tuple[ClusterMonitor, WebService]:
    """Return the services for ``--http``."""
    # These imports are late, because only --http needs them.
    from txserf.web.app import WebApp
    from txserf.web.service import WebService

    make_metrics = None
    if handler_metrics is not None:
        from txserf.web.metrics import Metrics

        make_metrics = partial(Metrics, router_service, handler_metrics)
    app = WebApp(
        view_serf,
        resync=options.config.resync or "auto",
        unready=lambda: router_service.unready or templates.unready,
        make_metrics=make_metrics,
        token=lambda: options.config.http_token,
        allowed_hosts=lambda: options.config.http_allowed_host,
    )
    return app.monitor, WebService(options.http, app.site, on_failure)


def _make_demo(
    config: Config,
    cluster: EmbeddedCluster,
    write: Callable[[str], object],
    on_failure: Callable[[BaseException], object],
    web: WebService | None,
) -> IService:
    from txserf.service.demo import Demo, greeting

    port = config.embedded_port

    def first_lines() -> Sequence[
        str
    ]:  # called when the page is served, whose address is then known
        page = None if web is None else web.address
        return greeting(len(cluster.agents), port, page)

    demo: IService = Demo(
        cluster,
        port=port,
        is_quiet=config.embedded_quiet,
        write=write,
        greeting=first_lines,
        on_failure=on_failure,
    )
    return demo
