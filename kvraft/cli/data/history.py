"""`kvraft history`: print the recent changes of a key."""

import click

from kvraft.cli.data.watch import event_json, time_text
from kvraft.cli.ui.arguments import key_argument
from kvraft.cli.ui.exit_status import note
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import CELL_BYTES, print_json, print_table
from kvraft.formats.printable import printable
lazy from kvraft_client import Event, History

FIRST_CHANGE = 2
"""The revision of a store's first change. Revision 1 is the empty store."""

app = Commands()


@app.client_command("history", "kvraft history settings/price")
@key_argument
@click.option(
    "--limit",
    type=click.IntRange(min=0, max=1_000_000),
    default=100,
    metavar="N",
    help="Maximum number of changes; 0 for all.",
)
def history(settings: Settings, key: str, *, limit: int) -> None:
    """Show who changed a key and when, newest change first.

    Times come from the leader's clock. Changes by releases before 0.4 have no time and no user.
    `-o json` prints {"events": [...], "more": ..., "oldest_revision": ..., "oldest_time": ...}.
    """
    with settings.client() as kv:
        found = kv.history(key, limit=limit)
    if settings.as_json:
        print_json(
            {
                "events": [event_json(each) for each in found.events],
                "more": found.more,
                "oldest_revision": found.oldest_revision,
                "oldest_time": time_text(found.oldest_time, "milliseconds"),
            }
        )
        return
    if found.events:
        print_table(("revision", "time", "user", "change", "value"), map(_row, found.events))
    else:
        note(f"the history has no change of the key {key!r}")
        if key.endswith(("/", "*")):
            note("the argument is treated as a single key; the console shows a prefix's changes")
    _note_end(found)


def _row(event: Event) -> tuple[object, ...]:
    value = event.entry.value
    rest = f"\n... ({len(value)} bytes)" if len(value) > CELL_BYTES else ""
    change = event.type if event.cause == "request" else f"{event.type} ({event.cause})"
    user = printable(event.user or "")
    return event.revision, time_text(event.time), user, change, printable(value[:CELL_BYTES]) + rest


def _note_end(found: History) -> None:
    if found.more:
        note("there may be older changes; raise --limit to see them")
    elif found.oldest_revision > FIRST_CHANGE:
        time = "" if found.oldest_time is None else f" ({time_text(found.oldest_time)})"
        note(
            f"the history ends at revision {found.oldest_revision}{time}; older changes are no "
            "longer kept"
        )
