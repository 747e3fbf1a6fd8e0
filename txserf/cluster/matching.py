"""The status and tags by which callers select members."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from inspect import iscoroutinefunction

from txserf.errors import InvalidRequest
from txserf.rpc.model import Member

#: A pattern that must match the whole value of a tag, or a predicate. A predicate receives the
#: value, or None if the member does not have the tag.
TagMatch = str | Callable[[str | None], object]

# A text without any of these characters is a plain word, which indexes find.
_REGEX_SYNTAX = re.compile(r"[\\.*+?(){}|\[\]^$]")


class MemberMatcher:
    """
    The status and tags that a member must have.

    :param caller: the name of the calling function, for error messages.
    :param status: a pattern for the status, such as ``alive``. None: any.
    :param tags: for each tag, a pattern or a predicate.
    :param more_tags: more tags, from the keyword arguments of the caller.
    :raises InvalidRequest: for an argument of another type, and for an invalid pattern.
    :ivar criteria: the exact value or a predicate for each tag. The key None contains the status.
    """

    __slots__ = ("criteria",)

    def __init__(
        self,
        caller: str,
        status: str | None,
        tags: Mapping[str, TagMatch] | None,
        more_tags: Mapping[str, TagMatch] | None = None,
    ) -> None:
        if status is not None and not isinstance(status, str):
            raise InvalidRequest(f"{caller}: status must be str or None, not {status!r}")
        if tags is not None and not isinstance(tags, Mapping):
            raise InvalidRequest(f"{caller}: tags must be a mapping, not {tags!r}")

        self.criteria: dict[str | None, TagMatch] = {}
        if status is not None:
            # This turns an enum member into its value, whatever its own __str__ returns.
            plain_status = str.__str__(status)
            self.criteria[None] = _compile_pattern(f"{caller}: status", plain_status)
        if tags:
            self._add_tags(caller, tags)
        if more_tags:
            self._add_tags(caller, more_tags)

    def _add_tags(self, caller: str, tags: Mapping[str, TagMatch]) -> None:
        for tag, criterion in tags.items():
            if not isinstance(tag, str):
                raise InvalidRequest(f"{caller}: a tag must be str, not {tag!r}")

            label = f"{caller}: tag {tag!r}"
            if isinstance(criterion, str):
                criterion = _compile_pattern(label, criterion)
            elif not callable(criterion):
                raise InvalidRequest(f"{label} must be str or a predicate, not {criterion!r}")
            elif iscoroutinefunction(criterion):  # It returns a coroutine, which is always true.
                raise InvalidRequest(f"{label} needs a normal function, not a coroutine function")
            self.criteria[tag] = criterion

    def matches(self, member: Member) -> bool:
        """Return whether a member has this status and these tags."""
        for key, criterion in self.criteria.items():
            value = value_of(member, key)
            if isinstance(criterion, str):
                if value != criterion:
                    return False
            elif not criterion(value):
                return False
        return True


def _compile_pattern(label: str, text: str) -> TagMatch:
    """Return a plain word as it is, and a regular expression as a predicate."""
    if _REGEX_SYNTAX.search(text) is None:
        return text

    try:
        pattern = re.compile(text)
    except (re.error, OverflowError, RecursionError) as error:
        raise InvalidRequest(f"{label}: {text!r} is not a regular expression: {error}") from None

    def matches(value: str | None) -> bool:
        return value is not None and pattern.fullmatch(value) is not None

    return matches


def value_of(member: Member, key: str | None) -> str | None:
    """Return the value of a member's tag, or its status if *key* is None."""
    if key is None:
        return member.status
    return member.get_tag(key)
