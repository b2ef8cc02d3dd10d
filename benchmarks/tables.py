"""Formats results as Markdown tables, and writes them into benchmarks/README.md."""

import re
from collections.abc import Sequence
from statistics import median, quantiles

from benchmarks.machine import JOURNALED, UNJOURNALED
from benchmarks.part import Figure
from benchmarks.rounds import Results
from tests.harness.paths import ROOT

PAGE = ROOT / "benchmarks" / "README.md"
BLOCK = re.compile(r"(<!-- results: (\S+) -->)(.*?)(<!-- end of results -->)", re.DOTALL)
NO_JOURNAL = "-without-journal"
"""Suffix of the marker of a part's second table, which the users' pages do not show."""
QUARTILE_ROUNDS = 10
"""From this number of rounds on, a table also has the quartiles of the ratios."""


def markdown(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    first, *others = (f"| {' | '.join(cells)} |" for cells in (head, *rows))
    return "\n".join([first, "|---" * len(head) + "|", *others])


def table(results: Results, columns: Sequence[str] = ()) -> str:
    """Return a row for each figure: its values, its ratios, and the details named in `columns`."""
    _, *others = stores = results.stores
    has_quartiles = len(results.rounds) >= QUARTILE_ROUNDS
    head = ["case", *stores]
    for other in others:
        head += [f"ratio to {other}" if others[1:] else "ratio", *["quartiles"] * has_quartiles]
    rows = []
    for name in results.names():
        found = [results.figures(name, store) for store in stores]
        cells = [name, *(_spread([each.value for each in figures]) for figures in found)]
        for other in others:
            ratios = results.ratios(name, other)
            cells += [_spread(ratios), *[_quartiles(ratios)] * has_quartiles]
        cells += [" / ".join(_detail(figures, column) for figures in found) for column in columns]
        rows.append(cells)
    return markdown([*head, *columns], rows)


def _number(value: float) -> str:
    if isinstance(value, int) or not value or abs(value) >= 10:
        return f"{value:,.0f}"
    return f"{value:.2f}" if abs(value) >= 0.1 else f"{value:.2g}"


def _spread(values: Sequence[float]) -> str:
    """Format the median and the range."""
    if len(values) < 2:
        return _number(values[0]) if values else "-"
    return "{} ({} to {})".format(*(_number(pick(values)) for pick in (median, min, max)))


def _quartiles(values: Sequence[float]) -> str:
    if len(values) < 2:
        return "-"
    low, _, high = quantiles(values, method="inclusive")
    return f"{_number(low)} to {_number(high)}"


def _detail(figures: Sequence[Figure], name: str) -> str:
    values = [each.details[name] for each in figures if name in each.details]
    return _number(median(values)) if values else "-"


def caption(release: str, rounds: int, options: str, machine: str) -> str:
    chosen = f", with `{options}`" if options else ""
    return f"Release: {release}. Rounds: {rounds}{chosen}. Machine: {machine}."


def origin_of(text: str) -> tuple[str, str]:
    """Return the release and the machine in the caption of a table."""
    (origin,) = re.findall(r"^Release: (\S+)\. .*Machine: (.+)\.$", text, re.MULTILINE)
    return origin


def published() -> dict[str, str]:
    """Return the table and caption of each part whose results are on the page."""
    return {name: text for name, text in _blocks().items() if not name.endswith(NO_JOURNAL)}


def marker_of(part: str, file_system: str) -> str | None:
    """Return the marker of a part's table for a file system, or None if the page has none."""
    name = {JOURNALED: part, UNJOURNALED: part + NO_JOURNAL}.get(file_system)
    return name if name in _blocks() else None


def _blocks() -> dict[str, str]:
    return {block[2]: block[3] for block in BLOCK.finditer(PAGE.read_text("utf-8"))}


def replaced(page: str, name: str, text: str) -> str:
    """Return a page's text with new text between the markers of the given name."""
    return BLOCK.sub(lambda it: f"{it[1]}\n\n{text}\n\n{it[4]}" if it[2] == name else it[0], page)


def publish(marker: str, text: str) -> None:
    """Replace a table on the page."""
    PAGE.write_text(replaced(PAGE.read_text("utf-8"), marker, text), "utf-8")
