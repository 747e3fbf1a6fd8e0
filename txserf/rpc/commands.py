"""
The table of the commands in Serf's RPC.

Each row describes one command: its name, its arguments and its answer. Both APIs, the connection, the embedded agent
and the documentation read this table. ``docs/architecture.rst`` shows how to add a command.

The names and formats come from Serf's ``client/const.go``, and the behavior from ``cmd/serf/command/agent/ipc.go``.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Mapping
from typing import Any

import attrs

from txserf.errors import InvalidRequest, JoinError, KeyringError, QueryError, RpcError
from txserf.rpc import codec, model
from txserf.rpc.arguments import (
    DURATION,
    EVENT_PAYLOAD,
    FILLED_TEXT,
    FLAG,
    NANOSECONDS,
    PATTERN,
    PATTERN_MAP,
    PAYLOAD,
    REQUIRED,
    TEXT,
    TEXT_MAP,
    TEXTS,
    UINT8,
    UINT64,
    VERSION,
    Arg,
    did_you_mean,
)

#: The levels of an agent's log, from the lowest to the highest. Agents also accept lower case.
LOG_LEVELS = ("TRACE", "DEBUG", "INFO", "WARN", "ERR")

AUTHENTICATION_REQUIRED = "Authentication required"


class ResponseShape(enum.Enum):
    """What an agent sends as the answer to a command."""

    HEADER = "a header"
    BODY = "a header, then a body unless there is an error"
    ALWAYS_BODY = "a header and a body, even if there is an error"
    RECORDS = "a header, then records until the stream ends"


def _no_body(packed: bytes) -> None:
    return None


@attrs.define(slots=False, eq=False)
class Command:
    """
    A row of the table.

    :ivar name: the name of the command in Serf's RPC.
    :ivar summary: its purpose, for the docs.
    :ivar args: its arguments, in Serf's order. A command without arguments must be sent without a body, because the agent
        would otherwise run it twice.
    :ivar reply: what the agent sends as the answer.
    :ivar shape: the format of the reply or of the records, for the docs.
    :ivar mutates: whether it makes a difference if the command runs twice. It is then never repeated after a loss.
    :ivar slow: whether the agent may need seconds for it. It answers nothing else on that connection
        in the meantime.
    :ivar greets: whether every connection begins with it.
    :ivar decode: decodes the body of a reply, or raises `ProtocolError`.
    :ivar decode_record: decodes a record, or raises `ProtocolError`.
    :ivar error: the class that the typed API uses for an agent's error.
    :ivar end_marker: the ``Type`` of the last record. It is empty if the stream continues until ``stop``.
    :ivar sender: the field with the sender of a record. Records without a sender have no meaning and are ignored.
    :ivar succeeded: returns whether the command worked, given the body of a reply without an error; None if it always
        did.
    :ivar may_close: returns whether these arguments can make the agent close the connection instead of answering.
    :ivar prefix: the header of a request up to its Seq.
    :ivar streams: whether records follow the reply.
    :ivar subscribes: whether records follow until the stream is stopped.
    :ivar has_secret: whether an argument is secret.
    """

    name: str
    summary: str
    args: tuple[Arg, ...] = ()
    reply: ResponseShape = ResponseShape.HEADER
    shape: str = ""
    mutates: bool = False
    slow: bool = False
    greets: bool = False
    decode: Callable[[bytes], Any] = _no_body
    decode_record: Callable[[bytes], Any] = _no_body
    error: type[RpcError] = RpcError
    end_marker: str = ""
    sender: str = ""
    succeeded: Callable[[Mapping[str, Any]], bool] | None = None
    may_close: Callable[[Mapping[str, Any]], bool] | None = None

    def __attrs_post_init__(self) -> None:
        self.prefix = codec.request_prefix(self.name)
        self.streams = self.reply is ResponseShape.RECORDS
        self.subscribes = self.streams and not self.end_marker
        self.has_secret = any(arg.secret for arg in self.args)
        self._body = self.reply in (ResponseShape.BODY, ResponseShape.ALWAYS_BODY)
        self._body_after_error = self.reply is ResponseShape.ALWAYS_BODY
        self._args_by_name = {arg.name: arg for arg in self.args}
        self._args_by_python = {arg.python_name: arg for arg in self.args}

    def has_body(self, error: str = "") -> bool:
        """Return whether the reply has a body, given its error (empty for none)."""
        return self._body_after_error if error else self._body

    def arguments(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """
        Check and convert arguments.

        :param given: values by their names in Serf's RPC.
        :returns: all arguments in the order of the table, including defaults.
        :raises InvalidRequest: with the names of the command and the argument.
        """
        names = self._args_by_name
        for name in given:
            if name not in names:
                hint = did_you_mean(name, names) or f"; use {', '.join(names) or 'none'}"
                raise InvalidRequest(f"{self.name}: unknown argument {name!r}{hint}")
        return self._converted(given, names)

    def typed_arguments(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """
        Check and convert arguments of the typed API.

        :param given: values by their names in the typed API. Unknown names are ignored.
        :returns: the same as `arguments`, but patterns match the whole text.
        :raises InvalidRequest: with the names of the command and the argument.
        """
        values = self._converted(given, self._args_by_python)
        for arg in self.args:
            if arg.kind.typed is not None:
                values[arg.name] = arg.kind.typed(values[arg.name])
        return values

    def _converted(self, given: Mapping[str, Any], args: Mapping[str, Arg]) -> dict[str, Any]:
        values: dict[str, Any] = {}
        for name, arg in args.items():
            try:
                values[arg.name] = arg.kind.convert(given.get(name, arg.default))
            except (TypeError, ValueError) as error:
                wrong = "is missing" if given.get(name, arg.default) is REQUIRED else error
                raise InvalidRequest(f"{self.name}: {name} {wrong}") from None
        return values

    def body(self, values: Mapping[str, Any]) -> bytes:
        """
        Return the body of a request, which is empty for a command without arguments.

        :raises InvalidRequest: for text that cannot be encoded (a lone surrogate).
        """
        if not self.args:
            return b""
        sent = {
            arg.name: values[arg.name]
            if arg.kind.on_wire is None
            else arg.kind.on_wire(values[arg.name])
            for arg in self.args
            if arg.sent
        }
        try:
            return codec.pack(sent)
        except UnicodeEncodeError as error:
            bad = next(name for name, value in sent.items() if _unpackable(value))
            raise InvalidRequest(f"{self.name}: {bad} cannot be encoded: {error.reason}") from None

    def needs_own_connection(self, values: Mapping[str, Any]) -> bool:
        """Return whether these arguments need a connection of their own, because they could block or end it."""
        return self.slow or (self.may_close is not None and self.may_close(values))

    def redact_arguments(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Return arguments for display, with ``'***'`` in place of a key."""
        secret = {arg.name for arg in self.args if arg.secret}
        return {name: "***" if name in secret else value for name, value in values.items()}

    def redact_message(self, message: str, values: Mapping[str, Any]) -> str:
        """Return *message* without the keys in *values*, because agents may repeat them."""
        for arg in self.args:
            if arg.secret and values[arg.name]:
                message = message.replace(values[arg.name], "***")
        return message

    def make_error(self, message: str, body: bytes | None = None) -> RpcError:
        """
        Return the typed API's error for an agent's *message*.

        :param body: the body of the reply, if the agent sent one with the error.
        """
        detail: dict[str, Any] = {}
        if self.error is JoinError:
            detail = {"joined": self.decode(body) if body else 0}
        elif self.error is KeyringError and body is not None:
            reply = self.decode(body)
            detail = {"reply": reply}
            nodes = [f"{node}: {text}" for node, text in sorted(reply.messages.items())]
            if nodes:
                more = f", and {len(nodes) - 1} more" if len(nodes) > 1 else ""
                detail["text"] = f"{self.name}: {message} ({nodes[0]}{more})"
        return self.error(command=self.name, message=message, **detail)


def _unpackable(value: object) -> bool:
    try:
        codec.pack(value)
    except UnicodeEncodeError:
        return True
    return False


def _joined_some(body: Mapping[str, Any]) -> bool:
    number = body.get("Num")  # of any type, because nothing has checked it
    return number.__class__ is int and number > 0


# Patterns that Go's RE2 certainly accepts: literal text, escaped punctuation, anchors, ``.``, ``.*`` and ``|``.
_PLAIN = r"(?:[A-Za-z0-9_.:/@=, |^$-]|\.\*|\\[ -/:-@\[-`{-~])*"
_CERTAIN = re.compile(
    rf"{_PLAIN}|\^\(\?:{_PLAIN}\)\$"
)  # unchanged, or inside the group of `arguments.anchor_pattern`


def _may_not_compile(values: Mapping[str, Any]) -> bool:
    patterns = [values["Name"], values["Status"], *values["Tags"].values()]
    return not all(map(_CERTAIN.fullmatch, patterns))


_KEY_REPLY = (
    "Messages: {node: text}, Keys: {key: number of nodes} or nil, NumNodes, NumErr, NumResp: int"
)


def _key_command(name: str, summary: str) -> Command:
    return Command(
        name,
        summary,
        (Arg("Key", TEXT, "key", secret=True),),
        reply=ResponseShape.ALWAYS_BODY,
        shape=_KEY_REPLY,
        mutates=True,
        slow=True,
        decode=model.read_keys,
        error=KeyringError,
    )


_MEMBERS = "Members: list of members"

HANDSHAKE = Command(
    "handshake",
    "Agree on the version of the protocol.",
    (Arg("Version", VERSION, "version", 1),),
    greets=True,
)
AUTH = Command(
    "auth",
    "Send the key that the agent requires.",
    (Arg("AuthKey", TEXT, "auth_key", secret=True),),
    greets=True,
)
EVENT = Command(
    "event",
    "Send a user event to all nodes.",
    (
        Arg("Name", TEXT, "name"),
        Arg("Payload", EVENT_PAYLOAD, "payload", b""),
        Arg("Coalesce", FLAG, "coalesce", True),
    ),
    mutates=True,
)
FORCE_LEAVE = Command(
    "force-leave",
    "Mark a failed member as left, or remove it from the list.",
    (Arg("Node", FILLED_TEXT, "node"), Arg("Prune", FLAG, "prune", False)),
    mutates=True,
    slow=True,
)
JOIN = Command(
    "join",
    "Make the agent join a cluster, given the gossip addresses of some members.",
    (Arg("Existing", TEXTS, "addresses"), Arg("Replay", FLAG, "replay", False)),
    reply=ResponseShape.ALWAYS_BODY,
    shape="Num: int, the number of joined addresses",
    mutates=True,
    slow=True,
    decode=model.read_joined,
    succeeded=_joined_some,
    error=JoinError,
)
MEMBERS = Command(
    "members",
    "Return all members.",
    reply=ResponseShape.BODY,
    shape=_MEMBERS,
    decode=model.read_members,
)
MEMBERS_FILTERED = Command(
    "members-filtered",
    "Return the members that match all filters, which are regular expressions (Go's RE2).",
    (
        Arg("Tags", PATTERN_MAP, "tags", {}),
        Arg("Status", PATTERN, "status", ""),
        Arg("Name", PATTERN, "name", ""),
    ),
    reply=ResponseShape.BODY,
    shape=_MEMBERS,
    decode=model.read_members,
    may_close=_may_not_compile,
)
TAGS = Command(
    "tags",
    "Delete, then set tags of the agent's node.",
    (Arg("Tags", TEXT_MAP, "tags", {}), Arg("DeleteTags", TEXTS, "delete", ())),
    mutates=True,
    slow=True,
)
STREAM = Command(
    "stream",
    "Follow the events that match a filter.",
    (Arg("Type", TEXT, "type", "*"),),
    reply=ResponseShape.RECORDS,
    shape="Event: str, and the fields of this event",
    decode_record=model.read_event,
)
MONITOR = Command(
    "monitor",
    "Follow the agent's log, beginning with the last 512 lines.",
    (Arg("LogLevel", TEXT, "level"),),
    reply=ResponseShape.RECORDS,
    shape="Log: str, one line",
    decode_record=model.read_log_line,
)
STOP = Command("stop", "Stop the stream or monitor with this Seq.", (Arg("Stop", UINT64, "seq"),))
LEAVE = Command("leave", "Make the agent leave its cluster and exit.", mutates=True, slow=True)
QUERY = Command(
    "query",
    "Ask the nodes a question and collect their answers.",
    (
        Arg("Name", TEXT, "name"),
        Arg("Payload", PAYLOAD, "payload", b""),
        Arg("FilterNodes", TEXTS, "nodes", ()),
        Arg("FilterTags", PATTERN_MAP, "tags", {}),
        Arg("RequestAck", FLAG, "acks", True),
        Arg("Timeout", NANOSECONDS, "timeout", 0),
        Arg("RelayFactor", UINT8, "relay_factor", 0),
    ),
    reply=ResponseShape.RECORDS,
    shape="Type: ack, response or done; From: str, Payload: bytes or nil",
    mutates=True,
    decode_record=model.read_query_record,
    error=QueryError,
    end_marker="done",
    sender="From",  # around the deadline, agents may send records without a sender
)
RESPOND = Command(
    "respond",
    "Answer a query that a stream on this connection has delivered.",
    (
        Arg("ID", UINT64, "id"),
        Arg("Payload", PAYLOAD, "payload", b""),
        Arg("Timeout", DURATION, "timeout", 0, sent=False),
    ),
    mutates=True,
    error=QueryError,
)
INSTALL_KEY = _key_command("install-key", "Add an encryption key to the keyring of every node.")
USE_KEY = _key_command("use-key", "Encrypt with this key from now on.")
REMOVE_KEY = _key_command("remove-key", "Remove a key from the keyring of every node.")
LIST_KEYS = Command(
    "list-keys",
    "Return the keys of all nodes.",
    reply=ResponseShape.ALWAYS_BODY,
    shape=_KEY_REPLY,
    slow=True,
    decode=model.read_keys,
    error=KeyringError,
)
STATS = Command(
    "stats",
    "Return information about the agent.",
    reply=ResponseShape.BODY,
    shape="{section: {name: text}}",
    decode=model.read_stats,
)
GET_COORDINATE = Command(
    "get-coordinate",
    "Return the coordinate of a node.",
    (Arg("Node", FILLED_TEXT, "node"),),
    reply=ResponseShape.BODY,
    shape="Coord: a coordinate, Ok: bool",
    decode=model.read_coordinate,
)

#: All commands, in the order of Serf's manual.
TABLE: tuple[Command, ...] = (
    HANDSHAKE,
    AUTH,
    EVENT,
    FORCE_LEAVE,
    JOIN,
    MEMBERS,
    MEMBERS_FILTERED,
    TAGS,
    STREAM,
    MONITOR,
    STOP,
    LEAVE,
    QUERY,
    RESPOND,
    INSTALL_KEY,
    USE_KEY,
    REMOVE_KEY,
    LIST_KEYS,
    STATS,
    GET_COORDINATE,
)

BY_NAME: dict[str, Command] = {row.name: row for row in TABLE}
