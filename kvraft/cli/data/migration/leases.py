"""Copies leases with their IDs and TTLs, and keeps them alive until the command ends."""

import threading
import time
from collections.abc import Container, Mapping
from contextlib import suppress
from typing import Self

from kvraft.cli.data.migration.connection import (
    LEASE_EXISTS,
    PERMISSION_DENIED,
    Connection,
    CopyFailed,
    Rejected,
    concurrently,
)
from kvraft.cli.data.migration.reading import Entry
from kvraft.cli.ui.exit_status import note
from kvraft.etcd import kv_pb2
from kvraft.formats.printable import printable

POLL_S = 0.1
RENEWALS_PER_TTL = 4
RENEWED_AT_ONCE = 1_000


class SourceLeases:
    """The leases of the source. Each is looked up once, because leases have no history."""

    def __init__(self, source: Connection) -> None:
        self._source = source
        self.ttls: dict[int, int] = {}
        """The granted TTL in seconds of each lease that existed when it was looked up."""
        self._ended: set[int] = set()

    def add_all(self) -> None:
        """Look up all leases, including those without keys, which their holders still renew."""
        try:
            lease_ids = self._source.lease_ids()
        except Rejected as error:
            if error.text != PERMISSION_DENIED:
                raise
            note("leases without keys are not copied, because this user may not list leases")
            return
        concurrently(self._look_up, lease_ids)

    def has_expired(self, entry: Entry) -> bool:
        """Return whether the key's lease has ended in the source since the command began."""
        if not entry.lease or entry.lease in self.ttls:
            return False
        if entry.lease in self._ended:
            return True
        if self._look_up(entry.lease):
            return False
        present = self._source.range(kv_pb2.RangeRequest(key=entry.key)).kvs
        if present and present[0].lease == entry.lease:
            raise CopyFailed(
                f"the key {printable(entry.key)} has the lease {entry.lease:x}, whose TTL "
                f"{self._source.name} does not report: write the key again with another lease or "
                "with none, or delete it"
            )
        self._ended.add(entry.lease)
        return True

    def _look_up(self, lease_id: int) -> bool:
        if ttl_s := self._source.lease(lease_id).grantedTTL:
            self.ttls[lease_id] = ttl_s
        return ttl_s > 0

    def missing_in(self, target: Connection, copied: Container[int]) -> int:
        """Count the source's leases that kvraft lacks.

        Raises CopyFailed if kvraft has a different lease with the same ID. A lease in kvraft counts
        as a copy from an earlier import if it has the same TTL and also meets one of these
        conditions: its ID is in `copied`, it has no keys, or it shares a key with etcd's lease.
        """

        def is_missing(lease_id: int) -> bool:
            found = target.lease(lease_id, keys=lease_id not in copied)
            if not found.grantedTTL:
                return True
            if found.grantedTTL != self.ttls[lease_id] or (
                found.keys
                and {*found.keys}.isdisjoint(self._source.lease(lease_id, keys=True).keys)
            ):
                raise CopyFailed(
                    f"kvraft already has a different lease with the ID {lease_id:x}: wait until it "
                    f"expires, or delete it and its keys with `kvraft lease revoke {lease_id}`"
                )
            return False

        return sum(concurrently(is_missing, self.ttls))


class LeaseKeeper:
    """Grants leases in the target, and renews them on a thread during a `with` block."""

    def __init__(self, target: Connection, renewing: Connection) -> None:
        """`renewing` is a second connection to the target, which only the thread uses."""
        self._target, self._renewing = target, renewing
        self._periods: dict[int, float] = {}
        self._due: dict[int, float] = {}
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="kvraft-migration-leases")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._is_over.set()
        self._renewing.close()
        self._thread.join()

    def hold(self, ttls: Mapping[int, int]) -> None:
        """Grant each lease, or renew it if an earlier run or attempt has granted it."""

        def grant(lease_id: int) -> None:
            while not self._is_granted(lease_id, ttls[lease_id]):
                pass  # the lease expired between the two calls

        for lease_id, ttl_s in ttls.items():
            self._periods[lease_id] = ttl_s / RENEWALS_PER_TTL
            self._due[lease_id] = time.monotonic() + self._periods[lease_id]
        concurrently(grant, _renew(self._target, list(ttls)))

    def renew_all(self) -> None:
        """Renew all leases, so that their holders have a full TTL to switch to the target.

        Raises CopyFailed if a lease has expired or was revoked in the target.
        """
        # Short leases come last, so that the least of their TTL is used up.
        lease_ids = sorted(self._periods, key=self._periods.__getitem__, reverse=True)
        if ended := _renew(self._target, lease_ids):
            raise CopyFailed(
                f"the lease {min(ended):x} has expired or was revoked in {self._target.name} "
                "during the copy"
            )

    def _is_granted(self, lease_id: int, ttl_s: int) -> bool:
        try:
            self._target.grant(lease_id, ttl_s)
        except Rejected as error:
            if error.text != LEASE_EXISTS:
                raise
            return not self._target.keep_alive([lease_id])
        return True

    def _run(self) -> None:
        while not self._is_over.wait(POLL_S):
            now = time.monotonic()
            due = [lease_id for lease_id, at in self._due.copy().items() if at <= now]
            with suppress(CopyFailed, ValueError):  # `renew_all` reports any lost lease
                _renew(self._renewing, due)
                self._due.update((each, now + self._periods[each]) for each in due)


def _renew(target: Connection, lease_ids: list[int]) -> set[int]:
    """Renew leases, and return the IDs of those that have ended."""
    ended: set[int] = set()
    for start in range(0, len(lease_ids), RENEWED_AT_ONCE):
        ended |= target.keep_alive(lease_ids[start : start + RENEWED_AT_ONCE])
    return ended
