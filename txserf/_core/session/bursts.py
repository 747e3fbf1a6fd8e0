"""
The warning about more user events than gossip can deliver.

An agent discards an event that arrives after one that is 512 LTimes newer, and gossip sends the
newest first. Of 700 events in a loop, other nodes received 512.
"""

from __future__ import annotations

from collections import deque

from txserf._support.log import Logger

_log = Logger(namespace="txserf.connection")

_MAX_EVENTS = 512
_WINDOW = 10.0  # seconds


class BurstDetector:
    """Logs a warning at the first burst of a client."""

    def __init__(self) -> None:
        self._times: deque[float] = deque(maxlen=_MAX_EVENTS)
        self._has_warned = False

    def event_sent(self, now: float) -> None:
        """Count an event, and warn if it is one too many."""
        is_burst = len(self._times) == _MAX_EVENTS and now - self._times[0] < _WINDOW
        self._times.append(now)
        if is_burst and not self._has_warned:
            self._has_warned = True
            _log.warn(
                "more than {count} events within {seconds:g} s; other nodes may miss many of them, "
                "so send fewer or slow down",
                count=_MAX_EVENTS,
                seconds=_WINDOW,
            )
