"""`kvraft bench`: measure a cluster's throughput and latency from one client process."""

import asyncio
import json
import os
import secrets
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.testing.closed_loop import Measured, closed_loop
from kvraft.cli.testing.workloads import VALUE_BYTES, Workloads
from kvraft.cli.ui.arguments import path_of
from kvraft.cli.ui.durations import TIME, at_least
from kvraft.cli.ui.exit_status import INTERRUPTED, print_stderr
from kvraft.cli.ui.options import Commands, Settings, ValueChoice
from kvraft.cli.ui.output import print_json, print_table, progress_bar
from kvraft_client.errors import KvraftError

CALLERS_MAX = 4_096
"""Maximum number of concurrent callers. With more, the benchmark client would be the bottleneck."""
WARM_S = 0.5
"""Longest warm-up before each measurement, to open connections and fill caches."""
SHARES = {"p50_ms": 0.5, "p95_ms": 0.95, "p99_ms": 0.99}
COLUMNS = ("workload", "callers", "a second", "p50", "p95", "p99", "done", "unknown", "failed")


class Workload(StrEnum):
    CAS = "cas"
    PUT = "put"
    READ = "read"
    UPDATE = "update"
    LOCK = "lock"


@dataclass(frozen=True, slots=True)
class Row:
    workload: str
    callers: int
    measured: Measured

    def as_json(self) -> dict[str, Any]:
        """Return the row as JSON. Latencies are null if no operation succeeded."""
        found = self.measured
        return {
            "workload": self.workload,
            "callers": self.callers,
            "seconds": round(found.seconds, 3),
            "rate": round(found.rate, 1),
            **{name: found.quantile_ms(share) for name, share in SHARES.items()},
            "done": len(found.took_ms),
            "unknown": found.unknown,
            "failed": found.failed,
        }

    def cells(self) -> Sequence[Any]:
        found = self.measured
        times = (found.quantile_ms(share) for share in SHARES.values())
        return (
            self.workload,
            self.callers,
            f"{found.rate:,.0f}",
            *(None if each is None else f"{each:.2f} ms" for each in times),
            len(found.took_ms),
            found.unknown,
            found.failed,
        )


app = Commands()


@app.client_command("bench", "kvraft bench --workload cas --callers 1,16 --seconds 2")
@click.option(
    "--workload",
    type=ValueChoice(Workload, case_sensitive=False),
    multiple=True,
    metavar="|".join(Workload),
    help="Workload to measure. May be repeated. Default: all.",
)
@click.option(
    "--callers",
    default="1,16,64",
    metavar="N,N",
    help="Numbers of concurrent callers; each is measured separately.",
)
@click.option(
    "--seconds", type=at_least(0.1), default=3.0, metavar=TIME, help="Time per measurement."
)
@click.option(
    "--json", "as_json", type=path_of, metavar="FILE", help="Also write the results to this file."
)
def bench(
    settings: Settings,
    *,
    workload: tuple[Workload, ...],
    callers: str,
    seconds: float,
    as_json: Path | None,
) -> None:
    """Measure a cluster's throughput and latency.

    The workloads are compare-and-set, put, linearizable read, update of one shared key, and lock
    plus release. All callers share one client, and each has one operation in flight. Values have
    256 bytes. The keys use their own prefix and are deleted afterwards. The load affects other
    users of the cluster. Ctrl-C prints the results so far.
    """
    numbers = _numbers(callers)
    names = [each.value for each in workload or Workload]
    if as_json is not None and not as_json.parent.is_dir():
        raise click.BadParameter(f"there is no directory {as_json.parent}", param_hint="'--json'")
    rows: list[Row] = []
    plan = [(name, number) for name in names for number in numbers]
    interrupted = asyncio.run(_measure(settings, plan, seconds, rows))
    figures = {"value_bytes": VALUE_BYTES, "rows": [row.as_json() for row in rows]}
    if as_json is not None:
        as_json.write_text(json.dumps(figures, indent=1) + "\n")
    if settings.as_json:
        print_json(figures)
    else:
        print_table(COLUMNS, (row.cells() for row in rows))
    for row in rows:
        if row.measured.first_error:
            print_stderr(f"{row.workload}, {row.callers} callers: {row.measured.first_error}")
    if interrupted:
        raise Exit(INTERRUPTED)
    if any(not row.measured.took_ms for row in rows):
        raise Exit(1)


def _numbers(text: str) -> list[int]:
    numbers = [int(part) if part.isascii() and part.isdigit() else 0 for part in text.split(",")]
    if not all(1 <= number <= CALLERS_MAX for number in numbers):
        hint = f"expected comma-separated numbers from 1 to {CALLERS_MAX}, got {text!r}"
        raise click.BadParameter(hint, param_hint="'--callers'")
    return numbers


async def _measure(
    settings: Settings, plan: Sequence[tuple[str, int]], seconds: float, rows: list[Row]
) -> bool:
    """Run the planned measurements, and return whether Ctrl-C interrupted them."""
    prefix = f"kvraft-bench/{secrets.token_hex(4)}/"
    with _stopped_by_ctrl_c() as stop, progress_bar(len(plan), completed=-1) as step:
        async with settings.async_client() as client:
            workloads = Workloads(client, prefix)
            try:
                for name, callers in plan:
                    step(1, f"{name}, {callers} callers")
                    await workloads.prepare(callers)
                    if stop.is_set():
                        break
                    operation, warm_s = workloads.operations[name], min(WARM_S, seconds)
                    measured = await closed_loop(
                        operation, callers, seconds, warm_s=warm_s, stop=stop
                    )
                    rows.append(Row(name, callers, measured))
                    if stop.is_set():
                        break
            finally:
                try:
                    await client.delete_prefix(prefix)
                except KvraftError as error:
                    print_stderr(f"could not delete the benchmark keys under {prefix}: {error}")
    return stop.is_set()


@contextmanager
def _stopped_by_ctrl_c() -> Iterator[asyncio.Event]:
    """Yield an event that the first Ctrl-C sets. A second Ctrl-C exits immediately."""
    stop, loop = asyncio.Event(), asyncio.get_running_loop()

    def interrupted() -> None:
        if stop.is_set():
            os._exit(INTERRUPTED)
        stop.set()

    # The event loops of Windows have no `add_signal_handler`.
    before = signal.signal(signal.SIGINT, lambda *_: loop.call_soon_threadsafe(interrupted))
    try:
        yield stop
    finally:
        signal.signal(signal.SIGINT, before)
