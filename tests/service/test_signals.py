"""A second signal ends the process; the first one, and all others, are left to whom they belong."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

from twisted.application.service import MultiService
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from txserf.service import signals
from txserf.service.signals import ForcedExitService


class FakeReactor(Clock):
    """A reactor that calls at once what waits for its start."""

    def callWhenRunning(self, function: Callable[[], object]) -> None:
        function()


class ForcedExitTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.calls: list[object] = []
        self.reactor_handler: Callable[[int, object], None] = lambda number, frame: (
            self.calls.append(number)
        )
        for number in (signal.SIGINT, signal.SIGTERM):
            self.addCleanup(signal.signal, number, signal.signal(number, self.reactor_handler))
        self.reactor = FakeReactor()
        self.interrupts = ForcedExitService(
            self.reactor, exit=lambda number: self.calls.append(("ends", number))
        )
        self.patch(signals, "kill_all", lambda: self.calls.append("kills scripts"))
        self.parent = MultiService()
        self.interrupts.setServiceParent(self.parent)

    def send(self, *numbers: int) -> None:
        """Send signals, one each second."""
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
        self.parent.running = False
        self.send(signal.SIGTERM)
        self.assertEqual(self.calls, ["kills scripts", ("ends", signal.SIGTERM)])

    def test_the_third_signal_has_its_default_action(self) -> None:
        handlers_at_exit: list[object] = []
        numbers = (signal.SIGINT, signal.SIGTERM)
        self.patch(
            signals, "kill_all", lambda: handlers_at_exit.extend(map(signal.getsignal, numbers))
        )
        self.parent.startService()
        self.send(signal.SIGTERM, signal.SIGTERM)
        self.assertEqual(handlers_at_exit, [signal.SIG_DFL] * 2)

    def test_stopping_restores_the_signal_handlers(self) -> None:
        self.parent.startService()
        self.assertNotEqual(signal.getsignal(signal.SIGINT), self.reactor_handler)
        self.parent.stopService()
        self.assertEqual(signal.getsignal(signal.SIGINT), self.reactor_handler)
        self.assertEqual(signal.getsignal(signal.SIGTERM), self.reactor_handler)

    def test_an_ignored_signal_stays_ignored(self) -> None:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        self.parent.startService()
        self.assertEqual(signal.getsignal(signal.SIGINT), signal.SIG_IGN)
