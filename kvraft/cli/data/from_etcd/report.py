"""Prints the progress and the result of an import from etcd."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import typer

from kvraft.cli.data.from_etcd.comparison import OWN_PREFIX, Comparison
from kvraft.cli.data.from_etcd.plan import Plan
from kvraft.cli.data.from_etcd.reading import Changes
from kvraft.cli.ui.exit_status import note, tell
from kvraft.cli.ui.output import bytes_json, count_of_keys, print_json, progress_bar

LINE_S = 5.0
"""Interval between the progress lines that replace the bar if stderr is not a terminal."""


@contextmanager
def progress(label: str, total: int) -> Iterator[Callable[[], None]]:
    """Show the progress of one pass; yield a function to call for each key."""
    done, line_at, has_bar = 0, time.monotonic() + LINE_S, sys.stderr.isatty()
    with progress_bar(total) as advance_bar:

        def advance() -> None:
            nonlocal done, line_at
            done += 1
            advance_bar(1, label)
            if not has_bar and time.monotonic() >= line_at:
                line_at = time.monotonic() + LINE_S
                tell(f"{label}: {done} of {count_of_keys(total)}")

        yield advance


@dataclass(frozen=True, slots=True)
class Result:
    """The result of an import that has been verified."""

    loaded: int
    deleted: int
    revision: int
    """kvraft's revision after the import."""
    changes: Changes


def print_report(
    comparison: Comparison, plan: Plan, result: Result | None, *, as_json: bool
) -> None:
    """Print the summary. `result` is None after a dry run or a refusal."""
    if as_json:
        print_json(_as_json(comparison, plan, result))
    else:
        typer.echo(_summary(comparison, plan, result))
    if plan.own:
        note(
            f"etcd has {count_of_keys(plan.own.count)} under {OWN_PREFIX.decode()} ({plan.own}), "
            "where kvraft's client and commands keep their run records, schedules and leaders"
        )
    if not comparison.source.count:
        note("etcd has no keys" + " with this prefix" * bool(comparison.source.prefix))
    if result is not None:
        _print_consequences(comparison, result)


def _as_json(comparison: Comparison, plan: Plan, result: Result | None) -> dict[str, object]:
    return {
        "loaded": 0 if result is None else result.loaded,
        "deleted": 0 if result is None else result.deleted,
        "new": plan.new,
        "same": plan.same,
        "different": [bytes_json("key", key) for key in plan.different.first],
        "different_count": plan.different.count,
        "extra": [bytes_json("key", key) for key in plan.extra.first],
        "extra_count": plan.extra.count,
        "expired": comparison.expired,
        "leases": len(comparison.leases.ttls),
        "verified": result is not None,
        "etcd_revision": comparison.source.revision,
        "kvraft_revision": None if result is None else result.revision,
        "etcd_changes": None if result is None else result.changes._asdict(),
    }


def _summary(comparison: Comparison, plan: Plan, result: Result | None) -> str:
    choices, source = comparison.choices, comparison.source
    if result is not None:
        told = [f"loaded {count_of_keys(result.loaded)}"]
    elif choices.dry_run:
        told = [f"would load {count_of_keys(plan.puts)}"]
    else:
        told = ["loaded 0 keys"]
    if plan.same:
        told.append(f"{plan.same} already present")
    if plan.different:
        told.append(f"{plan.different.count} with a different value or lease ({plan.different})")
    if plan.extra:
        fate = "deleted from" if result is not None and choices.delete_extra else "only in"
        told.append(f"{plan.extra.count} {fate} kvraft ({plan.extra})")
    if comparison.expired:
        told.append(f"{comparison.expired} left out because the lease has ended")
    text = ", ".join(told)
    if result is None:
        return f"{text}; etcd has {count_of_keys(source.count)} at revision {source.revision}"
    verified = count_of_keys(source.count - comparison.expired)
    return f"{text}; verified {verified} against etcd's revision {source.revision}"


def _print_consequences(comparison: Comparison, result: Result) -> None:
    revision, ttls = comparison.source.revision, comparison.leases.ttls
    if ttls:
        note(
            f"leases keep their IDs, and their TTLs start again now ({len(ttls)} in all): the "
            f"first expires in {min(ttls.values())} s, unless its holder renews it in kvraft"
        )
    note(
        f"revisions are not copied: etcd was at {revision}, and kvraft is at {result.revision}. "
        "Restart every program that remembers revisions, such as all Kubernetes components, "
        "Patroni and lock holders. Otherwise its watches miss changes and its comparisons are wrong"
    )
    if not result.changes.is_empty:
        tell(
            f"WARNING: etcd has changed since revision {revision} ({result.changes}), and kvraft "
            "LACKS THESE CHANGES. Before any program moves to kvraft, stop the programs that write "
            "to etcd, and run the command again with --overwrite --delete-extra"
        )
