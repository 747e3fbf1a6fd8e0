"""
Recognizes txserf's own queries and events when the agent's stream reports them.

Such an *echo* can arrive after its request has ended, if the agent was frozen or ran a slow script.
"""

from twisted.internet.interfaces import IReactorTime

# Seconds for which an echo is expected.
_ECHO_TIME = 300.0

# The same after a gap. The echo is probably lost, unless the agent has just woken up.
_ECHO_TIME_AFTER_GAP = 5.0


class Echoes:
    """The echoes that have not arrived yet."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._expected: list[tuple[tuple[str, bytes, bool], float]] = []  # each with its deadline

    def expect(self, name: str, payload: bytes, coalesce: bool = False) -> None:
        """Expect one echo. With *coalesce*, it may never come, and a replay must not match it."""
        self._expected.append(((name, payload, coalesce), self._clock.seconds() + _ECHO_TIME))

    def take(self, name: str, payload: bytes, coalesce: bool = False) -> bool:
        """Return whether this echo is expected, and expect it no longer."""
        now = self._clock.seconds()
        self._expected = [(echo, until) for echo, until in self._expected if until > now]
        for index, (echo, _) in enumerate(self._expected):
            if echo == (name, payload, coalesce):
                del self._expected[index]
                return True
        return False

    def gap_received(self) -> None:
        """Expect all echoes now, or never."""
        deadline = self._clock.seconds() + _ECHO_TIME_AFTER_GAP
        self._expected = [(echo, deadline) for echo, _ in self._expected]
