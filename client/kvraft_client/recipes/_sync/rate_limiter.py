# Generated from _async/rate_limiter.py by scripts/generate_sync_client.py: do not edit.
"""A sliding-window rate limit that all processes share."""

import threading
from collections import deque
from datetime import timedelta

from kvraft_client import Client, operations
from kvraft_client.conditions import count
from kvraft_client.errors import InvalidRequest
from kvraft_client.recipes.toolkit import (
    CheckedSeconds,
    check_timeout,
    checked_client,
    claim_prefix,
    now,
    random_id,
)

BATCH_MAX = 200
"""Maximum number of permits in a batch. A transaction can have at most 256 operations."""
CLOCK_MARGIN = 0.02
"""Fraction by which the lifetime of prefetched permits is shortened to allow for clock drift. The
client's clock and the store's clock may each drift by 1%.
"""


class RateLimiter:
    """Grants at most `limit` permits in any `window` seconds, across all processes.

    The limiter stores each granted permit as a key under `PREFIX/` that expires after `window`
    seconds. It grants a new permit only if fewer than `limit` such keys exist.

    If `batch` is greater than 1, a process reserves several permits in one request and uses them
    within `spend_within` seconds. Such a permit expires after `window + spend_within` seconds, so
    it counts against the limit for a full window even if it is used late. A process reserves no
    more permits than it has used in the last `spend_within` seconds, and at least one.

    Args:
        kv: The client.
        prefix: The key prefix, without a trailing slash.
        limit: The number of permits per window. All processes must use the same value.
        window: The length of the window in seconds. All processes must use the same value.
        batch: The maximum number of permits in one request, at most `limit` and at most 200.
        spend_within: Seconds for which the permits of a batch can be spent. Unspent permits are
            then discarded, as is a batch whose response takes longer than this.

    Raises:
        InvalidRequest: An argument is out of range.
    """

    def __init__(
        self,
        kv: Client,
        prefix: str,
        *,
        limit: int,
        window: float | timedelta,
        batch: int = 1,
        spend_within: float = 1.0,
    ) -> None:
        if limit < 1:
            raise InvalidRequest(f"limit must be at least 1, not {limit}")
        if not 1 <= batch <= min(limit, BATCH_MAX):
            raise InvalidRequest(f"batch must be 1 to {min(limit, BATCH_MAX)}, not {batch}")
        self._kv = checked_client(kv, Client, "RateLimiter")
        self._prefix_claim = claim_prefix(kv, "RateLimiter", prefix)
        self._permits = f"{prefix}/"
        self._limit, self._batch = limit, batch
        spend_s = check_timeout(spend_within, "spend_within") if batch > 1 else 0.0
        self._ttl = CheckedSeconds(check_timeout(window, "window") + spend_s)
        self._spend_within = spend_s * (1 - CLOCK_MARGIN)
        self._lock = threading.RLock()
        self._left, self._until = 0, 0.0
        self._spent_at: deque[float] = deque()
        """The times at which this object has spent its recent permits."""
        self._requested = 0
        """The number of permits in the requests that are in progress."""

    def take(self) -> bool:
        """Take one permit without waiting.

        Returns:
            True if a permit was granted, or False if no permit is available now.
        """
        with self._lock:
            asked = now(self._kv)
            if self._left and asked < self._until:
                self._left -= 1
                self._spent_at.append(asked)
                return True
            while self._spent_at and self._spent_at[0] <= asked - self._spend_within:
                self._spent_at.popleft()
            size = max(1, min(len(self._spent_at) - self._requested, self._batch))
            self._requested += size
        try:
            got = self._lease(size)
        finally:
            with self._lock:
                self._requested -= size
        if got == 0 or self._batch == 1:
            return got > 0
        with self._lock:
            until = asked + self._spend_within
            if now(self._kv) >= until:
                return False  # the permits expired before the store's response arrived
            if not self._left or now(self._kv) >= self._until:
                self._left, self._until = 0, until
            # New permits that are added to unspent older permits expire together with the older
            # ones.
            self._left += got - 1
            self._spent_at.append(now(self._kv))
        return True

    def _lease(self, size: int) -> int:
        """Request a batch of permits from the store, or a single permit if a whole batch is not
        available. Return the number of permits granted.
        """
        name = self._permits + random_id()
        batch = [operations.put(f"{name}-{number}", b"", ttl=self._ttl) for number in range(size)]
        done = self._kv.txn(
            when=count(self._permits) <= self._limit - size,
            then=batch,
            orelse=[operations.txn(when=count(self._permits) < self._limit, then=batch[:1])],
        )
        return size if done.succeeded else int(bool(done.results[0]))
