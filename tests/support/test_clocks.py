"""The clock of a reactor, and the time of day."""

import time

from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import directlyProvides

from txserf._support.clocks import time_of_day, use_steady_clock


class ClockTests(SynchronousTestCase):
    def test_the_time_of_a_real_reactor_is_converted_to_a_date(self) -> None:
        clock = Clock()
        clock.advance(100)
        self.assertEqual(time_of_day(clock), 100)
        self.assertEqual(time_of_day(clock, 40), 40)
        directlyProvides(clock, IReactorCore)
        self.patch(time, "time", lambda: 5000.0)
        self.assertEqual(time_of_day(clock, 40), 4940)

    def test_the_steady_clock_is_never_set_back(self) -> None:
        reactor = Clock()
        reactor.advance(1.7e9)
        self.patch(time, "clock_gettime", lambda _: 5.0)
        use_steady_clock(reactor)
        reactor.advance(-3600)
        self.patch(time, "clock_gettime", lambda _: 7.0)
        self.assertEqual(reactor.seconds(), 1.7e9 + 2)
