"""Checks of what a program passes."""

import math
from typing import Any

from txserf.errors import InvalidRequest


def check_seconds(value: object, name: str) -> float:
    """Return a number that is not negative; raise `InvalidRequest` for anything else."""
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        if value >= 0:  # false for NaN
            return float(value)
    raise InvalidRequest(f"{name} must be a number of seconds, not {value!r}")


def check_positive_seconds(value: object, name: str) -> float:
    """Return a positive, finite number; raise `InvalidRequest` for anything else."""
    number = check_seconds(value, name)
    if 0 < number < math.inf:
        return number
    raise InvalidRequest(f"{name} must be a number of seconds above 0, not {value!r}")


def check_time_limit(value: object, name: str) -> float:
    """Return a positive number, or ``math.inf`` for no limit; raise `InvalidRequest` otherwise."""
    if isinstance(value, (int, float)) and not isinstance(value, bool) and value > 0:
        return float(value)
    raise InvalidRequest(
        f"{name} must be a number of seconds above 0, or math.inf for no limit, not {value!r}"
    )


def check_positive_int(value: Any, name: str) -> int:
    """Return an int of at least 1; raise `InvalidRequest` for anything else."""
    if isinstance(value, int) and not isinstance(value, bool) and value >= 1:
        return value
    raise InvalidRequest(f"{name} must be an int of at least 1, not {value!r}")


def require_init(instance: object, attribute: str) -> None:
    """Raise a clear error if a subclass has not called ``__init__``, which sets *attribute*."""
    if not hasattr(instance, attribute):
        raise TypeError(f"{type(instance).__name__}.__init__() has to call its base class")
