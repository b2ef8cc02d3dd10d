"""`kvraft locks`: lock holders and waiters."""

import itertools
from typing import Any

import click

from kvraft.cli.ui.arguments import limit_option
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import bytes_json, lease_json, print_json, print_table
from kvraft.formats.printable import printable
from kvraft_client._results.locks import LockDescription, LockPlace

app = Commands()


@app.client_command("locks", "kvraft locks --prefix jobs/ -o json")
@click.option("--prefix", default="", metavar="P", help="List only locks with this prefix.")
@limit_option
def locks(settings: Settings, *, prefix: str, limit: int | None) -> None:
    """List the locks in use, with their holders and waiters.

    Rows with the mode `turn` are hot keys, on which `modify` and transactions take turns. `-o json`
    prints {"locks": [...], "turns": [...]}.
    """
    with settings.client() as kv:
        found = list(itertools.islice(kv.list_locks(prefix), limit))
        left = None if limit is None else limit - len(found)
        turns = list(itertools.islice(kv.list_locks(prefix, turns=True), left))
    if settings.as_json:
        print_json({"locks": [*map(lock_json, found)], "turns": [*map(lock_json, turns)]})
    else:
        columns = ("lock", "mode", "token", "owner", "lease", "age", "waiting")
        print_table(columns, (row for each in found + turns for row in _rows(each)))


def lock_json(lock: LockDescription) -> dict[str, Any]:
    return {
        **bytes_json("name", lock.name),
        "capacity": lock.capacity,
        "holders": [lock_request_json(each) for each in lock.holders],
        "waiters": [lock_request_json(each) for each in lock.waiters],
        "holder_count": lock.holder_count,
        "waiter_count": lock.waiter_count,
    }


def lock_request_json(place: LockPlace) -> dict[str, Any]:
    """Return a lock's holder or waiter as JSON. A waiter has no fencing token yet."""
    return {
        "place": place.place,
        **bytes_json("owner", place.owner),
        "lease_id": lease_json(place.lease_id),
        "mode": place.mode,
        "token": place.token or None,
        "age_s": place.age_s,
    }


def _rows(lock: LockDescription) -> list[tuple[Any, ...]]:
    rows: list[tuple[Any, ...]] = []
    for place in (*lock.holders, *lock.waiters):
        first, is_turn = not rows, place.mode == "turn"
        rows.append(
            (
                printable(lock.name) if first else None,
                place.mode if lock.capacity == 1 else f"{place.mode}, {lock.capacity}",
                "has the turn" if is_turn and place.token else place.token or "waits",
                printable(place.owner),
                place.lease_id or None,
                f"{place.age_s:.1f} s",
                lock.waiter_count if first else None,
            )
        )
    left = lock.holder_count + lock.waiter_count - len(rows)
    if left > 0:
        rows.append((None, None, f"{left} more", None, None, None, None))
    return rows
