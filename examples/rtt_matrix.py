"""
Print the estimated round trips between all members, in milliseconds.

    python rtt_matrix.py
"""

from twisted.internet.defer import gatherResults
from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import react

import txserf


def format_rtt(source: txserf.Coordinate | None, target: txserf.Coordinate | None) -> str:
    if source is None or target is None:
        return "?"
    return f"{source.distance_to(target) * 1000:.3f}"


def print_row(label: str, cells: list[str], label_width: int) -> None:
    cell_width = max(label_width, 10)
    row = label.ljust(label_width)
    for cell in cells:
        row += cell.rjust(cell_width)
    print(row)


async def main(reactor: IReactorCore) -> None:
    async with txserf.Serf() as serf:
        members = await serf.members(status="alive")
        names = sorted(member.name for member in members)
        # Request all coordinates at the same time. The distances are computed locally.
        coordinates = await gatherResults([serf.coordinate(name) for name in names])

    labels = [repr(name)[1:-1] for name in names]  # a name can contain control characters
    label_width = max(len(label) for label in labels) + 2
    print_row("", labels, label_width)
    for label, source in zip(labels, coordinates, strict=True):
        cells = [format_rtt(source, target) for target in coordinates]
        print_row(label, cells, label_width)


if __name__ == "__main__":
    react(main)
