"""The names that copies of release 0.6's queue recipe import. Today's queue uses `queue_keys`."""

from kvraft_client import Operation, operations
from kvraft_client.recipes.queue_keys import PAUSE_MIN_S, parse_key
from kvraft_client.recipes.queue_keys import Layout as Keys
from kvraft_client.recipes.toolkit import new_id

__all__ = ["PAUSE_MIN_S", "Layout", "new_id", "parse_key"]


class Layout(Keys):
    """A queue's settings, and the operations that move an item from one state to the next."""

    def __init__(self, prefix: str, tries: int, pause_s: float) -> None:
        super().__init__(prefix, tries, pause_s, ttl=0)  # The copies keep the TTL themselves.

    def remove(self, item_id: str, attempt: int) -> list[Operation]:
        """Return the operations that remove an item that a worker has taken."""
        away = self.key("away", item_id, attempt)
        return [operations.delete(away), operations.delete(self.held(item_id))]

    def pause(self, item_id: str, attempt: int) -> list[Operation]:
        """Return the operations that delay an item's retry after a failed attempt."""
        return [operations.put(self.held(item_id), b"", ttl=self.pause_after(attempt))]

    def set_aside(self, item_id: str, attempt: int, body: bytes, error: str) -> list[Operation]:
        """Return the operations that move an item to the dead-letter list."""
        return [
            *self.remove(item_id, attempt),
            operations.put(self.key("dead", item_id, attempt), body),
            operations.put(self.error(item_id), error[:1_000]),
        ]
