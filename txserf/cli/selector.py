"""Select members by the words after a command, such as ``role=web``, ``failed`` or ``web-.*``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import click

from txserf.cluster.matching import MemberMatcher
from txserf.formatting.console import printable
from txserf.formatting.members import name_order
from txserf.rpc.arguments import did_you_mean
from txserf.rpc.model import Member, MemberStatus

if TYPE_CHECKING:
    from txserf.cli.context import Invocation

_SHOWN = 10  # values in a message

# As a pattern, the rest of "drain!=yes,role=web" or "drain!==yes" would exclude nobody.
_SECOND_OPERATOR = re.compile(r"^=|[,\s][\w./-]+!?=")


class Selection:
    """
    The members that the user selects. Words of one kind are alternatives, and all kinds must match.

    :param words: names, statuses, ``TAG=PATTERN`` and ``TAG!=PATTERN``. Names are patterns too.
    :param status: the status if no word is one. None: any.
    :raises click.UsageError: for an empty name, tag or pattern, and for an invalid pattern.
    :ivar name: the pattern of the names, or None.
    """

    def __init__(self, words: Sequence[str], status: str | None = None) -> None:
        required: dict[str, list[str]] = {}
        excluded: dict[str, list[str]] = {}
        names: list[str] = []
        statuses: list[str] = []
        for word in words:
            if not word:
                raise click.UsageError("a name is empty; leave it out to select all members")
            if word in list(MemberStatus):
                statuses.append(word)
            elif "=" not in word:
                names.append(word)
            else:
                tag, operator, pattern = re.split("(!?=)", word, maxsplit=1)
                if not tag or not pattern:
                    raise click.UsageError(f"{word!r} is incomplete; use TAG{operator}PATTERN")
                if operator == "=":
                    required.setdefault(tag, []).append(pattern)
                elif _SECOND_OPERATOR.search(pattern):
                    raise click.UsageError(f"{word!r} has two operators; use a word for each tag")
                else:
                    excluded.setdefault(tag, []).append(pattern)
        if status and not statuses:
            statuses = [status]
            words = [status, *words]

        self.name = "|".join(names) or None
        self._name = _compile(self.name or ".*")
        self._status = "|".join(statuses) or None
        self._required = {tag: "|".join(patterns) for tag, patterns in required.items()}
        self._excluded = {tag: _compile("|".join(patterns)) for tag, patterns in excluded.items()}
        self._match = MemberMatcher("SELECT", self._status, self._required)
        self._words = " ".join(words)

    def has(self, member: Member) -> bool:
        """Return whether a member matches."""
        for tag, pattern in self._excluded.items():
            if tag in member.tags and pattern.fullmatch(member.tags[tag]):
                return False
        return self._match.matches(member) and self._name.fullmatch(member.name) is not None

    def query_filters(self, selected: Sequence[Member]) -> tuple[list[str] | None, dict[str, str]]:
        """
        Return the *nodes* and *tags* of a query that reaches only the selected members.

        Tags are preferred, because a query has room for only about 900 bytes of names.
        """
        by_name = ([member.name for member in selected], self._required)
        # Agents cannot tell a missing tag from an empty one.
        patterns = [*map(_compile, self._required.values()), *self._excluded.values()]
        if self.name or any(pattern.fullmatch("") for pattern in patterns):
            return by_name

        # Their patterns have no negation either, so list the values that are not excluded.
        tags = dict(self._required)
        for tag in self._excluded:
            values = sorted({member.tags.get(tag, "") for member in selected})
            alternatives = "|".join(map(re.escape, values))
            if not alternatives.isprintable():  # a pattern has to be valid UTF-8
                return by_name
            tags[tag] = f"(?:{alternatives})"
        return None, tags

    def of(self, members: Iterable[Member]) -> list[Member]:
        """Return the members that match, ``n2`` before ``n10``."""
        return sorted(filter(self.has, members), key=name_order)

    async def ask(self, run: Invocation) -> list[Member]:
        """Ask the agent for the members that match. If there are none, say so."""
        members = await run.serf.members()
        found = self.of(members)
        if not found:
            run.log.write(self.nobody(members))
        return found

    def nobody(self, members: Sequence[Member]) -> str:
        """Say that none of these members match, and which values exist."""
        there = (
            [f"status is: {_values(str(member.status) for member in members)}"]
            if self._status
            else []
        )
        for tag in self._required | self._excluded:
            values = _values(member.tags[tag] for member in members if tag in member.tags)
            known = {each for member in members for each in member.tags}
            there.append(
                f"{tag} is: {values}" if values else f"no tag {tag!r}{did_you_mean(tag, known)}"
            )
        if self.name is not None:
            there.append(f"names are: {_values(member.name for member in members)}")
        return f"no member matches {printable(self._words)} ({'; '.join(there)})"


def escape_names(words: Iterable[str], members: Iterable[Member]) -> list[str]:
    """Escape the dots in names of members, so that ``web.1`` does not also select ``web-1``."""
    names = {member.name for member in members}
    escaped = []
    for word in words:
        # A node that calls itself "web-.*" must not change what this pattern means.
        if word in names and re.fullmatch(r"[\w.-]*\w", word):
            word = word.replace(".", "[.]")
        escaped.append(word)
    return escaped


def _compile(pattern: str) -> re.Pattern[str]:
    try:
        return re.compile(pattern, re.DOTALL)
    except re.error as error:
        raise click.UsageError(f"{pattern!r} is not a regular expression: {error}") from None


def _values(found: Iterable[str]) -> str:
    values = sorted(set(found))
    more = [f"{len(values) - _SHOWN} more"] if len(values) > _SHOWN else []
    return ", ".join([*map(printable, values[:_SHOWN]), *more])
