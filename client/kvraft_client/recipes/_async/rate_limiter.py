"""A rate limit across all processes: exact, or in batches."""

from uuid import uuid4

from kvraft_client import operations
from kvraft_client._async.client import AsyncClient
from kvraft_client._backends import aio as backend
from kvraft_client.conditions import count
from kvraft_client.config import check_timeout
from kvraft_client.errors import InvalidRequest

from .clock import now

BATCH_MAX = 200
"""Permits per command, which can have at most 256 operations."""
CLOCK_MARGIN = 0.02
"""Share subtracted from `spend_within`, because this clock and the store's may each be off by 1
%.
"""


class AsyncRateLimiter:
    """At most `limit` permits in any `window` seconds, for all users of the same prefix.

    Each permit is a key under `PREFIX/` that expires after the window. The store counts them, so
    the window slides. With `batch` > 1, that many permits are taken at once, to be spent here
    within `spend_within` seconds without a call. They count for that much longer, so the limit
    still holds.
    """

    def __init__(
        self,
        kv: AsyncClient,
        prefix: str,
        *,
        limit: int,
        window: float,
        batch: int = 1,
        spend_within: float = 1.0,
    ) -> None:
        """Use the limit under `prefix`; all processes must give the same `limit` and `window`."""
        if limit < 1:
            raise InvalidRequest(f"limit must be at least 1, not {limit}")
        if not 1 <= batch <= min(limit, BATCH_MAX):
            raise InvalidRequest(f"batch must be 1 to {min(limit, BATCH_MAX)}, not {batch}")
        self._kv = kv
        self._permits = f"{prefix}/"
        self._limit, self._batch = limit, batch
        spend_s = check_timeout(spend_within, "spend_within") if batch > 1 else 0.0
        self._ttl = check_timeout(window, "window") + spend_s
        self._spend_within = spend_s * (1 - CLOCK_MARGIN)
        self._lock = backend.Lock()
        self._left, self._until = 0, 0.0

    async def take(self) -> bool:
        """Take one permit; False: none is available now."""
        with self._lock:
            if self._left and now(self._kv) < self._until:
                self._left -= 1
                return True
        asked = now(self._kv)
        got = await self._lease()
        if got == 0 or self._batch == 1:
            return got > 0
        with self._lock:
            until = asked + self._spend_within
            if now(self._kv) >= until:
                return False  # the answer took so long that others may have got permits since
            if not self._left or now(self._kv) >= self._until:
                self._left, self._until = 0, until
            self._left += got - 1  # valid until the oldest permit of the batch expires
        return True

    async def _lease(self) -> int:
        """Take a batch, or if that fails one permit; return how many were taken."""
        name = self._permits + uuid4().hex
        batch = [
            operations.put(f"{name}-{number}", b"", ttl=self._ttl) for number in range(self._batch)
        ]
        done = await self._kv.txn(
            when=count(self._permits) <= self._limit - self._batch,
            then=batch,
            orelse=[operations.txn(when=count(self._permits) < self._limit, then=batch[:1])],
        )
        return self._batch if done.succeeded else int(bool(done.results[0]))
