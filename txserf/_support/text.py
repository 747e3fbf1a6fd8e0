"""Escapes for text that may come from the cluster."""

from __future__ import annotations


def printable(text: str) -> str:
    """Escape control characters, so that *text* cannot control a terminal or add a line."""
    if text.isprintable():
        return text
    return repr(text)[1:-1]


def encodable(text: str) -> str:
    """Return *text* with escapes for surrogates, which would disable a log observer."""
    return text.encode("utf-8", "backslashreplace").decode("utf-8")
