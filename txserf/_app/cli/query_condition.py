"""``txserf query --wait``: what the members of a batch must match before a rollout continues."""

from __future__ import annotations

from collections.abc import Sequence

import click

from txserf._app.cli.selector import Selector
from txserf._core.rpc.model import Member


class WaitCondition:
    """
    The selectors of ``--wait``, and the status ``alive``.

    :raises click.UsageError: for a word that no deploy can bring about, such as a name.
    """

    def __init__(self, words: Sequence[str]) -> None:
        self.words = words
        self.selector = Selector(words)

        by_tag: dict[str, list[str]] = {}
        for word in dict.fromkeys(["alive", *words]):
            tag, equals, _ = word.partition("=")
            if not equals and word != "alive":
                raise click.UsageError(f"--wait needs TAG=PATTERN or TAG!=PATTERN, not {word!r}")
            if word != word.strip():  # as from a file with CRLF; no member would ever match
                raise click.UsageError(f"--wait {word!r} begins or ends with a blank; remove it")
            key = word if tag.endswith("!") else tag + equals  # each exclusion must hold
            by_tag.setdefault(key, []).append(word)
        self._parts = {" or ".join(part): Selector(part) for part in by_tag.values()}

    def find_mismatches(self, names: Sequence[str], members: Sequence[Member]) -> dict[str, str]:
        """Return a reason for each of the *names* that does not match, or is not a member."""
        by_name = {member.name: member for member in members}
        reasons = {}
        for name in names:
            member = by_name.get(name)
            missed = [
                text for text, part in self._parts.items() if not member or not part.matches(member)
            ]
            if missed:
                reasons[name] = f"does not match {' and '.join(missed)}"
        return reasons
