"""Benchmark results, and their output as a terminal table and as JSON."""

import json
import os
import platform
import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from rich.console import Console
from rich.table import Table

from benchmarks.machine import describe

WIDTH = 120
"""Minimum table width in columns, also when the output is redirected to a file."""

DETAILS = {
    "p50_ms": "p50",
    "p95_ms": "p95",
    "p99_ms": "p99",
    "leader_us": "leader",
    "follower_us": "follower",
    "servers_us": "all servers",
    "client_us": "client",
    "unknown": "unknown",
    "failed": "failed",
}
"""The column heading for each key of `Row.details`."""

SCALE_UNIT = "puts per second"
"""Unit of the rows of the `scale` benchmark, which get a Markdown table of their own."""

Step = Callable[[], None]
Progress = Callable[[str, int], Step]
"""Opens a progress bar with a label and a step count, and returns a function that advances it."""


@dataclass(frozen=True, slots=True)
class Spread:
    """Minimum, median, 95th percentile and maximum of some measurements."""

    low: float
    median: float
    p95: float
    high: float
    count: int


@dataclass(frozen=True, slots=True)
class Row:
    """One benchmark result. `goals` holds upper limits for fields of `spread`, such as `median`."""

    name: str
    unit: str
    spread: Spread
    goals: Mapping[str, float] = field(default_factory=dict)
    note: str = ""
    least: Mapping[str, float] = field(default_factory=dict)
    """Lower limits for fields of `spread`, used when higher values are better."""
    workload: str = ""
    """The benchmark case, if this row belongs to a comparison of several stores."""
    store: str = ""
    """The measured store. Empty in a row that holds the ratio between kvraft and another store."""
    details: Mapping[str, float] = field(default_factory=dict)
    """Medians over the rounds, such as `rate`, `p50_ms`, and `leader_us` (CPU time per
    operation).
    """
    servers_us: tuple[float, float] | None = None
    """In a ratio row: the server CPU time per operation of kvraft and of the other store. CPU time
    is less sensitive to machine load than throughput is.
    """
    aim: float | None = None
    """A median beyond the goal that tuning aims for. It does not affect `met`."""

    @property
    def met(self) -> bool | None:
        """Whether all goals are met, or None if the row has no goal."""
        if not self.goals and not self.least:
            return None
        within = all(getattr(self.spread, which) <= most for which, most in self.goals.items())
        return within and all(getattr(self.spread, which) >= x for which, x in self.least.items())


def spread(values: Sequence[float]) -> Spread:
    """Summarize a non-empty sequence of measurements."""
    ordered = sorted(values)
    p95 = ordered[min(len(ordered) - 1, int(len(ordered) * 0.95))]
    return Spread(ordered[0], statistics.median(ordered), p95, ordered[-1], len(ordered))


def medians(rounds: Sequence[Mapping[str, float]]) -> dict[str, float]:
    """Return the median of each figure over the rounds."""
    return {name: statistics.median(each[name] for each in rounds) for name in rounds[0]}


def machine() -> str:
    """Describe this machine in one line."""
    return f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}"


def load() -> float:
    """Return the one-minute load average. Results are unreliable if it exceeds the core count."""
    return round(os.getloadavg()[0], 2)


def shown(value: float) -> str:
    """Format a number with three significant digits, or as a whole number from 100 upward."""
    return f"{value:.3g}" if value < 100 else f"{value:,.0f}"


def against(servers_us: Sequence[float]) -> str:
    """Format the CPU times of two stores, such as "1,500 against 1,350 µs"."""
    return f"{' against '.join(map(shown, servers_us))} µs"


def beside_goal(aim: float | None) -> str:
    """Format an aim so that it can follow a goal's verdict."""
    return "" if aim is None else f" (aim: {shown(aim)})"


def show(rows: Sequence[Row]) -> None:
    """Print a table; missed goals are marked."""
    table = Table("figure", "unit", "median", "low", "p95", "high", "n", "goal", title=machine())
    for row in rows:
        values = (row.spread.median, row.spread.low, row.spread.p95, row.spread.high)
        cells = [shown(value) for value in values]
        name = f"{row.name} ({against(row.servers_us)})" if row.servers_us else row.name
        table.add_row(name, row.unit, *cells, str(row.spread.count), _goal(row))
    console = Console(width=max(Console().width, WIDTH))
    console.print(table)
    if any(row.details for row in rows):
        console.print(_details(rows))
    for row in rows:
        if row.note:
            console.print(f"{row.name}: {row.note}", markup=False, highlight=False)


def _details(rows: Sequence[Row]) -> Table:
    """Return a table of the latencies and the CPU time per operation."""
    title = "median latency (ms) and CPU time per operation (µs)"
    table = Table("figure", *DETAILS.values(), title=title)
    for row in rows:
        if row.details:
            found = (row.details.get(name) for name in DETAILS)
            table.add_row(row.name, *("" if each is None else shown(each) for each in found))
    return table


def _goal(row: Row) -> str:
    if row.met is None:
        return ""
    most = [f"{which} {value:.3g}" for which, value in row.goals.items()]
    least = [f"{which} at least {value:.3g}" for which, value in row.least.items()]
    text = ", ".join(most + least)
    verdict = f"{text}: met" if row.met else f"[bold red]{text}: MISSED[/bold red]"
    return verdict + beside_goal(row.aim)


def save(
    rows: Sequence[Row],
    file: Path,
    *,
    quick: bool,
    loads: Mapping[str, float],
    where: Mapping[str, str] | None = None,
) -> None:
    """Write the results as JSON. `loads` has the load average before each part, and `where`
    describes the machine.
    """
    file.parent.mkdir(parents=True, exist_ok=True)
    content = {
        "machine": dict(describe() if where is None else where),
        "stores": sorted({row.store for row in rows} - {""}),
        "quick": quick,
        "load_before": dict(loads),
        "rows": [{**asdict(row), "met": row.met} for row in rows],
    }
    file.write_text(json.dumps(content, indent=1) + "\n")
