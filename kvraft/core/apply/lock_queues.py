"""Queues, grants and removes lock requests. `lease_lifecycle` decides when a request ends."""

from kvraft.core.apply.context import ApplyContext
from kvraft.core.apply.deadlocks import refuse_deadlock
from kvraft.core.apply.lease_grants import Lessor
from kvraft.core.checks.field_checks import shown
from kvraft.core.format.access_commands import Caller, Mode, Verb
from kvraft.core.format.commands import Acquire, Attach, Confirm, LockMode, Reason
from kvraft.core.format.results import (
    AcquireResult,
    AttachResult,
    Ending,
    LockRequestState,
    Refused,
    ReleaseResult,
)
from kvraft.core.format.turns import TURN_MS, TURNS
from kvraft.core.tables.leases import lease_is_implicit, lease_not_found
from kvraft.core.tables.locks import (
    LockChange,
    LockRequest,
    admits,
    heads_all,
    pending_locks,
    request_state,
)
from kvraft.core.tables.state import State


class LockQueues:
    __slots__ = (
        "_access",
        "_context",
        "_leases",
        "_lessor",
        "_requests",
        "changes",
        "ended",
        "ending_leases",
        "ending_requests",
        "grants_left",
        "next_token",
        "unsettled",
    )

    def __init__(self, context: ApplyContext, state: State, lessor: Lessor) -> None:
        self._context, self._lessor = context, lessor
        self._leases, self._access = state.leases, state.access
        self._requests, self.ended = state.lock_requests, state.ended
        self.next_token = state.next_token
        self.changes: list[LockChange] = []
        self.grants_left = 0
        self.ending_leases: set[int] = set()
        """IDs of the leases that expire in the log entry being applied; empty between entries."""
        self.ending_requests: frozenset[int] = frozenset()
        self.unsettled = set(self._requests.locks)
        """Names of the locks whose first waiter may now be able to acquire the lock."""
        self.park_grants()

    # -- Acquiring
    # Each lock request has a unique key chosen by the client. A retry with that key returns the
    # current state of the request, not the original response, because the lock may since have been
    # lost. Finished requests are remembered long enough to recognise delayed retries.

    def acquire(self, command: Acquire) -> AcquireResult | Refused:
        request_id = self._requests.id_of(command.key)
        if request_id is not None:
            return self._acquire_again(request_id, command)
        ended = self.acquisition(command.key)
        if ended is not None:
            return ended
        is_turn = command.mode is LockMode.TURN
        refused = (
            self._refuse_turn(command)
            if is_turn
            else self._refuse_memory() or self._refuse_lease(command) or self._refuse_locks(command)
        )
        if refused is not None:
            return refused
        record = self._wanted(command)
        if self._is_free(record):
            # The limit on grants per log entry applies only to queued requests.
            record = self._with_tokens(self._with_lease(command, record))
            return self._enter(record, LockRequestState.GRANTED)
        if command.wait_ms == 0:
            request_id = self._requests.choose_id()
            kept_ms = TURN_MS if is_turn else self._context.limits.released_ms
            self._remember(request_id, command.key, Ending.TIMED_OUT, kept_ms)
            return AcquireResult(request_id, LockRequestState.ENDED, ending=Ending.TIMED_OUT)
        refused = self._refuse_queue(record) or refuse_deadlock(
            self._requests, record, self._context.limits, self._context.version
        )
        return refused or self._enter(self._with_lease(command, record), LockRequestState.QUEUED)

    def _acquire_again(self, request_id: int, command: Acquire) -> AcquireResult | Refused:
        record = self._requests.live(request_id)
        asked = (command.table_names, command.mode, command.capacity, command.owner)
        same = asked == (record.names, record.mode, record.capacity, record.owner)
        if command.lease_id is None:
            same = same and (record.own_lease or record.is_turn)
        else:
            same = same and command.lease_id == record.lease_id
        if not same:
            message = f"key {shown(command.key)} was used for another acquisition"
            return Refused(Reason.KEY_REUSED, message)
        self._attach_request(request_id)
        return request_state(self._requests, request_id)

    def _wanted(self, command: Acquire) -> LockRequest:
        now_ms = self._context.cluster_time_ms
        return LockRequest(
            command.key,
            command.table_names,
            int(command.mode),
            command.capacity,
            command.lease_id or 0,
            command.ttl_ms is not None,
            command.owner,
            None if command.wait_ms is None else now_ms + command.wait_ms,
            now_ms + self._context.limits.attach_ms,
            command.max_hold_ms,
            now_ms,
            (),
        )

    def would_wait(self, command: Acquire) -> bool:
        """Return whether the lock request is queued, or would be queued if it were applied now."""
        request_id = self._requests.id_of(command.key)
        if request_id is not None:
            return not self._requests.live(request_id).tokens
        return self.ended.get(command.key) is None and not self._is_free(self._wanted(command))

    def _is_free(self, record: LockRequest) -> bool:
        locks = [self._requests.locks.get(name) for name in record.names]
        return all(
            lock is None or (not lock.queue and admits(lock, record, self._context.limits))
            for lock in locks
        )

    def _with_lease(self, command: Acquire, record: LockRequest) -> LockRequest:
        if command.ttl_ms is None:
            return record
        return record._replace(lease_id=self._lessor.grant_for_lock(command.ttl_ms))

    def _enter(self, record: LockRequest, kind: LockRequestState) -> AcquireResult:
        request_id = self._requests.choose_id()
        self._requests.add(request_id, record)
        if self._context.user:
            owner = (self._context.user_id, self._context.caller.credential)
            self._requests.owners.put(request_id, owner)
        self._note(kind, request_id, record, record.since_ms)
        self._context.revision += 1
        return request_state(self._requests, request_id)

    # -- Errors

    def _refuse_memory(self) -> Refused | None:
        """Reject a new lock request if too many active and finished requests are already stored."""
        count, limit = len(self._requests) + len(self.ended), self._context.limits.ended_places
        if count < limit:
            return None
        message = f"{count} acquisitions are remembered, the limit ended_places is {limit}"
        return Refused(Reason.OVERLOAD, message)

    def _refuse_turn(self, command: Acquire) -> Refused | None:
        """The reason is never OVERLOAD, which a client would retry instead of writing."""
        lock = self._requests.locks.get(command.table_names[0])
        if self._refuse_memory() is not None:
            why = "the store remembers too many lock requests"
        elif self._requests.turn_count >= TURNS:
            why = f"the store has {TURNS} turns, which is the limit"
        elif lock is not None and len(lock.queue) >= self._context.limits.waiters_per_lock:
            why = "its queue has reached the limit waiters_per_lock"
        else:
            return None
        message = f"no turn on key {shown(command.names[0])}: {why}; write without a turn"
        return Refused(Reason.TOO_MANY_WAITERS, message)

    def _refuse_lease(self, command: Acquire) -> Refused | None:
        lease_id = command.lease_id
        if lease_id is None:
            assert command.ttl_ms is not None, "one of them is set"
            return self._lessor.refuse_grant(None, command.ttl_ms)
        if lease_id not in self._leases:
            return lease_not_found(lease_id)
        if self._leases.is_implicit(lease_id):
            return lease_is_implicit(lease_id)
        count, limit = self._requests.lock_count(lease_id), self._context.limits.locks_per_lease
        if count + len(command.names) <= limit:
            return None
        message = f"lease {lease_id} has {count} locks, the limit locks_per_lease is {limit}"
        return Refused(Reason.TOO_MANY_LOCKS, message)

    def _refuse_locks(self, command: Acquire) -> Refused | None:
        for name in command.names:
            request_id = self._requests.request_of(command.owner, name)
            if request_id is not None:
                does = "holds" if self._requests.live(request_id).tokens else "waits for"
                message = f"owner {shown(command.owner)} {does} lock {shown(name)} already"
                return Refused(Reason.ALREADY_HELD, message)
        counted = command.mode == LockMode.COUNTED
        for name in command.names:
            lock = self._requests.locks.get(name)
            if lock is None:
                continue
            if counted != (lock.mode == LockMode.COUNTED) or lock.capacity != command.capacity:
                if lock.mode == LockMode.COUNTED:
                    use = f"as counted, with a capacity of {lock.capacity}"
                else:
                    use = "as exclusive or shared"
                return Refused(Reason.LOCK_MODE, f"lock {shown(name)} is in use {use}")
        return None

    def _refuse_queue(self, record: LockRequest) -> Refused | None:
        limit = self._context.limits.waiters_per_lock
        for name in record.names:
            lock = self._requests.locks.get(name)
            count = 0 if lock is None else len(lock.queue)
            if count >= limit:
                message = (
                    f"{count} wait for lock {shown(name)}, the limit waiters_per_lock is {limit}"
                )
                return Refused(Reason.TOO_MANY_WAITERS, message)
        return None

    # -- Keepalives and confirmations

    def _attach_request(self, request_id: int) -> bool:
        """Extend a queued request's keepalive deadline; return whether the request exists."""
        record = self._requests.table.get(request_id)
        if record is None:
            return False
        if not (record.tokens or self._is_revoked(request_id, record)):
            until_ms = self._context.cluster_time_ms + self._context.limits.attach_ms
            self._requests.replace(request_id, record._replace(attach_deadline_ms=until_ms))
        return True

    def confirm_request(self, request_id: int) -> None:
        record = self._requests.live(request_id)
        if record.tokens and not record.is_turn:
            self._requests.replace(request_id, record._replace(attach_deadline_ms=None))
        else:
            self._attach_request(request_id)

    def keep_unconfirmed(self, overdue: list[int]) -> list[int]:
        """Confirm the overdue grants that access control may prevent their clients from confirming.

        While access control is on, these are the grants that have no user, or whose credential has
        lost the LOCK permission. Such a client may be using the lock, and relies on its lease to
        keep it. Return the IDs of the other overdue lock requests.
        """
        if self._access.mode is not Mode.ON:
            return overdue
        requests, others = self._requests, []
        for request_id in overdue:
            record = requests.live(request_id)
            has_no_user = not requests.owners.user_of(request_id)
            is_held = record.tokens and not record.is_turn
            if is_held and (has_no_user or self._is_revoked(request_id, record)):
                self.confirm_request(request_id)
            else:
                others.append(request_id)
        return others

    def attach(self, command: Attach) -> AttachResult:
        return AttachResult(sum(self._attach_request(request_id) for request_id in command.places))

    def confirm(self, command: Confirm) -> AcquireResult | Refused:
        request_id = self._requests.id_of(command.key)
        if request_id is not None:
            self.confirm_request(request_id)
        found = self.acquisition(command.key)
        if found is not None:
            return found
        message = f"no acquisition has the key {shown(command.key)}"
        return Refused(Reason.LOCK_NOT_FOUND, message)

    def acquisition(self, key: bytes) -> AcquireResult | None:
        """Return the state of a lock request, or None if it is unknown or no longer remembered."""
        request_id = self._requests.id_of(key)
        if request_id is not None:
            return request_state(self._requests, request_id)
        ended = self.ended.get(key)
        if ended is None:
            return None
        _, request_id, _, ending = ended
        return AcquireResult(request_id, LockRequestState.ENDED, ending=Ending(ending))

    # -- Ending

    def leave(self, request_id: int, ending: Ending) -> None:
        record = self._requests.remove(request_id)
        self.unsettled.update(record.names)
        if record.is_turn:
            kept_ms = TURN_MS
        elif record.tokens and ending is Ending.RELEASED:
            kept_ms = self._context.limits.released_ms
        else:
            kept_ms = self._context.limits.ended_ms
        self._remember(request_id, record.key, ending, kept_ms)
        self._note(LockRequestState.ENDED, request_id, record, record.since_ms, ending)

    def dismiss_waiters(self, lapsed: LockRequest) -> None:
        """End the requests behind a turn that has lapsed.

        Their clients may have stopped together with its holder, and would each block the key for
        another turn. The clients that still run ask again.
        """
        for request_id in self._requests.locks[lapsed.names[0]].queue.copy():
            self.leave(request_id, Ending.UNATTENDED)

    def release_absent(self, key: bytes) -> ReleaseResult | Refused:
        """Record the release of an unknown lock request, whose Acquire may still be in flight.

        A late Acquire must not take the lock, because no client would release it.
        """
        if self.ended.get(key) is None:
            refused = self._refuse_memory()
            if refused is not None:
                return refused
            kept_ms = self._context.limits.ended_ms
            self._remember(self._requests.choose_id(), key, Ending.RELEASED, kept_ms)
        return ReleaseResult(False)

    def _remember(self, request_id: int, key: bytes, ending: Ending, kept_ms: int) -> None:
        self.ended.add(self._context.cluster_time_ms + kept_ms, request_id, key, ending)

    def _note(
        self,
        kind: LockRequestState,
        request_id: int,
        record: LockRequest,
        since_ms: int,
        ending: Ending | None = None,
    ) -> None:
        change = LockChange(
            self._context.revision + 1,
            kind,
            record.key,
            request_id,
            record.names,
            record.tokens,
            ending,
            record.lease_id,
            record.owner,
            since_ms,
            self._context.cluster_time_ms,
            record.max_hold_ms,
        )
        self.changes.append(change)

    # -- Granting locks
    # A lock request is granted when it is first in the queues of all its locks and no holder
    # conflicts with it. Requests never overtake each other, so writers do not starve. A request for
    # several locks is always exclusive, so granting it cannot unblock others, and one pass is
    # enough.
    #
    # Each log entry grants a limited number of locks, and leaves the rest to the next entry. The
    # locks with postponed grants are listed in `unsettled`, which is recomputed when a snapshot is
    # loaded.

    def resume_grants(self) -> None:
        """Grant the locks that the previous log entry had to postpone, in a separate revision."""
        if not self.unsettled:
            return
        before = self.next_token
        self.settle()
        if self.next_token != before:
            self._context.revision += 1

    def settle(self) -> None:
        """Grant the requests that have become grantable, in order of lock name."""
        if self.grants_left <= 0:
            return
        names, self.unsettled = self.unsettled, set()
        for name in sorted(names):
            self._admit(name)

    def park_grants(self) -> None:
        self.unsettled = pending_locks(
            self._requests, self.unsettled, self._context.limits, self._context.cluster_time_ms
        )

    def _admit(self, name: bytes) -> None:
        requests = self._requests
        lock = requests.locks.get(name)
        while lock is not None and lock.queue:
            if self.grants_left <= 0:
                self.unsettled.add(name)
                return
            request_id = lock.queue[0]
            record = requests.live(request_id)
            # Do not grant the lock to a request that is about to expire. The next waiter gets its
            # turn when the expired request is removed.
            ending = (
                record.is_late(self._context.cluster_time_ms)
                or request_id in self.ending_requests
                or record.lease_id in self.ending_leases
            )
            if ending or not heads_all(requests, request_id, record, self._context.limits):
                return
            if self._is_revoked(request_id, record):
                late = record._replace(wait_deadline_ms=self._context.cluster_time_ms)
                requests.replace(request_id, late)
                return
            self.grants_left -= len(record.names)
            held = self._with_tokens(record)
            requests.grant(request_id, held)
            self._note(LockRequestState.GRANTED, request_id, held, record.since_ms)

    def _with_tokens(self, record: LockRequest) -> LockRequest:
        first = self.next_token
        self.next_token = first + len(record.names)
        now_ms = self._context.cluster_time_ms
        lasts_ms = TURN_MS if record.is_turn else self._context.limits.attach_ms
        return record._replace(
            wait_deadline_ms=None,
            attach_deadline_ms=now_ms + lasts_ms,
            since_ms=now_ms,
            tokens=tuple(range(first, self.next_token)),
        )

    def _is_revoked(self, request_id: int, record: LockRequest) -> bool:
        """Return whether access control is on, and a request's credential is no longer valid or
        lacks the LOCK permission on the requested locks. A turn protects nothing, so it is exempt.
        """
        if self._access.mode is not Mode.ON or not (owner := self._requests.owners.get(request_id)):
            return False
        if record.is_turn:
            return False
        _, credential = owner
        rights = self._access.rights(Caller("", credential))
        return rights is None or not rights.allows_keys(Verb.LOCK, record.names)
