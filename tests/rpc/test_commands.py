"""The command table: the arguments of each command, the bytes that are sent, and the meaning of its reply."""

from __future__ import annotations

import enum
import inspect
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import hypothesis
import msgpack
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import DONE, answer
from txserf import constant
from txserf.client.client import Client
from txserf.embedded.re2 import compile_pattern
from txserf.errors import (
    InvalidRequest,
    JoinError,
    KeyringError,
    ProtocolError,
    QueryError,
    RpcError,
)
from txserf.rpc import arguments, codec, commands
from txserf.rpc.arguments import Kind
from txserf.rpc.commands import Command
from txserf.rpc.model import KeyReply

#: The required arguments of each command that has some.
REQUIRED: dict[str, dict[str, Any]] = {
    "auth": {"AuthKey": "k"},
    "event": {"Name": "e"},
    "force-leave": {"Node": "n"},
    "join": {"Existing": ["a:1"]},
    "monitor": {"LogLevel": "INFO"},
    "stop": {"Stop": 1},
    "query": {"Name": "q"},
    "respond": {"ID": 1},
    "install-key": {"Key": "k"},
    "use-key": {"Key": "k"},
    "remove-key": {"Key": "k"},
    "get-coordinate": {"Node": "n"},
}

_UINT64 = "must be from 0 to 18446744073709551615, not"
_INT64 = "must be from 0 to 9223372036854775807, not"

#: Wrong values of each kind of argument, and the error's text after ``command: argument``.
WRONG: dict[Kind, list[tuple[Any, str]]] = {
    arguments.VERSION: [
        (2, "must be 1, the only version of Serf's RPC, not 2"),
        (-1, f"{_UINT64} -1"),
        (True, "must be int, not bool"),
    ],
    arguments.TEXT: [(b"k", "must be str, not bytes"), (None, "must be str, not None")],
    arguments.PATTERN: [(1, "must be str, not int")],
    arguments.FILLED_TEXT: [("", "must not be empty"), (b"n", "must be str, not bytes")],
    arguments.PAYLOAD: [(7, "must be bytes or str, not int")],
    arguments.EVENT_PAYLOAD: [
        ([1], "must be bytes or str, not list"),
        ("é" * 513, "has 1026 bytes, but the limit is 1024 (constant.PAYLOAD_SIZE_LIMIT)"),
    ],
    arguments.FLAG: [(1, "must be bool, not int"), (None, "must be bool, not None")],
    arguments.TEXTS: [
        ("a:1", "must be a list of str, not str"),
        ({"a:1": 1}, "must be a list of str, not dict"),
        (7, "must be a list of str, not int"),
        (["a:1", None], "must be a list of str, but contains None"),
    ],
    arguments.TEXT_MAP: [([("role", "web")], "must be a dict of str to str, not list")],
    arguments.PATTERN_MAP: [
        ({"role": 1}, "must be a dict of str to str, but contains str to int"),
        ({b"role": "web"}, "must be a dict of str to str, but contains bytes to str"),
    ],
    arguments.UINT8: [(256, "must be from 0 to 255, not 256"), ("1", "must be int, not str")],
    arguments.UINT64: [(-1, f"{_UINT64} -1"), (2**64, f"{_UINT64} {2**64}")],
    arguments.NANOSECONDS: [
        (2.5, "must be int, not float"),
        (2**63, f"{_INT64} {2**63}"),
        (timedelta(seconds=-1), f"{_INT64} -1000000000"),
        (
            1,
            "must be in nanoseconds, and 1 is less than a millisecond; use a timedelta for seconds",
        ),
        (
            999_999,
            "must be in nanoseconds, and 999999 is less than a millisecond; use a timedelta for seconds",
        ),
    ],
    arguments.DURATION: [("1", "must be a number or a timedelta, not str")],
}


class Colour(str, enum.Enum):
    """A str whose ``str()`` is not its value."""

    RED = "red"


def checked(row: Command, **given: Any) -> dict[str, Any]:
    """Return the checked arguments of a call, with the required ones added."""
    return dict(row.arguments({**REQUIRED.get(row.name, {}), **given}))


def sent(row: Command, **given: Any) -> Any:
    """Return the body as an agent reads it: bin as bytes, str as str; None for no body."""
    packed = row.body(checked(row, **given))
    return msgpack.unpackb(packed, raw=False, unicode_errors="surrogateescape") if packed else None


def fluent(row: Command) -> dict[str, inspect.Parameter]:
    """Return the parameters of the method of `Client` that queues this command."""
    name = "members" if row is commands.MEMBERS_FILTERED else row.name.replace("-", "_")
    method = getattr(Client, name)
    return {name: p for name, p in inspect.signature(method).parameters.items() if name != "self"}


class TableTests(SynchronousTestCase):
    def test_it_has_each_command_of_serf_once(self) -> None:
        names = (
            "handshake auth event force-leave join members members-filtered tags stream monitor stop leave "
            "query respond install-key use-key remove-key list-keys stats get-coordinate"
        )
        self.assertEqual([row.name for row in commands.TABLE], names.split())
        self.assertEqual(list(commands.BY_NAME), names.split())

    def test_the_methods_of_the_client_have_its_names_and_defaults(self) -> None:
        for row in commands.TABLE:
            if row is commands.MEMBERS:
                continue  # `Client.members` without a filter; members-filtered covers the method
            parameters = fluent(row)
            self.assertEqual(set(parameters), {arg.name for arg in row.args}, row.name)
            for arg in row.args:
                default = parameters[arg.name].default
                if arg.required:
                    self.assertIs(default, inspect.Parameter.empty, (row.name, arg.name))
                else:
                    self.assertEqual(default, arg.default, (row.name, arg.name))

    def test_answers_have_a_body_or_records_where_serfs_have(self) -> None:
        def named(has: Callable[[Command], object]) -> str:
            return " ".join(row.name for row in commands.TABLE if has(row))

        keys = "install-key use-key remove-key list-keys"
        self.assertEqual(
            named(Command.has_body), f"join members members-filtered {keys} stats get-coordinate"
        )
        self.assertEqual(named(lambda row: row.has_body("no")), f"join {keys}")
        self.assertEqual(named(lambda row: row.streams), "stream monitor query")
        self.assertEqual(named(lambda row: row.subscribes), "stream monitor")
        self.assertEqual(named(lambda row: row.slow), f"force-leave join tags leave {keys}")

    def test_commands_that_change_something_are_never_sent_twice(self) -> None:
        reads = [row.name for row in commands.TABLE if not row.mutates]
        self.assertEqual(
            reads,
            "handshake auth members members-filtered stream monitor stop list-keys stats get-coordinate".split(),
        )


class ArgumentTests(SynchronousTestCase):
    def refused(self, row: Command, given: dict[str, Any]) -> str:
        return str(self.assertRaises(InvalidRequest, row.arguments, given))

    def test_a_wrong_value_is_refused_by_command_and_argument(self) -> None:
        for row in commands.TABLE:
            for arg in row.args:
                for value, told in WRONG[arg.kind]:
                    text = self.refused(row, {**REQUIRED.get(row.name, {}), arg.name: value})
                    self.assertEqual(text, f"{row.name}: {arg.name} {told}")

    def test_a_missing_argument_is_refused_by_command_and_argument(self) -> None:
        for row in commands.TABLE:
            required = REQUIRED.get(row.name, {})
            self.assertEqual({arg.name for arg in row.args if arg.required}, set(required))
            for name in required:
                given = {other: value for other, value in required.items() if other != name}
                self.assertEqual(self.refused(row, given), f"{row.name}: {name} is missing")

    def test_an_unknown_argument_is_refused_and_the_nearest_known_one_told(self) -> None:
        for name in ("payload", "Pyload", "PAYLOAD"):
            text = self.refused(commands.EVENT, {"Name": "e", name: b""})
            self.assertEqual(text, f"event: unknown argument {name!r} (did you mean Payload?)")

    def test_a_lone_surrogate_is_refused_by_command_and_argument(self) -> None:
        for row, given, name in (
            (commands.EVENT, {"Name": "\ud800"}, "Name"),
            (commands.TAGS, {"DeleteTags": ["fine"], "Tags": {"role": "\ud800"}}, "Tags"),
            (commands.JOIN, {"Existing": ["\ud800"]}, "Existing"),
            (commands.EVENT, {"Name": "e", "Payload": "\ud800"}, "Payload"),
        ):
            error = self.assertRaises(InvalidRequest, lambda: row.body(checked(row, **given)))  # noqa: B023
            self.assertTrue(str(error).startswith(f"{row.name}: {name} "), str(error))

    def test_text_of_a_subclass_is_sent_and_kept_as_plain_text(self) -> None:
        for row, name, given, plain in (
            (commands.MEMBERS_FILTERED, "Status", Colour.RED, "red"),
            (commands.FORCE_LEAVE, "Node", Colour.RED, "red"),
            (commands.AUTH, "AuthKey", Colour.RED, "red"),
            (commands.JOIN, "Existing", [Colour.RED, "b"], ("red", "b")),
            (commands.TAGS, "Tags", {Colour.RED: Colour.RED, "b": "c"}, {"red": "red", "b": "c"}),
        ):
            values = checked(row, **{name: given})
            self.assertEqual(repr(values[name]), repr(plain), name)
            self.assertEqual(
                sent(row, **{name: given})[name], list(plain) if isinstance(plain, tuple) else plain
            )

    def test_the_limit_of_payloads_is_read_at_the_call(self) -> None:
        checked(commands.EVENT, Payload=b"x" * 1024)
        self.patch(constant, "PAYLOAD_SIZE_LIMIT", 2)
        self.refused(commands.EVENT, {"Name": "e", "Payload": b"xxx"})
        self.patch(constant, "PAYLOAD_SIZE_LIMIT", None)
        checked(commands.EVENT, Payload=b"x" * 100_000)

    def test_a_timedelta_is_sent_as_nanoseconds_without_any_rounding(self) -> None:
        for value, nanoseconds in (
            (timedelta(seconds=2), 2_000_000_000),
            (timedelta(days=100, microseconds=1), 8_640_000_000_001_000),
            (timedelta(0), 0),
        ):
            self.assertEqual(sent(commands.QUERY, Timeout=value)["Timeout"], nanoseconds)

    def test_any_iterable_of_str_is_accepted_as_a_list_and_read_once(self) -> None:
        for existing in (["a", "b"], ("a", "b"), iter(["a", "b"]), {"a": 1, "b": 2}.keys()):
            self.assertEqual(checked(commands.JOIN, Existing=existing)["Existing"], ("a", "b"))

    def test_a_value_that_the_caller_changes_later_changes_nothing(self) -> None:
        tags, nodes = {"role": "web"}, ["n1"]
        values = checked(commands.QUERY, FilterTags=tags, FilterNodes=nodes)
        tags["role"] = nodes[0] = "changed"
        self.assertEqual((values["FilterTags"], values["FilterNodes"]), ({"role": "web"}, ("n1",)))


class BodyTests(SynchronousTestCase):
    def test_all_fields_are_sent_the_defaults_too(self) -> None:
        self.assertEqual(
            sent(commands.QUERY),
            {
                "Name": "q",
                "Payload": None,
                "FilterNodes": [],
                "FilterTags": {},
                "RequestAck": True,
                "Timeout": 0,
                "RelayFactor": 0,
            },
        )

    def test_a_payload_is_bin_and_its_text_utf_8(self) -> None:
        for row in (commands.EVENT, commands.QUERY, commands.RESPOND):
            for payload, data in (
                ("é", b"\xc3\xa9"),
                (b"\xff", b"\xff"),
                (bytearray(b"x"), b"x"),
                (memoryview(b"y"), b"y"),
                ("\udcff", b"\xff"),
            ):
                self.assertEqual(sent(row, Payload=payload)["Payload"], data, row.name)

    def test_the_timeout_of_respond_is_not_sent(self) -> None:
        for timeout in (0, 5, 2.5, timedelta(seconds=1)):
            self.assertEqual(
                sent(commands.RESPOND, ID=3, Timeout=timeout), {"ID": 3, "Payload": None}
            )


class MayCloseTests(SynchronousTestCase):
    def may_close(self, **filters: Any) -> bool:
        assert commands.MEMBERS_FILTERED.may_close is not None
        return commands.MEMBERS_FILTERED.may_close(checked(commands.MEMBERS_FILTERED, **filters))

    def test_plain_filters_share_a_connection(self) -> None:
        plain = (
            "",
            "n1",
            "node-1.example",
            "alive|failed",
            ".*",
            "a_b:c/d@e",
            "^(?:web|db)$",
            "\\(x\\)",
        )
        for name in plain:
            self.assertFalse(self.may_close(Name=name), name)
            self.assertFalse(self.may_close(Status=name), name)
            self.assertFalse(self.may_close(Tags={"role": name}), name)

    @hypothesis.given(
        st.lists(
            st.sampled_from([*"ab.^$*+?|(),- ", "(?:", "(?s:", "\\.", "\\-", "\\ ", "\\(", "\\\\"]),
            max_size=12,
        )
    )
    @hypothesis.settings(deadline=None, max_examples=500)
    def test_all_filters_that_share_a_connection_compile(self, parts: list[str]) -> None:
        pattern = "".join(parts)
        if not self.may_close(Name=pattern):
            compile_pattern(f"^{pattern}$")  # else it raises

    def test_filters_that_may_not_compile_do_not_share_a_connection(self) -> None:
        wrong = r"( [ a{2 * + a** \ (?=x) a|* \1 a?+ a) ()* \a (?i:a) é".split()
        for name in [*wrong, "\udcff", "(" * 900 + "a" + ")" * 900]:
            self.assertTrue(self.may_close(Name=name), name)
            self.assertTrue(self.may_close(Status=name), name)
            self.assertTrue(self.may_close(Tags={"fine": "x", "role": name}), name)


class AnswerTests(SynchronousTestCase):
    def test_a_query_ends_by_a_record_and_streams_do_not(self) -> None:
        ending = {
            row.name: (row.end_marker, row.sender_field) for row in commands.TABLE if row.streams
        }
        self.assertEqual(
            ending, {"query": ("done", "From"), "stream": ("", ""), "monitor": ("", "")}
        )
        self.assertEqual((DONE["Type"], answer("n1")["From"]), ("done", "n1"))

    def test_an_agents_error_has_its_class_its_words_and_what_its_body_says(self) -> None:
        keys = {"Messages": {"n1": "bad"}, "Keys": None, "NumNodes": 2, "NumErr": 1, "NumResp": 2}
        reply = KeyReply({}, {"n1": "bad"}, 2, 1, 2)
        for row, body, kind, data in (
            (commands.EVENT, None, RpcError, {}),
            (commands.QUERY, None, QueryError, {}),
            (commands.RESPOND, None, QueryError, {}),
            (commands.JOIN, None, JoinError, {"joined": 0}),
            (commands.JOIN, {"Num": 3}, JoinError, {"joined": 3}),
            (commands.INSTALL_KEY, keys, KeyringError, {"reply": reply}),
            (commands.LIST_KEYS, keys, KeyringError, {"reply": reply}),
        ):
            error = row.make_error("no", None if body is None else codec.pack(body))
            self.assertEqual((type(error), error.command, error.message), (kind, row.name, "no"))
            self.assertEqual({name: getattr(error, name) for name in data}, data)

    def test_its_text_has_the_answer_of_one_node(self) -> None:
        for messages, told in (
            ({}, "list-keys: failed"),
            ({"n1": "bad"}, "list-keys: failed (n1: bad)"),
            ({"n2": "worse", "n1": "bad", "n3": ""}, "list-keys: failed (n1: bad, and 2 more)"),
        ):
            body = {"Messages": messages, "Keys": None, "NumNodes": 3, "NumErr": 1, "NumResp": 3}
            error = commands.LIST_KEYS.make_error("failed", codec.pack(body))
            self.assertEqual((str(error), error.message), (told, "failed"))

    def test_a_body_of_the_wrong_shape_is_a_protocol_error(self) -> None:
        for row, body in (
            (commands.JOIN, {}),
            (commands.MEMBERS, {"Members": 1}),
            (commands.STATS, {"agent": "n1"}),
            (commands.LIST_KEYS, {"Keys": 1}),
            (commands.GET_COORDINATE, {}),
        ):
            self.assertRaises(ProtocolError, row.decode, codec.pack(body))
