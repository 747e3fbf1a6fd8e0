"""Cutting a reply into members gives the result, or the error, of decoding it as a whole."""

from collections.abc import Callable
from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.fakes import MEMBER
from tests.helpers.loop_cases import case
from txserf._core.rpc import codec, decoders, member_list
from txserf._core.rpc.model import Member
from txserf.errors import ProtocolError

PACKED = codec.pack(MEMBER)
DISGUISES = [
    codec.as_text(packed)
    for packed in (member_list._MEMBER_START, PACKED, PACKED * 2, PACKED[:-1], PACKED[1:])
]
DISGUISES.append("\u12e4Addr")  # valid UTF-8 that ends with the start of a member


def make_member(random: Random, oddness: float) -> Any:
    """Return one of a few members, so that they repeat. *oddness* is the chance of each oddity."""

    def text(*usual: str) -> str:
        return random.choice(DISGUISES if random.random() < oddness else usual)

    tags = {text(tag): text("x") for tag in random.sample("ab", 2)}
    member = {**MEMBER, "Name": text("n1", "n2", "n3", "\udcff"), "Tags": tags}
    if random.random() >= oddness:
        return member
    return random.choice(
        [
            {**member, "Zone": "a newer Serf"},
            {**member, "Zone": MEMBER},
            {**member, "Addr": PACKED},
            {**member, "Tags": None},
            {**member, "Port": "invalid"},
            dict(reversed(member.items())),
            [member],
            None,
        ]
    )


def make_reply(random: Random) -> bytes:
    oddness = random.choice([0, 0, 0.02, 0.2])
    members = [make_member(random, oddness) for _ in range(random.choice([0, 1, 3, 8, 17]))]
    if random.random() >= oddness:
        return codec.pack({"Members": members})
    return codec.pack(
        random.choice(
            [
                {"Members": members, "Other": MEMBER},
                {"Other": MEMBER, "Members": members},
                {"Members": [members]},
                {"Others": members},
                members,
            ]
        )
    )


def outcome(decode: Callable[[bytes], list[Member]], reply: bytes) -> list[Member] | str:
    try:
        return decode(reply)
    except ProtocolError as error:
        return str(error)


class DecoderTests(SynchronousTestCase):
    def test_every_reply_gives_the_outcome_of_a_plain_decode(self) -> None:
        self.patch(member_list, "_STEP_BYTES", 50)
        for lists_to_skip in (0, 1, 1000):
            self.patch(member_list, "_LISTS_BEFORE_REMEMBERING", lists_to_skip)
            known = member_list.KnownMembers()  # shared, so that a wrong entry spoils a later reply
            for seed in range(1000):
                with case(lists_to_skip, seed):
                    self.check_reply(Random(seed), known)

    def check_reply(self, random: Random, known: member_list.KnownMembers) -> None:
        reply = make_reply(random)
        decoder = member_list.MemberListDecoder(known, is_filtered=True)
        for end in sorted(random.choices(range(len(reply)), k=random.randrange(8))):
            decoder.feed(bytearray(reply[:end]))
        self.assertEqual(outcome(decoder.finish, reply), outcome(decoders.read_members, reply))
