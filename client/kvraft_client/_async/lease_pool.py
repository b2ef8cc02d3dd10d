"""A pool of leases that expire the stored results of idempotent calls. Many results share one
lease, because each lease takes memory and counts towards its user's quota.
"""

from dataclasses import dataclass

from kvraft_client._async.client import AsyncClient
from kvraft_client._backends import aio as backend
from kvraft_client._backends.runtime import managed_grant
from kvraft_client.errors import InvalidRequest, LeaseNotFound, PermissionDenied, Unavailable
lazy from kvraft_client._results.leases import LeaseGrant

SHARED_FROM_S = 3_600.0
"""Stored results that are kept for at least this many seconds share leases. Other results get an
individual TTL, which expires more precisely.
"""
KEYS = 1_000
"""Maximum number of keys on one shared lease. The number is limited because the store deletes all
of a lease's keys in one step when the lease expires.
"""
MARGIN = 0.01
"""A shared lease's TTL exceeds the retention period of its results by this fraction."""
FILLED_FOR = MARGIN / 2
"""A shared lease accepts new keys for this fraction of the retention period. The rest of the margin
covers the time to write the last key.
"""
PRECISION_S = 1.0
"""If the store's maximum TTL leaves no room for the margin, a lease is renewed before it gets a new
key, unless it was renewed within this time. Renewing for every key would limit a thread to 50
results a second, because nodes batch keepalives.
"""


@dataclass(slots=True)
class _SharedLease:
    lease_id: int
    filled_until: float
    expires_at: float
    """The earliest time, on the client's clock, at which the store can expire the lease."""
    left: int


class AsyncLeasePool:
    """A pool of shared leases. When a lease expires, the store deletes the many stored call results
    that are attached to it. New results with the same retention period are attached to the same
    lease.
    """

    def __init__(self, kv: AsyncClient) -> None:
        self._kv, self._gate = kv, backend.TimedLock()
        self._current: dict[float, _SharedLease] = {}
        self._without_margin: set[float] = set()
        """The retention periods for which the store has refused a TTL with the margin."""

    async def lease_for(self, keep: float) -> int:
        """Return the ID of a shared lease for a new key that must last for `keep` seconds."""
        needed_until = self._now() + keep - PRECISION_S
        while True:
            lease = await self._reserve(keep)
            if lease.expires_at >= needed_until or await self._renew(lease):
                return lease.lease_id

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

    async def _reserve(self, keep: float) -> _SharedLease:
        """Reserve room for one key on the current lease, or on a new lease."""
        if not await self._gate.acquire(keep):
            raise Unavailable(
                "cannot store the call's result: timed out while obtaining a lease for the "
                "result's expiry"
            )
        try:
            lease, now = self._current.get(keep), self._now()
            if lease is None or lease.left <= 0 or now >= lease.filled_until:
                with managed_grant():
                    granted = await self._grant(keep)
                lease = self._current[keep] = _SharedLease(
                    granted.lease_id, now + keep * FILLED_FOR, now + granted.ttl_ms / 1_000, KEYS
                )
            lease.left -= 1
            return lease
        finally:
            self._gate.release()

    async def _grant(self, keep: float) -> LeaseGrant:
        if keep not in self._without_margin:
            try:
                return await self._kv.leases.grant(keep * (1 + MARGIN))
            except InvalidRequest as error:
                if error.reason != "TTL_OUT_OF_RANGE":
                    raise
                self._without_margin.add(keep)
        return await self._kv.leases.grant(keep)

    async def _renew(self, lease: _SharedLease) -> bool:
        """Renew a lease. If the store refuses, close the lease to new keys and return False."""
        sent_at = self._now()
        try:
            renewed = await self._kv.leases.keep_alive(lease.lease_id)
        except LeaseNotFound, PermissionDenied:
            lease.left = 0
            return False
        lease.expires_at = sent_at + renewed.ttl_ms / 1_000
        return True

    def _now(self) -> float:
        return self._kv._caller.now()
