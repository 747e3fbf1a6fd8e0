"""The members of a view, with indexes by name, tag and status."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from operator import attrgetter

import attrs

from txserf.cluster.matching import MemberMatcher, TagMatch, value_of
from txserf.rpc.model import Member

# How many indexes are kept. An index needs about 30 bytes for each member that has the tag, and
# delays each change by about 0.3 microseconds.
_MAX_INDEXES = 32

# If more than this part of all members is found, filtering the sorted names is faster than sorting
# the names found.
_SCAN_FRACTION = 1 / 8

# The names of the members by value. The key None contains those without the tag. A dict needs half
# the memory of a set.
_Index = dict[str | None, dict[str, None]]


@attrs.define
class _Lookup:
    """The values in an index that fulfill a criterion. Each bucket has the names for one value."""

    key: str | None
    values: set[str | None]
    buckets: Sequence[Collection[str]]
    member_count: int


class Members(Mapping[str, Member]):
    """The current members of a view by name: read-only, and sorted by name."""

    __slots__ = ("_table",)

    def __init__(self, table: MemberTable) -> None:
        self._table = table

    def __getitem__(self, name: str) -> Member:
        return self._table.by_name[name]

    def __len__(self) -> int:
        return len(self._table.by_name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._table.sorted_names())

    def __repr__(self) -> str:
        if len(self) > 10:
            return f"<Members: {len(self)}>"
        return f"<Members: {', '.join(self)}>"


class MemberTable:
    """
    The members of a view.

    The time for a change does not depend on the number of members. Names are sorted when the order
    is needed, and a tag is indexed when it is first selected.

    :ivar by_name: the members, not sorted.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, Member] = {}
        self._sorted_names: list[str] | None = []  # None if the names must be sorted again
        # By tag, the last used at the end. The key None contains the index by status.
        self._indexes: dict[str | None, _Index] = {}

    def put(self, member: Member) -> Member | None:
        """Add or replace a member. Return the previous member with this name, if any."""
        name = member.name
        old = self.by_name.get(name)
        self.by_name[name] = member
        if old is None:
            self._sorted_names = None

        for key, index in self._indexes.items():
            if old is not None:
                _remove_from_index(index, value_of(old, key), name)
            _add_to_index(index, value_of(member, key), name)
        return old

    def remove(self, name: str) -> Member | None:
        """Remove and return a member. Return None if there is no member with this name."""
        old = self.by_name.pop(name, None)
        if old is not None:
            self._sorted_names = None

            for key, index in self._indexes.items():
                _remove_from_index(index, value_of(old, key), name)
        return old

    def sorted_names(self) -> list[str]:
        """Return all names, sorted. The caller must not change the list."""
        if self._sorted_names is None:
            self._sorted_names = sorted(self.by_name)
        return self._sorted_names

    def select(self, matcher: MemberMatcher) -> list[Member]:
        """Return the members that match, sorted by name."""
        if not matcher.criteria:
            return self._sorted_members([self.by_name])

        lookups = [self._lookup(key, criterion) for key, criterion in matcher.criteria.items()]
        # Start with the criterion that the fewest members fulfill, and filter by the others.
        narrowest, *others = sorted(lookups, key=attrgetter("member_count"))
        members = self._sorted_members(narrowest.buckets)
        for other in others:
            members = [member for member in members if value_of(member, other.key) in other.values]
        return members

    def _lookup(self, key: str | None, criterion: TagMatch) -> _Lookup:
        index = self._index(key)
        values: set[str | None]
        if isinstance(criterion, str):
            values = {criterion}
        else:
            values = {value for value in index if criterion(value)}

        buckets = [index[value] for value in values if value in index]
        return _Lookup(key, values, buckets, member_count=sum(map(len, buckets)))

    def _sorted_members(self, buckets: Sequence[Collection[str]]) -> list[Member]:
        """Return the members whose name is in one of the buckets."""
        if len(buckets) == 1:
            names = buckets[0]
        else:
            names = set().union(*buckets)

        if len(names) > len(self.by_name) * _SCAN_FRACTION:
            return [self.by_name[name] for name in self.sorted_names() if name in names]
        return [self.by_name[name] for name in sorted(names)]

    def _index(self, key: str | None) -> _Index:
        index = self._indexes.pop(key, None)
        if index is None:
            index = {}
            for name, member in self.by_name.items():
                _add_to_index(index, value_of(member, key), name)
            if len(self._indexes) >= _MAX_INDEXES:
                least_recently_used = next(iter(self._indexes))
                del self._indexes[least_recently_used]
        self._indexes[key] = index
        return index


def _add_to_index(index: _Index, value: str | None, name: str) -> None:
    names = index.setdefault(value, {})
    names[name] = None


def _remove_from_index(index: _Index, value: str | None, name: str) -> None:
    names = index[value]
    del names[name]
    if not names:
        del index[value]
