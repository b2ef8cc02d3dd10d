"""Prints what `kvraft undo` has done, or would do."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

import click

from kvraft.cli.data.watch import time_text
from kvraft.cli.ui.output import bytes_json, print_lines, print_table
from kvraft.formats.printable import count_of_keys, printable
lazy from kvraft_client import Event, UndoResult

SHOWN_KEYS = 10
"""Keys that the report shows of a list that needs no decision. `-o json` has all of them."""


def result_json(result: UndoResult, command: str | None, *, applied: bool) -> dict[str, Any]:
    unchanged = set(result.unchanged)
    return {
        "applied": applied,
        "users": _users(result),
        "restored": [
            {**bytes_json("key", key), "unchanged": key in unchanged} for key in result.restored
        ],
        "deleted": [bytes_json("key", key) for key in result.deleted],
        "kept": [
            {**bytes_json("key", each.key), "reason": each.reason, "message": each.message}
            for each in result.kept
        ],
        "partial": [
            {
                "revision": event.revision,
                "time": _time(event),
                "user": event.user,
                "kept": [bytes_json("key", key) for key in keys],
            }
            for event, keys in _partial(result)
        ],
        "partial_complete": result.partial_complete,
        "revisions": result.revisions,
        "command": command,
    }


def print_result(result: UndoResult, command: str | None, *, applied: bool) -> None:
    if not result.selected:
        click.echo("no change is selected, so there is nothing to undo")
        return
    print_table(("user", "keys", "changes", "first", "last"), map(_user_row, _users(result)))
    print_lines(_lines(result, applied=applied))
    if command is not None:
        click.echo(
            "\nNothing was written. Rights, invariants, guards and quotas can still refuse a key. "
            f"To apply this report, run:\n{command}"
        )
    elif result.revisions:
        click.echo(f"\nthe undo wrote from rev:{result.revisions[0]} to rev:{result.revisions[-1]}")


def _lines(result: UndoResult, *, applied: bool) -> Iterator[str]:
    restore, delete, keep = (
        ("restored", "deleted", "kept")
        if applied
        else ("would restore", "would delete", "would keep")
    )
    already = (
        f" ({len(result.unchanged)} already had the earlier state)" if result.unchanged else ""
    )
    yield f"\n{restore} {count_of_keys(len(result.restored))}{already}"
    yield from _some(result.restored)
    yield f"{delete} {count_of_keys(len(result.deleted))}"
    yield from _some(result.deleted)
    yield f"{keep} {count_of_keys(len(result.kept))}"
    for each in result.kept:
        yield f"  {printable(each.key)}: {printable(each.message)}"
    for event, keys in _partial(result):
        user = "" if event.user is None else f" by {printable(event.user)}"
        yield (
            f"the transaction at revision {event.revision}{user} {'is' if applied else 'would be'} "
            f"reversed only in part, without {count_of_keys(len(keys))}"
        )
        yield from _some(keys)
    if not result.partial_complete:
        yield (
            "not all changes outside the prefix could be read, so more transactions may be "
            "reversed only in part"
        )


def _some(keys: Sequence[bytes]) -> Iterator[str]:
    for key in keys[:SHOWN_KEYS]:
        yield f"  {printable(key)}"
    if len(keys) > SHOWN_KEYS:
        yield f"  ... and {len(keys) - SHOWN_KEYS} more, which -o json lists"


def _users(result: UndoResult) -> list[dict[str, Any]]:
    """Summarize the selected changes of each user, beginning with the user of the oldest."""
    changes = defaultdict[str | None, list["Event"]](list)
    for event in reversed(result.selected):
        changes[event.user].append(event)
    return [
        {
            "user": user,
            "keys": len({each.key for each in events}),
            "changes": len(events),
            "first_revision": events[0].revision,
            "first_time": _time(events[0]),
            "last_revision": events[-1].revision,
            "last_time": _time(events[-1]),
        }
        for user, events in changes.items()
    ]


def _user_row(summary: dict[str, Any]) -> tuple[object, ...]:
    first, last = (
        f"{summary[f'{end}_time'] or ''} rev:{summary[f'{end}_revision']}".lstrip()
        for end in ("first", "last")
    )
    return printable(summary["user"] or "(none)"), summary["keys"], summary["changes"], first, last


def _partial(result: UndoResult) -> list[tuple[Event, tuple[bytes, ...]]]:
    """Return a change of each transaction that is reversed in part, with the keys that are not."""
    changes = {each.revision: each for each in result.selected if each.revision in result.partial}
    return [(changes[revision], keys) for revision, keys in result.partial.items()]


def _time(event: Event) -> str | None:
    return time_text(event.time, "milliseconds")
