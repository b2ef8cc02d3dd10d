"""Identifies the writes of an interrupted undo, which the history cannot tell from other writes.

A transaction that creates keys carries an idempotency key, under which the store records its
revision. The marker, a lease without keys, makes that idempotency key known to a repetition: the
high bits of its ID follow from the selected changes, and the whole ID names the idempotency key.
"""

from contextlib import suppress
from hashlib import blake2b

from kvraft.v1 import kv_pb2, lease_pb2, session_pb2
from kvraft_client._async.caller import Caller
from kvraft_client._async.leases import Leases
from kvraft_client._policy.request_ids import KEY_KEPT_S
from kvraft_client._wire.rpc import LIST_LEASES, RESOLVE
from kvraft_client.errors import Exhausted, LeaseNotFound, PermissionDenied

MARKER_TTL_S = 24 * 3_600
"""The time for which a repeated undo finds a marker: the longest TTL that all stores allow."""
RANDOM_BITS = 30
"""The low bits of a marker's ID, which differ between the markers of one undo."""


class Markers:
    """The markers of an undo and of its earlier attempts."""

    def __init__(self, caller: Caller, leases: Leases, name: bytes, timeout: float | None) -> None:
        self._caller, self._leases, self._timeout = caller, leases, timeout
        digest = int.from_bytes(blake2b(name, digest_size=4).digest())
        self._first_id = 1 << 62 | digest << RANDOM_BITS  # far from the IDs that the store chooses
        self._earlier: list[lease_pb2.LeaseSummary] = []
        self._own: list[int] = []

    async def find_earlier(self) -> None:
        """Read the markers that interrupted attempts have left."""
        request = lease_pb2.LeaseServiceListRequest(after=self._first_id - 1)
        page = (await self._caller.call(LIST_LEASES, request, timeout=self._timeout)).result
        end = self._first_id + (1 << RANDOM_BITS)
        self._earlier = [each for each in page.leases if each.lease_id < end and not each.keys]

    async def earlier_writes(self, user: str | None) -> tuple[set[int], set[str | None]]:
        """Return the revisions of the interrupted attempts' last writes, and the users of the
        attempts whose last write is unknown. `user` is the caller.
        """
        revisions, unknown = set[int](), set[str | None]()
        for marker in self._earlier:
            owner = marker.user or None
            if owner != user:  # each user has its own idempotency keys
                unknown.add(owner)
                continue
            identity = kv_pb2.Identity(idempotency_key=_idempotency_key(marker.lease_id))
            request = session_pb2.ResolveRequest(identity=identity)
            stored = (await self._caller.call(RESOLVE, request, timeout=self._timeout)).result
            if stored.txn.succeeded:
                revisions.add(stored.revision)
            elif not stored.answered and marker.ttl_ms - marker.remaining_ms > KEY_KEPT_S * 1_000:
                unknown.add(owner)
        return revisions, unknown

    async def add(self) -> bytes | None:
        """Grant a marker, and return the idempotency key for one transaction.

        Return None if no lease is left. That limit must not prevent the repair, which needs the
        marker only if it is both overtaken and interrupted.
        """
        noise = int.from_bytes(self._caller.config.random.randbytes(4)) % (1 << RANDOM_BITS)
        lease_id = self._first_id | noise
        try:
            await self._leases.grant(MARKER_TTL_S, lease_id=lease_id, timeout=self._timeout)
        except Exhausted:
            return None
        self._own.append(lease_id)
        return _idempotency_key(lease_id)

    async def remove_own(self) -> None:
        while self._own:
            await self._revoke(self._own.pop())

    async def remove_earlier(self) -> None:
        while self._earlier:
            await self._revoke(self._earlier.pop().lease_id)

    async def _revoke(self, lease_id: int) -> None:
        with suppress(LeaseNotFound, PermissionDenied):  # another user's marker expires
            await self._leases.revoke(lease_id, timeout=self._timeout)


def _idempotency_key(lease_id: int) -> bytes:
    return b"kvraft/undo/%d" % lease_id
