"""A clock that passes for the real reactor, whose timers trial cancels after every test."""

from twisted.internet.base import ReactorBase

from tests.helpers.fakes import StoppableClock


class TrialReactor(StoppableClock, ReactorBase):  # type: ignore[misc]  # the clock's methods win
    """It stays running after a test, as under pytest-twisted."""

    nameResolver = None  # type: ignore[assignment]  # a property, which the clock cannot set

    def __init__(self):
        super().__init__()
        self.running = True

    def end_test(self, keep=()):
        """Cancel all timers, except for those in *keep*."""
        for timer in set(self.getDelayedCalls()).difference(keep):
            timer.cancel()
