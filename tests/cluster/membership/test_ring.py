"""`Ring`: the same owners everywhere, and few keys that move."""

import random
from collections import Counter

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.helpers.loop_cases import case
from tests.helpers.property_tests import given
from txserf._cluster.membership.ring import Ring
from txserf._core.rpc.model import Member
from txserf.errors import InvalidRequest

NAMES = [f"n{number}" for number in range(7)]
KEYS = [f"key-{number}" for number in range(20_000)]

# These must never change, because nodes with older releases have to agree.
EXPECTED_OWNERS: dict[str | bytes, list[str]] = {
    "job:12345": ["n3", "n0", "n2", "n5", "n4", "n6", "n1"],
    "ü": ["n3", "n4", "n6", "n2", "n0", "n1", "n5"],
    b"\xff\x00": ["n2", "n6", "n3", "n1", "n4", "n5", "n0"],
}


class AgreementTests(SynchronousTestCase):
    def test_the_owners_of_a_key_never_change(self) -> None:
        ring = Ring(NAMES)
        self.assertEqual({key: ring.owners(key, 7) for key in EXPECTED_OWNERS}, EXPECTED_OWNERS)

    def test_the_order_of_the_members_does_not_matter(self) -> None:
        shuffled = random.Random(7).sample(NAMES, 7)
        self.assertNotEqual(shuffled, NAMES)
        for key in KEYS[:200]:
            with case(key):
                self.assertEqual(Ring(shuffled).owners(key, 3), Ring(NAMES).owners(key, 3))
        self.assertEqual(list(Ring(shuffled)), NAMES)


class DistributionTests(SynchronousTestCase):
    def test_each_member_has_its_share_of_the_keys(self) -> None:
        ring = Ring([f"n{number}" for number in range(10)])
        shares = Counter(ring.owner(key) for key in KEYS)
        self.assertEqual(len(shares), 10)
        for name, owned in shares.items():
            with case(name):
                self.assertLess(abs(owned / len(KEYS) - 1 / 10), 0.01)

    @given(st.lists(st.text(), min_size=2, unique=True), st.one_of(st.text(), st.binary()))
    def test_without_its_owner_a_key_goes_to_the_next_one(
        self, names: list[str], key: str | bytes
    ) -> None:
        owners = Ring(names).owners(key, len(names))
        self.assertEqual(sorted(owners), sorted(names))
        rest = Ring(name for name in names if name != owners[0])
        self.assertEqual(rest.owners(key, len(names)), owners[1:])


class InterfaceTests(SynchronousTestCase):
    def test_a_ring_returns_the_original_members(self) -> None:
        members = [Member.new(name, tags={"role": "web"}) for name in NAMES]  # only the name counts
        ring = Ring(members)
        self.assertEqual(list(ring), members)
        self.assertIs(ring.owner("job:12345"), members[3])
        self.assertEqual(ring.owners("job:12345", 2), [members[3], members[0]])

    def test_a_ring_without_members_has_no_owners(self) -> None:
        ring: Ring[Member] = Ring([])
        self.assertIsNone(ring.owner("job"))
        self.assertEqual(ring.owners("job", 3), [])
        self.assertEqual(len(ring), 0)
        self.assertEqual(repr(ring), "<Ring: 0 members>")

    def test_invalid_members_are_rejected(self) -> None:
        for members, message in (
            ("n1", "members must be a sequence, not str"),
            (None, "members must be a sequence, not NoneType"),
            ([b"n1"], "each member must be a Member or str, not bytes"),
            (["n1", "n1"], "two members have the name 'n1'"),
            (["\ud800"], "'\\ud800' cannot be the name of a member"),
        ):
            with case(members):
                error = self.assertRaises(InvalidRequest, Ring, members)
                self.assertEqual(str(error), f"ring: {message}")

    def test_an_invalid_key_is_rejected(self) -> None:
        for key, message in (
            (7, "a key must be str or bytes, not int"),
            ("\ud800", "the key contains a character that cannot be encoded as UTF-8"),
        ):
            with case(key):
                error = self.assertRaises(InvalidRequest, Ring(NAMES).owner, key)
                self.assertEqual(str(error), f"ring: {message}")

    def test_an_invalid_count_is_rejected(self) -> None:
        for count in (0, True):
            with case(count):
                error = self.assertRaises(InvalidRequest, Ring(NAMES).owners, "job", count)
                self.assertEqual(
                    str(error), f"ring: count must be an int of at least 1, not {count}"
                )
