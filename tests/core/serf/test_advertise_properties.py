"""
In any order of advertising, withdrawing and lost connections, the node has the wanted tags.

A scenario is a list of steps. Each step names a method of `Scenario`, and a number to pass to it.
"""

from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

import txserf
from tests.helpers.property_tests import given, settings
from txserf.embedded import EmbeddedCluster
from txserf.errors import ConnectionLost

# Few tags and values, so that advertisements often overlap.
TAGS = [
    {"a": "1"},
    {"a": "2"},
    {"b": "1"},
    {"a": "1", "b": "1"},
    {"a": "1", "b": "2"},
    {"a": "2", "b": "1"},
]

# Seconds. The short ones end while a change is under way.
DELAYS = [0, 0.01, 0.05, 0.2, 0.5, 2]

# Repeated steps are chosen more often.
STEPS = [*["advertise"] * 4, *["withdraw"] * 3, *["wait"] * 4, "disconnect"]
STEP_STRATEGY = st.tuples(st.sampled_from(STEPS), st.integers(0, 5))


class Scenario:
    """
    A program that advertises tags, and what it may expect of its node.

    :ivar has_failed_withdrawal: whether the node may have tags that nobody wants.
    """

    def __init__(self) -> None:
        self.clock = Clock()
        self.agent = EmbeddedCluster(self.clock, nodes=2, seed=1).agents["n1"]
        self.serf = txserf.Serf([self.agent.endpoint()], reactor=self.clock)
        self.serf.factory.jitter = 0
        self.has_failed_withdrawal = False
        # The advertisements that were not withdrawn, each with the tags that it still owns.
        self._advertised: list[tuple[dict[str, str], txserf.Advertisement]] = []
        self._established: set[tuple[str, str]] = set()  # seen on the node, and wanted since then

    @property
    def wanted(self) -> dict[str, str]:
        return {tag: value for tags, _ in self._advertised for tag, value in tags.items()}

    def play(self, steps: list[tuple[str, int]]) -> None:
        for step, number in steps:
            getattr(self, step)(number)
            self._check_established_tags()

    def run_for(self, seconds: float) -> None:
        """Advance the clock from timer to timer, and look at the node after each."""
        end = self.clock.seconds() + seconds
        self.clock.callLater(seconds, lambda: None)
        while (due := self.clock.getDelayedCalls()) and due[0].getTime() <= end:
            self.clock.advance(due[0].getTime() - self.clock.seconds())
            self._check_established_tags()

    def close(self) -> None:
        self._advertised.clear()
        self.serf.close()
        self.run_for(2)

    # The steps

    def advertise(self, number: int) -> None:
        tags = TAGS[number]
        for earlier, _ in self._advertised:
            for tag in tags:
                earlier.pop(tag, None)
        self._advertised.append((dict(tags), self.serf.advertise(tags)))

    def withdraw(self, number: int) -> None:
        if self._advertised:
            _, advertisement = self._advertised.pop(number % len(self._advertised))
            advertisement.withdraw().addErrback(self._withdrawal_failed)

    def wait(self, number: int) -> None:
        self.run_for(DELAYS[number])

    def disconnect(self, number: int) -> None:
        self.agent.drop_connections()

    # Helpers

    def _withdrawal_failed(self, failure: Failure) -> None:
        failure.trap(ConnectionLost)
        self.has_failed_withdrawal = True

    def _check_established_tags(self) -> None:
        self._established &= self.wanted.items()
        assert self._established <= self.agent.tags.items(), "a wanted tag was deleted"
        self._established |= self.wanted.items() & self.agent.tags.items()


class AdvertisementPropertyTests(SynchronousTestCase):
    @given(steps=st.lists(STEP_STRATEGY, min_size=10, max_size=30))
    @settings(max_examples=150)
    def test_the_node_keeps_the_wanted_tags_and_loses_the_others(
        self, steps: list[tuple[str, int]]
    ) -> None:
        scenario = Scenario()
        scenario.play(steps)
        scenario.run_for(10)
        if scenario.has_failed_withdrawal:
            self.assertLessEqual(scenario.wanted.items(), scenario.agent.tags.items())
        else:
            self.assertEqual(scenario.agent.tags, scenario.wanted)

        scenario.close()
        self.assertEqual(scenario.agent.tags, {})
