"""`kvraft dead-letters`: list, retry and discard queue items that have used all their attempts."""

from typing import Any

import click

from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import bytes_json, print_done, print_json, print_unfolded
from kvraft.formats.printable import printable
lazy from kvraft_client import Client, DeadLetter
lazy from kvraft_client.recipes import Queue

app = Commands(name="dead-letters", help="Inspect and resolve the dead letters of queues.")

queue_name_argument = click.argument("queue", metavar="QUEUE", help="The queue's key prefix.")
item_id_argument = click.argument(
    "item_id", metavar="ID", help="The item's ID, from `kvraft dead-letters list`."
)
BODY_SHOWN = 40
"""Number of bytes of an item's body in the table. `-o json` prints the whole body."""


@app.client_command("list", "kvraft dead-letters list mail")
@click.argument("queue", required=False, metavar="QUEUE", help="List only this queue's items.")
def list_letters(settings: Settings, queue: str | None) -> None:
    """List the items that have used all their attempts, with their last errors.

    Without QUEUE, a user needs the right to read all keys. `-o json` prints
    {"dead_letters": [...]}.
    """
    with settings.client() as kv:
        found = list(kv.dead_letters("" if queue is None else f"{queue}/"))
    if settings.as_json:
        print_json({"dead_letters": [_json(each) for each in found]})
    else:
        print_unfolded(("queue", "id", "attempts", "body", "error"), map(_row, found))


@app.client_command("retry", "kvraft dead-letters retry mail order-17")
@queue_name_argument
@item_id_argument
def retry(settings: Settings, queue: str, item_id: str) -> None:
    """Return an item to its queue, and reset its count of attempts."""
    with settings.client() as kv:
        if not _queue(kv, queue).revive(item_id):
            raise _absent(queue, item_id)
    print_done(settings, f"{item_id} is back in the queue {queue}", {"requeued": True})


@app.client_command("discard", "kvraft dead-letters discard mail order-17")
@queue_name_argument
@item_id_argument
def discard(settings: Settings, queue: str, item_id: str) -> None:
    """Delete an item and its error."""
    with settings.client() as kv:
        if not _queue(kv, queue).discard(item_id):
            raise _absent(queue, item_id)
    print_done(settings, f"{item_id} is discarded", {"discarded": True})


def _queue(kv: Client, prefix: str) -> Queue:
    return Queue(kv, prefix)


def _absent(queue: str, item_id: str) -> click.BadParameter:
    return click.BadParameter(f"the queue {queue} has no dead letter with the ID {item_id}")


def _row(letter: DeadLetter) -> tuple[object, ...]:
    body = printable(letter.body[:BODY_SHOWN]) + ("..." if len(letter.body) > BODY_SHOWN else "")
    names = printable(letter.queue), printable(letter.item_id)
    return *names, letter.attempts, body, printable(letter.error)


def _json(letter: DeadLetter) -> dict[str, Any]:
    return {
        "queue": letter.queue,
        "id": letter.item_id,
        "attempts": letter.attempts,
        **bytes_json("body", letter.body),
        "error": letter.error,
    }
