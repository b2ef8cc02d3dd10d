"""Copies leases with their IDs and TTLs, and keeps them alive until the command ends."""

import threading
import time
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from typing import Self

from kvraft.etcd import kv_pb2
from kvraft.formats.printable import printable
from kvraft.migration.connection import (
    LEASE_EXISTS,
    PERMISSION_DENIED,
    Connection,
    CopyFailed,
    Rejected,
    concurrently,
)
from kvraft.migration.reading import Entry
from kvraft.migration.reporter import Reporter
from kvraft_client._results.leases import LeaseSummary

POLL_S = 0.1
SHORT_TTL_S = 600
"""A lease with a lower TTL is likely to expire in the target between two passes."""
SAMPLED_LEASES = 100
AMPLE_S = 30
"""So many leases with one TTL are not renewed before a copy if they have so much time left."""
RENEWALS_PER_TTL = 4


class SourceLeases:
    """The leases of the source. Each is looked up at most once, because leases have no history."""

    def __init__(self, source: Connection, in_kvraft: Iterable[LeaseSummary]) -> None:
        """`in_kvraft` is kvraft's list of leases, which has the TTLs that etcd's list lacks."""
        self._source, self._in_kvraft = source, {each.lease_id: each for each in in_kvraft}
        self._listed: set[int] | None = None
        self._assumed: set[int] = set()
        """The leases of keys that count as alive until `look_up_assumed` runs."""
        self._not_found: set[int] = set()
        self.ttls: dict[int, int] = {}
        """The granted TTL in seconds of each lease that existed when it was looked up."""
        self._ended: set[int] = set()

    def add_all(self, reporter: Reporter) -> None:
        """List all leases, including those without keys, which their holders still renew."""
        try:
            self._listed = set(self._source.lease_ids())
        except Rejected as error:
            if error.text != PERMISSION_DENIED:
                raise
            reporter.note(
                "leases without keys are not copied, because this user may not list leases"
            )
            return
        self._look_up(self._listed - self._in_kvraft.keys())

    def adopt(self, lease_id: int) -> None:
        """Take a TTL from kvraft, because an unchanged key proves that the lease is a copy."""
        if lease_id in self._in_kvraft and (self._listed is None or lease_id in self._listed):
            self.ttls.setdefault(lease_id, _ttl_s(self._in_kvraft[lease_id]))

    def is_short(self, lease_id: int) -> bool:
        """Return whether the copy of one of kvraft's leases is likely to expire between passes."""
        return lease_id in self._in_kvraft and _ttl_s(self._in_kvraft[lease_id]) < SHORT_TTL_S

    def look_up_assumed(self) -> bool:
        """Look up the remaining leases. Return False if a key's lease was wrongly assumed alive."""
        assumed, self._assumed = self._assumed, set()
        self._look_up(assumed.union(self._listed or ()))
        return assumed <= self.ttls.keys()

    def has_expired(self, entry: Entry) -> bool:
        """Return whether the key's lease is known to have ended in the source."""
        if not entry.lease or entry.lease in self.ttls:
            return False
        if entry.lease in self._ended:
            return True
        if entry.lease not in self._not_found:
            self._assumed.add(entry.lease)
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

    def _look_up(self, lease_ids: set[int]) -> None:
        if self._source.name == "kvraft":
            for lease_id in lease_ids & self._in_kvraft.keys():
                self.ttls[lease_id] = _ttl_s(self._in_kvraft[lease_id])
        unknown = list(lease_ids - self.ttls.keys() - self._not_found)
        for lease_id, found in zip(unknown, concurrently(self._source.lease, unknown), strict=True):
            if found.grantedTTL:
                self.ttls[lease_id] = found.grantedTTL
            else:
                self._not_found.add(lease_id)

    def missing_in(self, target: Connection, copied: Container[int], *, sees_all: bool) -> int:
        """Count the source's leases that kvraft lacks.

        Raises CopyFailed if kvraft has a different lease with the same ID. A lease in kvraft counts
        as a copy from an earlier import if it has the same TTL and also meets one of these
        conditions: its ID is in `copied`, it has no keys, or it shares a key with etcd's lease.
        `sees_all` tells whether kvraft has listed the leases of all users.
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

        missing, doubtful = 0, []
        for lease_id, ttl_s in self.ttls.items():
            known = self._in_kvraft.get(lease_id)
            if known is None and sees_all:
                missing += 1
            elif known is None or _ttl_s(known) != ttl_s or (known.keys and lease_id not in copied):
                doubtful.append(lease_id)
        return missing + sum(concurrently(is_missing, doubtful))


def _ttl_s(lease: LeaseSummary) -> int:
    return max(1, lease.ttl_ms // 1000)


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
        """Grant each lease, or keep it alive if an earlier run or attempt has granted it."""

        def grant(lease_id: int) -> None:
            while not self._is_granted(lease_id, ttls[lease_id]):
                pass  # the lease expired between the two calls

        left_s = self._ample_times(ttls) if self._target.name == "etcd" else {}
        for lease_id, ttl_s in ttls.items():
            self._periods[lease_id] = ttl_s / RENEWALS_PER_TTL
            self._due[lease_id] = time.monotonic() + left_s.get(lease_id, ttl_s) / RENEWALS_PER_TTL
        concurrently(grant, self._target.keep_alive([it for it in ttls if it not in left_s]))

    def _ample_times(self, ttls: Mapping[int, int]) -> dict[int, int]:
        """Return the remaining seconds of the leases whose first renewal can wait.

        etcd needs a message for each renewal. The last pass has renewed all leases together, so one
        lease stands for all with its TTL. If another expires sooner, `renew_all` reports that.
        """
        by_ttl: dict[int, list[int]] = defaultdict(list)
        with suppress(Rejected):  # without the list, all leases are renewed
            for lease_id in filter(ttls.__contains__, self._target.lease_ids()):
                by_ttl[ttls[lease_id]].append(lease_id)
        times: dict[int, int] = {}
        for alike in by_ttl.values():
            if (
                len(alike) >= SAMPLED_LEASES
                and (left_s := self._target.lease(alike[0]).TTL) >= AMPLE_S
            ):
                times |= dict.fromkeys(alike, left_s)
        return times

    def renew_all(self) -> None:
        """Renew all leases, so that their holders have a full TTL to switch to the target.

        Raises CopyFailed if a lease has expired or was revoked in the target.
        """
        # Short leases come last, so that the least of their TTL is used up.
        lease_ids = sorted(self._periods, key=self._periods.__getitem__, reverse=True)
        if ended := self._target.keep_alive(lease_ids):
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
                self._renewing.keep_alive(due)
                self._due.update((each, now + self._periods[each]) for each in due)
