"""A pool of leases that expire the stored results of idempotent calls. Many results share one
lease, because the store allows far fewer leases than keys.
"""

from contextlib import suppress
from dataclasses import dataclass

from kvraft_client._async.client import AsyncClient
from kvraft_client._backends import aio as backend
from kvraft_client.environment import boot_time
from kvraft_client.errors import KvraftError, LeaseNotFound, Unavailable

SHARED_FROM_S = 3_600.0
"""Stored results that are kept for at least this many seconds share leases. Other results get an
individual TTL, which expires more precisely.
"""
KEYS = 1_000
"""Maximum number of keys on one shared lease. The number is limited because the store deletes all
of a lease's keys in one step when the lease expires.
"""
FILLED_FOR = 0.01
"""A shared lease accepts new keys only for this fraction of its TTL after its creation.

The next result with the same retention gets a new lease, and renews the old one once. If no such
result follows, the newest keys of the old lease expire early by up to this fraction.
"""


@dataclass(slots=True)
class _SharedLease:
    lease_id: int
    until: float
    left: int = KEYS


class AsyncLeasePool:
    """A pool of shared leases. When a lease expires, the store deletes the many stored call results
    that are attached to it. New results with the same retention period are attached to the same
    lease.
    """

    def __init__(self, kv: AsyncClient) -> None:
        self._kv, self._gate = kv, backend.TimedLock()
        self._current: dict[float, _SharedLease] = {}

    async def lease_for(self, keep: float) -> int:
        """Return the ID of a shared lease for a new key that should expire after `keep` seconds."""
        if not await self._gate.acquire(keep):
            raise Unavailable(
                "cannot store the call's result: timed out while obtaining a lease for the "
                "result's expiry"
            )
        try:
            full = self._current.get(keep)
            if full is not None and full.left > 0 and boot_time() < full.until:
                full.left -= 1
                return full.lease_id
            lease_id = (await self._kv.leases.grant(keep)).lease_id
            until = boot_time() + keep * FILLED_FOR
            self._current[keep] = _SharedLease(lease_id, until, KEYS - 1)
            if full is not None:
                with suppress(KvraftError):
                    await self._kv.leases.keep_alive(full.lease_id)
            return lease_id
        finally:
            self._gate.release()

    async def has(self, lease_id: int) -> bool:
        """Return whether a lease still exists in the store. If the lease is gone, for example after
        a restore, remove it from the pool.
        """
        try:
            await self._kv.leases.describe(lease_id)
        except LeaseNotFound:
            self._current = {
                keep: each for keep, each in self._current.items() if each.lease_id != lease_id
            }
            return False
        return True
