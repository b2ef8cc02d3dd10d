"""Text tables printed row by row as data arrives, within a given width."""

import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any

lazy from rich.cells import cell_len, chop_cells

GAP = 2
"""Spaces between columns."""
SAMPLE = 100
"""Only this many rows determine the column widths, so that printing need not wait for all rows."""
NARROWEST = 8
"""Minimum width to which a column is shrunk when the table is too wide."""
WIDEST = 100
"""Maximum width to which an unfolded column is padded, so that one long cell does not bloat all."""


def lines_of(
    columns: Sequence[str], rows: Iterable[Sequence[Any]], width: int | None
) -> Iterator[str]:
    """Yield the lines of a table that is folded to the width, or not at all if the width is None.

    None is an empty cell; a cell may have several lines.
    """
    texts = map(_texts, rows)
    sample = list(islice(texts, SAMPLE))
    widths = widths_of(zip(columns, *sample, strict=True))
    if width is None:
        widths, width = [min(each, WIDEST) for each in widths], sys.maxsize
    taken = width_of(widths)
    while taken > width and max(widths) > NARROWEST:
        widths[widths.index(max(widths))] -= 1
        taken -= 1
    spare = max(0, width - taken)
    yield ""
    yield from _folded(columns, widths, spare)
    yield " " + "─" * (taken - 1)
    template = " " + (" " * GAP).join(f"{{:{each}}}" for each in widths)
    for row in chain(sample, texts):
        line = template.format(*row).rstrip()
        if line.isascii() and len(line) <= width and "\n" not in line:
            yield line
        else:
            yield from _folded(row, widths, spare)
    yield ""


def widths_of(columns: Iterable[Iterable[Any]]) -> list[int]:
    """Return the width of each column, given its heading and cells."""
    return [max(map(cells_of, "\n".join(_texts(column)).split("\n"))) for column in columns]


def width_of(widths: Sequence[int]) -> int:
    return 1 + sum(widths) + GAP * (len(widths) - 1)


def _texts(cells: Iterable[Any]) -> list[str]:
    return ["" if cell is None else str(cell) for cell in cells]


def cells_of(text: str) -> int:
    """Return the width of a text in terminal columns."""
    if text.isascii():
        return len(text)

    return cell_len(text)


def _folded(row: Sequence[str], widths: Sequence[int], spare: int) -> Iterator[str]:
    """Yield the lines of a row, wrapping cells that do not fit."""
    parts = [
        [
            piece
            for part in text.split("\n")
            for piece in ([part] if cells_of(part) <= width + spare else _chopped(part, width))
        ]
        for text, width in zip(row, widths, strict=True)
    ]
    for number in range(max(map(len, parts))):
        line = ""
        for part, width in zip(parts, widths, strict=True):
            text = part[number] if number < len(part) else ""
            line += text + " " * (max(0, width - cells_of(text)) + GAP)
        yield f" {line}".rstrip()


def _chopped(text: str, width: int) -> list[str]:
    if text.isascii():
        return [text[at : at + width] for at in range(0, len(text), width)]

    return chop_cells(text, width)
