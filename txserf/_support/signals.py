"""The rule for signals that stop a program: the first one cleans up, and the second does not."""

import time

# Seconds in which a signal only repeats the first one. Programs such as timeout(1) send it twice.
_DEBOUNCE_INTERVAL = 0.25


class FirstSignal:
    """The signal that has just told the program to stop."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.exit_code = 128 + number
        self._received_at = time.monotonic()

    @property
    def is_recent(self) -> bool:
        """Whether another signal comes too early to mean that the user cannot wait."""
        return time.monotonic() < self._received_at + _DEBOUNCE_INTERVAL
