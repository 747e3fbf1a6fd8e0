"""Keep the large responses that change only when a member changes."""

from __future__ import annotations

from collections.abc import Callable

from txserf._app.web.messages import encode_json

#: The most responses that are kept, and their bytes together. Two are kept whatever their size.
RESPONSES_LIMIT = 64
SIZE_LIMIT = 32 << 20


class ResponseCache:
    """
    The JSON of the URLs that were requested last.

    After a gap, all open pages ask together, and each job of Prometheus polls a URL of its own.

    :param version: returns a number that changes when the responses become outdated.
    """

    def __init__(self, version: Callable[[], int]) -> None:
        self._current_version = version
        self._version = version()
        self._bodies: dict[bytes, bytes] = {}  # by URL, the least recently used first

    def get(self, url: bytes, make_value: Callable[[], object]) -> bytes:
        """Return the JSON of *make_value()*, which is only called if the URL is not cached."""
        if self._version != self._current_version():
            self._version = self._current_version()
            self._bodies.clear()

        body = self._bodies.pop(url, None) or encode_json(make_value())
        self._bodies[url] = body
        while self._is_too_large():
            del self._bodies[next(iter(self._bodies))]
        return body

    def _is_too_large(self) -> bool:
        count = len(self._bodies)
        size = sum(map(len, self._bodies.values()))
        return count > RESPONSES_LIMIT or (count > 2 and size > SIZE_LIMIT)
