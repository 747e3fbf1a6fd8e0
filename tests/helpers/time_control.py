"""Set the clock of a real reactor forward."""

from collections.abc import Callable
from typing import Any

import pytest

#: Takes a reactor, and returns a function that sets its clock forward by some seconds.
ControlTime = Callable[[Any], Callable[[float], None]]


@pytest.fixture
def control_time(monkeypatch: pytest.MonkeyPatch) -> ControlTime:
    """Let a long timeout expire when the test says so. Call it before txserf uses the reactor."""

    def control(reactor: Any) -> Callable[[float], None]:
        real_seconds = reactor.seconds
        skipped: list[float] = []
        monkeypatch.setattr(reactor, "seconds", lambda: real_seconds() + sum(skipped))

        def skip_time(seconds: float) -> None:
            skipped.append(seconds)
            reactor.wakeUp()

        return skip_time

    return control
