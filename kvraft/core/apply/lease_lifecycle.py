"""Renews and ends leases and lock requests. Ending a lease can end a request, and vice versa.

When a lease expires or is revoked, its keys are deleted, its lock requests are removed and its
locks pass to the next waiters. All of this happens in one revision. Ending a large lease returns
`Unfinished`.
"""

from collections.abc import Collection, Iterator
from functools import partial
from itertools import chain, islice

from kvraft.core.apply.context import ApplyContext
from kvraft.core.apply.keys import Keys
from kvraft.core.apply.lock_queues import LockQueues
from kvraft.core.apply.removal import Removal, Steps, Unfinished
from kvraft.core.format.commands import LeaseKeepAlive, LeaseRevoke, Release, RenewLeases
from kvraft.core.format.limits import JOINT_EXPIRY_KEYS, PLACE_ENTRIES
from kvraft.core.format.results import (
    SKIPPED,
    Ending,
    LeaseResult,
    Refused,
    ReleaseResult,
    RenewalResult,
    Result,
    RevokeResult,
    has_succeeded,
)
from kvraft.core.format.versions import JOINT_EXPIRY_SINCE, LARGE_COMMANDS_SINCE
from kvraft.core.tables.history import Cause, Event
from kvraft.core.tables.large_events import CommandEvents
from kvraft.core.tables.leases import lease_not_found
from kvraft.core.tables.state import State


class Lifetimes:
    __slots__ = ("_access", "_context", "_keys", "_leases", "_locks", "_requests")

    def __init__(self, context: ApplyContext, state: State, keys: Keys, locks: LockQueues) -> None:
        self._context, self._keys, self._locks = context, keys, locks
        self._leases, self._requests, self._access = state.leases, state.lock_requests, state.access

    def renew(self, command: LeaseKeepAlive) -> LeaseResult | Refused:
        lease_id = command.lease_id
        ttl_ms = self._renew(lease_id)
        return LeaseResult(lease_id, ttl_ms, ttl_ms) if ttl_ms else lease_not_found(lease_id)

    def renew_many(self, command: RenewLeases, skipped: Collection[int]) -> RenewalResult:
        ttls_ms = [SKIPPED if each in skipped else self._renew(each) for each in command.lease_ids]
        return RenewalResult(tuple(ttls_ms))

    def _renew(self, lease_id: int) -> int:
        """Renew a lease, and return its TTL, or 0 if the lease does not exist.

        If the lease was created for a lock request, the renewal also confirms that request's grant.
        """
        if (request_id := self._requests.own_request(lease_id)) is not None:
            self._locks.confirm_request(request_id)
        return self._leases.renew(lease_id, self._context.cluster_time_ms) or 0

    def revoke(self, command: LeaseRevoke) -> RevokeResult | Refused | Unfinished:
        if command.lease_id not in self._leases:
            return lease_not_found(command.lease_id)
        ended = self._revoke(command.lease_id, Cause.REVOKED)
        result = partial(RevokeResult, command.lease_id)
        return ended.then(result) if isinstance(ended, Unfinished) else result(ended)

    def release(self, command: Release) -> ReleaseResult | Refused | Unfinished:
        request_id = self._requests.released_by(command)
        if request_id is None:
            return (
                ReleaseResult(False)
                if command.key is None or command.of_turn
                else self._locks.release_absent(command.key)
            )
        if command.unless_confirmed and self._requests.live(request_id).attach_deadline_ms is None:
            return ReleaseResult(False)
        large = self._end_request(
            request_id, Ending.RELEASED, Cause.REVOKED, with_lease=command.end_lease
        )
        return ReleaseResult(True) if large is None else large.then(lambda _: ReleaseResult(True))

    def next_deadline_ms(self) -> int | None:
        """Return the cluster time of the next expiry or postponed work, or None."""
        if self._locks.unsettled or self._keys.quotas.counting:
            return self._context.cluster_time_ms
        first = self._access.token_deadlines.next_removal_ms
        for each in self._leases.next_deadline_ms(), self._requests.next_deadline_ms():
            if each is not None and (first is None or each < first):
                first = each
        return first

    def release_after(self, result: Result, release: Release) -> Result | Unfinished:
        """Release the lock that has fenced a write, if the write has succeeded. Return `result`."""
        if has_succeeded(result) and isinstance(large := self.release(release), Unfinished):
            return large.then(lambda _: result)
        return result

    def expire(self) -> Unfinished | None:
        """Expire overdue leases and lock requests in deadline order, each in its own revision.

        The work per log entry is limited, but at least one always expires. All of them are selected
        before any is removed, so that a freed lock is never granted to a request that is expiring.
        """
        leases, requests = self._due()
        requests = self._locks.keep_unconfirmed(requests)
        if not leases and not requests:
            self._locks.resume_grants()
            return None
        own = (self._requests.live(request_id) for request_id in requests)
        self._locks.ending_leases = {record.lease_id for record in own if record.own_lease}
        self._locks.ending_leases.update(leases)
        self._locks.ending_requests = frozenset(requests)
        self._locks.resume_grants()
        if (large := self._expire(leases, requests)) is not None:
            return large.then(lambda _: self._end_expiry())
        self._end_expiry()
        return None

    def _expire(self, leases: list[int], requests: list[int]) -> Unfinished | None:
        """A large lease exceeds the work limit, so `_due` has selected nothing beside it."""
        for lease_id in leases:
            if isinstance(ended := self._revoke(lease_id, Cause.EXPIRED), Unfinished):
                return ended
        for request_id in requests:
            record = self._requests.table.get(request_id)
            if record is not None:  # revoking a lease above may already have removed the request
                waited = record.deadline_ms == record.wait_deadline_ms
                ending = Ending.TIMED_OUT if waited else Ending.UNATTENDED
                note = f"in the end of lock request {request_id}"
                try:
                    if record.is_turn and record.tokens:
                        self._locks.dismiss_waiters(record)
                    if large := self._end_request(request_id, ending, Cause.EXPIRED):
                        return large.within(note)
                except Exception as error:
                    error.add_note(note)
                    raise
        return None

    def _end_expiry(self) -> None:
        self._locks.ending_leases, self._locks.ending_requests = set(), frozenset()

    def _due(self) -> tuple[list[int], list[int]]:
        limits, now_ms = self._context.limits, self._context.cluster_time_ms
        left = limits.touched_entries
        leases: list[int] = []
        due = self._leases.due(now_ms)
        for lease_id in due:
            size = self._lease_work(lease_id)
            if len(leases) == limits.expiries_per_entry or (size > left and leases):
                if self._context.version >= JOINT_EXPIRY_SINCE:
                    leases += self._written_with(leases, chain((lease_id,), due))
                break
            left -= size
            leases.append(lease_id)
        requests: list[int] = []
        for request_id in islice(self._requests.due(now_ms), limits.expiries_per_entry):
            record = self._requests.live(request_id)
            size = PLACE_ENTRIES + len(record.names)
            if record.own_lease:
                size = self._lease_work(record.lease_id)
            if size > left and (leases or requests):
                break
            left -= size
            requests.append(request_id)
        return leases, requests

    def _written_with(self, selected: list[int], following: Iterator[int]) -> list[int]:
        """Return the following leases whose keys were written together with a selected key.

        Such keys have the same deadline and revision, until they are renewed or rewritten. One
        command numbers its leases consecutively, so they are close together in the expiry order.
        """
        live, entry_of = self._leases.live, self._keys.keyspace.entry
        deadline_ms = live(selected[-1]).deadline_ms

        def revisions(lease_ids: Iterator[int]) -> dict[int, int]:
            found: dict[int, int] = {}
            for lease_id in islice(lease_ids, JOINT_EXPIRY_KEYS):
                lease = live(lease_id)
                if lease.deadline_ms != deadline_ms:
                    break
                if lease.key is not None and (entry := entry_of(lease.key)):
                    found[lease_id] = entry.mod_revision
            return found

        if not (begun := set(revisions(reversed(selected)).values())):
            return []
        return [each for each, revision in revisions(following).items() if revision in begun]

    def _lease_work(self, lease_id: int) -> int:
        try:
            return self._leases.key_count(lease_id) + self._requests.work_of(lease_id)
        except Exception as error:
            error.add_note(f"in the end of lease {lease_id}")
            raise

    def _revoke(
        self, lease_id: int, cause: Cause, first: tuple[int, Ending] | None = None
    ) -> int | Unfinished:
        """End a lease and return its key count, or return the steps if it has too many keys.

        `first` names a lock request that must end before the lease does, and the reason why it
        ends.
        """
        try:
            is_large = self._leases.key_count(lease_id) > self._context.limits.touched_entries
            if is_large and self._context.version >= LARGE_COMMANDS_SINCE:
                removal = self._keys.removal(cause)
                steps = self._end_large_lease(lease_id, removal, first)
                return Unfinished(removal, steps, f"in the end of lease {lease_id}")
            if first is not None:
                self._locks.leave(*first)
            return self._end_lease(lease_id, cause)
        except Exception as error:
            error.add_note(f"in the end of lease {lease_id}")
            raise

    def _end_lease(self, lease_id: int, cause: Cause) -> int:
        """Remove a lease with its keys and lock requests in one revision; return the key count."""
        self._leave_locks(lease_id, cause)
        is_etcd = self._leases.live(lease_id).is_etcd
        keys = self._leases.end(lease_id)
        remove = self._keys.keyspace.remove
        events = [Event(key, None, remove(key), cause) for key in keys]
        self._locks.settle()
        changes_locks = (
            self._locks.changes and self._locks.changes[-1].revision > self._context.revision
        )
        if events or changes_locks or not is_etcd:
            self._keys.end_revision(self._context.revision + 1, events)
        return len(keys)

    def _leave_locks(self, lease_id: int, cause: Cause) -> None:
        ending = Ending.LEASE_EXPIRED if cause is Cause.EXPIRED else Ending.LEASE_REVOKED
        for request_id in self._requests.of_lease(lease_id):
            self._locks.leave(request_id, ending)

    def _end_large_lease(
        self, lease_id: int, removal: Removal, first: tuple[int, Ending] | None
    ) -> Steps[int]:
        deleted = removal.deleted
        yield from removal.collect(self._leases.in_order(lease_id), self._keys.quotas)
        events = CommandEvents(deleted, (), [range(len(deleted.keys))])
        revision = yield from self._keys.remove_large(removal, events)
        if first is not None:
            self._locks.leave(*first)
        self._leave_locks(lease_id, deleted.cause)
        self._leases.end(lease_id)
        self._locks.settle()
        self._keys.end_large_revision(revision)
        return len(events)

    def _end_request(
        self, request_id: int, ending: Ending, cause: Cause, *, with_lease: bool = False
    ) -> Unfinished | None:
        """Remove a lock request. If the client never received the lock, also revoke any lease that
        was created for the request.
        """
        record = self._requests.live(request_id)
        unused = record.own_lease and (not record.tokens or ending is Ending.UNATTENDED)
        if (with_lease and not record.is_turn) or unused:
            ended = self._revoke(record.lease_id, cause, (request_id, ending))
            return ended if isinstance(ended, Unfinished) else None
        self._locks.leave(request_id, ending)
        self._locks.settle()
        self._context.revision += 1
        return None
