"""Runs benchmarks on this checkout and on the last release in alternating rounds, and prints the
ratio of each figure. The exit status is 1 if a figure is more than 10 % worse than in the release.

Each version runs its own benchmark suite, servers and client library. The Go client's rows are
not among the parts, because `python -m benchmarks go` compares them with the release.
"""

import argparse
import compileall
import json
import math
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks.contenders import RELEASED
from benchmarks.releases import LAST_RELEASE, ROOT, environment_of, is_in_clone, unpack
from benchmarks.report import DETAILS, SCALE_UNIT, Spread, load, shown, spread
from benchmarks.sizes import positive

PARTS = (
    "cas", "reads", "unary", "writes", "hot-key", "lock", "memory", "startup", "failover",
    "watchers", "overload", "snapshots", "scale", "leases", "checker",
)  # fmt: skip
TOLERANCE = 0.1
OTHER_STORES = "etcd", "ZooKeeper", "Redis"
COSTS = "leader_us", "servers_us", "client_us"
WIDTH = 170

ONE_ROUND = {
    "rounds": 1,
    # Only the `scale` part of release 0.3 measures these parameters.
    **dict.fromkeys(("scale_callers", "scale_transactions", "scale_nodes", "scale_watchers"), ()),
}
SHORT = {
    "starts": 2,
    "kills": 4,
    "silences": 1,
    "overwrites": 100_000,
    "restarts": 1,
    "snapshot_keys": (100_000,),
    "snapshots": 2,
    "quiet_s": 1.0,
    "writes_s": 1.5,
    "hot_s": 1.5,
    "locks_s": 1.5,
    "watch_s": 3.0,
    "overload_s": 1.5,
    "checks": 3,
    "checked_keys": 10,
    "scale_rounds": 1,
    "scale_keys": (10_000,),
    "scale_values": (4 << 10, 64 << 10, 1 << 20),
    "leases_periods": 1,
}
"""The default sizes of a round. They are smaller than the suite's, because rounds are repeated."""

Row = Mapping[str, Any]
"""A `report.Row` of either version, as JSON."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """One figure in both versions."""

    name: str
    unit: str
    own: float
    released: float
    ratio: Spread
    """This checkout's figure divided by the release's figure of the same round."""
    higher_is_better: bool
    costs: Mapping[str, float]
    """The median ratios of CPU time per operation, by their keys in `COSTS`."""

    @property
    def is_worse(self) -> bool:
        if self.higher_is_better:
            return self.ratio.median < 1 - TOLERANCE
        return self.ratio.median > 1 + TOLERANCE


def compare(own: Sequence[Sequence[Row]], released: Sequence[Sequence[Row]]) -> list[Comparison]:
    """Compare the rounds of one part. Rows are paired by position, because names may differ."""
    figures = zip(zip(*own, strict=True), zip(*released, strict=True), strict=True)
    return [_compare(ours, theirs) for ours, theirs in figures]


def _compare(own: Sequence[Row], released: Sequence[Row]) -> Comparison:
    def ratios(group: str, name: str) -> list[float]:
        pairs = zip(own, released, strict=True)
        return [_ratio(ours[group][name], theirs[group][name]) for ours, theirs in pairs]

    first = own[0]
    costs = [name for name in COSTS if name in first["details"] and name in released[0]["details"]]
    return Comparison(
        first["name"],
        first["unit"],
        own=median(row["spread"]["median"] for row in own),
        released=median(row["spread"]["median"] for row in released),
        ratio=spread(ratios("spread", "median")),
        higher_is_better=first["unit"] in {"1/s", SCALE_UNIT} or bool(first["least"]),
        costs={name: median(ratios("details", name)) for name in costs},
    )


def _ratio(own: float, released: float) -> float:
    if own == released:
        return 1.0
    return own / released if released else math.inf


def _round(part: str, environment: Mapping[str, str], options: argparse.Namespace) -> list[Row]:
    """Run one round of a part in a child process, and return kvraft's rows."""
    changes = ONE_ROUND if options.quick or options.full else ONE_ROUND | SHORT
    script, base = ROOT / "benchmarks" / "one_round.py", "QUICK" if options.quick else "FULL"
    with tempfile.NamedTemporaryFile("r") as file:
        command = [sys.executable, script, part, base, repr(changes), file.name]
        # Without a PATH, the suite does not spend time on the other stores that are on it.
        subprocess.run(command, env={**environment, "PATH": os.devnull}, check=True)
        rows = json.load(file)
    return [row for row in rows if not any(store in row["name"] for store in OTHER_STORES)]


def _measure(part: str, folder: Path, options: argparse.Namespace) -> list[Comparison]:
    own: list[list[Row]] = []
    released: list[list[Row]] = []
    versions = [(own, environment_of(ROOT)), (released, environment_of(folder))]
    for _ in range(options.rounds):
        for rounds, environment in versions:
            rounds.append(_round(part, environment, options))
        versions.reverse()
    return compare(own, released)


def _show(title: str, comparisons: Sequence[Comparison]) -> None:
    costs = (f"CPU ratio, {DETAILS[name]}" for name in COSTS)
    table = Table("figure", "unit", "checkout", RELEASED, "ratio", *costs, "", title=title)
    for each in comparisons:
        table.add_row(
            each.name,
            each.unit,
            shown(each.own),
            shown(each.released),
            f"{each.ratio.median:.2f} ({each.ratio.low:.2f} to {each.ratio.high:.2f})",
            *(f"{each.costs[name]:.2f}" if name in each.costs else "" for name in COSTS),
            "[bold red]WORSE[/bold red]" if each.is_worse else "ok",
        )
    Console(width=max(Console().width, WIDTH)).print(table)


def _parse(arguments: list[str] | None) -> argparse.Namespace:
    prog = "python -m benchmarks.versus_release"
    parser = argparse.ArgumentParser(prog=prog, description=__doc__)
    parser.add_argument("parts", nargs="+", choices=PARTS, metavar="PART", help=", ".join(PARTS))
    parser.add_argument("--rounds", type=positive, default=3, metavar="N", help="default: 3")
    sizes = parser.add_mutually_exclusive_group()
    sizes.add_argument("--quick", action="store_true", help="use tiny sizes, as a smoke test")
    sizes.add_argument("--full", action="store_true", help="use the sizes of `make bench`")
    options = parser.parse_args(arguments)
    if not is_in_clone(LAST_RELEASE):
        parser.error(f"{RELEASED} is not in this clone; run `git fetch --unshallow`")
    return options


def main(arguments: list[str] | None = None) -> int:
    """Compare the parts named on the command line, and print a table after each part."""
    options = _parse(arguments)
    worse = False
    with tempfile.TemporaryDirectory(prefix="kvraft-release-") as name:
        folder = Path(name)
        unpack(folder, LAST_RELEASE)
        # A node that has to compile its modules starts more slowly and uses more memory.
        for sources in (folder, ROOT / "kvraft", ROOT / "client"):
            compileall.compile_dir(sources, quiet=1)
        for part in options.parts:
            begun, before = time.monotonic(), load()
            comparisons = _measure(part, folder, options)
            took_s = time.monotonic() - begun
            _show(f"{part}: measured in {took_s:.0f} s, load average before: {before}", comparisons)
            worse |= any(each.is_worse for each in comparisons)
    return int(worse)


if __name__ == "__main__":
    sys.exit(main())
