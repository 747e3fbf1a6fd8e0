"""
Support for subclasses that do not call their base class.

Twisted's factories and protocols have no ``__init__``, and most of their hooks are empty. So it is
common to override these methods without ``super()``, and txserf must not depend on that call.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

_Self = TypeVar("_Self", bound="OptionalInit")


class OptionalInit:
    """A base class whose instances also work if their ``__init__`` is never called."""

    def __new__(cls: type[_Self], *args: Any, **kwargs: Any) -> _Self:
        self = super().__new__(cls)
        self._set_up()
        return self

    def _set_up(self) -> None:
        """Create the state that does not depend on arguments."""
        raise NotImplementedError


def call_before(instance: object, name: str, observer: Callable[..., None]) -> None:
    """Call *observer* before every call of a method of *instance*, with the same arguments."""
    method = getattr(instance, name)

    def observed(*args: Any, **kwargs: Any) -> Any:
        observer(*args, **kwargs)
        return method(*args, **kwargs)

    setattr(instance, name, observed)


def call_after(instance: object, name: str, observer: Callable[..., None]) -> None:
    """Call *observer* after every call of a method of *instance*, with its result and arguments."""
    method = getattr(instance, name)

    def observed(*args: Any, **kwargs: Any) -> Any:
        result = None
        try:
            result = method(*args, **kwargs)
        finally:
            observer(result, *args, **kwargs)
        return result

    setattr(instance, name, observed)
