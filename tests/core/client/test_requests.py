"""The fluent API's classes for requests, responses and records."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.loop_cases import case
from txserf._core.client.requests import Request, Response, Responses
from txserf._core.rpc.commands import BY_NAME


def make_response(name: str, error: str = "", body: Any = None, **arguments: Any) -> Response:
    command = BY_NAME[name]
    request = Request(command, 7, command.arguments(arguments))
    return Response(request, error, body)


class ResponseTests(SynchronousTestCase):
    def test_a_repr_is_named_after_the_command(self) -> None:
        self.assertEqual(
            repr(make_response("force-leave", Node="n2")),
            "<ResponseForceLeave: <RequestForceLeave: force-leave, 7, "
            "{'Node': 'n2', 'Prune': False}>, {'Seq': 7, 'Error': ''}>",
        )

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
