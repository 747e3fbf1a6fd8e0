"""Lets the paths of certificates in an endpoint string mean what they mean to the system."""

import os
import re

from twisted.internet.endpoints import quoteStringArgument

# An argument of an endpoint string, up to the last ".." in its path.
_PATH_WITH_PARENT = re.compile(r"(?<!\\)(:(?:\w+=)?)([^:\\]*/\.\.)(?![^/:])")


def resolve_parents(text: str) -> str:
    """
    Resolve every ``LINK/..`` in a string for TLS, because Twisted would remove both parts.

    :raises OSError: if such a folder does not exist.
    """

    def resolve(match: re.Match[str]) -> str:
        return match[1] + str(quoteStringArgument(os.path.realpath(match[2], strict=True)))

    if re.search(r"(?i)(^|:)(ssl|tls):", text):
        return _PATH_WITH_PARENT.sub(resolve, text)
    return text
