"""Serf's event filters: their grammar, and the events that they match."""

from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.loop_cases import case
from txserf._core.rpc.filters import TYPES, EventFilter, parse_filter
from txserf.errors import InvalidRequest


class ParsingTests(SynchronousTestCase):
    def test_a_filter_is_a_list_of_types_and_names(self) -> None:
        for text, expected in {
            "*": [EventFilter("*")],
            "user": [EventFilter("user")],
            "user:": [EventFilter("user")],
            "user:a:b": [EventFilter("user", "a:b")],
            "query:load,member-join,user: a": [
                EventFilter("query", "load"),
                EventFilter("member-join"),
                EventFilter("user", " a"),
            ],
        }.items():
            self.assertEqual(list(parse_filter(text)), expected, text)

    def test_every_event_type_and_the_star_are_valid(self) -> None:
        members = "member-join member-leave member-failed member-update member-reap"
        self.assertEqual(" ".join(TYPES), f"user query {members} *")
        self.assertEqual([element.type for element in parse_filter(",".join(TYPES))], list(TYPES))

    def test_the_error_for_an_unknown_type_names_it(self) -> None:
        for text, element in {
            "": "",
            "user,": "",
            "user, query": " query",
            "usr": "usr",
            "User": "User",
            "member-join:n1": "member-join:n1",
            "*:a": "*:a",
            "member-": "member-",
        }.items():
            with case(text, element):
                error = self.assertRaises(InvalidRequest, parse_filter, text)
                self.assertIn(f"{element!r} is not an event type; use *", str(error))

    def test_a_wildcard_is_rejected_with_a_hint(self) -> None:
        error = self.assertRaises(InvalidRequest, parse_filter, "member-join,user:crawl-*")
        self.assertIn("use @router.user_event('crawl-*')", str(error))


class MatchingTests(SynchronousTestCase):
    def test_an_event_matches_by_type_and_optionally_by_name(self) -> None:
        events = [("user", "deploy"), ("user", ""), ("query", "deploy"), ("member-join", None)]
        for element, expected in {
            EventFilter("*"): events,
            EventFilter("user"): events[:2],
            EventFilter("user", "deploy"): events[:1],
            EventFilter("user", "Deploy"): [],
            EventFilter("user", ""): events[1:2],
            EventFilter("query"): events[2:3],
            EventFilter("member-join"): events[3:],
            EventFilter("member-leave"): [],
        }.items():
            matching = [event for event in events if element.matches(*event)]
            self.assertEqual(matching, expected, element)
