"""The values of the typed API are read from whatever an agent sends, and can't be changed."""

from __future__ import annotations

import copy
import ipaddress
import json
import pickle
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import MEMBER, MEMBERS, NO_MEMBERS, answer, user_event
from txserf.errors import ProtocolError
from txserf.rpc import codec, decoders, model
from txserf.rpc.model import (
    Ack,
    Answer,
    Coordinate,
    Event,
    Gap,
    LogLine,
    Member,
    MemberEvent,
    MemberStatus,
    QueryEvent,
    QueryResult,
    UserEvent,
)


def of_record(read: Callable[[bytes], Any]) -> Callable[[Any], Any]:
    """Return *read* for a record that is not packed yet."""
    return lambda record: read(codec.pack(record))


event_from_wire = of_record(decoders.read_event)
joined_from_wire = of_record(decoders.read_joined)
members_from_wire = of_record(decoders.read_members)
query_record_from_wire = of_record(decoders.read_query_record)
stats_from_wire = of_record(decoders.read_stats)
key_reply_from_wire = of_record(decoders.read_keys)
coordinate_from_wire = of_record(decoders.read_coordinate)
log_line_from_wire = of_record(decoders.read_log_line)
member_from_wire = of_record(codec.reader(Member))

Read = Callable[[Any], object]

#: Text with a byte that is not UTF-8, as the codec decodes it.
ODD = "n\udcff"

QUERY = {"Event": "query", "ID": 7, "LTime": 3, "Name": "load", "Payload": b"now"}
MEMBER_EVENT = {"Event": "member-failed", "Members": [MEMBER]}
KEYS = {"Keys": {"s3cret==": 2}, "Messages": {"n1": "hm"}, "NumErr": 1, "NumNodes": 3, "NumResp": 2}
COORD = {"Adjustment": -0.5, "Error": 0.25, "Height": 0.125, "Vec": [1.0, 2, -3.5]}
COORDINATE = {"Coord": COORD, "Ok": True}
NO_COORDINATE = {
    "Coord": {"Adjustment": 0.0, "Error": 0.0, "Height": 0.0, "Vec": None},
    "Ok": False,
}
LINE = "2026/11/24 00:47:08 [WARN] agent.ipc: Dropping event to 127.0.0.1:4"

#: Each reader, and a record that it can read.
READERS: list[tuple[Read, dict[str, Any]]] = [
    (member_from_wire, MEMBER),
    (members_from_wire, MEMBERS),
    (joined_from_wire, {"Num": 2}),
    (stats_from_wire, {"agent": {"name": "n1"}, "tags": {}}),
    (event_from_wire, user_event()),
    (event_from_wire, QUERY),
    (event_from_wire, MEMBER_EVENT),
    (log_line_from_wire, {"Log": LINE}),
    (query_record_from_wire, answer("n1", b"x")),
    (key_reply_from_wire, KEYS),
    (coordinate_from_wire, COORDINATE),
]


class ModelCase(SynchronousTestCase):
    def refused(self, read: Read, record: object) -> str:
        """Return the text of the error that reading *record* raises."""
        return str(self.assertRaises(ProtocolError, read, record))


class MemberTests(ModelCase):
    def test_a_member_is_read(self) -> None:
        member = member_from_wire(MEMBER)
        self.assertEqual(member, Member.new("n1", "127.0.0.1", tags={"role": "web"}))
        self.assertEqual(eval(repr(member)), member)
        self.assertIn("'127.0.0.1'", repr(member))

    def test_versions_are_the_lowest_the_highest_and_the_current_one(self) -> None:
        record = {"ProtocolMin": 1, "ProtocolMax": 2, "ProtocolCur": 3}
        record |= {"DelegateMin": 4, "DelegateMax": 5, "DelegateCur": 6}
        member = member_from_wire({**MEMBER, **record})
        self.assertEqual((member.protocol, member.delegate), ((1, 2, 3), (4, 5, 6)))

    def test_an_address_is_ipv4_where_it_can_be_and_none_if_it_is_not_one(self) -> None:
        for packed, address in (
            (bytes(15) + b"\x01", ipaddress.IPv6Address("::1")),
            (bytes(10) + b"\xff\xff\x0a\x09\x08\x07", ipaddress.IPv4Address("10.9.8.7")),
            (None, None),
            (bytes(5), None),
        ):
            self.assertEqual(member_from_wire({**MEMBER, "Addr": packed}).address, address)

    def test_a_status_is_equal_to_serfs_word_also_if_only_a_newer_agent_knows_it(self) -> None:
        for word in ("alive", "left", "suspect"):
            status = member_from_wire({**MEMBER, "Status": word}).status
            self.assertEqual((status, str(status), hash(status)), (word, word, hash(word)))
            self.assertEqual(
                (copy.deepcopy(status), pickle.loads(pickle.dumps(status))), (word, word)
            )
        self.assertIs(member_from_wire(MEMBER).status, MemberStatus.ALIVE)

    def test_tags_can_not_be_changed(self) -> None:
        tags: Any = member_from_wire(MEMBER).tags
        for change in (
            lambda: tags.update(role="db"),
            lambda: tags.pop("role"),
            lambda: tags.__ior__({"a": "b"}),
        ):
            self.assertRaises(TypeError, change)
        with self.assertRaisesRegex(TypeError, "use set_tags"):
            tags["role"] = "db"
        self.assertEqual(tags, {"role": "web"})

    def test_a_member_as_a_dict_can_be_written_by_the_strictest_json_library(self) -> None:
        versions = {
            "protocol": {"min": 1, "max": 5, "current": 2},
            "delegate": {"min": 2, "max": 5, "current": 5},
        }
        self.assertEqual(
            json.loads(
                msgspec.json.encode(
                    Member.new("n\udcff", "::1", tags={"role": "\udcff\xe9"}).as_dict()
                )
            ),
            {
                "name": r"n\xff",
                "address": "::1",
                "port": 7946,
                "status": "alive",
                "tags": {"role": "\\xff\xe9"},
                "versions": versions,
            },
        )


class EventTests(ModelCase):
    def test_an_event_knows_its_type_in_serfs_words(self) -> None:
        for record in ({"Event": "user", **user_event()}, QUERY, MEMBER_EVENT):
            self.assertEqual(event_from_wire(record).type, record["Event"])
        self.assertEqual(event_from_wire(MEMBER_EVENT).type, "member-failed")

    def test_each_event_as_a_dict_can_be_written_as_json(self) -> None:
        member = Member.new("n1")
        named = {"name": "load", "payload": r"\xff", "ltime": 3}
        for event, fields in (
            (UserEvent("load", b"\xff", 3, True), {"type": "user", **named, "coalesce": True}),
            (QueryEvent(7, "load", b"\xff", 3), {"type": "query", **named, "id": 7}),
            (
                MemberEvent("failed", (member,)),
                {"type": "member-failed", "members": [member.as_dict()]},
            ),
            (Gap(1.0, 2.5), {"type": "gap", "seconds": 1.5}),
        ):
            self.assertEqual(json.loads(msgspec.json.encode(event.as_dict())), fields)

    def test_members_come_by_name_and_nobody_is_an_empty_list(self) -> None:
        nameless = {**MEMBER, "Name": "n0", "Tags": None}
        members = members_from_wire({"Members": [MEMBER, nameless]})
        self.assertEqual(
            [(member.name, member.tags) for member in members],
            [("n0", {}), ("n1", {"role": "web"})],
        )
        for nobody in (NO_MEMBERS, {"Members": None}, {}):
            self.assertEqual(members_from_wire(nobody), [])

    def test_nil_empty_and_left_out_are_the_same_empty_payload(self) -> None:
        for read, record in ((event_from_wire, user_event()), (event_from_wire, QUERY)):
            rest = {name: value for name, value in record.items() if name != "Payload"}
            for payload in ({"Payload": None}, {"Payload": b""}, {}):
                self.assertEqual(read({**rest, **payload}).payload, b"")

    def test_the_connection_of_a_query_is_not_part_of_its_value(self) -> None:
        query = QueryEvent(7, "load")
        bound = query.with_responder(lambda id, payload: succeed(None))
        self.assertEqual(bound, query)
        self.assertEqual((hash(bound), repr(bound)), (hash(query), repr(query)))


class LogLineTests(ModelCase):
    def test_a_line_is_parsed(self) -> None:
        self.assertEqual(
            log_line_from_wire({"Log": LINE}),
            LogLine(
                LINE,
                datetime(2026, 11, 24, 0, 47, 8),
                "WARN",
                "agent.ipc",
                "Dropping event to 127.0.0.1:4",
            ),
        )

    def test_its_parts_may_be_longer_or_absent(self) -> None:
        for line, parts in (
            ("[INFO] two words: and more", ("INFO", "", "two words: and more")),
            ("[ERR]  agent: 1 error:\n\t* no\n", ("ERR", "agent", "1 error:\n\t* no\n")),
        ):
            read = LogLine.parse(f"2026/11/24 00:47:08 {line}")
            self.assertEqual((read.level, read.subsystem, read.text), parts)

    def test_a_line_that_can_not_be_parsed_stays_whole(self) -> None:
        for text in (
            "",
            "panic: runtime error",
            "2026/13/40 00:47:08 [INFO] agent: x",
            "[INFO] agent: x",
            ODD,
        ):
            self.assertEqual(LogLine.parse(text), LogLine(text, None, "", "", text))


class ReplyTests(ModelCase):
    def test_keys_without_a_count_are_refused_and_no_key_is_in_the_text(self) -> None:
        text = self.refused(key_reply_from_wire, {**KEYS, "Keys": {"s3cret==": "two"}})
        self.assertEqual(text, "Expected `int`, got `str` - at `$.body.Keys[...]`")

    def test_the_repr_of_a_key_reply_shows_how_many_keys_but_none_of_them(self) -> None:
        shown = repr(key_reply_from_wire(KEYS))
        self.assertNotIn("s3cret", shown)
        self.assertIn("<1>", shown)


class CoordinateTests(ModelCase):
    def test_a_coordinate_is_read_and_whole_numbers_are_floats(self) -> None:
        coordinate = coordinate_from_wire(COORDINATE)
        self.assertEqual(coordinate, Coordinate((1.0, 2.0, -3.5), 0.25, -0.5, 0.125))
        whole = coordinate_from_wire(
            {"Coord": {name: 1 for name in COORD} | {"Vec": [1]}, "Ok": True}
        )
        assert coordinate is not None and whole is not None
        self.assertEqual(whole, Coordinate((1.0,), 1.0, 1.0, 1.0))
        for value in (*coordinate.vec, *whole.vec, whole.error, whole.adjustment, whole.height):
            self.assertIs(type(value), float)

    def test_it_is_none_if_the_agent_has_none(self) -> None:
        self.assertIsNone(coordinate_from_wire(NO_COORDINATE))
        self.assertEqual(model.coordinate_to_wire(None), NO_COORDINATE)

    def test_no_adjustment_counts_if_the_sum_would_not_stay_above_zero(self) -> None:
        near = Coordinate((0.0,), adjustment=-0.75, height=0.0)
        far = Coordinate((1.0,), adjustment=-0.25, height=0.0)
        self.assertEqual(near.distance_to(far), 1.0)
        self.assertEqual(near.distance_to(Coordinate((1.0,), adjustment=0.25, height=0.0)), 0.5)


class ShapeTests(ModelCase):
    """Rules that hold for all kinds of records."""

    def test_each_value_of_a_wrong_type_is_refused(self) -> None:
        for read, record in READERS:
            for name in record:
                self.refused(read, {**record, name: 1.5})

    def test_a_field_that_is_not_known_is_skipped(self) -> None:
        """A newer agent may send fields that txserf does not know."""
        for read, record in READERS:
            if read is not stats_from_wire:
                self.assertEqual(read({**record, "New": {"a": [1]}}), read(record))

    def test_values_that_were_read_can_not_be_changed(self) -> None:
        for value in VALUES:
            for name in getattr(value, "__match_args__", ("name", "tags", "status")):
                self.assertRaises(AttributeError, setattr, value, name, None)

    def test_equal_values_are_equal_and_survive_copy_and_pickle(self) -> None:
        for value in VALUES:
            for same in (copy.copy(value), copy.deepcopy(value), pickle.loads(pickle.dumps(value))):
                self.assertEqual(same, value)
                self.assertIs(type(same), type(value))


VALUES: list[Any] = [
    member_from_wire(MEMBER),
    event_from_wire(user_event()),
    event_from_wire(QUERY),
    event_from_wire(MEMBER_EVENT),
    LogLine.parse(LINE),
    Gap(1.0, 2.0),
    Ack("n1"),
    Answer("n1", b"x"),
    QueryResult(["n1"], {"n1": b"x"}, True),
    key_reply_from_wire(KEYS),
    coordinate_from_wire(COORDINATE),
]

#: Text as the codec decodes it, from any bytes.
_TEXT = st.binary(max_size=8).map(lambda data: data.decode("utf-8", "surrogateescape"))
_INT = st.integers(-(1 << 63), (1 << 64) - 1)
_UINT = st.integers(0, (1 << 64) - 1)
_ANYTHING = st.recursive(
    st.none() | st.booleans() | _INT | st.floats() | _TEXT | st.binary(max_size=18),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(_TEXT | st.binary(max_size=3), inner, max_size=3)
    ),
    max_leaves=6,
)
_TAGS = st.dictionaries(_TEXT, _TEXT, max_size=3)
_MEMBERS = st.builds(
    Member.new,
    _TEXT,
    st.none() | st.ip_addresses(),
    port=st.integers(0, 65535),
    tags=_TAGS,
    status=st.sampled_from(MemberStatus),
)
_EVENTS: st.SearchStrategy[Event] = st.one_of(
    st.builds(UserEvent, _TEXT, st.binary(max_size=9), _UINT, st.booleans()),
    st.builds(QueryEvent, _UINT, _TEXT, st.binary(max_size=9), _UINT),
    st.builds(
        MemberEvent,
        st.sampled_from(("join", "leave", "failed", "update", "reap")),
        st.lists(_MEMBERS, max_size=3).map(tuple),
    ),
)


def by_wire(record: Mapping[str, Any]) -> dict[str, Any]:
    """Pack a record and unpack it."""
    (received,) = codec.Unpacker().feed(codec.pack(record))
    assert isinstance(received, dict)
    return received


class PropertyTests(SynchronousTestCase):
    @given(data=st.data())
    @settings(deadline=None, max_examples=300)
    def test_any_value_in_a_field_raises_nothing_but_protocol_error(
        self, data: st.DataObject
    ) -> None:
        read, record = data.draw(st.sampled_from(READERS))
        inner = record.get("Coord", record)
        name = data.draw(st.sampled_from([*record, *inner]))
        value = data.draw(_ANYTHING)
        wrong = (
            {**record, name: value}
            if name in record
            else {**record, "Coord": {**inner, name: value}}
        )
        try:
            read(wrong)
        except ProtocolError:
            pass

    @given(event=_EVENTS)
    @settings(deadline=None)
    def test_any_event_comes_back_over_the_wire(self, event: Event) -> None:
        self.assertEqual(event_from_wire(by_wire(event.to_wire())), event)
