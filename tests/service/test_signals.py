"""The first signal goes to the reactor, and the second one ends the process."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

from twisted.application.service import MultiService
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from txserf._app.service import signals
from txserf._app.service.signals import ForcedExitService
from txserf._app.service.watchdog import ThreadWatchdog


class FakeReactor(Clock):
    """A reactor that is already running."""

    def callWhenRunning(self, function: Callable[[], object]) -> None:
        function()


class ForcedExitTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.calls: list[object] = []
        for number in (signal.SIGINT, signal.SIGTERM):
            previous = signal.signal(number, self.reactor_handler)
            self.addCleanup(signal.signal, number, previous)
        self.patch(signals, "kill_all", lambda: self.calls.append("kills scripts"))

        self.reactor = FakeReactor()
        self.parent = MultiService()
        ForcedExitService(ThreadWatchdog(), self.reactor, exit=self.exit).setServiceParent(
            self.parent
        )

    def reactor_handler(self, number: int, frame: object) -> None:
        self.calls.append(number)

    def exit(self, number: int) -> None:
        self.calls.append(("ends", number))

    def send(self, *numbers: int) -> None:
        """Send signals, one every second."""
        for number in numbers:
            os.kill(os.getpid(), number)
            self.reactor.advance(1.0)

    def test_the_second_signal_forces_an_exit(self) -> None:
        self.parent.startService()
        self.send(signal.SIGTERM)
        self.assertEqual(self.calls, [signal.SIGTERM])
        self.send(signal.SIGINT)
        self.assertEqual(self.calls, [signal.SIGTERM, "kills scripts", ("ends", signal.SIGINT)])

    def test_an_immediate_repetition_is_ignored(self) -> None:
        self.parent.startService()
        os.kill(os.getpid(), signal.SIGTERM)
        os.kill(os.getpid(), signal.SIGTERM)
        self.assertEqual(self.calls, [signal.SIGTERM])

    def test_the_first_signal_forces_an_exit_while_stopping(self) -> None:
        self.parent.startService()
        self.parent.stopService()
        self.send(signal.SIGTERM)
        self.assertEqual(self.calls, ["kills scripts", ("ends", signal.SIGTERM)])

    def test_the_third_signal_has_its_default_action(self) -> None:
        handlers_at_exit: list[object] = []

        def record_handlers() -> None:
            for number in (signal.SIGINT, signal.SIGTERM):
                handlers_at_exit.append(signal.getsignal(number))

        self.patch(signals, "kill_all", record_handlers)
        self.parent.startService()
        self.send(signal.SIGTERM, signal.SIGTERM)
        self.assertEqual(handlers_at_exit, [signal.SIG_DFL] * 2)

    def test_an_ignored_signal_stays_ignored(self) -> None:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        self.parent.startService()
        self.assertEqual(signal.getsignal(signal.SIGINT), signal.SIG_IGN)
