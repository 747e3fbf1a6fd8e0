"""Checks of arguments: seconds, nanoseconds, counts, and suggestions for unknown words."""

from __future__ import annotations

import math
import time
from decimal import Decimal

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import directlyProvides

from txserf.embedded.re2 import BadPattern, compile_pattern
from txserf.errors import InvalidRequest
from txserf.rpc.arguments import (
    anchor_pattern,
    check_positive_int,
    check_seconds,
    did_you_mean,
    timeout_to_nanoseconds,
)
from txserf.system.reactors import time_of_day, use_steady_clock

#: Parts of patterns of Go's.
PARTS = st.lists(
    st.sampled_from([*"ab||()[]^$-\\*", "\\Q", "\\E", "(?i)", "(?:", "[:alpha:]"]), max_size=9
)


class WholePatternTests(SynchronousTestCase):
    def test_a_pattern_is_anchored_as_one_group(self) -> None:
        for pattern, sent in (
            ("web|db", "^(?:web|db)$"),
            ("(?i)web", "^(?:(?i)web)$"),
            ("\\Qweb)", "^(?:\\Qweb)\\E)$"),
            ("[)]", "^(?:[)])$"),
            ("a)|(b", "a)|(b"),  # a group would make it valid
        ):
            self.assertEqual(anchor_pattern(pattern), sent)

    @given(parts=PARTS, text=st.text("abAB|()", max_size=4))
    @settings(deadline=None, max_examples=500)
    def test_it_is_valid_as_the_pattern_is_and_matches_whole_texts_anchored_or_not(
        self, parts: list[str], text: str
    ) -> None:
        pattern = "".join(parts)
        for sent in (
            anchor_pattern(pattern),
            f"^{anchor_pattern(pattern)}$",
        ):  # by query, and by members-filtered
            try:
                alone = compile_pattern(pattern)
            except BadPattern:
                self.assertRaises(BadPattern, compile_pattern, sent)
            else:
                expected = alone._compiled.fullmatch(text) is not None
                self.assertEqual(compile_pattern(sent).matches(text), expected)


class SecondsTests(SynchronousTestCase):
    def test_whole_numbers_and_floats_are_seconds(self) -> None:
        for value in (0, 0.0, 1, 2.5, 1e9, math.inf):
            self.assertEqual(check_seconds(value, "timeout"), value)
            self.assertIs(type(check_seconds(value, "timeout")), float)

    def test_other_values_are_refused_with_the_arguments_name(self) -> None:
        for value in (
            -1,
            -0.001,
            math.nan,
            -math.inf,
            True,
            False,
            None,
            "5",
            b"5",
            [5],
            Decimal(5),
            5j,
        ):
            error = self.assertRaises(InvalidRequest, check_seconds, value, "connect_timeout")
            self.assertEqual(
                str(error),
                f"connect_timeout must be a number of seconds, not {value!r}",
                repr(value),
            )


class DateTests(SynchronousTestCase):
    def test_a_time_of_a_reactor_that_counts_from_its_start_becomes_a_date(self) -> None:
        clock = Clock()
        clock.advance(100)
        self.assertEqual((time_of_day(clock), time_of_day(clock, 40)), (100, 40))
        directlyProvides(clock, IReactorCore)
        self.assertEqual(round(time_of_day(clock, 40) - time.time()), -60)

    def test_the_steady_clock_continues_from_the_date_and_is_never_set_back(self) -> None:
        reactor = Clock()
        reactor.advance(1.7e9)
        self.patch(time, "monotonic", lambda: 5.0)
        use_steady_clock(reactor)
        reactor.advance(-3600)
        self.patch(time, "monotonic", lambda: 7.0)
        self.assertEqual(reactor.seconds(), 1.7e9 + 2)


class CountTests(SynchronousTestCase):
    def test_other_values_are_refused_with_the_arguments_name(self) -> None:
        for value in (0, -1, True, 1.0, "1", None):
            error = self.assertRaises(InvalidRequest, check_positive_int, value, "buffer")
            self.assertEqual(str(error), f"buffer must be an int of at least 1, not {value!r}")


class NanosecondsTests(SynchronousTestCase):
    def test_seconds_are_rounded_to_nanoseconds(self) -> None:
        self.assertEqual(
            [timeout_to_nanoseconds(value) for value in (0.001, 0.1, 3)], [10**6, 10**8, 3 * 10**9]
        )

    def test_values_that_mean_something_else_on_the_wire_are_refused(self) -> None:
        for value in (0, 0.0009, 1e10, math.inf):
            error = self.assertRaises(InvalidRequest, timeout_to_nanoseconds, value)
            self.assertEqual(
                str(error), f"query: timeout must be from 0.001 s to 4611686018 s, not {value}"
            )


class DidYouMeanTests(SynchronousTestCase):
    KNOWN = ("Tags", "Status", "Name")

    def test_the_nearest_known_word_is_named(self) -> None:
        for word in ("Statis", "Stats", "Sttus"):
            self.assertEqual(did_you_mean(word, self.KNOWN), " (did you mean Status?)", word)

    def test_a_word_unlike_all_known_ones_gets_no_suggestion(self) -> None:
        self.assertEqual(did_you_mean("Payload", self.KNOWN), "")
        self.assertEqual(did_you_mean("", self.KNOWN), "")
        self.assertEqual(did_you_mean("x", ()), "")
