"""The replicated state machine, which applies log entries deterministically.

It performs no I/O, and takes the time from each entry's timestamp. For each entry, it advances
cluster time, removes old records and expires leases and lock requests. It then executes the
commands in order: it checks the caller's rights, looks up the request ID, evaluates the condition,
applies the mutation and stores the result. A user error is returned as `Refused`; an exception is a
bug and stops the node.
"""

from collections.abc import Mapping
from itertools import islice
from typing import assert_never

from kvraft.core import concealment
from kvraft.core.access_commands import ANONYMOUS, AccessCommand, LoginCommand, Mode
from kvraft.core.access_machine import AccessMachine
from kvraft.core.commands import (
    EMPTY_SLOT,
    Acquire,
    As,
    Attach,
    BareCommand,
    Bootstrap,
    Configure,
    Confirm,
    Entry,
    GuardPrefix,
    HashMarker,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LockMode,
    Member,
    MemberDisk,
    Mutation,
    NameCluster,
    Reason,
    Release,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SetInvariant,
    SetLimits,
    Upgrade,
    request_hash,
    unwrapped,
)
from kvraft.core.deduplication import named
from kvraft.core.etcd_commands import Compact, EtcdLeaseGrant, EtcdTxn, EtcdWrite
from kvraft.core.etcd_writes import compact, plan_etcd
from kvraft.core.guards import exclusive_locks, refuse_fences
from kvraft.core.history import Cause, Event, Revision
from kvraft.core.keyspace import lease_of
from kvraft.core.leases import lease_is_implicit, lease_not_found
from kvraft.core.limits import DISCARDED_PER_APPLY, PLACE_ENTRIES
from kvraft.core.locks import (
    LockChange,
    LockRequest,
    admits,
    heads_all,
    pending_locks,
    refuse_deadlock,
    request_state,
)
from kvraft.core.results import (
    AcquireResult,
    AttachResult,
    Ending,
    EtcdResult,
    GuardResult,
    InvariantResult,
    LeaseResult,
    LimitsResult,
    LockRequestState,
    MarkerResult,
    MemberResult,
    NameResult,
    Refused,
    ReleaseResult,
    Result,
    RevokeResult,
    UpgradeResult,
    bounded_unmet,
)
from kvraft.core.rights import Rights
from kvraft.core.validation import invalid, shown
from kvraft.core.versions import ACCESS_SINCE, HELD, LIFE_CYCLES_SINCE, keeps_limits, keeps_numbers
from kvraft.core.writes import PLANNERS, KeyMutation, Plan, unmet

_OtherMutation = (
    LeaseGrant
    | EtcdLeaseGrant
    | LeaseRevoke
    | SetInvariant
    | GuardPrefix
    | Release
    | Compact
    | AccessCommand
    | LoginCommand
)
_OFF, _ON = Mode.OFF, Mode.ON


class StateMachine(AccessMachine):
    """The replicated key-value store. Only applying a committed log entry modifies it."""

    __slots__ = ()

    def apply(self, index: int, entry: Entry) -> list[Result]:
        """Apply one committed entry and return one result per command.

        Indexes increase but may have gaps, because Raft's internal entries are not passed here.
        """
        assert index > self.index, f"index {index} after {self.index}"
        self.index = index
        stamp_ms = entry.stamp_ms
        if stamp_ms is not None and stamp_ms > self.cluster_time_ms:
            self.cluster_time_ms = stamp_ms
        begun_at = self.revision
        self.changes = []
        self.lock_changes = []
        self.audit, self.rights_changed = [], False
        self._unix_ms = entry.unix_ms if self.version >= ACCESS_SINCE else 0
        count = len(entry.commands)
        self._deduplication.age_out(self.cluster_time_ms, self.limits, count)
        self._ended.age_out(self.cluster_time_ms, self.limits.expiries_per_entry + 2 * count)
        self._grants_left = self.limits.grants_per_entry
        self._expire()
        results: list[Result] = []
        self.revisions = revisions = []
        access, has_callers = self.access, False
        try:
            for command in entry.commands:
                if access.mode is _OFF and isinstance(command, Request):  # the hot path
                    results.append(self._request(command))
                elif isinstance(command, As):
                    results.append(self._as(command))
                    has_callers = True
                elif access.mode is not _OFF:
                    results.append(self._without_caller(command))
                else:
                    results.append(self._execute(command))  # type: ignore[arg-type]  # not a Request
                revisions.append(self.revision)
        except Exception as error:
            error.add_note(f"in {_described(unwrapped(command))}")
            raise
        self.commands = (
            [each.command if each.__class__ is As else each for each in entry.commands]  # type: ignore[misc]
            if has_callers
            else entry.commands  # type: ignore[assignment]
        )
        if self._quotas.counting:
            self._quotas.count_some(self._keyspace)
        if self._unsettled:
            self._park_grants()
        if self.version != self._next_version:
            self._enter_version(self._next_version)
        self._history.trim(self.cluster_time_ms, self.limits)
        self._discard(2 * (self.revision - begun_at) + DISCARDED_PER_APPLY)
        return results

    def _execute(self, command: BareCommand) -> Result:  # noqa: C901, PLR0911, PLR0912 - one line for each command
        if isinstance(command, Mutation):
            return self._mutate(self._plan(), command)
        match command:
            case LeaseKeepAlive():
                return self._renew_lease(command)
            case Acquire():
                return self._acquire(command)
            case Attach():
                return self._attach(command)
            case Confirm():
                return self._confirm(command)
            case Resolve():
                return self._deduplication.resolve(
                    command.identity, self.cluster_time_ms, self.limits
                )
            case SessionOpen():
                return self._deduplication.open(self.cluster_time_ms, self.limits)
            case SessionClose():
                return self._deduplication.close(command.session_id)
            case Bootstrap():
                return self._bootstrap(command)
            case MemberDisk():
                return self._member_disk(command)
            case Configure():
                return self._configure(command)
            case HashMarker():
                return MarkerResult(self.index, command.nonce)
            case Upgrade():
                return self._upgrade(command)
            case SetLimits():
                return self._set_limits(command)
            case NameCluster():
                return self._name_cluster(command)
            case _:
                assert_never(command)

    # -- callers

    def _without_caller(self, command: BareCommand | Request) -> Result:
        denial = self._authorizer.denial(command)
        if denial is not None and self._enforce(denial, command):
            return denial.refused
        return self._request(command) if isinstance(command, Request) else self._execute(command)

    def _as(self, wrapper: As) -> Result:
        command, check = wrapper.command, self._authorizer
        if (rights := check.plain_write(wrapper)) is not None:  # the hot path
            self._user, self._deduplication.user_id = rights.user, rights.user_id
            result = self._request(command)  # type: ignore[arg-type]  # a Request
            self._user, self._deduplication.user_id = "", 0
            return result
        denial = check.denial(wrapper)
        rights = check.rights if check.session_owner else None
        self._caller = wrapper.caller
        try:
            if denial is None:
                for owners, item_id, owner in check.claims:
                    owners.put(item_id, owner)
            elif self._enforce(denial, command):
                return denial.refused
            if rights is not None:
                self._user, self._deduplication.user_id = rights.user, rights.user_id
                if check.is_blind and self.access.mode is _ON:
                    self._blind = rights
            result = (
                self._request(command)
                if isinstance(command, Request)
                else self._bare(command, rights)
            )
            if self._blind is not None:
                return concealment.of_blind_write(result, self._blind)
            return result
        finally:
            self._caller, self._user, self._blind = ANONYMOUS, "", None
            self._deduplication.user_id = 0

    def _bare(self, command: BareCommand, rights: Rights | None) -> Result:
        """Execute a wrapped command that is not a `Request`."""
        if isinstance(command, Configure | MemberDisk):
            return invalid("a change of members cannot have a caller in the log")
        result = self._execute(command)
        return result if rights is None else self._for_user(command, result, rights)

    def _keep_unconfirmed(self, overdue: list[int]) -> list[int]:
        """Confirm the grants whose clients may be unable to, and return the other lock requests.

        Such a client may be using the lock, and relies on its lease.
        """
        requests, others = self._lock_requests, []
        for request_id in overdue:
            record = requests.live(request_id)
            has_no_user = requests.owners.get(request_id) is None
            if record.tokens and (has_no_user or self._is_revoked(request_id, record)):
                self._confirm_request(request_id)
            else:
                others.append(request_id)
        return others

    # -- requests

    def _request(self, command: Request) -> Result:
        identity = command.identity
        if identity is None:
            return self._decide(command)
        digest = command.digest or request_hash(command.mutation, command.condition, command.fences)
        known = self._deduplication.find(identity, digest, self.cluster_time_ms, self.limits)
        if known is not None:
            return known
        result = self._decide(command)
        if isinstance(result, Refused) and result.reason is Reason.OVERLOAD:
            return result  # this error is not stored, so that a retry can succeed
        self._deduplication.record(
            identity,
            digest,
            result,
            revision=self.revision,
            now_ms=self.cluster_time_ms,
            limits=self.limits,
        )
        return result

    def _decide(self, command: Request) -> Result:
        plan = self._plan()
        if command.fences:
            refused = refuse_fences(self._lock_requests, command.fences)
            if refused is not None:
                return refused
            plan.held = exclusive_locks(self._lock_requests, command.fences)
            plan.cause = Cause.FENCED
        if command.condition is not None:
            missed = unmet(plan, command.condition)
            if missed is not None:
                return bounded_unmet(missed, self.limits.reply_bytes)
        return self._mutate(plan, command.mutation)

    # -- mutations

    def _plan(self) -> Plan:
        plan = Plan(self._keyspace, self._leases, self._invariants, self.limits, self.revision + 1)
        plan.lock_requests = self._lock_requests
        if keeps_numbers(self.version):
            plan.keeps_numbers = True
        if self._guards.count:
            plan.guards = self._guards
        return plan

    def _mutate(self, plan: Plan, mutation: Mutation) -> Result:
        """Execute a mutation. A rejected mutation changes nothing."""
        result: Result
        if isinstance(mutation, KeyMutation):
            result = PLANNERS[type(mutation)](plan, mutation)
        elif isinstance(mutation, EtcdWrite):
            result = plan_etcd(plan, mutation, self._history)
        else:
            return self._mutate_others(mutation)
        if isinstance(result, Refused):
            # An outcome query of the node passes the stored error on to the caller.
            return concealment.of_blind_write(result, self._blind) if self._blind else result
        if plan.steps:
            if self._quotas.by_prefix and (refused := self._quotas.refuse(plan.steps)):
                return refused
            if plan.attachments is not None and self.access.lease_quotas:
                growth = plan.attachments.growth(self._deduplication.user_id)
                if refused := self._refuse_leases(growth):
                    return refused
            self._commit(plan)
        return result

    def evaluate(self, txn: EtcdTxn) -> EtcdResult | Refused:
        """Return the result of a valid transaction without puts and deletes, without a log entry.

        This works at every cluster version. Read the ranges as after a command.
        """
        plan = self._plan()
        result = plan_etcd(plan, txn, self._history)
        assert not plan.steps, "the transaction is read-only"
        return result

    def _mutate_others(self, mutation: _OtherMutation) -> Result:  # noqa: PLR0911 - one line for each command
        if isinstance(mutation, AccessCommand):
            return self._change_access(mutation)
        if isinstance(mutation, LoginCommand):
            return self._change_logins(mutation)
        match mutation:
            case LeaseGrant():
                return self._grant_lease(mutation)
            case EtcdLeaseGrant():
                return self._grant_etcd_lease(mutation)
            case Compact():
                return compact(self._history, mutation.revision, self.revision)
            case LeaseRevoke():
                return self._revoke_lease(mutation)
            case SetInvariant():
                return self._set_invariant(mutation)
            case GuardPrefix():
                return self._guard_prefix(mutation)
            case Release():
                return self._release(mutation)
            case _:
                assert_never(mutation)

    def _set_invariant(self, command: SetInvariant) -> InvariantResult | Refused:
        changed = self._invariants.replace(command, self.limits)
        if isinstance(changed, Refused):
            return changed
        self.revision += changed
        return InvariantResult(command.key, command.is_prefix)

    def _guard_prefix(self, command: GuardPrefix) -> GuardResult | Refused:
        changed = self._guards.replace(command, self.limits)
        if isinstance(changed, Refused):
            return changed
        self.revision += changed
        return GuardResult(command.prefix)

    # -- Committing a plan, which has passed all checks and cannot fail

    def _commit(self, plan: Plan) -> None:
        """Apply the prepared changes of a mutation in order, as one revision."""
        keyspace, attachments = self._keyspace, plan.attachments
        for key, record, before, _ in plan.steps:
            if attachments is not None:
                attached, lease_id = lease_of(before), lease_of(record)
                if attached != lease_id:
                    self._move(key, attached, lease_id, attachments.begun.get(lease_id))
            if record is None:
                keyspace.remove(key)
            else:
                keyspace.put(key, record)
        if attachments is not None:
            self._leases.next_id = attachments.next_id
        if self._user and self._leases.foreign_keys:
            self._adopt_keys(plan.steps)
        self._end_revision(plan.revision, plan.steps)

    def _move(self, key: bytes, attached: int, lease_id: int, ttl_ms: int | None) -> None:
        leases = self._leases
        if attached:
            leases.detach(attached, key)
        if not lease_id:
            return
        is_attributed = self._user and self.version >= LIFE_CYCLES_SINCE
        if ttl_ms is None:
            leases.attach(lease_id, key)
            if is_attributed:
                self._note_attachment(lease_id, key)
        else:
            leases.add(lease_id, ttl_ms, self.cluster_time_ms + ttl_ms, key)
            if is_attributed:
                self._own_lease(lease_id)

    def _end_revision(self, revision: int, events: list[Event]) -> None:
        self.revision = revision
        if events:
            done = Revision(
                revision, self.cluster_time_ms, tuple(events), self._user, self._unix_ms
            )
            if self._quotas.by_prefix:
                self._quotas.account(events)
            self._history.append(done)
            self.changes.append(done)

    # -- the cluster

    def _bootstrap(self, command: Bootstrap) -> MemberResult:
        if self.cluster_id == 0:
            self.cluster_id = command.cluster_id
            if not keeps_limits(self.version):
                self.limits = command.limits
            self._members = {member.name: member for member in command.members}
            self._deduplication.sessions.begin_cluster(command.cluster_id)
            if self.version >= LIFE_CYCLES_SINCE:
                self._separate_ids()
        return MemberResult(self.cluster_id, "", 0)

    def _member_disk(self, command: MemberDisk) -> MemberResult | Refused:
        member = command.member
        if member.name not in self._members:
            known = ", ".join(sorted(self._members)) or "none"
            message = f"{member.name!a} is no member; the members are: {known}"
            return Refused(Reason.MEMBER_UNKNOWN, message)
        self._members = self._members | {member.name: member}
        return MemberResult(self.cluster_id, member.name, member.disk_id)

    def _configure(self, command: Configure) -> MemberResult:
        """Install a new member list. The data directory IDs of new members are recorded later."""
        self._configuration = command
        self._members = {
            peer.name: self._members.get(peer.name) or Member(peer.name, EMPTY_SLOT)
            for peer in command.peers
        }
        return MemberResult(self.cluster_id, "", 0)

    def _upgrade(self, command: Upgrade) -> UpgradeResult | Refused:
        if command.version > self._next_version:
            late = members_behind(self._members, command)
            if late:
                message = f"version {command.version} is not known to {', '.join(late)}"
                return Refused(Reason.UPGRADE_PENDING, message)
            self._next_version = command.version
        return UpgradeResult(self._next_version)

    def _name_cluster(self, command: NameCluster) -> NameResult:
        self.cluster_name = self.cluster_name or command.name
        return NameResult(self.cluster_name)

    def _set_limits(self, command: SetLimits) -> LimitsResult | Refused:
        values = {limit.name: limit.value for limit in command.limits}
        changed = self.limits.changed(values, self.version)
        if isinstance(changed, str):
            return invalid(changed)
        if changed.holders_per_lock != self.limits.holders_per_lock:
            # The limit on holders per lock has changed, so check whether waiters can now proceed.
            self._unsettled |= self._lock_requests.locks.keys()
        self.limits = changed
        return LimitsResult(changed)

    def _discard(self, budget: int) -> None:
        outcomes = self._deduplication.outcomes
        for each in (
            self._keyspace,
            self._leases.table,
            self._history,
            self._deduplication.sessions.table,
            outcomes.sequences,
            outcomes.keyed,
            self._lock_requests.table,
            self._ended.table,
            self._leases.owners,
            self._leases.foreign_keys,
            self.access.logins.table,
            self.access.token_deadlines.table,
            self._lock_requests.owners,
            self._deduplication.sessions.owners,
        ):
            if each.discarded:
                each.discard(budget)

    # -- Granting locks
    # A lock request is granted when it is first in the queues of all its locks and no holder
    # conflicts with it. Requests never overtake each other, so writers do not starve. A request for
    # several locks is always exclusive, so granting it cannot unblock others, and one pass is
    # enough.
    #
    # Each log entry grants a limited number of locks, and leaves the rest to the next entry. The
    # locks with postponed grants are listed in `_unsettled`, which is recomputed when a snapshot is
    # loaded.

    def _resume_grants(self) -> None:
        """Grant the locks that the previous log entry had to postpone, in a separate revision."""
        if not self._unsettled:
            return
        before = self.next_token
        self._settle()
        if self.next_token != before:
            self._end_revision(self.revision + 1, [])

    def _settle(self) -> None:
        """Grant the requests that have become grantable, in order of lock name."""
        if self._grants_left <= 0:
            return
        names, self._unsettled = self._unsettled, set()
        for name in sorted(names):
            self._admit(name)

    def _park_grants(self) -> None:
        self._unsettled = pending_locks(
            self._lock_requests, self._unsettled, self.limits, self.cluster_time_ms
        )

    def _admit(self, name: bytes) -> None:
        lock_requests = self._lock_requests
        lock = lock_requests.locks.get(name)
        while lock is not None and lock.queue:
            if self._grants_left <= 0:
                self._unsettled.add(name)
                return
            request_id = lock.queue[0]
            record = lock_requests.live(request_id)
            # Do not grant the lock to a request that is about to expire. The next waiter gets its
            # turn when the expired request is removed.
            ending = (
                record.is_late(self.cluster_time_ms)
                or request_id in self._ending_requests
                or record.lease_id in self._ending_leases
            )
            if ending or not heads_all(lock_requests, request_id, record, self.limits):
                return
            if self.access.mode is _ON and self._is_revoked(request_id, record):
                late = record._replace(wait_deadline_ms=self.cluster_time_ms)
                lock_requests.replace(request_id, late)
                return
            self._grants_left -= len(record.names)
            held = self._with_tokens(record)
            lock_requests.grant(request_id, held)
            self._note(LockRequestState.GRANTED, request_id, held, record.since_ms)

    def _with_tokens(self, record: LockRequest) -> LockRequest:
        first = self.next_token
        self.next_token = first + len(record.names)
        now_ms = self.cluster_time_ms
        return record._replace(
            wait_deadline_ms=None,
            attach_deadline_ms=now_ms + self.limits.attach_ms,
            since_ms=now_ms,
            tokens=tuple(range(first, self.next_token)),
        )

    def _attach_request(self, request_id: int) -> bool:
        """Extend a queued request's keepalive deadline; return whether the request exists."""
        record = self._lock_requests.table.get(request_id)
        if record is None:
            return False
        if not (
            record.tokens or (self.access.mode is _ON and self._is_revoked(request_id, record))
        ):
            until_ms = self.cluster_time_ms + self.limits.attach_ms
            self._lock_requests.replace(request_id, record._replace(attach_deadline_ms=until_ms))
        return True

    def _confirm_request(self, request_id: int) -> None:
        record = self._lock_requests.live(request_id)
        if record.tokens:
            self._lock_requests.replace(request_id, record._replace(attach_deadline_ms=None))
        else:
            self._attach_request(request_id)

    def _leave(self, request_id: int, ending: Ending) -> None:
        record = self._lock_requests.remove(request_id)
        self._unsettled.update(record.names)
        released = bool(record.tokens) and ending is Ending.RELEASED
        self._remember(request_id, record.key, ending, short=released)
        self._note(LockRequestState.ENDED, request_id, record, record.since_ms, ending)

    def _remember(
        self, request_id: int, key: bytes, ending: Ending, *, short: bool = False
    ) -> None:
        """Remember how a lock request finished. `short` selects the shorter retention time."""
        kept_ms = self.limits.released_ms if short else self.limits.ended_ms
        self._ended.add(self.cluster_time_ms + kept_ms, request_id, key, ending)

    def _note(
        self,
        kind: LockRequestState,
        request_id: int,
        record: LockRequest,
        since_ms: int,
        ending: Ending | None = None,
    ) -> None:
        change = LockChange(
            self.revision + 1,
            kind,
            record.key,
            request_id,
            record.names,
            record.tokens,
            ending,
            record.lease_id,
            record.owner,
            since_ms,
            self.cluster_time_ms,
            record.max_hold_ms,
        )
        self.lock_changes.append(change)

    # -- Leases
    # When a lease expires or is revoked, its keys are deleted, its lock requests are removed and
    # its locks pass to the next waiters. All of this happens in one revision.

    def _expire(self) -> None:
        """Expire overdue leases and lock requests in deadline order, each in its own revision.

        The work per log entry is limited, but at least one always expires. All of them are selected
        before any is removed, so that a freed lock is never granted to a request that is expiring.
        """
        deadline_ms = self.next_deadline_ms()
        if deadline_ms is None or deadline_ms > self.cluster_time_ms:
            return
        if self.access.token_deadlines.next_removal_ms is not None:
            self._remove_expired_tokens()
        leases, lock_requests = self._due()
        if self.access.mode is _ON:
            lock_requests = self._keep_unconfirmed(lock_requests)
        if not leases and not lock_requests:
            self._resume_grants()
            return
        own = (self._lock_requests.live(request_id) for request_id in lock_requests)
        self._ending_leases = {record.lease_id for record in own if record.own_lease}
        self._ending_leases.update(leases)
        self._ending_requests = frozenset(lock_requests)
        self._resume_grants()
        for lease_id in leases:
            self._end_lease(lease_id, Cause.EXPIRED)
        for request_id in lock_requests:
            record = self._lock_requests.table.get(request_id)
            if record is not None:  # revoking a lease above may already have removed the request
                waited = record.deadline_ms == record.wait_deadline_ms
                ending = Ending.TIMED_OUT if waited else Ending.UNATTENDED
                self._end_request(request_id, ending, Cause.EXPIRED)
        self._ending_leases, self._ending_requests = set(), frozenset()

    def _due(self) -> tuple[list[int], list[int]]:
        limits, now_ms = self.limits, self.cluster_time_ms
        left = limits.touched_entries
        leases: list[int] = []
        for lease_id in islice(self._leases.due(now_ms), limits.expiries_per_entry):
            size = self._lease_work(lease_id)
            if size > left and leases:
                break
            left -= size
            leases.append(lease_id)
        lock_requests: list[int] = []
        for request_id in islice(self._lock_requests.due(now_ms), limits.expiries_per_entry):
            record = self._lock_requests.live(request_id)
            size = PLACE_ENTRIES + len(record.names)
            if record.own_lease:
                size = self._lease_work(record.lease_id)
            if size > left and (leases or lock_requests):
                break
            left -= size
            lock_requests.append(request_id)
        return leases, lock_requests

    def _lease_work(self, lease_id: int) -> int:
        return self._leases.key_count(lease_id) + self._lock_requests.work_of(lease_id)

    def _end_lease(self, lease_id: int, cause: Cause) -> int:
        """Remove a lease with its keys and lock requests in one revision; return the key count."""
        ending = Ending.LEASE_EXPIRED if cause is Cause.EXPIRED else Ending.LEASE_REVOKED
        for request_id in self._lock_requests.of_lease(lease_id):
            self._leave(request_id, ending)
        is_etcd = self._leases.live(lease_id)[3]
        keys = self._leases.end(lease_id)
        remove = self._keyspace.remove
        events = [Event(key, None, remove(key), cause) for key in keys]
        self._settle()
        changes_locks = self.lock_changes and self.lock_changes[-1].revision > self.revision
        if events or changes_locks or not is_etcd:
            self._end_revision(self.revision + 1, events)
        return len(keys)

    def _end_request(
        self, request_id: int, ending: Ending, cause: Cause, *, with_lease: bool = False
    ) -> None:
        """Remove a lock request. If the client never received the lock, also revoke any lease that
        was created for the request.
        """
        record = self._lock_requests.live(request_id)
        unused = record.own_lease and (not record.tokens or ending is Ending.UNATTENDED)
        self._leave(request_id, ending)
        if with_lease or unused:
            self._end_lease(record.lease_id, cause)
            return
        self._settle()
        self._end_revision(self.revision + 1, [])

    def _grant_lease(self, command: LeaseGrant) -> LeaseResult | Refused:
        refused = self._leases.refuse_grant(command.lease_id, command.ttl_ms, self.limits)
        if refused := refused or self._refuse_leases():
            return refused
        lease_id = self._leases.choose_id() if command.lease_id is None else command.lease_id
        self._leases.reserve_id(lease_id)
        self._leases.add(lease_id, command.ttl_ms, self.cluster_time_ms + command.ttl_ms)
        self._own_lease(lease_id)
        self.revision += 1
        return LeaseResult(lease_id, command.ttl_ms, command.ttl_ms)

    def _grant_etcd_lease(self, command: EtcdLeaseGrant) -> LeaseResult | Refused:
        leases, ttl_ms = self._leases, command.ttl_ms
        refused = leases.refuse_grant(command.lease_id, ttl_ms, self.limits, is_etcd=True)
        if refused := refused or self._refuse_leases():
            return refused
        lease_id = command.lease_id or leases.choose_etcd_id(self.cluster_id)
        leases.reserve_id(lease_id)
        leases.add(lease_id, ttl_ms, self.cluster_time_ms + ttl_ms, is_etcd=True)
        self._own_lease(lease_id)
        return LeaseResult(lease_id, ttl_ms, ttl_ms)

    def _renew_lease(self, command: LeaseKeepAlive) -> LeaseResult | Refused:
        lease = self._leases.get(command.lease_id)
        if lease is None:
            return lease_not_found(command.lease_id)
        ttl_ms = lease[0]
        self._leases.renew(command.lease_id, self.cluster_time_ms + ttl_ms)
        request_id = self._lock_requests.own_request(command.lease_id)
        if request_id is not None:
            self._confirm_request(request_id)
        return LeaseResult(command.lease_id, ttl_ms, ttl_ms)

    def _revoke_lease(self, command: LeaseRevoke) -> RevokeResult | Refused:
        if self._leases.get(command.lease_id) is None:
            return lease_not_found(command.lease_id)
        return RevokeResult(command.lease_id, self._end_lease(command.lease_id, Cause.REVOKED))

    # -- Locks
    # Each lock request has a unique key chosen by the client. A retry with that key returns the
    # current state of the request, not the original response, because the lock may since have been
    # lost. Finished requests are remembered long enough to recognise delayed retries.

    # -- acquiring

    def _acquire(self, command: Acquire) -> AcquireResult | Refused:
        request_id = self._lock_requests.id_of(command.key)
        if request_id is not None:
            return self._acquire_again(request_id, command)
        ended = self.acquisition(command.key)
        if ended is not None:
            return ended
        refused = (
            self._refuse_memory() or self._refuse_lease(command) or self._refuse_locks(command)
        )
        if refused is not None:
            return refused
        record = self._wanted(command)
        if self._is_free(record):
            return self._grant_at_once(command, record)
        if command.wait_ms == 0:
            request_id = self._lock_requests.choose_id()
            self._remember(request_id, command.key, Ending.TIMED_OUT, short=True)
            return AcquireResult(request_id, LockRequestState.ENDED, ending=Ending.TIMED_OUT)
        refused = self._refuse_queue(record) or refuse_deadlock(
            self._lock_requests, record, self.limits
        )
        return self._enqueue(command, record) if refused is None else refused

    def _acquire_again(self, request_id: int, command: Acquire) -> AcquireResult | Refused:
        record = self._lock_requests.live(request_id)
        asked = (command.names, command.mode, command.capacity, command.owner)
        same = asked == (record.names, record.mode, record.capacity, record.owner)
        if command.lease_id is None:
            same = same and record.own_lease
        else:
            same = same and command.lease_id == record.lease_id
        if not same:
            message = f"key {shown(command.key)} was used for another acquisition"
            return Refused(Reason.KEY_REUSED, message)
        self._attach_request(request_id)
        return request_state(self._lock_requests, request_id)

    def _wanted(self, command: Acquire) -> LockRequest:
        now_ms = self.cluster_time_ms
        return LockRequest(
            command.key,
            command.names,
            int(command.mode),
            command.capacity,
            command.lease_id or 0,
            command.lease_id is None,
            command.owner,
            None if command.wait_ms is None else now_ms + command.wait_ms,
            now_ms + self.limits.attach_ms,
            command.max_hold_ms,
            now_ms,
            (),
        )

    def would_wait(self, command: Acquire) -> bool:
        """Return whether the lock request is queued, or would be queued if it were applied now."""
        request_id = self._lock_requests.id_of(command.key)
        if request_id is not None:
            return not self._lock_requests.live(request_id).tokens
        return self._ended.get(command.key) is None and not self._is_free(self._wanted(command))

    def _is_free(self, record: LockRequest) -> bool:
        locks = [self._lock_requests.locks.get(name) for name in record.names]
        return all(
            lock is None or (not lock.queue and admits(lock, record, self.limits)) for lock in locks
        )

    def _grant_at_once(self, command: Acquire, record: LockRequest) -> AcquireResult:
        """Grant a free lock without queueing. The limit on grants per log entry does not apply."""
        record = self._with_tokens(self._with_lease(command, record))
        return self._enter(record, LockRequestState.GRANTED)

    def _enqueue(self, command: Acquire, record: LockRequest) -> AcquireResult:
        return self._enter(self._with_lease(command, record), LockRequestState.QUEUED)

    def _with_lease(self, command: Acquire, record: LockRequest) -> LockRequest:
        if command.ttl_ms is None:
            return record
        lease_id = self._leases.choose_id()
        self._leases.add(lease_id, command.ttl_ms, self.cluster_time_ms + command.ttl_ms)
        self._own_lease(lease_id)
        return record._replace(lease_id=lease_id)

    def _enter(self, record: LockRequest, kind: LockRequestState) -> AcquireResult:
        request_id = self._lock_requests.choose_id()
        self._lock_requests.add(request_id, record)
        if self._user:
            owner = (self._deduplication.user_id, self._caller.credential)
            self._lock_requests.owners.put(request_id, owner)
        self._note(kind, request_id, record, record.since_ms)
        self._end_revision(self.revision + 1, [])
        return request_state(self._lock_requests, request_id)

    # -- Errors

    def _refuse_memory(self) -> Refused | None:
        """Reject a new lock request if too many active and finished requests are already stored."""
        count, limit = len(self._lock_requests) + len(self._ended), self.limits.ended_places
        if count < limit:
            return None
        message = f"{count} acquisitions are remembered, the limit ended_places is {limit}"
        return Refused(Reason.OVERLOAD, message)

    def _refuse_lease(self, command: Acquire) -> Refused | None:
        lease_id = command.lease_id
        if lease_id is None:
            assert command.ttl_ms is not None, "one of them is set"
            refused = self._leases.refuse_grant(None, command.ttl_ms, self.limits)
            return refused or self._refuse_leases()
        if self._leases.get(lease_id) is None:
            return lease_not_found(lease_id)
        if self._leases.is_implicit(lease_id):
            return lease_is_implicit(lease_id)
        count, limit = self._lock_requests.lock_count(lease_id), self.limits.locks_per_lease
        if count + len(command.names) <= limit:
            return None
        message = f"lease {lease_id} has {count} locks, the limit locks_per_lease is {limit}"
        return Refused(Reason.TOO_MANY_LOCKS, message)

    def _refuse_locks(self, command: Acquire) -> Refused | None:
        for name in command.names:
            request_id = self._lock_requests.request_of(command.owner, name)
            if request_id is not None:
                does = "holds" if self._lock_requests.live(request_id).tokens else "waits for"
                message = f"owner {shown(command.owner)} {does} lock {shown(name)} already"
                return Refused(Reason.ALREADY_HELD, message)
        counted = command.mode == LockMode.COUNTED
        for name in command.names:
            lock = self._lock_requests.locks.get(name)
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
        limit = self.limits.waiters_per_lock
        for name in record.names:
            lock = self._lock_requests.locks.get(name)
            count = 0 if lock is None else len(lock.queue)
            if count >= limit:
                message = (
                    f"{count} wait for lock {shown(name)}, the limit waiters_per_lock is {limit}"
                )
                return Refused(Reason.TOO_MANY_WAITERS, message)
        return None

    # -- keepalives and confirmations

    def _attach(self, command: Attach) -> AttachResult:
        return AttachResult(sum(self._attach_request(request_id) for request_id in command.places))

    def _confirm(self, command: Confirm) -> AcquireResult | Refused:
        request_id = self._lock_requests.id_of(command.key)
        if request_id is not None:
            self._confirm_request(request_id)
        found = self.acquisition(command.key)
        if found is not None:
            return found
        message = f"no acquisition has the key {shown(command.key)}"
        return Refused(Reason.LOCK_NOT_FOUND, message)

    # -- releasing

    def _release(self, command: Release) -> ReleaseResult | Refused:
        request_id = self._lock_requests.released_by(command)
        if request_id is None:
            return (
                ReleaseResult(False) if command.key is None else self._release_absent(command.key)
            )
        if (
            command.unless_confirmed
            and self._lock_requests.live(request_id).attach_deadline_ms is None
        ):
            return ReleaseResult(False)
        self._end_request(request_id, Ending.RELEASED, Cause.REVOKED, with_lease=command.end_lease)
        return ReleaseResult(True)

    def _release_absent(self, key: bytes) -> ReleaseResult | Refused:
        """Record the release of an unknown lock request, whose Acquire may still be in flight.

        A late Acquire must not take the lock, because no client would release it.
        """
        if self._ended.get(key) is None:
            refused = self._refuse_memory()
            if refused is not None:
                return refused
            self._remember(self._lock_requests.choose_id(), key, Ending.RELEASED)
        return ReleaseResult(False)


def _described(command: BareCommand | Request) -> str:
    kind = type(command.mutation if isinstance(command, Request) else command).__name__
    identity = command.identity if isinstance(command, Request | Resolve) else None
    return kind if identity is None else f"{kind} with {named(identity)}"


def members_behind(members: Mapping[str, Member], upgrade: Upgrade) -> list[str]:
    """Return the members that must support the new version but do not, or that are on hold."""
    return sorted(
        name
        for name, member in members.items()
        if member.command_version & HELD
        or (
            name not in upgrade.without
            and (member.command_version < upgrade.version or member.disk_id == EMPTY_SLOT)
        )
    )
