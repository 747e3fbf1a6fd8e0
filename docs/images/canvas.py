"""The style that all figures share, and the shapes that ``figures.py`` draws with Matplotlib."""

import math
from pathlib import Path
from typing import Any, NamedTuple

import matplotlib
from matplotlib.figure import Figure
from matplotlib.patches import Circle, FancyArrowPatch, FancyBboxPatch
from matplotlib.path import Path as Outline

WIDTH = 700
POINTS_PER_PIXEL = 0.75
LINE_HEIGHT = 18

Point = tuple[float, float]


class Color(NamedTuple):
    text: str
    line: str
    fill: str


GRAY = Color("#1f2933", "#8793a1", "#f3f5f7")  # everything else
BLUE = Color("#14489c", "#2f6fd0", "#e4eefc")  # txserf, and what works
GREEN = Color("#14603c", "#3a9468", "#e3f4ea")  # Serf's agents
RED = Color("#a8321c", "#d2553b", "#fcebe6")  # failures
NOTE = Color("#55616e", "#d3d9df", "#ffffff")  # remarks and guide lines

# Text stays text in the SVG, and these fonts have nearly the same widths. Without them, Linux uses
# DejaVu Sans, which is up to a fifth wider, so leave room beside every label.
SANS = ["Liberation Sans", "Helvetica", "Arial", "sans-serif"]
MONO = ["Liberation Mono", "Menlo", "Cousine", "Courier New", "monospace"]

DASHED = (0, (4, 3))
DOTTED = (0, (1, 2))


class Canvas:
    """One figure. All sizes are in pixels, and (0, 0) is the top left corner."""

    def __init__(self, height: int) -> None:
        self._figure = Figure(figsize=(WIDTH / 96, height / 96))
        self._axes = self._figure.add_axes((0, 0, 1, 1), xlim=(0, WIDTH), ylim=(height, 0))
        self._axes.set_axis_off()
        # Without a background of its own, the figure could not be read on GitHub's dark pages.
        self.box(WIDTH / 2, height / 2, WIDTH, height, color=NOTE, border=0, radius=10)

    def text(
        self,
        x: float,
        y: float,
        text: str,
        color: Color = GRAY,
        *,
        align: str = "center",
        size: float = 14,
        code: bool = False,
        bold: bool = False,
    ) -> None:
        """Write one or more lines, whose middle is at the height *y*."""
        lines = text.splitlines()
        for number, line in enumerate(lines):
            middle = y + (number - (len(lines) - 1) / 2) * LINE_HEIGHT
            self._axes.text(
                x,
                middle + 0.35 * size,
                line,
                color=color.text,
                family=MONO if code else SANS,
                size=size * POINTS_PER_PIXEL,
                weight="bold" if bold else "normal",
                horizontalalignment=align,
                zorder=2,
            )

    def box(
        self,
        x: float,
        y: float,
        width: float,
        height: float,
        text: str = "",
        color: Color = GRAY,
        *,
        border: float = 1.2,
        radius: float = 6,
        **font: Any,
    ) -> None:
        """Draw a box around the center (*x*, *y*). It covers the shapes that were drawn before."""
        self._axes.add_patch(
            FancyBboxPatch(
                (x - width / 2, y - height / 2),
                width,
                height,
                boxstyle=f"round,pad=0,rounding_size={radius}",
                facecolor=color.fill,
                edgecolor=color.line,
                linewidth=border * POINTS_PER_PIXEL,
            )
        )
        self.text(x, y, text, color, **font)

    def line(
        self, *points: Point, color: Color = GRAY, style: Any = "solid", width: float = 1.5
    ) -> None:
        self._axes.plot(
            *zip(*points, strict=True),
            color=color.line,
            linestyle=style,
            linewidth=width * POINTS_PER_PIXEL,
            solid_capstyle="butt",
            zorder=1,
        )

    def arrow(
        self, *points: Point, color: Color = GRAY, style: Any = "solid", width: float = 1.5
    ) -> None:
        """Draw a line through *points*, with a head at the last one."""
        (x1, y1), (x2, y2) = points[-2:]
        share = 8 / math.dist((x1, y1), (x2, y2))
        neck = (x2 + (x1 - x2) * share, y2 + (y1 - y2) * share)
        self.line(*points[:-1], neck, color=color, style=style, width=width)
        self._axes.add_patch(
            FancyArrowPatch(
                path=Outline([neck, (x2, y2)]),
                arrowstyle="-|>,head_length=6.5,head_width=3.2",
                color=color.line,
                linewidth=0,
            )
        )

    def dot(self, x: float, y: float, color: Color = BLUE, *, hollow: bool = False) -> None:
        fill = NOTE.fill if hollow else color.line
        self._axes.add_patch(Circle((x, y), 5, facecolor=fill, edgecolor=color.line))

    def cross(self, x: float, y: float) -> None:
        self.line((x - 6, y - 6), (x + 6, y + 6), color=RED, width=2.5)
        self.line((x - 6, y + 6), (x + 6, y - 6), color=RED, width=2.5)

    def save(self, path: Path) -> None:
        # With a fixed salt and no metadata, a figure that has not changed gives the same file.
        metadata = dict.fromkeys(["Creator", "Date", "Format", "Type"])
        with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "txserf"}):
            self._figure.savefig(path, transparent=True, metadata=metadata)
        lines = path.read_text().splitlines()
        path.write_text("".join(line.rstrip() + "\n" for line in lines))
