# Generated from _async/queue_moves.py by scripts/generate_sync_client.py: do not edit.
"""Chooses a queue item's next key, so that the item overwrites no other item with the same ID."""

from kvraft_client import Client, Entry, operations
from kvraft_client.conditions import Condition, count
from kvraft_client.operations import Operation
from kvraft_client.recipes.queue_keys import Layout, parse_key

ERROR_LENGTH_MAX = 1_000
"""Maximum length of the error text that is stored with a dead letter."""


def vacant_ready_key(kv: Client, layout: Layout, item_id: str, attempts: int) -> str:
    """Return an unused key for an item that returns to `PREFIX/ready/`.

    If the usual key is in use, the number of attempts gets leading zeros, which every release
    ignores.
    """
    key = layout.key("ready", item_id, attempts)
    while kv.get(key) is not None:
        key = "/0".join(key.rsplit("/", 1))
    return key


def to_dead_letters(
    kv: Client, layout: Layout, item: Entry, attempts: int, error: str
) -> tuple[Condition, list[Operation]]:
    """Return the condition and the operations that store an item as a dead letter.

    Operators address a dead letter by its ID, so an ID that is in use gets a suffix.
    """
    item_id = parse_key(item.key)[0]
    while [each for each in kv.list(layout.keys("dead", item_id), keys_only=True)]:
        item_id += f"~{item.mod_revision}"
    return count(layout.keys("dead", item_id)) == 0, [
        operations.put(layout.key("dead", item_id, attempts), item.value),
        operations.put(layout.error(item_id), error[:ERROR_LENGTH_MAX]),
    ]
