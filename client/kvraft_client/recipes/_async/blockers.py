"""Remembers the entries that block a backlog, so that a poll can retry them without a listing."""

from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakKeyDictionary

from kvraft_client import AsyncClient, Entry

BLOCKERS_MAX = 4_096
"""Maximum number of backlogs whose blocker a client remembers."""

_of_client: WeakKeyDictionary[AsyncClient, dict[str, tuple[bytes, int, int]]] = WeakKeyDictionary()
"""The state belongs to the client, because a program may create its recipe for each poll."""


class Blockers:
    """For each prefix, its oldest entry, if the last attempt to handle that entry has failed.

    New entries are younger, so a blocker stays the oldest entry for as long as it exists.
    """

    def __init__(self, kv: AsyncClient) -> None:
        self._kv, self._known = kv, _of_client.setdefault(kv, {})

    async def get(self, prefix: str) -> Entry | None:
        """Return the current version of a prefix's blocker, or None if it has no known blocker."""
        if (known := self._known.get(prefix)) is None:
            return None
        entry = await self._kv.get(known[0])
        if entry is not None and _identity(entry) == known:
            return entry
        self._known.pop(prefix, None)
        return None

    @contextmanager
    def handling(self, prefix: str, oldest: Entry) -> Iterator[None]:
        """Remember the oldest entry of a prefix if the block raises, and forget it otherwise."""
        try:
            yield
        except BaseException:
            if len(self._known) >= BLOCKERS_MAX:  # other processes have probably completed most
                self._known.clear()
            self._known[prefix] = _identity(oldest)
            raise
        self._known.pop(prefix, None)


def oldest_first(entries: list[Entry]) -> list[Entry]:
    """Sort entries by creation, and those of one transaction by key."""
    return sorted(entries, key=lambda entry: (entry.create_revision, entry.key))


def _identity(entry: Entry) -> tuple[bytes, int, int]:
    return entry.key, entry.cluster_id, entry.create_revision
