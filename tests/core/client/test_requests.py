"""The fluent API's classes for requests, responses and records."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.loop_cases import case
from txserf._core.client.requests import REQUESTS, RESPONSES, Response, Responses
from txserf._core.rpc.commands import BY_NAME, TABLE


def make_response(name: str, error: str = "", body: Any = None, **arguments: Any) -> Response:
    command = BY_NAME[name]
    request = REQUESTS[name](command, 7, command.arguments(arguments))
    return RESPONSES[name](request, error, body)


class ResponseTests(SynchronousTestCase):
    def test_every_command_has_classes_that_are_named_after_it(self) -> None:
        for command in TABLE:
            with case(command.name):
                name = command.name.replace("-", " ").title().replace(" ", "")
                self.assertEqual(REQUESTS[command.name].__name__, f"Request{name}")
                self.assertEqual(RESPONSES[command.name].__name__, f"Response{name}")

    def test_a_join_is_a_success_if_at_least_one_address_was_joined(self) -> None:
        for body, success in (
            ({"Num": 1}, True),
            ({"Num": 0}, False),
            ({"Num": "1"}, False),
            ({}, False),
            (None, False),
        ):
            with case(body, success):
                self.assertIs(make_response("join", body=body, Existing=["a"]).is_success, success)

    def test_a_repr_does_not_show_the_body(self) -> None:
        """The body of list-keys contains the whole keyring."""
        response = make_response("list-keys", body={"Keys": {"s3cret": 1}})
        self.assertNotIn("s3cret", repr(Responses([response])))
