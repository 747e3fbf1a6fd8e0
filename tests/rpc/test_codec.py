"""The codec: bytes to objects, however they were cut, and requests to bytes."""

from __future__ import annotations

import tracemalloc
from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import header, split_at
from txserf.errors import ProtocolError
from txserf.rpc import codec

TEXT = st.text(max_size=5)
OBJECTS = st.lists(
    st.recursive(
        st.none() | st.integers(0, 2**64 - 1) | TEXT | st.binary(max_size=40),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXT, inner, max_size=3),
        max_leaves=5,
    )
)
PLACES = st.lists(st.integers(0, 10_000))


class Named(msgspec.Struct):
    """A body with a text, and with bytes that may be missing."""

    name: str = msgspec.field(name="Name")
    payload: bytes = msgspec.field(name="Payload", default=b"")


class FramerTests(SynchronousTestCase):
    @given(OBJECTS, PLACES)
    def test_any_cutting_of_the_bytes_gives_the_same_objects(
        self, objects: list[Any], places: list[int]
    ) -> None:
        framer, packed = codec.Framer(), [codec.pack(each) for each in objects]
        found = [
            each for piece in split_at(b"".join(packed), places) for each in framer.feed(piece)
        ]
        self.assertEqual((found, framer.buffered, framer.failure), (packed, 0, None))

    @given(OBJECTS, st.binary(), PLACES)
    def test_random_bytes_raise_nothing_and_cost_nothing_before_them(
        self, objects: list[Any], garbage: bytes, places: list[int]
    ) -> None:
        framer, packed = codec.Framer(), [codec.pack(each) for each in objects]
        found = [
            each
            for piece in split_at(b"".join(packed) + garbage, places)
            for each in framer.feed(piece)
        ]
        self.assertEqual(found[: len(packed)], packed)

    def test_nothing_is_cut_after_garbage_or_the_end(self) -> None:
        framer, closed = codec.Framer(), codec.Framer()
        self.assertEqual(framer.feed(codec.pack(1) + b"\xc1" + codec.pack(2)), [codec.pack(1)])
        closed.close()
        for each in (framer, closed):
            self.assertIsInstance(each.failure, ProtocolError)
            self.assertEqual((each.feed(codec.pack(3)), each.buffered), ([], 0))

    def test_the_limit_is_on_the_object_that_waits_for_its_rest_and_not_on_all(self) -> None:
        framer, larger = codec.Framer(52), codec.pack("a" * 60)
        for _ in range(9):
            self.assertEqual(framer.feed(larger[:52]), [])
            self.assertEqual(framer.feed(larger[52:]), [larger])
        self.assertEqual(framer.feed(larger + larger[:53]), [larger])
        self.assertIn("more than 52 bytes", str(framer.failure))

    def test_a_claimed_length_reserves_no_memory(self) -> None:
        for claim in (
            b"\xc6\xff\xff\xff\xff",
            b"\xdd\xff\xff\xff\xff",
            b"\xdf\xff\xff\xff\xff",
            b"\xdd\xff\xff\xff\xff" * 99,
        ):
            tracemalloc.start()
            framer = codec.Framer()
            framer.feed(claim)
            self.assertLess(tracemalloc.get_traced_memory()[1], 200_000)
            tracemalloc.stop()


class ReaderTests(SynchronousTestCase):
    read = staticmethod(codec.reader(Named))

    def test_text_that_is_not_utf_8_survives_both_ways(self) -> None:
        packed = b"\x81\xa4Name\xa2n\xff"
        self.assertEqual(self.read(packed).name, "n\udcff")
        self.assertEqual(codec.pack({"Name": "n\udcff"}), packed)

    def test_nil_is_the_default_of_a_field_and_stays_in_a_map(self) -> None:
        packed = codec.pack({"Name": "n\udcff", "Payload": None})
        self.assertEqual(self.read(packed), Named("n\udcff", b""))
        self.assertEqual(codec.read_map(packed), {"Name": "n\udcff", "Payload": None})

    def test_what_has_another_shape_is_refused_in_a_short_line(self) -> None:
        bodies: list[object] = [{}, [], {"Name": 1}, {"Name": None}, "Name"]
        for body in bodies:
            self.assertRaises(ProtocolError, self.read, codec.pack(body))
        with self.assertRaises(ProtocolError) as caught:
            codec.reader(codec.Header)(
                codec.pack({"Seq": 1, "Error": "", "\x1b[31m\n" + "x" * 999: 1})
            )
        self.assertLessEqual(len(str(caught.exception)), 220)
        self.assertTrue(str(caught.exception).isprintable())

    def test_nesting_that_would_overflow_the_stack_is_refused(self) -> None:
        for read in (self.read, codec.read_map):
            self.assertRaises(ProtocolError, read, b"\x81\xa1a" * 1_000_000 + b"\x80")

    @given(st.binary())
    def test_random_bytes_raise_nothing_but_protocol_error(self, data: bytes) -> None:
        for read in (self.read, codec.read_map, codec.read_header):
            try:
                read(data)
            except ProtocolError:
                pass


class HeaderTests(SynchronousTestCase):
    def test_the_order_of_its_keys_does_not_matter(self) -> None:
        for record in ({"Error": "no", "Seq": 2**64 - 1}, {"Seq": 2**64 - 1, "Error": "no"}):
            packed = codec.pack(record)
            self.assertTrue(codec.is_header(packed))
            self.assertEqual(codec.read_header(packed), codec.Header(2**64 - 1, "no"))

    def test_a_body_is_none(self) -> None:
        bodies: list[object] = [{}, {"Num": 1}, {"Adjustment": 1.0, "Error": 1.5}, [], "Error"]
        for body in bodies:
            self.assertFalse(codec.is_header(codec.pack(body)))


class RequestTests(SynchronousTestCase):
    @given(st.binary())
    def test_any_bytes_become_text_and_the_same_bytes_again(self, data: bytes) -> None:
        self.assertEqual(codec.as_bytes(codec.as_text(data)), data)

    def test_text_of_any_length_goes_out_as_str_and_bytes_as_bin(self) -> None:
        for length in (1, 32, 300, 70_000):
            self.assertIn(codec.pack("a" * length)[0], (0xA1, 0xD9, 0xDA, 0xDB))
            self.assertIn(codec.pack(b"a" * length)[0], (0xC4, 0xC5, 0xC6))

    def test_text_that_cannot_be_packed_does_not_spoil_what_is_packed_next(self) -> None:
        self.assertRaises(UnicodeEncodeError, codec.pack, {"a": "\ud800"})
        self.assertEqual(codec.pack(1), b"\x01")

    def test_requests_are_unpacked_for_the_embedded_agent(self) -> None:
        unpacker = codec.Unpacker()
        self.assertEqual(
            unpacker.feed(header(1) + b"\x81\xa1a\xa1\xff" + b"\x81\x90\x01" + b"\x01"),
            [{"Error": "", "Seq": 1}, {"a": "\udcff"}],
        )
        self.assertIsInstance(unpacker.failure, ProtocolError)
