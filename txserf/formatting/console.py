"""Colors, columns and escaping for text on a terminal."""

from __future__ import annotations

import os
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from typing import IO, Any, TypeAlias

import click

from txserf.errors import printable as printable

#: A cell of a table: text, or text with its kind, which is a key of `STYLES`.
Cell: TypeAlias = "str | tuple[str, str]"

#: The arguments of `click.style` for every kind of text. These colors follow the terminal's theme.
STYLES: Mapping[str, Mapping[str, Any]] = {
    # records
    "member": {"bold": True},
    "member-join": {"fg": "green"},
    "member-leave": {"fg": "yellow"},
    "member-failed": {"fg": "red", "bold": True},
    "member-update": {"fg": "yellow"},
    "member-reap": {"fg": "yellow"},
    "user": {"fg": "magenta"},
    "query": {"fg": "cyan"},
    "ack": {"dim": True},
    "answer": {"fg": "cyan"},
    "gap": {"fg": "yellow", "bold": True},
    "log": {"dim": True},
    # the status of a member
    "alive": {"fg": "green"},
    "leaving": {"fg": "yellow"},
    "left": {"dim": True},
    "failed": {"fg": "red", "bold": True},
    # the rest
    "time": {"dim": True},
    "heading": {"bold": True},
    "hint": {"dim": True},
    "error": {"fg": "red", "bold": True},
}

# Values of ``TERM`` for terminals without control sequences.
_DUMB = ("", "dumb", "unknown")

# _BEGIN turns off wrapping and moves to the top, _LINE clears the rest of a line, _END clears the rest of the screen.
_BEGIN, _LINE, _END = "\x1b[?7l\x1b[H", "\x1b[K\r\n", "\x1b[J\x1b[?7h"

# Turns the narrow symbol before it into an emoji, which is wide.
_EMOJI_SELECTOR = "\N{VARIATION SELECTOR-16}"

# Like accents, these merge with the character before them: parts of Korean syllables, skin tones.
_MERGING = ("HANGUL JUNGSEONG", "HANGUL JONGSEONG", "EMOJI MODIFIER")


def is_terminal(stream: IO[str] | None) -> bool:
    """Return whether *stream* is a terminal."""
    try:
        return stream is not None and stream.isatty()
    except ValueError:  # it is closed
        return False


class Console:
    """
    How text looks on a stream.

    :param stream: the stream. None means plain text.
    :param environ: the environment variables. None means those of the process.
    :ivar is_terminal: whether the stream is a terminal.
    :ivar can_redraw: whether the terminal supports the control sequences of `redrawn`, according to ``TERM``.
    :ivar has_colors: whether to use colors. ``NO_COLOR`` turns them off.
    """

    def __init__(self, stream: IO[str] | None, environ: Mapping[str, str] | None = None) -> None:
        environ = os.environ if environ is None else environ
        self._stream = stream
        self.is_terminal = is_terminal(stream)
        self.can_redraw = self.is_terminal and environ.get("TERM", "") not in _DUMB
        self.has_colors = self.can_redraw and not environ.get("NO_COLOR")

    @property
    def size(self) -> os.terminal_size:
        """The current size of the terminal. Without one, it is 80 by 24."""
        try:
            assert self._stream is not None
            size = os.get_terminal_size(self._stream.fileno())
        except (OSError, ValueError, AssertionError):
            size = os.terminal_size((0, 0))
        return size if all(size) else os.terminal_size((80, 24))

    def styled(self, text: str, kind: str) -> str:
        """
        Return *text* in the style of its kind. Control characters are escaped.

        :param kind: a key of `STYLES`. Text of any other kind is plain.
        """
        text = printable(text)
        if text and self.has_colors and kind in STYLES:
            return click.style(text, **STYLES[kind])
        return text

    def cell(self, cell: Cell, width: int = 0) -> str:
        """Return the text of a cell in its style, padded with spaces to *width* columns."""
        text, kind = (cell, "") if isinstance(cell, str) else cell
        text = printable(text)
        return self.styled(text, kind) + " " * (width - display_width(text))

    def columns(
        self, rows: Iterable[Sequence[Cell]], header: Sequence[str] = (), *, cut: bool = False
    ) -> list[str]:
        """
        Return a line for every row, with aligned columns.

        :param rows: the rows, which can differ in length.
        :param header: the names of the columns. Empty means no header.
        :param cut: whether to shorten the last cell of a row if the row is wider than the terminal.
        """
        table: list[Sequence[Cell]] = [[(name, "heading") for name in header]] if header else []
        table += rows
        widths: list[int] = []
        for row in table:
            needed = [
                display_width(printable(cell if isinstance(cell, str) else cell[0])) for cell in row
            ]
            widths += [0] * (len(needed) - len(widths))
            widths[: len(needed)] = map(max, needed, widths)
        if cut and self.is_terminal and table:
            room = self.size.columns - sum(widths[:-1]) - 2 * len(widths[:-1])
            table = [[*row[:-1], _beginning(row[-1], room)] for row in table]
        return ["  ".join(map(self.cell, row, widths)).rstrip() for row in table]

    def redrawn(self, lines: Iterable[str]) -> str:
        """
        Return the characters that replace the content of the terminal with *lines*.

        Lines that do not fit on the screen are left out, and long lines are cut.
        """
        shown = list(lines)
        room = self.size.lines - 1
        if len(shown) > room:
            shown[room - 1 :] = [self.styled(f"and {len(shown) - room + 1} more", "hint")]
        return _BEGIN + "".join(line + _LINE for line in shown) + _END


def display_width(text: str) -> int:
    """Return how many columns *text* takes. A Chinese character takes two."""
    if text.isascii():
        return len(text)

    widths: list[int] = []
    for character in text:
        if character == _EMOJI_SELECTOR and widths:
            widths[-1] = 2
        else:
            widths.append(_character_width(character))
    return sum(widths)


def _character_width(character: str) -> int:
    is_mark = unicodedata.category(character).startswith("M")
    if is_mark or unicodedata.name(character, "").startswith(_MERGING):
        return 0
    if unicodedata.east_asian_width(character) in ("W", "F"):  # wide or full-width
        return 2
    return 1


def _beginning(cell: Cell, room: int) -> Cell:
    """Shorten a cell to *room* columns, and mark the cut with ``...``."""
    text, kind = (cell, "") if isinstance(cell, str) else cell
    text = printable(text)
    room = max(room, 0)
    if display_width(text) <= room:
        return cell
    text = text[: max(room - 3, 0)]
    while display_width(text) > room - 3 and text:
        text = text[:-1]
    return f"{text}..."[:room], kind
