"""Say which case of a loop has failed."""

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def case(*values: object) -> Iterator[None]:
    """
    Name the case of a loop that fails in this block. In trial, ``subTest`` does not do that.

    A skip inside the block counts as a failure.
    """
    try:
        yield
    except KeyboardInterrupt, GeneratorExit:
        raise
    except BaseException as failure:  # a failure of pytest.raises is not an Exception
        named = AssertionError(f"in the case {values!r}: {failure!r}")
        # Trial does not print the cause, so the line that failed must be in this traceback.
        raise named.with_traceback(failure.__traceback__) from failure
