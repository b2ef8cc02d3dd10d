"""The key layout of a queue. Workers of different releases share it, so it must not change."""

from dataclasses import dataclass
from time import time_ns
from uuid import uuid4

from kvraft_client import operations
from kvraft_client.errors import InvalidRequest
from kvraft_client.operations import Operation
from kvraft_client.requests import as_bytes

PAUSE_MIN_S, PAUSE_MAX_S = 1.0, 86_400.0
"""Bounds of the retry delay. The delay is implemented as a key's TTL, so it must be a valid TTL."""
ERROR_LENGTH_MAX = 1_000
"""Maximum length of the error text that is stored with a dead letter."""


@dataclass(frozen=True, slots=True)
class Layout:
    """A queue's settings, and the operations that move an item from one state to the next."""

    prefix: str
    tries: int
    pause_s: float

    def key(self, state: str, item_id: str, attempts: int) -> str:
        """Return an item's key for a state: "ready", "away" (in progress or delayed) or "dead"."""
        if not as_bytes("item_id", item_id) or "/" in item_id:
            raise InvalidRequest(f"item_id must be non-empty and contain no '/', not {item_id!r}")
        return f"{self.prefix}/{state}/{item_id}/{attempts}"

    def held(self, item_id: str) -> str:
        """Return the key that exists while an item is being processed or is waiting for a retry."""
        return f"{self.prefix}/held/{item_id}"

    def error(self, item_id: str) -> str:
        """Return the key that stores the last error of an item in the dead-letter list."""
        return f"{self.prefix}/errors/{item_id}"

    def remove(self, item_id: str, attempt: int) -> list[Operation]:
        """Return the operations that remove an item that a worker has taken."""
        away = self.key("away", item_id, attempt)
        return [operations.delete(away), operations.delete(self.held(item_id))]

    def pause(self, item_id: str, attempt: int) -> list[Operation]:
        """Return the operations that delay an item's retry after a failed attempt."""
        pause_s = min(self.pause_s * 2 ** min(attempt - 1, 17), PAUSE_MAX_S)
        return [operations.put(self.held(item_id), b"", ttl=pause_s)]

    def set_aside(self, item_id: str, attempt: int, body: bytes, error: str) -> list[Operation]:
        """Return the operations that move an item to the dead-letter list."""
        return [
            *self.remove(item_id, attempt),
            operations.put(self.key("dead", item_id, attempt), body),
            operations.put(self.error(item_id), error[:ERROR_LENGTH_MAX]),
        ]


def new_id() -> str:
    """Return a new item ID. IDs sort by creation time, if the producers' clocks agree."""
    milliseconds, nanoseconds = divmod(time_ns(), 1_000_000)
    return f"{milliseconds:012x}-{nanoseconds:05x}{uuid4().hex[:12]}"


def parse_key(key: bytes) -> tuple[str, int]:
    """Return an item's ID and the number of attempts so far."""
    _, item_id, attempts = key.decode().rsplit("/", 2)
    return item_id, int(attempts)
