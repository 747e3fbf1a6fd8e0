"""The type variable of public classes whose type argument is optional."""

from typing import TYPE_CHECKING, Any

# Type checkers know defaults on every Python, but typing.TypeVar accepts them only since 3.13.
if TYPE_CHECKING:
    from typing_extensions import TypeVar

    T = TypeVar("T", default=Any)
else:
    from typing import TypeVar

    T = TypeVar("T")
