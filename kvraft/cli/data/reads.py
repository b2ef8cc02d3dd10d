"""`kvraft get` and `kvraft list`."""

import itertools
import sys
from dataclasses import replace
from typing import Annotated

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
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import entry_json, print_entries, print_json, tell_if_old
from kvraft.formats.printable import printable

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
) -> None:
    """Read a key. Exit status 2 if it does not exist (`-o json` then prints null)."""
    with settings.client() as kv:
        entry = kv.get(
            key,
            revision=revision,
            consistency="serializable" if serializable else "linearizable",
            min_revision=min_revision,
            max_age=max_age,
        )
        if serializable:
            tell_if_old(kv)
    if settings.as_json and not raw:
        print_json(entry_json(entry))
    elif entry is None:
        then = "" if revision is None else f" at revision {revision}"
        typer.echo(f"kvraft: no key {key!r}{then}", err=True)
    elif raw:
        sys.stdout.buffer.write(entry.value)
        sys.stdout.buffer.flush()
    else:
        print_entries([entry])
    if entry is None:
        raise typer.Exit(2)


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
    serializable: Serializable = False,
    min_revision: MinRevision = None,
    max_age: MaxAge = None,
) -> None:
    """List all keys, or the keys with a prefix or in a range.

    Keys are sorted and come from a single revision. `-o json` prints {"entries": [...]}.
    """
    under = one_prefix(first, prefix) or ""
    if under and (start, end) != (None, None):
        raise typer.BadParameter("--prefix cannot be combined with --start or --end")
    with settings.client() as kv:
        found = kv.list(
            under,
            start=start,
            end=end,
            keys_only=keys_only,
            revision=revision,
            consistency="serializable" if serializable else "linearizable",
            min_revision=min_revision,
            max_age=max_age,
        )
        if serializable:
            tell_if_old(kv)
        entries = itertools.islice(found, limit)
        if settings.as_json:
            # Mark omitted values, or `kvraft import` would load them as empty values.
            marked = (replace(each, value_omitted=True) if keys_only else each for each in entries)
            print_json({"entries": [entry_json(entry) for entry in marked]})
        elif keys_only:
            for entry in entries:
                typer.echo(printable(entry.key))
        else:
            print_entries(entries)
