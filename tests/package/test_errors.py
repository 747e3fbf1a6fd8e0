"""The errors: their bases, attributes and texts, and that none shows a key."""

import copy
import inspect
import pickle
from collections.abc import Callable
from typing import Any

from twisted.internet import error as network
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

import txserf
from tests.helpers.loop_cases import case
from txserf import errors
from txserf._core.rpc.model import KeyReply, QueryResult
from txserf._support.reasons import reason_text
from txserf.blocking import _client as client
from txserf.errors import (
    AuthenticationError,
    Closed,
    ConnectError,
    ConnectionLost,
    Disconnected,
    InvalidHostURL,
    InvalidRequest,
    JoinError,
    KeyringError,
    NoMember,
    Overloaded,
    ProtocolError,
    QueryError,
    RequestTimeout,
    RpcError,
    SerfError,
    StopReceiveData,
)

#: The bases of each error.
BASES: dict[type[Exception], tuple[type[Exception], ...]] = {
    SerfError: (Exception,),
    InvalidRequest: (SerfError, ValueError),
    InvalidHostURL: (SerfError, ValueError),
    ConnectError: (SerfError, network.ConnectError),
    NoMember: (ConnectError,),
    Overloaded: (SerfError,),
    AuthenticationError: (SerfError,),
    RequestTimeout: (SerfError, TimeoutError),
    Disconnected: (SerfError,),
    Closed: (Disconnected,),
    ConnectionLost: (Disconnected, network.ConnectionLost),
    ProtocolError: (SerfError,),
    RpcError: (SerfError,),
    JoinError: (RpcError,),
    KeyringError: (RpcError,),
    QueryError: (RpcError,),
    StopReceiveData: (Exception,),
}

REPLY = KeyReply(keys={"s3cret==": 1}, messages={"n1": "no"}, nodes=2, errors=1, responses=2)
RESULT = QueryResult(acks=["n1"])

#: Attributes and their values, for each error that has some.
ATTRIBUTES: list[tuple[Callable[..., SerfError], dict[str, Any]]] = [
    (ConnectError, {"failures": (("10.0.0.1:7373", TimeoutError("slow")),)}),
    (AuthenticationError, {"host": "10.0.0.1:7373"}),
    (RequestTimeout, {"responses": ("first", "second"), "result": RESULT}),
    (ConnectionLost, {"host": "10.0.0.1:7373", "result": RESULT}),
    (client.ConnectionLost, {"host": "10.0.0.1:7373"}),
    (client.RequestTimeout, {"responses": ("first", "second")}),
    (RpcError, {"command": "tags", "message": "no"}),
    (JoinError, {"command": "join", "message": "no", "joined": 2}),
    (KeyringError, {"command": "use-key", "message": "no", "reply": REPLY}),
    (QueryError, {"command": "respond", "message": "no"}),
]


class HierarchyTests(SynchronousTestCase):
    def test_every_error_has_the_expected_bases(self) -> None:
        error_types = {
            value
            for value in vars(errors).values()
            if inspect.isclass(value) and issubclass(value, BaseException)
        }
        self.assertEqual({error_type: error_type.__bases__ for error_type in error_types}, BASES)

    def test_every_error_is_exported(self) -> None:
        for error_type in BASES:
            self.assertIs(getattr(txserf, error_type.__name__), error_type)
            self.assertIsInstance(error_type(), error_type)
            self.assertIn(error_type.__name__, vars(txserf)["__all__"])


def duplicates(error: BaseException) -> dict[str, Any]:
    return {"copy": copy.copy(error), "pickle": pickle.loads(pickle.dumps(error))}


class AttributeTests(SynchronousTestCase):
    def test_attributes_survive_copy_and_pickle(self) -> None:
        for error_type, attributes in ATTRIBUTES:
            error = error_type("the text", **attributes)
            for way, duplicate in duplicates(error).items():
                with case(error_type, way):
                    self.assertIs(type(duplicate), type(error))
                    self.assertEqual(str(duplicate), "the text")
                    for name, value in attributes.items():
                        actual = getattr(duplicate, name)
                        # Compare the reprs, because exceptions are equal only to themselves.
                        self.assertEqual(repr(actual), repr(value), name)

    def test_a_generated_message_survives_copy_and_pickle(self) -> None:
        error = JoinError(message="no", joined=1)
        for way, duplicate in duplicates(error).items():
            with case(way):
                self.assertEqual(str(duplicate), "join: no")
                self.assertEqual(duplicate.command, "join")
                self.assertEqual(duplicate.joined, 1)

    def test_a_copy_does_not_share_the_traceback(self) -> None:
        """Every waiting Deferred fails with its own copy."""
        try:
            raise ConnectionLost("gone", host="a")
        except ConnectionLost as error:
            self.assertIsNone(copy.copy(error).__traceback__)


class SecrecyTests(SynchronousTestCase):
    def test_a_keyring_error_never_shows_a_key(self) -> None:
        error = KeyringError(command="list-keys", message="1/2 nodes reported failure", reply=REPLY)
        for text in (str(error), repr(error), repr(error.reply), Failure(error).getTraceback()):
            self.assertNotIn("s3cret", text)


class ErrorWithValue(Exception):
    """An error of another library, with an attribute that `Failure` has too."""

    value = "not the reason"


class UnprintableError(Exception):
    """An error whose ``str()`` raises."""

    def __str__(self) -> str:
        raise ValueError("no text")


class ReasonTextTests(SynchronousTestCase):
    def test_any_reason_becomes_one_line_of_text(self) -> None:
        for reason, expected in (
            (ConnectionLost("lost a"), "lost a"),
            (TimeoutError(), "TimeoutError"),
            (ErrorWithValue("the reason"), "the reason"),
            (ValueError("1 error:\n\t* no\n"), "1 error: * no"),
            (ValueError("a\udcff\u00e9"), "a\\udcff\u00e9"),
        ):
            self.assertEqual(reason_text(reason), expected)
            self.assertEqual(reason_text(Failure(reason)), expected)
        self.assertIn("no text", reason_text(UnprintableError()))
