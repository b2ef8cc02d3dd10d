"""`kvraft get` and `kvraft list`."""

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kvraft.cli.ui.arguments import (
    AtRevision,
    End,
    Key,
    Limit,
    MaxAge,
    MinRevision,
    Prefix,
    PrefixFirst,
    Serializable,
    Start,
    one_prefix,
)
from kvraft.cli.ui.exit_status import failure
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import entry_json, print_entries, print_json, tell_if_old
from kvraft.formats.printable import printable
from kvraft_client._results.keys import Entry
from kvraft_client.errors import LeaseNotFound

if TYPE_CHECKING:
    from kvraft_client import Client

TTL_READS = 10
"""Attempts to read a key and its lease. Each write with a TTL replaces the key's lease."""
ShowTtl = Annotated[
    bool,
    typer.Option(
        "--show-ttl",
        help="Also show the minimum time until the key expires, and its full TTL. `-o json` adds "
        "`remaining_ms` and `ttl_ms`, which are null for a key without a lease.",
    ),
]

app = Commands()


@app.client_command("get", "kvraft get seat/14C -o json")
def get(
    settings: Settings,
    key: Key,
    *,
    revision: AtRevision = None,
    serializable: Serializable = False,
    min_revision: MinRevision = None,
    max_age: MaxAge = None,
    raw: Annotated[bool, typer.Option("--raw", help="Print only the bytes of the value.")] = False,
    show_ttl: ShowTtl = False,
) -> None:
    """Read a key. Exit status 2 if it does not exist (`-o json` then prints null)."""
    if show_ttl and (raw or serializable or revision is not None):
        raise typer.BadParameter(
            "--show-ttl adds the current TTL to the current entry, so it cannot be combined with "
            "--raw, --revision or --serializable"
        )
    with settings.client() as kv:
        read = partial(
            kv.get,
            key,
            revision=revision,
            consistency="serializable" if serializable else "linearizable",
            min_revision=min_revision,
            max_age=max_age,
        )
        entry, more = _with_ttl(kv, read) if show_ttl else (read(), {})
        if serializable:
            tell_if_old(kv)
    if settings.as_json and not raw:
        fields = entry_json(entry)
        print_json(fields and fields | more)
    elif entry is None:
        then = "" if revision is None else f" at revision {revision}"
        typer.echo(f"kvraft: no key {key!r}{then}", err=True)
    elif raw:
        sys.stdout.buffer.write(entry.value)
        sys.stdout.buffer.flush()
    else:
        print_entries([entry], **({"ttl": _ttl_text(**more)} if more else {}))
    if entry is None:
        raise typer.Exit(2)


def _with_ttl(
    kv: Client, read: Callable[[], Entry | None]
) -> tuple[Entry | None, dict[str, int | None]]:
    """Read an entry, and the TTL and the remaining time of its lease."""
    for _ in range(TTL_READS):
        entry = read()
        if entry is None or not entry.lease_id:
            return entry, {"ttl_ms": None, "remaining_ms": None}
        with suppress(LeaseNotFound):  # since the read, the key has expired or was written again
            lease = kv.leases.describe(entry.lease_id)
            return entry, {"ttl_ms": lease.ttl_ms, "remaining_ms": lease.remaining_ms}
    raise failure("error: the key's lease changed during each attempt to read it: try again")


def _ttl_text(ttl_ms: int | None, remaining_ms: int | None) -> str:
    if ttl_ms is None or remaining_ms is None:
        return "none"
    return f"{remaining_ms / 1_000:.15g} of {ttl_ms / 1_000:.15g} s"


@app.client_command("list", "kvraft list --prefix seat/ --limit 20")
def list_entries(
    settings: Settings,
    first: PrefixFirst = None,
    *,
    prefix: Prefix = None,
    start: Start = None,
    end: End = None,
    revision: AtRevision = None,
    keys_only: Annotated[bool, typer.Option("--keys-only", help="Omit the values.")] = False,
    limit: Limit = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="Begin with the last key.")] = False,
    count: Annotated[bool, typer.Option("--count", help="Print only the number of keys.")] = False,
    serializable: Serializable = False,
    min_revision: MinRevision = None,
    max_age: MaxAge = None,
) -> None:
    """List all keys, or the keys with a prefix or in a range.

    Keys are sorted and come from a single revision. `-o json` prints {"entries": [...]}, or with
    --count {"count": N}.
    """
    under = one_prefix(first, prefix) or ""
    if under and (start, end) != (None, None):
        raise typer.BadParameter("--prefix cannot be combined with --start or --end")
    if count and limit is not None:
        raise typer.BadParameter("--count counts all keys, so it cannot be combined with --limit")
    options: dict[str, Any] = {
        "start": start,
        "end": end,
        "revision": revision,
        "consistency": "serializable" if serializable else "linearizable",
        "min_revision": min_revision,
        "max_age": max_age,
    }
    with settings.client() as kv:
        if serializable:
            tell_if_old(kv)
        if count:
            number = kv.count(under, **options)
            if settings.as_json:
                print_json({"count": number})
            else:
                typer.echo(number)
            return
        entries = kv.list(under, limit=limit, reverse=reverse, keys_only=keys_only, **options)
        if settings.as_json:
            # Mark omitted values, or `kvraft import` would load them as empty values.
            marked = (replace(each, value_omitted=True) if keys_only else each for each in entries)
            print_json({"entries": [entry_json(entry) for entry in marked]})
        elif keys_only:
            for entry in entries:
                typer.echo(printable(entry.key))
        else:
            print_entries(entries)
