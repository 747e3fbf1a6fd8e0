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


def preceded_by(observer: Callable[..., None], hook: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that passes its arguments to *observer*, and then to *hook*."""

    def observed(*args: Any, **kwargs: Any) -> Any:
        observer(*args, **kwargs)
        return hook(*args, **kwargs)

    return observed


def followed_by(observer: Callable[..., None], hook: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls *hook*, and then *observer* with its result and arguments."""

    def observed(*args: Any, **kwargs: Any) -> Any:
        result = None
        try:
            result = hook(*args, **kwargs)
        finally:
            observer(result, *args, **kwargs)
        return result

    return observed
