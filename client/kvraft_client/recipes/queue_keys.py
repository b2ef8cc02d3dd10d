"""The key layout of a queue. Workers of different releases share it, so it must not change."""

from dataclasses import dataclass

from kvraft_client import Entry
from kvraft_client.conditions import Condition, exists, mod_revision
from kvraft_client.errors import InvalidRequest
from kvraft_client.recipes.toolkit import CheckedSeconds, as_bytes

PAUSE_MIN_S, PAUSE_MAX_S = 1.0, 86_400.0
"""Bounds of the retry delay. The delay is implemented as a key's TTL, so it must be a valid TTL."""
PARTS = "ready/", "away/", "held/", "dead/", "errors/"
"""What follows a queue's prefix and a slash in its keys."""


@dataclass(frozen=True, slots=True)
class Layout:
    """A queue's settings, and the names of its keys."""

    prefix: str
    tries: int
    pause_s: float
    ttl: float

    def key(self, state: str, item_id: str, attempts: int) -> str:
        """Return an item's key for a state: "ready", "away" (in progress or delayed) or "dead"."""
        if not as_bytes("item_id", item_id) or "/" in item_id:
            raise InvalidRequest(f"item_id must be non-empty and contain no '/', not {item_id!r}")
        return f"{self.keys(state, item_id)}{attempts}"

    def keys(self, state: str, item_id: str) -> str:
        """Return the prefix of the keys that an ID can have in a state."""
        return f"{self.prefix}/{state}/{item_id}/"

    def held(self, item_id: str) -> str:
        """Return the key that exists while an item is being processed or is waiting for a retry."""
        return f"{self.prefix}/held/{item_id}"

    def error(self, item_id: str) -> str:
        """Return the key that stores the last error of an item in the dead-letter list."""
        return f"{self.prefix}/errors/{item_id}"

    def is_unclaimed(self, item: Entry) -> Condition:
        """Return the condition that an item is unchanged, and that its ID has no marker."""
        marker = self.held(parse_key(item.key)[0])
        return (mod_revision(item.key) == item.mod_revision) & ~exists(marker)

    def pause_after(self, attempt: int) -> float:
        """Return the seconds between a failed attempt and the next attempt."""
        return CheckedSeconds(min(self.pause_s * (1 << min(attempt - 1, 17)), PAUSE_MAX_S))


def parse_key(key: bytes) -> tuple[str, int]:
    """Return an item's ID and the number of attempts so far."""
    _, item_id, attempts = key.decode().rsplit("/", 2)
    return item_id, int(attempts)
