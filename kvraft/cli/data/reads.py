"""`kvraft get` and `kvraft list`."""

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import click
from click.exceptions import Exit

from kvraft.cli.ui.arguments import (
    at_revision_option,
    bytes_of,
    end_option,
    key_argument,
    limit_option,
    max_age_option,
    min_revision_option,
    one_prefix,
    prefix_first_argument,
    prefix_option,
    serializable_option,
    start_option,
)
from kvraft.cli.ui.exit_status import failure
from kvraft.cli.ui.moments import moment_option
from kvraft.cli.ui.options import INT64_MAX, Commands, Settings
from kvraft.cli.ui.output import entry_json, print_entries, print_json, print_lines, warn_if_stale
from kvraft.formats.printable import printable
from kvraft_client._results.keys import Entry
from kvraft_client._text.moments import Moment, moment_text
from kvraft_client.errors import LeaseNotFound
lazy from kvraft_client import Client
lazy from kvraft_client._wire.requests import as_range
lazy from kvraft_client.access import prefix_end

TTL_READS = 10
"""Attempts to read a key and its lease. Each write with a TTL replaces the key's lease."""
CLOCK_TOLERANCE = timedelta(minutes=1)
"""The time by which `--at` may be ahead of this machine's clock, as the leader's clock may be."""

app = Commands()
_at_option = moment_option("--at", "Read the state at this moment.")


@app.client_command("get", "kvraft get seat/14C -o json")
@key_argument
@at_revision_option
@_at_option
@serializable_option
@min_revision_option
@max_age_option
@click.option("--raw", is_flag=True, help="Print only the bytes of the value.")
@click.option(
    "--show-ttl",
    is_flag=True,
    help="Also show the minimum time until the key expires, and its full TTL. `-o json` adds "
    "`remaining_ms` and `ttl_ms`, which are null for a key without a lease.",
)
def get(
    settings: Settings,
    key: str,
    *,
    revision: int | None,
    at: Moment | None,
    serializable: bool,
    min_revision: int | None,
    max_age: float | None,
    raw: bool,
    show_ttl: bool,
) -> None:
    """Read a key. Exit status 2 if it does not exist (`-o json` then prints null)."""
    if show_ttl and (raw or serializable or revision is not None or at is not None):
        raise click.BadParameter(
            "--show-ttl adds the current TTL to the current entry, so it cannot be combined with "
            "--raw, --revision, --at or --serializable"
        )
    _check_at(at, revision)
    with settings.client() as kv:
        if at is not None:
            revision = kv._revision_at(as_range(key, bytes_of(key) + b"\0"), at)  # noqa: SLF001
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
            warn_if_stale(kv)
    if settings.as_json and not raw:
        fields = entry_json(entry)
        print_json(fields and fields | more)
    elif entry is None:
        then = "" if revision is None else f" at revision {revision}"
        click.echo(f"kvraft: no key {key!r}{then}", err=True)
    elif raw:
        sys.stdout.buffer.write(entry.value)
        sys.stdout.buffer.flush()
    else:
        print_entries([entry], **({"ttl": _ttl_text(**more)} if more else {}))
    if entry is None:
        raise Exit(2)


def _check_at(at: Moment | None, revision: int | None) -> None:
    if at is not None and revision is not None:
        raise click.BadParameter("give either --at or --revision")
    if isinstance(at, datetime) and at > datetime.now(UTC) + CLOCK_TOLERANCE:
        raise click.BadParameter(f"--at: {moment_text(at)} is in the future: check its offset")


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
@prefix_first_argument
@prefix_option
@start_option
@end_option
@click.option(
    "--after",
    metavar="K",
    help="Continue after this key, such as the last key of the previous page. With --reverse, the "
    "listing continues with the lower keys.",
)
@at_revision_option
@_at_option
@click.option("--keys-only", is_flag=True, help="Omit the values.")
@limit_option
@click.option("--reverse", is_flag=True, help="Begin with the last key.")
@click.option("--count", is_flag=True, help="Print only the number of keys.")
@serializable_option
@min_revision_option
@max_age_option
def list_entries(
    settings: Settings,
    first: str | None,
    *,
    prefix: str | None,
    start: str | None,
    end: str | None,
    after: str | None,
    revision: int | None,
    at: Moment | None,
    keys_only: bool,
    limit: int | None,
    reverse: bool,
    count: bool,
    serializable: bool,
    min_revision: int | None,
    max_age: float | None,
) -> None:
    """List all keys, or the keys with a prefix or in a range.

    Keys are sorted and come from a single revision. `-o json` prints {"entries": [...]}, or with
    --count {"count": N}. With --limit, the field "more" says whether keys were left out.
    """
    under = one_prefix(first, prefix) or ""
    if under and (start, end) != (None, None):
        raise click.BadParameter(
            "--prefix cannot be combined with --start or --end: to continue a listing within a "
            "prefix, give its last key as --after"
        )
    if count and (limit, after) != (None, None):
        raise click.BadParameter(
            "--count counts all keys, so it cannot be combined with --limit or --after"
        )
    _check_at(at, revision)
    options: dict[str, Any] = {
        "start": start,
        "end": end,
        "revision": revision,
        "consistency": "serializable" if serializable else "linearizable",
        "min_revision": min_revision,
        "max_age": max_age,
    }
    with settings.client() as kv:
        if at is not None:
            keys = as_range(under, prefix_end(bytes_of(under))) if under else as_range(start, end)
            options["revision"] = kv._revision_at(keys, at)  # noqa: SLF001
        if serializable:
            warn_if_stale(kv)
        if count:
            number = kv.count(under, **options)
            if settings.as_json:
                print_json({"count": number})
            else:
                click.echo(number)
            return
        listing = partial(kv.list, under, after=after, reverse=reverse, keys_only=keys_only)
        if settings.as_json:
            print_json(_listing_json(partial(listing, **options), limit))
        elif keys_only:
            print_lines(printable(entry.key) for entry in listing(limit=limit, **options))
        else:
            print_entries(listing(limit=limit, **options))


def _listing_json(listing: Callable[..., Iterator[Entry]], limit: int | None) -> dict[str, Any]:
    """Return a listing as JSON. With a limit, `more` tells an import that keys are missing."""
    if limit is None:
        return {"entries": [*map(entry_json, listing())]}
    entries = [*listing(limit=min(limit + 1, INT64_MAX))]
    return {"entries": [*map(entry_json, entries[:limit])], "more": len(entries) > limit}
