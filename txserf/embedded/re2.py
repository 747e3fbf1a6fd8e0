"""
The regular expressions of Go (RE2), which Serf uses as filters.

The extra ``embedded`` installs google-re2, which reads them in the same way as Go, and always needs little time.
Without it, Python's `re` is used. There, a pattern such as ``(a+)+$`` can block the process.
"""

from __future__ import annotations

import functools
import re
from typing import Any

import attrs

from txserf.rpc.codec import as_bytes

try:
    import re2 as re2
except ImportError:
    re2 = None

_ERRORS = (re.error, getattr(re2, "error", re.error), UnicodeError, OverflowError, RecursionError)


class BadPattern(ValueError):
    """A pattern that Go cannot compile."""


@attrs.frozen
class Pattern:
    """A compiled pattern."""

    _compiled: Any

    def matches(self, text: str) -> bool:
        """Return whether any part of *text* matches. As in Go, a byte that is not UTF-8 is U+FFFD."""
        return self._compiled.search(as_bytes(text).decode("utf-8", "replace")) is not None


@functools.lru_cache(maxsize=256)
def compile_pattern(pattern: str) -> Pattern:
    """
    Compile a pattern.

    :raises BadPattern: if Go cannot compile it.
    """
    try:
        if re2 is None:
            return Pattern(re.compile(pattern))
        options = re2.Options()
        options.log_errors = False
        return Pattern(re2.compile(pattern, options))
    except _ERRORS as error:
        why = str(error)
        if isinstance(error.args[0], bytes):  # from google-re2, with the wrong part of the pattern
            why = error.args[0].partition(b":")[0].decode()
        raise BadPattern(f"error parsing regexp: {why}: `{pattern}`") from None
