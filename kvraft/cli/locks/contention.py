"""`kvraft contention`: live tables of contended keys and locks."""

import os
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Any

import click
lazy from rich.console import Group
lazy from rich.live import Live

from kvraft.cli.locks.listing import lock_request_json
from kvraft.cli.ui.durations import TIME, at_least
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import bytes_json, print_json, print_table, table_of
from kvraft.formats.printable import printable
from kvraft_client._results.locks import Contention, Histogram, KeyContention, LockContention
lazy from kvraft_client import Client

INTERVAL_S = 1.0
SHARES = {"p50": 0.5, "p99": 0.99}
KEY_COLUMNS = ("key", "attempts", "conflicts", "rate")
LOCK_COLUMNS = (
    "lock", "grants", "waits", "abandoned", "wait p50", "wait p99", "hold p50", "hold p99",
    "queue",
)  # fmt: skip
HOLDER_COLUMNS = ("lock", "holders", "blocked")


app = Commands()


@app.client_command("contention", "kvraft contention --once")
@click.option("--once", is_flag=True, help="Print once and exit.")
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=20,
    metavar="N",
    help="Maximum number of rows per table.",
)
@click.option(
    "--interval",
    type=at_least(0.05),
    default=INTERVAL_S,
    metavar=TIME,
    help="Time between refreshes.",
)
def contention(settings: Settings, *, once: bool, limit: int, interval: float) -> None:
    """Show the keys with the most conflicts, and the most contended locks.

    Locks with waiters or many recent refusals come first, and then those with the longest waits.
    The current leader has collected these figures since it started, from each first conflict or
    wait. The table's `waits` includes the requests that are still in the queue. On a terminal, the
    tables refresh until Ctrl-C; otherwise they are printed once.
    """
    with settings.client() as kv:
        if settings.as_json:
            print_json(contention_json(kv.contention(limit=limit)))
        elif once or not sys.stdout.isatty():
            for columns, rows in _parts(kv.contention(limit=limit)):
                print_table(columns, rows)
        else:
            _live(kv, limit, interval)


def _live(kv: Client, limit: int, interval_s: float) -> None:
    def exit_at_once(*_signal: object) -> None:
        # Exit directly, because a KeyboardInterrupt in a gRPC call can make the channel hang.
        # The signal may have interrupted a write, so the buffer of sys.stdout cannot be used.
        os.write(sys.stdout.fileno(), b"\n")
        os._exit(0)

    with Live(_tables(kv.contention(limit=limit)), auto_refresh=False) as live:
        live.console.show_cursor()
        before = signal.signal(signal.SIGINT, exit_at_once)
        try:
            while True:
                time.sleep(interval_s)
                live.update(_tables(kv.contention(limit=limit)), refresh=True)
        finally:
            signal.signal(signal.SIGINT, before)


def _tables(seen: Contention) -> Any:
    return Group(*(table_of(columns, rows) for columns, rows in _parts(seen)))


def _parts(seen: Contention) -> Iterator[tuple[Sequence[str], list[Sequence[Any]]]]:
    yield KEY_COLUMNS, [_key_row(each) for each in seen.keys]
    yield LOCK_COLUMNS, [_lock_row(each) for each in seen.locks]
    yield HOLDER_COLUMNS, [_holder_row(each) for each in seen.locks]


def _key_row(key: KeyContention) -> Sequence[Any]:
    certain = key.conflicts - key.error  # the conflicts among the counted attempts
    rate = certain / key.attempts if key.attempts else 0.0
    conflicts = f"{certain} to {key.conflicts}" if key.error else certain
    return (printable(key.key), key.attempts, conflicts, f"{rate:.1%}")


def _lock_row(lock: LockContention) -> Sequence[Any]:
    return (
        printable(lock.name),
        lock.grants,
        lock.waits + lock.queue_length,
        lock.abandoned,
        *(_shown(lock.wait_ms, share) for share in SHARES.values()),
        *(_shown(lock.hold_ms, share) for share in SHARES.values()),
        lock.queue_length,
    )


def _holder_row(lock: LockContention) -> Sequence[Any]:
    holders = ", ".join(f"{each.token} {printable(each.owner)}".strip() for each in lock.holders)
    over = f" ({lock.overheld} held too long)" if lock.overheld else ""
    blockers = " waits for ".join(printable(each.encode()) for each in lock.blockers)
    return (printable(lock.name), holders + over, blockers)


def _shown(histogram: Histogram, share: float) -> str | None:
    found = histogram.quantile(share)
    if found is None:
        return None
    is_capped = sum(histogram.counts[: len(histogram.bounds)]) < share * histogram.count
    return f"> {found / 1000:g} s" if is_capped else f"{found} ms"


def contention_json(seen: Contention) -> dict[str, Any]:
    return {
        "node": seen.node,
        "keys": [
            {
                **bytes_json("key", each.key),
                "attempts": each.attempts,
                "conflicts": each.conflicts,
                "error": each.error,
            }
            for each in seen.keys
        ],
        "locks": [_lock_json(each) for each in seen.locks],
    }


def _lock_json(lock: LockContention) -> dict[str, Any]:
    return {
        **bytes_json("name", lock.name),
        "grants": lock.grants,
        "waits": lock.waits,
        "abandoned": lock.abandoned,
        "wait_ms": _histogram_json(lock.wait_ms),
        "hold_ms": _histogram_json(lock.hold_ms),
        "queue_length": lock.queue_length,
        "overheld": lock.overheld,
        "holders": [lock_request_json(each) for each in lock.holders],
        "blockers": list(lock.blockers),
        "error": lock.error,
    }


def _histogram_json(histogram: Histogram) -> dict[str, Any]:
    return {
        "bounds": list(histogram.bounds),
        "counts": list(histogram.counts),
        "sum": histogram.total,
        **{name: histogram.quantile(share) for name, share in SHARES.items()},
    }
