"""Runs benchmarks, prints a table of the results, and writes them to a JSON file.

`python -m benchmarks.table FILE` converts that file to Markdown.
"""

import argparse
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path

from rich.console import Console
from rich.progress import Progress as Bars

from benchmarks import (
    access,
    checker,
    distance,
    failover,
    hot_key,
    leases,
    locks,
    memory,
    memory_peers,
    mixed,
    one_loop,
    outage,
    overload,
    scale,
    side_by_side,
    snapshots,
    startup,
    watchers,
    writes,
)
from benchmarks.machine import describe
from benchmarks.report import Progress, Row, Step, load, save, show
from benchmarks.sizes import FULL, QUICK, Sizes, positive
from kvraft.cli.admin.local_cluster import ClusterError

Part = Callable[[Progress, Sizes], list[Row]]
PARTS: dict[str, Part] = {
    "startup": startup.run,
    "failover": failover.run,
    "outage": outage.run,
    "writes": writes.run,
    "access": access.run,
    **{name: partial(side_by_side.run, [name]) for name in side_by_side.CASES},
    "distance": distance.run,
    "memory": memory.run,
    "memory-peers": memory_peers.run,
    "snapshots": snapshots.run,
    "hot-key": hot_key.run,
    "watchers": watchers.run,
    "lock": locks.run,
    "overload": overload.run,
    "mixed": mixed.run,
    "checker": checker.run,
    "scale": scale.run,
    "leases": leases.run,
}


def _parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument(
        "parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}; default: all"
    )
    parser.add_argument("--quick", action="store_true", help="use tiny sizes, as a smoke test")
    parser.add_argument(
        "--rounds",
        type=positive,
        metavar="N",
        help=f"rounds of a comparison; default: {FULL.rounds}",
    )
    parser.add_argument(
        "--case",
        action="append",
        default=[],
        metavar="TEXT",
        help=f"in {', '.join(side_by_side.CASES)} and distance: run only the cases whose names "
        "contain TEXT; can be repeated",
    )
    parser.add_argument("--json", type=Path, default=Path("runs/bench.json"), metavar="FILE")
    options = parser.parse_args(arguments)
    for part in options.parts:
        if part not in PARTS:
            parser.error(f"unknown part {part!r}; choose from {', '.join(PARTS)}")
    options.parts = options.parts or list(PARTS)
    sizes = QUICK if options.quick else FULL
    names = [case.name for case in side_by_side.cases_of(options.parts, sizes)]
    names += distance.case_names(sizes) if "distance" in options.parts else ()
    for text in options.case:
        if not any(text in name for name in names):
            known = "; ".join(names) or "no cases"
            parser.error(f"no case name contains {text!r}; these parts have: {known}")
    options.sizes = replace(
        sizes,
        rounds=options.rounds or sizes.rounds,
        case_names=tuple(options.case) or sizes.case_names,
    )
    return options


def _together(names: Sequence[str]) -> Iterator[tuple[str, Part]]:
    """Yield each part with its name, merging the store comparisons so that they share servers."""
    shared = [name for name in names if name in side_by_side.CASES]
    for name in names:
        if name not in shared:
            yield name, PARTS[name]
        elif name == shared[0]:
            yield ", ".join(shared), partial(side_by_side.run, shared)


def main(arguments: list[str] | None = None) -> int:
    """Run the parts named on the command line, or all parts if none is named."""
    options = _parse(arguments)
    # Allow bytecode caching, or every node start would include compiling the server.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    rows: list[Row] = []
    loads: dict[str, float] = {}
    where = describe()  # measures fsync latency, so it must run while the disk is idle
    errors = Console(stderr=True)
    with closing(one_loop), Bars(console=errors, transient=True) as bars:

        def progress(text: str, total: int) -> Step:
            task = bars.add_task(text, total=total)
            return lambda: bars.advance(task)

        try:
            for name, part in _together(options.parts):
                loads[name] = load()
                rows += part(progress, options.sizes)
        except ClusterError as error:
            errors.print(f"benchmarks: {error}", markup=False)
            return 1
        finally:
            if rows:
                save(rows, options.json, quick=options.quick, loads=loads, where=where)
    show(rows)
    for name, value in where.items():
        errors.print(f"{name}: {value}", markup=False, highlight=False)
    errors.print(f"load average before each part: {loads}; results written to {options.json}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
