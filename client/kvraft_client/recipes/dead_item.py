"""An item in a queue's dead-letter list."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DeadItem:
    """A queue item that has used all its attempts.

    Attributes:
        item_id: The item's ID, for `Queue.revive`.
        body: The item's content.
        error: The error of the last attempt, truncated to 1,000 characters.
    """

    item_id: str
    body: bytes
    error: str
