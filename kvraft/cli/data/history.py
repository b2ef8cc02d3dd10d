"""`kvraft history`: print the recent changes of a key or a prefix."""

import click

from kvraft.cli.data.watch import event_json, time_text
from kvraft.cli.ui.arguments import note_of_one_key, one_key_argument, one_target, prefix_option
from kvraft.cli.ui.exit_status import note
from kvraft.cli.ui.moments import moment_option
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import CELL_BYTES, print_json, print_table
from kvraft.formats.printable import printable
from kvraft_client._text.moments import Moment, moment_text
lazy from kvraft_client import Event, History

app = Commands()


@app.client_command("history", "kvraft history settings/price")
@one_key_argument
@prefix_option
@moment_option("--since", "Show the changes from this moment on.")
@moment_option("--until", "Show the changes up to this moment.")
@click.option(
    "--limit",
    type=click.IntRange(min=0, max=1_000_000),
    metavar="N",
    help="Maximum number of changes; 0 for all. Default: 100, or all in a period.",
)
def history(
    settings: Settings,
    key: str | None,
    *,
    prefix: str | None,
    since: Moment | None,
    until: Moment | None,
    limit: int | None,
) -> None:
    """Show who changed a key or a prefix and when, newest change first.

    Times come from the leader's clock. Changes by releases before 0.4 have no time and no user.
    `-o json` prints {"events": [...], "more": ..., "complete": ..., "oldest_revision": ...,
    "oldest_time": ...}.
    """
    one_target(key, prefix)
    first, last = (None if each is None else moment_text(each) for each in (since, until))
    with settings.client() as kv:
        found = kv.history(key, prefix=prefix, since=first, until=last, limit=limit)
    if settings.as_json:
        print_json(
            {
                "events": [event_json(each) for each in found.events],
                "more": found.more,
                "complete": found.complete,
                "oldest_revision": found.oldest_revision,
                "oldest_time": time_text(found.oldest_time, "milliseconds"),
            }
        )
        return
    period = "" if since is None and until is None else " in the period"
    if found.events:
        columns = ("revision", "time", "user", "change", *(() if key else ("key",)), "value")
        print_table(columns, (_row(each, with_key=not key) for each in found.events))
    elif key is None:
        note(f"the history has no change under the prefix {prefix!r}{period}")
    else:
        note(f"the history has no change of the key {key!r}{period}")
        note_of_one_key(key, "history")
    _note_end(found)


def _row(event: Event, *, with_key: bool) -> tuple[object, ...]:
    value = event.entry.value
    rest = f"\n... ({len(value)} bytes)" if len(value) > CELL_BYTES else ""
    change = event.type if event.cause == "request" else f"{event.type} ({event.cause})"
    user = printable(event.user or "")
    time, key = time_text(event.time, "milliseconds"), [printable(event.key)] if with_key else []
    return event.revision, time, user, change, *key, printable(value[:CELL_BYTES]) + rest


def _note_end(found: History) -> None:
    if found.more:
        note("there may be older changes; raise --limit to see them")
    elif not found.complete:
        time = "" if found.oldest_time is None else f" ({time_text(found.oldest_time)})"
        note(
            f"the history ends at revision {found.oldest_revision}{time}; older changes are no "
            "longer kept"
        )
