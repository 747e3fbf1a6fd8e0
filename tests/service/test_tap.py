"""The service made from the options: its parts, their start and their stop."""

from __future__ import annotations

import os
import re
import signal
import sys
from typing import Any

from twisted.application.service import Application, Service
from twisted.internet.defer import Deferred
from twisted.logger import ILogObserver, Logger
from twisted.trial.unittest import SynchronousTestCase

from tests.service.options_case import OptionsCase
from txserf.rpc.model import UserEvent
from txserf.serf.serf import Serf
from txserf.service import output, tap
from txserf.service.event_printer import EventPrinter
from txserf.service.lifecycle import MainService, SequentialMultiService


class MakeServiceTests(OptionsCase):
    def parts(self, *arguments: str) -> list[str]:
        """Return the names of the services that the options make."""
        made: Any = tap.makeService(self.options(*arguments, nodaemon=1, logfile="x"))
        return [type(part).__name__ for part in made]

    def test_without_handlers_and_templates_it_shows_the_events(self) -> None:
        for line, shows in {
            "": True,
            f"--config {self.file('')}": True,
            "--embedded 1": True,
            "--http 9100": True,
            "--handler true": False,
            "--handler true --embedded 1": False,
        }.items():
            self.assertIs("EventPrinter" in self.parts(*line.split()), shows, line)

    def test_every_service_can_be_given_handlers_by_a_reload(self) -> None:
        self.assertIn("Reloader", self.parts())

    def test_the_pages_are_there_until_handlers_are_through(self) -> None:
        parts = self.parts("--handler", "true", "--http", "9100")
        self.assertEqual(parts[:4], ["ForcedExitService", "Serf", "ClusterMonitor", "WebService"])

    def test_all_get_the_resync_and_with_several_agents_views_get_their_own_serf(self) -> None:
        arguments = "--agent 127.0.0.1:1,127.0.0.1:2 --http 9100 --resync 2".split()
        made: Any = tap.makeService(self.options(*arguments, nodaemon=1, logfile="x"))
        parts = {type(part).__name__: part for part in made}
        for view in (parts["ClusterMonitor"].view, parts["TemplateService"]._view):
            self.assertIsNot(view.serf, parts["RouterService"].serf)
            self.assertEqual(view._watcher._resync, 2)
        self.assertEqual(parts["RouterService"]._poller._resync, 2)

    def test_limits_and_state_reach_the_service(self) -> None:
        options = self.options(
            "--handler",
            "true",
            "--concurrency",
            "4",
            "--handler-timeout",
            "0",
            "--drain-timeout",
            "2.5",
            "--state",
            "s",
            nodaemon=1,
            logfile="x",
        )
        made: Any = tap.makeService(options)
        handling = made.services[3]
        self.assertEqual(
            (handling.concurrency, handling.handler_timeout, handling._drain_timeout),
            (4, None, 2.5),
        )
        self.assertEqual(handling._deduplicator._path, self.folder / "s")

    def test_simulated_agents_do_not_get_the_key_of_the_real_ones(self) -> None:
        self.patch(os, "environ", {**os.environ, "SERF_RPC_AUTH": "real"})
        for port in ([], ["--embedded-port", "7373"]):
            made: Any = tap.makeService(
                self.options("--embedded", "1", *port, nodaemon=1, logfile="x")
            )
            (serf,) = (part for part in made if isinstance(part, Serf))
            self.assertEqual([host.auth_key for host in serf.factory.hosts], [""])

    def written(self, encoding: str) -> bytes:
        """Show an event with a Japanese name on a standard output of that encoding."""
        path = self.folder / "output"
        with path.open("w", encoding=encoding) as stdout:
            self.patch(sys, "__stdout__", stdout)
            made: Any = tap.makeService(self.options(nodaemon=1, logfile="x"))
            (follower,) = (part for part in made if isinstance(part, EventPrinter))
            follower._write(follower._format(UserEvent("\u914d\u5099-\xe9", b"v2", ltime=1)))
            output.flush_all()
        return re.sub(rb"^[-0-9T:+]+ ", b"AT ", path.read_bytes())

    def test_what_standard_output_can_not_encode_is_escaped(self) -> None:
        self.assertEqual(self.written("latin-1"), b"AT user \\u914d\\u5099-\xe9 ltime=1 v2\n")
        self.assertEqual(self.written("utf-8"), "AT user \u914d\u5099-\xe9 ltime=1 v2\n".encode())

    def test_an_output_that_nobody_reads_any_more_ends_it(self) -> None:
        reader, writer = os.pipe()
        os.close(reader)
        stdout = os.fdopen(writer, "w")
        self.addCleanup(stdout.close)
        self.patch(sys, "__stdout__", stdout)
        options = self.options(nodaemon=1, logfile="x")
        failures: list[BaseException] = []
        self.patch(MainService, "fail", failures.append)
        made: Any = tap.makeService(options)
        (follower,) = (part for part in made if isinstance(part, EventPrinter))
        for line in "ab":
            follower._write(line)
            output.flush_all()
        self.assertEqual([type(failure) for failure in failures], [BrokenPipeError])

    def test_a_json_log_becomes_that_of_the_application(self) -> None:
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.getsignal(signal.SIGUSR1))
        options = self.options("--log-format", "json", nodaemon=1, logfile="log")
        application = Application("txserf")
        tap.makeService(options).setServiceParent(application)
        self.assertTrue(ILogObserver.providedBy(application.getComponent(ILogObserver)))
        self.assertTrue((self.folder / "log").exists())


class TerminalTests(OptionsCase):
    """Standard error is a terminal."""

    def setUp(self) -> None:
        super().setUp()
        error: Any = (self.folder / "error").open("w")
        self.addCleanup(error.close)
        error.isatty = lambda: True
        self.patch(sys, "stderr", error)

    def said(self) -> str:
        """Return what was written to standard error."""
        sys.stderr.flush()
        output.flush_all()
        return (self.folder / "error").read_text()

    def observer(self, *arguments: str, **twistd: Any) -> Any:
        made: Any = tap.makeService(self.options(*arguments, **twistd))
        return made._make_observer

    def test_the_log_beside_a_demonstration_has_warnings_and_errors_only(self) -> None:
        observer = self.observer("--embedded", "1", nodaemon=1)()
        log = Logger(observer=observer, namespace="x")
        log.info("all is well")
        log.warn("look out")
        self.assertNotIn("all is well", self.said())
        self.assertIn("look out", self.said())

    def test_the_log_is_whole_elsewhere(self) -> None:
        observer = self.observer("--embedded", "1", "--embedded-quiet", nodaemon=1)()
        Logger(observer=observer, namespace="x").info("all is well")
        self.assertIn("all is well", self.said())
        for name in ("logfile", "syslog", "logger"):
            self.assertIsNone(self.observer("--embedded", "1", nodaemon=1, **{name: "x"}))


class Part(Service):
    """A service that records its stop. The test ends the stop."""

    def __init__(self, name: str, stopped: list[str]) -> None:
        self.setName(name)
        self._stopped = stopped
        self.over: Deferred[None] = Deferred()

    def stopService(self) -> Deferred[None]:
        super().stopService()
        self._stopped.append(str(self.name))
        return self.over


class SequentialMultiServiceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stopped: list[str] = []
        self.all = SequentialMultiService()
        self.parts = [Part(name, self.stopped) for name in ("first", "second")]
        for part in self.parts:
            part.setServiceParent(self.all)
        self.all.startService()

    def test_each_one_is_stopped_once_those_behind_it_have_stopped(self) -> None:
        first, second = self.parts
        stopping = self.all.stopService()
        self.assertEqual(self.stopped, ["second"])
        second.over.callback(None)
        self.assertEqual(self.stopped, ["second", "first"])
        self.assertNoResult(stopping)
        first.over.callback(None)
        self.successResultOf(stopping)

    def test_one_that_fails_is_logged_and_the_others_are_stopped(self) -> None:
        first, second = self.parts
        second.over.errback(OSError())
        first.over.callback(None)
        self.successResultOf(self.all.stopService())
        self.assertEqual(self.stopped, ["second", "first"])
        self.assertEqual(len(self.flushLoggedErrors(OSError)), 1)

    def test_a_part_that_fails_at_the_start_stops_the_earlier_ones(self) -> None:
        service = SequentialMultiService()
        parts = [Part(name, self.stopped) for name in ("earlier", "failing", "later")]
        for part in parts:
            part.over.callback(None)
            part.setServiceParent(service)
        self.patch(parts[1], "startService", lambda: service.fail(OSError()))
        self.assertRaises(OSError, service.startService)
        self.assertEqual(self.stopped, ["earlier"])
        self.assertFalse(parts[2].running)
