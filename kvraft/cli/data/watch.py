"""`kvraft watch`: print changes of keys."""

import io
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import partial
from threading import Thread
from types import FrameType
from typing import Any

import click

from kvraft import platforms
from kvraft.cli.ui.arguments import (
    end_option,
    note_of_one_key,
    one_key_argument,
    one_target,
    prefix_option,
    start_option,
)
from kvraft.cli.ui.exit_status import failure
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import bytes_json, entry_json, print_json
from kvraft.formats.printable import printable
from kvraft_client.errors import Compacted
lazy from kvraft_client import Event, Watch
lazy from kvraft_client._config.connection import DEFAULT_TIMEOUT_S

app = Commands()


@app.client_command("watch", "kvraft watch --prefix seat/ --previous")
@one_key_argument
@prefix_option
@start_option
@end_option
@click.option(
    "--from-revision",
    type=click.IntRange(min=1),
    metavar="N",
    help="Start at this revision. Default: the next revision.",
)
@click.option("--current", is_flag=True, help="Print the existing keys first, then their changes.")
@click.option("--previous", is_flag=True, help="Also show the previous value.")
@click.option("--no-puts", is_flag=True, help="Show only deletes.")
@click.option("--no-deletes", is_flag=True, help="Show only puts.")
def watch(
    settings: Settings,
    key: str | None,
    *,
    prefix: str | None,
    start: str | None,
    end: str | None,
    from_revision: int | None,
    current: bool,
    previous: bool,
    no_puts: bool,
    no_deletes: bool,
) -> None:
    """Print changes as they happen, one per line, until Ctrl-C (exit status 0).

    A line ends with the time of the change and its user, if the change has a user or the output is
    a terminal. `-o json` always has the fields "time" and "user".

    The watch resumes after a failover without gaps or duplicates. --timeout sets the longest outage
    that it tolerates.
    """
    if current and (from_revision is not None or no_puts):
        raise click.BadParameter("--current cannot be combined with --from-revision or --no-puts")
    bounds = (start, end)
    one_target(key, prefix, bounds, "KEY, --prefix P, or --start and --end")
    span = None if bounds == (None, None) else bounds
    before = signal.signal(signal.SIGINT, _exit_at_once)
    try:
        with settings.client() as kv:
            wanted = partial(
                kv.watch,
                key,
                prefix=prefix,
                range=span,
                previous=previous,
                puts=not no_puts,
                deletes=not no_deletes,
            )
            begin = _begin(wanted, settings, from_revision)
            since = {"current": True} if current else {"start_revision": begin}
            events = wanted(**since, patience=settings.timeout)
            click.echo(f"watching from revision {begin}", err=True)
            if key is not None:
                note_of_one_key(key, "watch")
            with suppress(io.UnsupportedOperation, AttributeError):  # stdout is not an open file
                Thread(target=_exit_when_unread, args=(sys.stdout.fileno(),), daemon=True).start()
            for event in events:
                _show(event, as_json=settings.as_json)
    except Compacted as error:
        raise failure(
            f"error: the watch needs compacted revisions; the oldest revision is "
            f"{error.oldest_revision}: continue there with --from-revision, or print the existing "
            f"keys first with --current [{error.reason}]"
        ) from error
    finally:
        signal.signal(signal.SIGINT, before)


def _exit_at_once(_number: int, _frame: FrameType | None) -> None:
    """Exit on Ctrl-C without raising KeyboardInterrupt. All output has already been flushed.

    A finalizer could swallow the exception. If the exception is raised inside gRPC, closing the
    channel can also hang forever (seen with gRPC 1.85).
    """
    os._exit(0)


def _exit_when_unread(output: int) -> None:
    """Exit when the reader closes the output pipe, as in `kvraft watch KEY | head -1`.

    Otherwise the command would notice the closed pipe only when it prints the next event.
    """
    if platforms.wait_until_unread(output):
        os._exit(1)


def _begin(wanted: Callable[..., Watch], settings: Settings, given: int | None) -> int:
    """Return the watch's start revision. Fail if no node responds, instead of retrying forever."""
    patience_s = settings.timeout or DEFAULT_TIMEOUT_S
    with wanted(patience=patience_s) as probe:
        now = probe.revision or 0
    return now + 1 if given is None else given


def _show(event: Event, *, as_json: bool) -> None:
    if as_json:
        print_json(event_json(event))
    else:
        click.echo(event_line(event))


def event_json(event: Event) -> dict[str, Any]:
    """Return an event as JSON. Only a put has a `value`."""
    is_put = event.type == "put"
    return {
        "type": event.type,
        "cause": event.cause,
        **bytes_json("key", event.key),
        **(bytes_json("value", event.entry.value) if is_put else {}),
        "mod_revision": event.revision,
        "previous": entry_json(event.previous),
        "time": time_text(event.time, "milliseconds"),
        "user": event.user,
    }


def event_line(event: Event) -> str:
    value = f" {printable(event.entry.value)}" if event.type == "put" else ""
    cause = "" if event.cause == "request" else f" ({event.cause})"
    before = "" if event.previous is None else f" (was {printable(event.previous.value)})"
    user = "" if event.user is None else f" by {printable(event.user)}"
    # A piped line ends with the value, so that `read` and `cut` get it whole, even with spaces.
    has_origin = event.time is not None and (user or sys.stdout.isatty())
    origin = f" [{time_text(event.time)}{user}]" if has_origin else ""
    return f"{event.revision} {event.type} {printable(event.key)}{value}{cause}{before}{origin}"


def time_text(time: datetime | None, precision: str = "seconds") -> str | None:
    """Return a time in ISO 8601, or None for None."""
    return None if time is None else time.isoformat(timespec=precision)
