"""The reference model of leases, locks, fencing tokens, and prefixes that require a token."""

from collections.abc import Iterable
from dataclasses import replace

from kvraft.core.format.access_commands import Mode, Verb
from kvraft.core.format.commands import (
    Acquire,
    Attach,
    Confirm,
    Fence,
    GuardPrefix,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LockMode,
    Reason,
    Release,
)
from kvraft.core.format.limits import JOINT_EXPIRY_KEYS, PLACE_ENTRIES
from kvraft.core.format.results import (
    AcquireResult,
    AttachResult,
    Ending,
    GuardResult,
    LeaseDescription,
    LeaseResult,
    LockDescription,
    LockRequestDescription,
    LockRequestState,
    ReleaseResult,
    RevokeResult,
)
from kvraft.core.format.turns import TURN_MS, TURNS
from kvraft.core.format.versions import JOINT_EXPIRY_SINCE, LIFE_CYCLES_SINCE
from kvraft.core.tables.history import Cause
from kvraft.core.tables.locks import LockChange
from kvraft_sim.model.state import Ended, Lease, LockRequest, State
from kvraft_sim.model.values import Refusal

NEVER = 1 << 80
CHOSEN_IDS = 1 << 48
"""Upper bound of the lease IDs that the store assigns when a client does not choose the ID."""
HOLDERS_REPORTED = 16
"""Maximum number of current holders' fencing tokens that are reported to a waiting client."""


def weight_of_place(record: LockRequest) -> int:
    """Return the cost of removing a lock request. The total cost per log entry is limited."""
    return PLACE_ENTRIES + len(record.names)


class Locks(State):
    """The reference model's commands for leases, locks, and prefixes that require a fencing
    token.
    """

    # -- Leases

    def grant(self, command: LeaseGrant) -> LeaseResult:
        """Grant a lease."""
        if command.lease_id in self.leases:
            self.check_ttl(command.ttl_ms)
            raise Refusal(Reason.LEASE_EXISTS)
        self.check_grant(command.ttl_ms)
        lease_id = command.lease_id or self.choose_id()
        if lease_id < CHOSEN_IDS:
            self.next_lease_id = max(self.next_lease_id, lease_id + 1)
        self.begin_lease(lease_id, command.ttl_ms)
        self.revision += 1
        return LeaseResult(lease_id, command.ttl_ms, command.ttl_ms)

    def keep_alive(self, command: LeaseKeepAlive) -> LeaseResult:
        """Renew a lease.

        If the store created the lease for a lock, the renewal also confirms that the client has
        received the lock.
        """
        lease = self.leases.get(command.lease_id)
        if lease is None:
            raise Refusal(Reason.LEASE_NOT_FOUND)
        deadline_ms = self.now_ms + lease.ttl_ms
        self.leases[command.lease_id] = replace(lease, deadline_ms=deadline_ms)
        for record in self.requests_of(command.lease_id):
            if record.own_lease:
                self.confirm_place(record)
        return LeaseResult(command.lease_id, lease.ttl_ms, lease.ttl_ms)

    def revoke(self, command: LeaseRevoke) -> RevokeResult:
        """Revoke a lease."""
        if command.lease_id not in self.leases:
            raise Refusal(Reason.LEASE_NOT_FOUND)
        return RevokeResult(command.lease_id, self.end(command.lease_id, Cause.REVOKED))

    def begin_lease(
        self, lease_id: int, ttl_ms: int, *, implicit: bool = False, is_etcd: bool = False
    ) -> None:
        """Add a lease that the calling user owns.

        Before cluster version 6, a lease that is created implicitly for a key's TTL has no owner.
        """
        owner = 0 if implicit and self.version < LIFE_CYCLES_SINCE else self.user_id
        self.leases[lease_id] = Lease(ttl_ms, self.now_ms + ttl_ms, implicit, is_etcd, owner)

    def end(self, lease_id: int, cause: Cause) -> int:
        """Remove a lease, its lock requests and its keys. Return the number of deleted keys."""
        ending = Ending.LEASE_EXPIRED if cause == Cause.EXPIRED else Ending.LEASE_REVOKED
        for record in self.requests_of(lease_id):
            self.leave(record, ending)
        self.grant_free_locks()
        keys = self.keys_of(lease_id)
        for key in keys:
            self.change(key, None)
        lease = self.leases.pop(lease_id)
        if keys:
            self.end_revision(cause)
        elif not lease.is_etcd or any(each.revision > self.revision for each in self.lock_changes):
            self.revision += 1
        return len(keys)

    def forget_orphans(self) -> None:
        """Remove each lease that was created for a key's TTL and is no longer attached to that
        key.
        """
        attached = {entry.lease_id for entry in self.entries.values()}
        for lease_id in [each for each, lease in self.leases.items() if lease.implicit]:
            if lease_id not in attached:
                del self.leases[lease_id]

    def keys_of(self, lease_id: int) -> list[bytes]:
        """Return the keys of a lease."""
        return sorted(key for key, entry in self.entries.items() if entry.lease_id == lease_id)

    def choose_id(self) -> int:
        """Allocate an unused lease ID."""
        while self.next_lease_id in self.leases:
            self.next_lease_id += 1
        self.next_lease_id += 1
        return self.next_lease_id - 1

    def check_ttl(self, ttl_ms: int) -> None:
        """Refuse a TTL that is out of range."""
        if not self.limits.ttl_min_ms <= ttl_ms <= self.limits.ttl_max_ms:
            raise Refusal(Reason.TTL_OUT_OF_RANGE)

    def check_grant(self, ttl_ms: int) -> None:
        """Reject a new lease if its TTL is out of range or the lease limit is reached."""
        self.check_ttl(ttl_ms)
        self.check_lease_count()

    def check_lease_count(self) -> None:
        """Reject a new lease if the lease limit or the caller's quota is reached."""
        if sum(not lease.implicit for lease in self.leases.values()) >= self.limits.leases:
            raise Refusal(Reason.TOO_MANY_LEASES)
        self.check_lease_quota(len(self.leases_of(self.user_id)) + 1)

    def check_lease_quota(self, count: int) -> None:
        """Reject the command if owning `count` leases would exceed the caller's lease quota."""
        if self.caller and count > self.lease_quotas.get(self.caller.caller.user, count):
            raise Refusal(Reason.QUOTA_EXCEEDED)

    def describe(self, lease_id: int) -> LeaseDescription:
        """Return the description of a lease, as the store reports it."""
        lease = self.leases[lease_id]
        keys = tuple(self.keys_of(lease_id))
        remaining_ms = max(0, lease.deadline_ms - self.now_ms)
        return LeaseDescription(lease_id, lease.ttl_ms, remaining_ms, keys, len(keys))

    # -- Expiry, which runs before the first command of a log entry

    def expire(self) -> None:
        """Remove the expired leases and lock requests.

        A lock that becomes free in the process is never granted to a request that is also expiring.
        """
        leases, lock_requests = self.due()
        for record in [each for each in lock_requests if self.cannot_confirm(each)]:
            self.confirm_place(record)
            lock_requests.remove(record)
        own = {record.lease_id for record in lock_requests if record.own_lease}
        self.ending_leases, self.ending_places = own | set(leases), set(lock_requests)
        self.expired = leases
        self.grant_pending()
        for lease_id in leases:
            self.end(lease_id, Cause.EXPIRED)
        for record in lock_requests:
            if record in self.lock_requests:
                if record.is_turn and record.tokens:
                    for waiter in self.queue(record.names[0]):
                        self.leave(waiter, Ending.UNATTENDED)
                timed_out = record.wait_until_ms <= record.attached_until_ms
                ending = Ending.TIMED_OUT if timed_out else Ending.UNATTENDED
                self.end_request(record, ending, Cause.EXPIRED)
        self.ending_leases, self.ending_places = set(), set()

    def cannot_confirm(self, record: LockRequest) -> bool:
        """Whether the lock was granted, but access control may deny the client's confirmation.

        A client must confirm that it has received a lock. Access control may deny that confirmation
        if the lock was requested anonymously, or if the client has since lost its permission.
        """
        is_anonymous = record.user is None and self.access.mode == Mode.ON
        is_lock = bool(record.tokens) and not record.is_turn
        return is_lock and (is_anonymous or self.has_lost_right(record))

    def has_lost_right(self, record: LockRequest) -> bool:
        """Whether the client that made a lock request has lost its permission for those locks."""
        if record.user is None or record.is_turn or self.access.mode != Mode.ON:
            return False
        now = self.access.principal(record.user.caller)
        return now is None or not now.may_each(Verb.LOCK, record.names)

    def due(self) -> tuple[list[int], list[LockRequest]]:
        """Return the expired leases and lock requests, oldest first.

        The result is limited to the number that one log entry may remove.
        """
        now_ms, most = self.now_ms, self.limits.expiries_per_entry
        late = [
            (lease.deadline_ms, lease_id)
            for lease_id, lease in self.leases.items()
            if lease.deadline_ms <= now_ms
        ]
        late_places = [record for record in self.lock_requests if record.until_ms <= now_ms]
        late_places.sort(key=lambda record: (record.until_ms, record.number))
        leases: list[int] = []
        lock_requests: list[LockRequest] = []
        left = self.limits.touched_entries
        for _, lease_id in sorted(late)[:most]:
            weight = self.weight_of(lease_id)
            if leases and weight > left:
                break
            left -= weight
            leases.append(lease_id)
        if leases and self.version >= JOINT_EXPIRY_SINCE:
            leases += self.written_with(leases)
        for record in late_places[:most]:
            weight = (
                self.weight_of(record.lease_id) if record.own_lease else weight_of_place(record)
            )
            if (leases or lock_requests) and weight > left:
                break
            left -= weight
            lock_requests.append(record)
        return leases, lock_requests

    def written_with(self, expiring: list[int]) -> list[int]:
        """Return the other TTL leases with the deadline and the key's revision of an expiring one.

        Only the leases next to the end of `expiring` count, as many as one command can create.
        """
        deadline_ms = self.leases[expiring[-1]].deadline_ms
        same = {it for it, of in self.leases.items() if of.deadline_ms == deadline_ms}
        before = sorted(same & {*expiring})[-JOINT_EXPIRY_KEYS:]
        after = sorted(same - {*expiring})[:JOINT_EXPIRY_KEYS]
        written = {it.lease_id: it.mod_revision for it in self.entries.values()}
        begun = {written[it] for it in before if self.leases[it].implicit}
        return [it for it in after if self.leases[it].implicit and written[it] in begun]

    def weight_of(self, lease_id: int) -> int:
        """Return the cost of removing a lease. The total cost per log entry is limited."""
        return len(self.keys_of(lease_id)) + sum(map(weight_of_place, self.requests_of(lease_id)))

    # -- Holders and waiters

    def holders(self, name: bytes) -> list[LockRequest]:
        """Return the holders of a lock."""
        return [record for record in self.lock_requests if record.tokens and name in record.names]

    def queue(self, name: bytes) -> list[LockRequest]:
        """Return the waiters of a lock, in order."""
        return [
            record for record in self.lock_requests if not record.tokens and name in record.names
        ]

    def requests_of(self, lease_id: int) -> list[LockRequest]:
        """Return the lock requests that use a lease."""
        return [record for record in self.lock_requests if record.lease_id == lease_id]

    def request_of(self, key: bytes) -> LockRequest | None:
        """Return the active lock request with this client-chosen ID, or None."""
        return next((record for record in self.lock_requests if record.request.key == key), None)

    def holder(self, fence: Fence) -> LockRequest | None:
        """Return the lock request that currently holds the given fencing token, or None."""
        for record in self.holders(fence.lock):
            if record.tokens[record.names.index(fence.lock)] == fence.token:
                return record
        return None

    def lock_names(self) -> list[bytes]:
        """Return the names of all locks that have a holder or a waiter. Turns are no locks."""
        return sorted({name for it in self.lock_requests if not it.is_turn for name in it.names})

    # -- Granting, first in, first out

    def admits(self, name: bytes, request: Acquire) -> bool:
        """Whether the current holders of a lock allow this request to hold it too."""
        holders = self.holders(name)
        if not holders:
            return True
        if {LockMode.EXCLUSIVE, LockMode.TURN} & {request.mode, holders[0].request.mode}:
            return False
        room = self.limits.holders_per_lock
        if request.mode == LockMode.COUNTED:
            room = min(room, request.capacity)
        return len(holders) < room

    def could_hold(self, record: LockRequest) -> bool:
        """Whether a waiting lock request can be granted now.

        The request must be first in the queue of each of its locks, and compatible with their
        holders.
        """
        return record.wait_until_ms > self.now_ms and all(
            self.queue(name)[0] is record and self.admits(name, record.request)
            for name in record.names
        )

    def grant_free_locks(self) -> None:
        """Grant free locks to their waiters, up to the maximum number of grants per log entry."""
        if self.grants_left <= 0:
            return
        grantable, self.grantable = sorted(self.grantable), set()
        for name in grantable:
            while queue := self.queue(name):
                if self.grants_left <= 0:
                    self.grantable.add(name)
                    break
                head = queue[0]
                ending = head in self.ending_places or head.lease_id in self.ending_leases
                if ending or not self.could_hold(head):
                    break
                if self.has_lost_right(head):
                    head.wait_until_ms = self.now_ms
                    break
                self.grants_left -= len(head.names)
                self.grant_request(head)

    def grant_pending(self) -> None:
        """Grant the locks that were postponed because each log entry may grant only a limited
        number.
        """
        before = self.next_token
        self.grant_free_locks()
        self.revision += self.next_token != before

    def postpone_grants(self) -> None:
        """Record the locks that are available but not yet granted. The next log entry grants
        them.
        """
        waited_for = {
            name for record in self.lock_requests if not record.tokens for name in record.names
        }
        heads = {self.queue(name)[0] for name in waited_for}
        self.grantable = {record.names[0] for record in heads if self.could_hold(record)}

    def grant_request(self, record: LockRequest) -> None:
        """Grant a lock request, and assign its fencing tokens."""
        waiting_since = record.since_ms
        record.tokens = tuple(self.next_token + number for number in range(len(record.names)))
        self.next_token += len(record.names)
        record.since_ms, record.wait_until_ms = self.now_ms, NEVER
        lasts_ms = TURN_MS if record.is_turn else self.limits.attach_ms
        record.attached_until_ms = self.now_ms + lasts_ms
        self.note(LockRequestState.GRANTED, record, waiting_since)

    def note(
        self,
        kind: LockRequestState,
        record: LockRequest,
        since_ms: int,
        ending: Ending | None = None,
    ) -> None:
        """Record that a lock request has changed state. The change gets the store's next
        revision.
        """
        request = record.request
        change = LockChange(
            revision=self.revision + 1,
            kind=kind,
            key=request.key,
            place_id=record.number,
            names=record.names,
            tokens=record.tokens,
            ending=ending,
            lease_id=record.lease_id,
            owner=request.owner,
            since_ms=since_ms,
            now_ms=self.now_ms,
            max_hold_ms=request.max_hold_ms,
        )
        self.lock_changes.append(change)

    # -- Removing lock requests

    def end_request(
        self, record: LockRequest, ending: Ending, cause: Cause, *, with_lease: bool = False
    ) -> None:
        """Remove a lock request.

        If the store created a lease for this request and the client never received the lock, remove
        that lease too.
        """
        used = record.tokens and ending != Ending.UNATTENDED
        self.leave(record, ending)
        if (with_lease and record.lease_id) or (record.own_lease and not used):
            self.end(record.lease_id, cause)
        else:
            self.grant_free_locks()
            self.revision += 1

    def leave(self, record: LockRequest, ending: Ending) -> None:
        """Remove a lock request from the holders and queues of its locks."""
        self.lock_requests.remove(record)
        self.grantable.update(record.names)
        released = ending == Ending.RELEASED and record.tokens
        kept_ms = self.limits.released_ms if released else self.limits.ended_ms
        self.remember(
            record.number, record.request.key, ending, TURN_MS if record.is_turn else kept_ms
        )
        self.note(LockRequestState.ENDED, record, record.since_ms, ending)

    def remember(self, number: int, key: bytes, ending: Ending, kept_ms: int) -> None:
        """Remember why a lock request finished, so that a delayed retry gets the same result."""
        self.ended.append(Ended(self.now_ms + kept_ms, number, key, ending))

    def forget_ended(self, commands: int) -> None:
        """Discard old records of finished lock requests, up to a limit for each log entry."""
        budget = self.limits.expiries_per_entry + 2 * commands
        old = sorted(each for each in self.ended if each.until_ms <= self.now_ms)[:budget]
        if old:
            self.ended = [each for each in self.ended if each not in old]

    # -- Acquiring

    def acquire(self, command: Acquire) -> AcquireResult:
        """Grant or queue a new lock request, or return the state of a repeated request."""
        record = self.request_of(command.key)
        if record is not None:
            return self.acquire_again(record, command)
        ended = self.ending_of(command.key)
        if ended is not None:
            return ended
        names, is_turn = command.table_names, command.mode == LockMode.TURN
        if is_turn:
            self.check_turn(names[0])
        else:
            self.check_memory()
            self.check_lease_of_request(command)
            self.check_locks(command)
        free = all(not self.queue(name) and self.admits(name, command) for name in names)
        if not free and command.wait_ms == 0:
            number = self.next_number()
            kept_ms = TURN_MS if is_turn else self.limits.released_ms
            self.remember(number, command.key, Ending.TIMED_OUT, kept_ms)
            return AcquireResult(number, LockRequestState.ENDED, ending=Ending.TIMED_OUT)
        if not (free or is_turn):
            self.check_queue(command)
        return self.enter(command, free=free)

    def acquire_again(self, record: LockRequest, command: Acquire) -> AcquireResult:
        """Return the state of a lock request that the client has sent again."""

        def wanted(request: Acquire) -> tuple[object, ...]:
            return request.names, request.mode, request.capacity, request.owner

        # A retry must use the same lease as the original request. If the store created that lease,
        # the retry may either give the lease's ID or omit it.
        lease_id = command.lease_id
        has_no_given_lease = record.own_lease or record.is_turn
        same_lease = has_no_given_lease if lease_id is None else lease_id == record.lease_id
        if wanted(command) != wanted(record.request) or not same_lease:
            raise Refusal(Reason.KEY_REUSED)
        self.attach_place(record)
        return self.state_of(record)

    def enter(self, command: Acquire, *, free: bool) -> AcquireResult:
        """Add a lock request: as a holder if its locks are free, otherwise as a waiter."""
        lease_id = command.lease_id or 0
        if command.ttl_ms is not None:
            lease_id = self.choose_id()
            self.begin_lease(lease_id, command.ttl_ms)
        now_ms = self.now_ms
        wait_until_ms = NEVER if command.wait_ms is None else now_ms + command.wait_ms
        attached_until_ms = now_ms + self.limits.attach_ms
        number = self.next_number()
        record = LockRequest(number, command, lease_id, wait_until_ms, attached_until_ms, now_ms)
        record.user = self.caller
        self.lock_requests.append(record)
        if free:
            self.grant_request(record)
        else:
            self.note(LockRequestState.QUEUED, record, now_ms)
        self.revision += 1
        return self.state_of(record)

    def next_number(self) -> int:
        """Allocate the sequence number of a new lock request."""
        self.next_place += 1
        return self.next_place - 1

    def check_memory(self) -> None:
        """Reject a new lock request if the number of stored requests has reached the limit.

        Finished requests count too, because the store keeps them for some time.
        """
        if len(self.lock_requests) + len(self.ended) >= self.limits.ended_places:
            raise Refusal(Reason.OVERLOAD)

    def check_turn(self, name: bytes) -> None:
        """Reject a turn if the store, or the key's queue, has too many requests."""
        is_full = len(self.queue(name)) >= self.limits.waiters_per_lock
        is_full |= len(self.lock_requests) + len(self.ended) >= self.limits.ended_places
        if is_full or sum(record.is_turn for record in self.lock_requests) >= TURNS:
            raise Refusal(Reason.TOO_MANY_WAITERS)

    def check_lease_of_request(self, command: Acquire) -> None:
        """Reject a lock request if its lease does not exist, cannot be created, or has too many
        locks.
        """
        if command.lease_id is None:
            assert command.ttl_ms is not None
            self.check_grant(command.ttl_ms)
            return
        lease = self.leases.get(command.lease_id)
        if lease is None:
            raise Refusal(Reason.LEASE_NOT_FOUND)
        if lease.implicit:
            raise Refusal(Reason.LEASE_FULL)
        held = sum(len(record.names) for record in self.requests_of(command.lease_id))
        if held + len(command.names) > self.limits.locks_per_lease:
            raise Refusal(Reason.TOO_MANY_LOCKS)

    def check_locks(self, command: Acquire) -> None:
        """Reject a lock request that conflicts with existing requests for the same lock.

        An owner may request a lock only once. All requests must also agree on whether the lock is a
        semaphore, and on its capacity.
        """
        involved = [each for each in self.lock_requests if set(each.names) & set(command.names)]
        if command.owner and any(each.request.owner == command.owner for each in involved):
            raise Refusal(Reason.ALREADY_HELD)
        kind = _kind(command)
        if any(_kind(each.request) != kind for each in involved):
            raise Refusal(Reason.LOCK_MODE)

    def check_queue(self, command: Acquire) -> None:
        """Reject a lock request that has to wait if the queue is full or waiting would deadlock."""
        if any(len(self.queue(name)) >= self.limits.waiters_per_lock for name in command.names):
            raise Refusal(Reason.TOO_MANY_WAITERS)
        if command.owner and self.would_wait_for_itself(command):
            raise Refusal(Reason.DEADLOCK)

    def would_wait_for_itself(self, command: Acquire) -> bool:
        """Whether the wait-for graph would have a cycle if this request were queued."""
        seen: set[LockRequest] = set()
        following = [LockRequest(NEVER, command, 0, NEVER, NEVER, self.now_ms)]
        while following:
            for other in self.blockers(following.pop()):
                owner = other.request.owner
                if owner == command.owner:
                    return True
                same = [
                    each for each in self.lock_requests if owner and each.request.owner == owner
                ]
                more = [each for each in same or [other] if not each.tokens and each not in seen]
                seen.update(more)
                following += more
        return False

    def blockers(self, record: LockRequest) -> Iterable[LockRequest]:
        """Return the lock requests that must finish before this one can be granted.

        For a semaphore the result is empty, because a release by any holder frees a slot.
        """
        request = record.request
        if request.mode == LockMode.COUNTED and request.capacity > 1:
            return []
        ahead = [
            other
            for name in request.names
            for other in self.holders(name) + self.queue(name)
            if other.number < record.number
        ]
        shared = LockMode.SHARED
        return [each for each in ahead if not each.request.mode == request.mode == shared]

    # -- Keepalives, confirmation and release

    def attach(self, command: Attach) -> AttachResult:
        """Apply the keepalives of several waiting lock requests."""
        there = [
            each
            for number in command.places
            for each in self.lock_requests
            if each.number == number
        ]
        for record in there:
            self.attach_place(record)
        return AttachResult(len(there))

    def attach_place(self, record: LockRequest) -> None:
        """Extend the keepalive deadline of a waiting lock request."""
        if not (record.tokens or self.has_lost_right(record)):
            record.attached_until_ms = self.now_ms + self.limits.attach_ms

    def confirm(self, command: Confirm) -> AcquireResult:
        """Record that the client has acknowledged the grant of its lock."""
        record = self.request_of(command.key)
        if record is not None:
            self.confirm_place(record)
            return self.state_of(record)
        ended = self.ending_of(command.key)
        if ended is None:
            raise Refusal(Reason.LOCK_NOT_FOUND)
        return ended

    def confirm_place(self, record: LockRequest) -> None:
        """Mark a granted lock as acknowledged, so that it is held for as long as its lease lasts.

        If the request is still waiting, extend its keepalive deadline instead.
        """
        self.attach_place(record)
        if record.tokens and not record.is_turn:
            record.attached_until_ms = NEVER

    def release(self, command: Release) -> ReleaseResult:
        """Release a lock, or cancel a waiting lock request.

        If the request has not arrived yet, record it as released, so that it cannot be granted
        later.
        """
        record = self.released(command)
        if record is None and command.of_turn:
            return ReleaseResult(False)
        if record is None and command.key is not None and self.ending_of(command.key) is None:
            self.check_memory()
            self.remember(self.next_number(), command.key, Ending.RELEASED, self.limits.ended_ms)
        if record is None or (command.unless_confirmed and record.attached_until_ms == NEVER):
            return ReleaseResult(False)
        self.end_request(record, Ending.RELEASED, Cause.REVOKED, with_lease=command.end_lease)
        return ReleaseResult(True)

    def released(self, command: Release) -> LockRequest | None:
        """Return the active lock request that a release command refers to, or None."""
        if command.key is not None:
            record = self.request_of(command.key)
            return None if record and command.of_turn and not record.is_turn else record
        assert command.fence is not None
        return self.holder(command.fence)

    # -- Queries

    def acquisition(self, key: bytes) -> AcquireResult | None:
        """Return the state of the lock request with this client-chosen ID, or None if it is
        unknown.
        """
        record = self.request_of(key)
        return self.ending_of(key) if record is None else self.state_of(record)

    def ending_of(self, key: bytes) -> AcquireResult | None:
        """Return the final state of a finished lock request, or None if there
        is no record of it.
        """
        for ended in self.ended:
            if ended.key == key:
                return AcquireResult(ended.number, LockRequestState.ENDED, ending=ended.ending)
        return None

    def state_of(self, record: LockRequest) -> AcquireResult:
        """Return the state of an active lock request: granted or queued."""
        if record.tokens:
            fences = (
                ()
                if record.is_turn
                else tuple(map(Fence, record.names, record.tokens, strict=False))
            )
            return AcquireResult(record.number, LockRequestState.GRANTED, record.lease_id, fences)
        tokens = [token for name in record.names for token, _ in self.tokens_of(name)]
        return AcquireResult(
            record.number,
            LockRequestState.QUEUED,
            record.lease_id,
            position=max(self.queue(name).index(record) for name in record.names),
            holders=tuple(tokens[:HOLDERS_REPORTED]),
        )

    def tokens_of(self, name: bytes) -> list[tuple[int, LockRequest]]:
        """Return the (token, holder) pairs of a lock, sorted by token."""
        held = [(each.tokens[each.names.index(name)], each) for each in self.holders(name)]
        return sorted(held, key=lambda pair: pair[0])

    def describe_lock(self, name: bytes, limit: int) -> LockDescription | None:
        """Return the description of a lock, or None if it has no holders and no waiters."""
        held, queue = self.tokens_of(name), self.queue(name)
        if not held and not queue:
            return None
        capacity = (queue or [held[0][1]])[0].request.capacity
        holders = tuple(_described(record, token) for token, record in held[:limit])
        waiters = tuple(_described(record, 0) for record in queue[:limit])
        return LockDescription(name, capacity, holders, waiters, len(held), len(queue))

    # -- Fences and guards

    def check_fences(self, fences: Iterable[Fence]) -> None:
        """Reject the command if any of its fencing tokens is stale.

        Otherwise, record the exclusive locks for which the command has a valid token.
        """
        self.fenced = set()
        for fence in fences:
            record = self.holder(fence)
            if record is None:
                raise Refusal(Reason.STALE_FENCE)
            if record.request.mode == LockMode.EXCLUSIVE:
                self.fenced.add(fence.lock)

    def check_guard(self, key: bytes) -> None:
        """Reject a write to a protected prefix unless the command has the required lock's token.

        If several protected prefixes match the key, the longest one applies.
        """
        deciding = [prefix for prefix in self.guards if key.startswith(prefix)]
        if not deciding:
            return
        guard = self.guards[max(deciding, key=len)]
        if (key if guard.per_key else guard.lock) not in self.fenced:
            raise Refusal(Reason.FENCE_REQUIRED)

    def guard_prefix(self, command: GuardPrefix) -> GuardResult:
        """Add or remove the requirement that writes under a prefix carry a lock's fencing token."""
        prefix, before = command.prefix, self.guards.get(command.prefix)
        if command.lock is None and not command.per_key:
            self.guards.pop(prefix, None)
        else:
            sizes = {len(each) for each in [*self.guards, prefix]}
            many = len(self.guards) >= self.limits.guards or len(sizes) > self.limits.prefix_lengths
            if before is None and many:
                raise Refusal(Reason.TOO_MANY_GUARDS)
            self.guards[prefix] = command
        self.revision += before != self.guards.get(prefix)
        return GuardResult(prefix)


def _kind(request: Acquire) -> tuple[bool, int]:
    """Return whether the request is for a semaphore, and its capacity.

    All requests for one lock must agree on both.
    """
    return request.mode == LockMode.COUNTED, request.capacity


def _described(record: LockRequest, token: int) -> LockRequestDescription:
    request = record.request
    return LockRequestDescription(
        record.number,
        request.owner,
        record.lease_id,
        request.mode,
        token,
        record.since_ms,
        request.max_hold_ms,
    )
