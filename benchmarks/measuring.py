"""Clocks and tables for all benchmarks."""

import ctypes
import gc
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

TXSERF = (sys.executable, "-m", "txserf")

#: A header, and the rows below it.
Table = Sequence[Sequence[str]]


def cpu_time(pid: int) -> float:
    """Return the seconds for which the threads of a process have run. 0 is this process."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise ProcessLookupError(f"process {pid} has ended")
    return time.clock_gettime(clock.value)


class Stopwatch:
    """Adds up CPU time, in *seconds*."""

    def __init__(self) -> None:
        self.seconds = 0.0

    @contextmanager
    def __call__(self, pid: int = 0) -> Iterator[None]:
        """Count what a process uses during the block. The default is this process."""
        gc.collect()
        start = cpu_time(pid)
        yield
        self.seconds += cpu_time(pid) - start


def format_number(value: float) -> str:
    """Return a number with at least two significant digits, as in 0.35, 1.5 and 1,200."""
    decimals = 0 if value >= 10 else 1 if value >= 1 else 2
    return f"{value:,.{decimals}f}"


def join_columns(columns: Sequence[Mapping[str, str]]) -> Table:
    """Return a table of columns that have a cell for the same labels."""
    return [[label, *(column[label] for column in columns)] for label in columns[0]]


def format_table(table: Table) -> str:
    """Return a table in reStructuredText."""
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    rule = ["=" * width for width in widths]
    header, *rows = table
    ruled = [rule, header, rule, *rows, rule]
    lines = ["  ".join(map(str.ljust, row, widths, strict=True)) for row in ruled]
    return "\n".join(map(str.rstrip, lines))
