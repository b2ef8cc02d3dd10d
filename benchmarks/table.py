"""`python -m benchmarks.table FILE`: convert the results of a run to Markdown for
docs/performance.md.
"""

import argparse
import json
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmarks.report import DETAILS, SCALE_UNIT, against, beside_goal, shown

Row = Mapping[str, Any]
UNITS = {"1/s": " per second", "times": " times"}
VERDICTS = {True: "met", False: "**missed**", None: ""}


def markdown(content: Mapping[str, Any]) -> str:
    """Return the results of one benchmark run as Markdown tables."""
    rows = [row for row in content["rows"] if row["unit"] != SCALE_UNIT]
    scale = [row for row in content["rows"] if row["unit"] == SCALE_UNIT]
    blocks = [_where(content)]
    if content["quick"]:
        blocks.append("This `--quick` run only shows that the benchmarks work. Ignore its numbers.")
    tables = _side_by_side(rows), _alone(rows), _costs(rows), _scale(scale)
    blocks += [_table(each) for each in tables if each]
    return "\n\n".join(blocks) + "\n"


def _where(content: Mapping[str, Any]) -> str:
    told = "; ".join(f"{name}: {value}" for name, value in content["machine"].items())
    loads = ", ".join(f"{value} ({part})" for part, value in content["load_before"].items())
    stores = ", ".join(each for each in content["stores"] if each != "kvraft")
    against = f" Versus {stores}." if stores else ""
    return f"Measured on {told}; load before each part: {loads}.{against}"


def _table(lines: Sequence[Sequence[str]]) -> str:
    head, *body = lines
    rule = ["---"] * len(head)
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (head, rule, *body))


def _side_by_side(rows: Sequence[Row]) -> list[list[str]]:
    """Return the comparison table: a row per case, a column per store, and kvraft's goals."""
    rates = {(row["workload"], row["store"]): row for row in rows if row["store"]}
    if not rates:
        return []
    stores = list(dict.fromkeys(store for _, store in rates))
    lines = [["operations per second", *stores, "kvraft's goal"]]
    for workload in dict.fromkeys(workload for workload, _ in rates):
        found = (rates.get((workload, store)) for store in stores)
        promised = (r for r in rows if r["workload"] == workload and not r["store"])
        goals = "; ".join(_promise(row) for row in promised)
        lines.append([workload, *("" if row is None else _spread(row) for row in found), goals])
    return lines


def _alone(rows: Sequence[Row]) -> list[list[str]]:
    """Return the table of results that are not part of a store comparison."""
    others = [row for row in rows if not row["workload"]]
    if not others:
        return []
    lines = [["figure", "median (low to high, n)", "goal"]]
    for row in others:
        count = f", {row['spread']['count']}"
        figure = _spread(row, count) + UNITS.get(row["unit"], f" {row['unit']}")
        goals = ", ".join(_goals(row))
        lines.append([row["name"], figure, f"{goals}: {VERDICTS[row['met']]}" if goals else ""])
    return lines


def _costs(rows: Sequence[Row]) -> list[list[str]]:
    """Return the table of latencies and CPU time per operation."""
    found = [row for row in rows if row["details"]]
    if not found:
        return []
    lines = [["figure", *map(_heading, DETAILS)]]
    lines += ([row["name"], *_cells(row["details"])] for row in found)
    return lines


def _scale(rows: Sequence[Row]) -> list[list[str]]:
    """Return the put rate, latency and CPU time for each key count and value size."""
    if not rows:
        return []
    lines = [["data set", SCALE_UNIT, *map(_heading, rows[0]["details"])]]
    lines += ([row["name"], _spread(row), *map(shown, row["details"].values())] for row in rows)
    return lines


def _heading(detail: str) -> str:
    unit = {"ms": " ms", "us": " µs"}.get(detail.rpartition("_")[2], "")
    return DETAILS[detail] + unit


def _cells(details: Mapping[str, float]) -> Iterator[str]:
    return (shown(details[name]) if name in details else "" for name in DETAILS)


def _spread(row: Row, more: str = "") -> str:
    found = row["spread"]
    if found["count"] == 1:
        return shown(found["median"])
    return f"{shown(found['median'])} ({shown(found['low'])} to {shown(found['high'])}{more})"


def _promise(row: Row) -> str:
    """Return a ratio with its goal, e.g. "/ etcd 3: 2 (90 against 200 µs), at least 2: met"."""
    what = row["name"].removeprefix(row["workload"]).strip(", ")
    told = f"{what}: {shown(row['spread']['median'])} ({against(row['servers_us'])})"
    return f"{', '.join([told, *_goals(row)])}: {VERDICTS[row['met']]}{beside_goal(row['aim'])}"


def _goals(row: Row) -> Iterable[str]:
    for words, bounds in (("at most", row["goals"]), ("at least", row["least"])):
        for which, value in bounds.items():
            kind = "" if which == "median" else f"{which} "
            yield f"{kind}{words} {shown(value)}"


def main(arguments: list[str] | None = None) -> int:
    """Print the results in a JSON file as Markdown."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.table", description=__doc__)
    parser.add_argument("file", type=Path, help="results written by `python -m benchmarks`")
    options = parser.parse_args(arguments)
    try:
        content = json.loads(options.file.read_text())
    except (OSError, ValueError) as error:
        print(f"benchmarks: {options.file}: {error}", file=sys.stderr)
        return 1
    print(markdown(content), end="")
    return 0


if __name__ == "__main__":
    sys.exit(main())
