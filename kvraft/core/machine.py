"""The replicated state machine, which applies log entries deterministically.

It performs no I/O, and takes the time from each entry's timestamp. For each entry, it advances
cluster time, removes old records and expires leases and lock requests. It then executes the
commands in order: it checks the caller's rights, looks up the request ID, evaluates the condition,
applies the mutation and stores the result. A user error is returned as `Refused`; an exception is a
bug and stops the node. A command that deletes many keys is applied in steps: see `removal`.

The work is divided among parts, each of which calls only parts listed above it. They share the
revision, the time, the limits and the caller through an `ApplyContext`.

| part | subject |
|---|---|
| `Deduplication` | sessions, and the stored results of requests |
| `Lessor` | the granting of leases, and their keys and owners |
| `Keys` | keys, their history, invariants, guards and quotas |
| `LockQueues` | lock queues and fencing tokens |
| `Lifetimes` | the renewal, release, revocation and expiry of leases and lock requests |
| `AccessControl` | users, roles, logins and the audit records |
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf
from operator import itemgetter
from typing import NamedTuple, Self

from kvraft.core.apply import concealment
from kvraft.core.apply.access_changes import remove_expired_tokens
from kvraft.core.apply.access_control import AccessControl
from kvraft.core.apply.context import ApplyContext
from kvraft.core.apply.crash_notes import at_the_end, described
from kvraft.core.apply.etcd_writes import compact, plan_etcd
from kvraft.core.apply.keys import Keys, KeyWrite
from kvraft.core.apply.lease_grants import Lessor
from kvraft.core.apply.lease_lifecycle import Lifetimes
from kvraft.core.apply.lock_queues import LockQueues
from kvraft.core.apply.removal import Unfinished
from kvraft.core.apply.writes import unmet
from kvraft.core.checks.field_checks import invalid
from kvraft.core.checks.rights import AccessDenial, Rights
from kvraft.core.format.access_commands import ANONYMOUS, Caller, LoginCommand, Mode, Verb
from kvraft.core.format.commands import (
    EMPTY_SLOT,
    Acquire,
    As,
    Attach,
    BareCommand,
    Bootstrap,
    Command,
    Configure,
    Confirm,
    Entry,
    Fence,
    GuardPrefix,
    HashMarker,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Member,
    MemberDisk,
    NameCluster,
    Peer,
    RaiseRevision,
    Reason,
    Release,
    RenewLeases,
    Request,
    RequestId,
    Resolve,
    SessionClose,
    SessionOpen,
    SetDefaults,
    SetInvariant,
    SetLimits,
    Upgrade,
    request_hash,
)
from kvraft.core.format.etcd_commands import Compact, EtcdLeaseGrant, EtcdTxn
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.limits import (
    DISCARDED_PER_APPLY,
    RANGE_READ_KEYS,
    REVISION_LEAP,
    Amounts,
    ApplyLimits,
)
from kvraft.core.format.results import (
    AcquireResult,
    EtcdResult,
    KeyValue,
    LeaseDescription,
    LimitsResult,
    LockDescription,
    MarkerResult,
    MemberResult,
    NameResult,
    Page,
    Refused,
    Result,
    RevisionResult,
    UpgradeResult,
    bounded_unmet,
)
from kvraft.core.format.versions import (
    ACCESS_SINCE,
    HELD,
    LIFE_CYCLES_SINCE,
    MANY_LEASES_SINCE,
    keeps_limits,
)
from kvraft.core.frozen import FrozenState
from kvraft.core.omissions import Omissions
from kvraft.core.tables.access import AuditRecord, Owner
from kvraft.core.tables.etcd_reads import PageRead, RangeRead, Row, Step, refuse_revision
from kvraft.core.tables.guards import exclusive_locks, refuse_fences
from kvraft.core.tables.history import Cause, HistoryPoint, Revision
from kvraft.core.tables.history_search import Scan, Search, oldest_unix_ms, scan, search
from kvraft.core.tables.locks import LockChange, LockRequest, blockers, describe_lock, list_locks
from kvraft.core.tables.quotas import LeaseQuota, Quota
from kvraft.core.tables.state import State

_OFF, _ON = Mode.OFF, Mode.ON


@dataclass(slots=True)
class EntryResult:
    """Everything that happened when one log entry was applied."""

    commands: Sequence[BareCommand | Request]
    """The entry's commands, without `As`."""
    results: list[Result]
    """One result for each command."""
    revisions: list[int]
    """The store's revision after each command."""
    changes: list[Revision]
    """The key changes, grouped by revision."""
    lock_changes: list[LockChange]
    """The state changes of lock requests, in order."""
    audit: list[AuditRecord]
    """The denials and the access commands."""
    rights_changed: bool = False
    """Whether a user, a role, a credential or the mode has changed."""


class InProgress(NamedTuple):
    """A partly applied entry, which has reached a command that deletes many keys.

    Until `steps` is exhausted, no other entry may be applied, and no snapshot may begin.
    """

    applied: EntryResult
    """What has happened so far, which readers see. It is complete after the last step."""
    steps: Iterator[None]
    """Applies the rest of the entry, with a bounded amount of work in each step."""


class StateMachine:
    """The replicated key-value store. Only applying a committed log entry modifies it.

    No part refers back to the machine, so a replaced state is freed without a garbage collection.
    """

    def __init__(self, state: State | None = None) -> None:
        """Create an empty store, or take ownership of an existing `State`."""
        state = state or State()
        self.index, self.cluster_id = state.index, state.cluster_id
        self.cluster_name, self._next_version = state.cluster_name, state.version
        self._members, self._configuration = state.members, state.configuration
        self.access = state.access
        """Users, roles and the mode, with the checks for reads and watches."""
        self._keyspace, self._history = state.keyspace, state.history
        self._leases, self._lock_requests = state.leases, state.lock_requests
        self._deduplication = state.deduplication
        context = ApplyContext(state.revision, state.cluster_time_ms, state.limits, state.version)
        self._context, self._lessor = context, Lessor(context, state)
        self._keys = Keys(context, state, self._lessor)
        self._locks = LockQueues(context, state, self._lessor)
        self._lifetimes = Lifetimes(context, state, self._keys, self._locks)
        self._control = AccessControl(context, state, self._keys)
        self._tables = state.tables()

    @property
    def revision(self) -> int:
        return self._context.revision

    @property
    def cluster_time_ms(self) -> int:
        return self._context.cluster_time_ms

    @property
    def limits(self) -> ApplyLimits:
        return self._context.limits

    @limits.setter
    def limits(self, limits: ApplyLimits) -> None:
        self._context.limits = limits

    @property
    def version(self) -> int:
        """The cluster version."""
        return self._context.version

    @version.setter
    def version(self, version: int) -> None:
        self._context.version = version

    def apply(self, index: int, entry: Entry) -> EntryResult | InProgress:
        """Apply one committed entry, as far as that takes a bounded amount of work.

        Indexes increase but may have gaps, because Raft's internal entries are not passed here.
        """
        assert index > self.index, f"index {index} after {self.index}"
        previous, self.index = self.index, index
        context, access, control = self._context, self.access, self._control
        stamp_ms = entry.stamp_ms
        if stamp_ms is not None and stamp_ms > context.cluster_time_ms:
            context.cluster_time_ms = stamp_ms
        context.unix_ms = entry.unix_ms if context.version >= ACCESS_SINCE else 0
        begun = context.revision, access.revision + access.logins.removals
        applied = EntryResult(entry.commands, [], [], [], [], [])  # type: ignore[arg-type]  # `_run` removes `As`
        self._keys.changes, self._locks.changes = applied.changes, applied.lock_changes
        control.audit, control.results = applied.audit, applied.results
        large = self._expire(len(entry.commands)) or self._run(entry, applied, begun)
        if large is None:
            return applied
        steps = self._steps(large, previous, entry, applied, begun)
        next(steps)
        return InProgress(applied, steps)

    def apply_whole(self, index: int, entry: Entry) -> EntryResult:
        """Like `apply`, but take all steps at once. A serving node would stall."""
        outcome = self.apply(index, entry)
        if isinstance(outcome, EntryResult):
            return outcome
        for _ in outcome.steps:
            pass
        return outcome.applied

    def _steps(
        self,
        large: Unfinished | None,
        previous: int,
        entry: Entry,
        applied: EntryResult,
        begun: tuple[int, int],
    ) -> Iterator[None]:
        """Apply a large command in steps, and then the rest of its entry."""
        index, live = self.index, (self._keyspace, self._leases)
        while large is not None:
            self.index = previous
            self._keyspace, self._leases = large.removal.earlier_keys, large.removal.earlier_leases
            yield
            try:
                result = yield from large.steps
            except Exception as error:
                error.add_note(large.note)
                raise
            self.index, (self._keyspace, self._leases) = index, live
            self._forget_caller()
            if result is not None:  # an expiry has no result
                applied.results.append(result)
                applied.revisions.append(self._context.revision)
            large = self._run(entry, applied, begun)

    def _run(self, entry: Entry, applied: EntryResult, begun: tuple[int, int]) -> Unfinished | None:
        """Execute the commands that have no result yet, up to a large one, or end the entry."""
        context, access = self._context, self.access
        results, revisions = applied.results, applied.revisions
        has_callers = bool(results)
        try:
            for command in entry.commands[len(results) :]:
                if access.mode is _OFF and isinstance(command, Request):  # the hot path
                    result = self._request(command)
                elif isinstance(command, As):
                    result, has_callers = self._as(command), True
                elif access.mode is not _OFF:
                    result = self._without_caller(command)
                else:
                    result = self._execute(command)  # type: ignore[arg-type]  # not a Request
                if isinstance(result, Unfinished):
                    return result.within(f"in {described(command)}")
                results.append(result)
                revisions.append(context.revision)
        except Exception as error:
            error.add_note(f"in {described(command)}")
            raise
        if has_callers:
            applied.commands = [it.command if it.__class__ is As else it for it in entry.commands]  # type: ignore[misc]
        self._end_entry(applied, *begun)
        return None

    def _end_entry(self, applied: EntryResult, begun_at: int, rights: int) -> None:
        """Do the work that follows an entry's commands.

        `begun_at` is the revision, and `rights` counts the changes of rights, before the entry.
        """
        context, keys, locks, access = self._context, self._keys, self._locks, self.access
        applied.rights_changed = rights != access.revision + access.logins.removals
        try:
            if keys.quotas.counting:
                keys.quotas.count_some(self._keyspace)
            if locks.unsettled:
                locks.park_grants()
            if context.version != self._next_version:
                self._enter_version(self._next_version)
            self._history.trim(context.cluster_time_ms, context.limits, context.version)
            self._discard(2 * (context.revision - begun_at) + DISCARDED_PER_APPLY)
        except Exception as error:
            error.add_note(at_the_end(applied.commands))
            raise

    def _expire(self, commands: int) -> Unfinished | None:
        """Remove a bounded amount of what has expired, before an entry's commands are executed."""
        now_ms, limits = self._context.cluster_time_ms, self._context.limits
        try:
            self._deduplication.age_out(now_ms, limits, commands)
            self._locks.ended.age_out(now_ms, limits.expiries_per_entry + 2 * commands)
        except Exception as error:
            error.add_note("in the expiry of stored outcomes")
            raise
        self._locks.grants_left = limits.grants_per_entry
        if (deadline_ms := self.next_deadline_ms()) is not None and deadline_ms <= now_ms:
            try:
                if self.access.token_deadlines.next_removal_ms is not None:
                    remove_expired_tokens(self.access, self._context)
                if (large := self._lifetimes.expire()) is not None:
                    return large.within("during an expiry")
            except Exception as error:
                error.add_note("during an expiry")
                raise
        return None

    def _execute(self, command: BareCommand) -> Result | Unfinished:  # noqa: C901, PLR0911, PLR0912 - one line for each command
        """Execute a command. A rejected command changes nothing."""
        context = self._context
        if isinstance(command, KeyWrite):
            return self._keys.write(self._keys.plan(), command)
        match command:
            case LeaseKeepAlive():
                return self._lifetimes.renew(command)
            case RenewLeases():
                skipped = () if self.access.mode is _OFF else self._control.authorizer.skipped
                return self._lifetimes.renew_many(command, skipped)
            case Release():
                return self._lifetimes.release(command)
            case Acquire():
                return self._locks.acquire(command)
            case LeaseGrant():
                return self._lessor.grant(command)
            case EtcdLeaseGrant():
                return self._lessor.grant_etcd(command, self.cluster_id)
            case LeaseRevoke():
                return self._lifetimes.revoke(command)
            case Attach():
                return self._locks.attach(command)
            case Confirm():
                return self._locks.confirm(command)
            case Resolve():
                return self._deduplication.resolve(
                    command.identity, context.cluster_time_ms, context.limits, context.user_id
                )
            case SessionOpen():
                return self._deduplication.open(context.cluster_time_ms, context.limits)
            case SessionClose():
                return self._deduplication.close(command.session_id)
            case Compact():
                return compact(self._history, command.revision, context.revision)
            case ImportKeys():
                return self._keys.import_keys(self._keys.plan(), command)
            case SetInvariant():
                return self._keys.set_invariant(command)
            case GuardPrefix():
                return self._keys.guard_prefix(command)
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
            case RaiseRevision():
                context.revision = max(context.revision, command.revision)
                return RevisionResult(context.revision)
            case SetDefaults():
                self.limits = self.limits.with_defaults(command.history_bytes)
                return LimitsResult(self.limits)
            case NameCluster():
                return self._name_cluster(command)
        if isinstance(command, LoginCommand):
            return self._control.change_logins(command)
        return self._control.change(command)

    def _discard(self, budget: int) -> None:
        for each in self._tables:
            if each.discarded:
                each.discard(budget)

    # -- callers

    def _without_caller(self, command: BareCommand | Request) -> Result | Unfinished:
        denial = self._control.authorizer.denial(command)
        if denial is not None and self._control.enforce(denial, command):
            return denial.refused
        return self._request(command) if isinstance(command, Request) else self._execute(command)

    def _as(self, wrapper: As) -> Result | Unfinished:
        command, check, context = wrapper.command, self._control.authorizer, self._context
        if (rights := check.plain_write(wrapper)) is not None:  # the hot path
            context.user, context.user_id = rights.user, rights.user_id
            result = self._request(command)  # type: ignore[arg-type]  # a Request
            if not isinstance(result, Unfinished):
                context.user, context.user_id = "", 0
            return result
        denial = check.denial(wrapper)
        rights = check.rights if check.session_owner else None
        context.caller = wrapper.caller
        if denial is None:
            for owners, item_id, owner in check.claims:
                owners.put(item_id, owner)
        elif self._control.enforce(denial, command):
            self._forget_caller()
            return denial.refused
        if rights is not None:
            context.user, context.user_id = rights.user, rights.user_id
            if check.is_blind and self.access.mode is _ON:
                context.blind = rights
        result = (
            self._request(command) if isinstance(command, Request) else self._bare(command, rights)
        )
        if isinstance(result, Unfinished):
            return result  # a large command keeps its caller until its last step
        if context.blind is not None:
            result = concealment.of_blind_write(result, context.blind)
        self._forget_caller()
        return result

    def _forget_caller(self) -> None:
        context = self._context
        context.caller, context.user, context.user_id, context.blind = ANONYMOUS, "", 0, None

    def _bare(self, command: BareCommand, rights: Rights | None) -> Result | Unfinished:
        """Execute a wrapped command that is not a `Request`."""
        if isinstance(command, Configure | MemberDisk):
            return invalid("a change of members cannot have a caller in the log")
        result = self._execute(command)
        if rights is None or isinstance(result, Unfinished):
            return result
        return self._control.for_user(command, result, rights)

    # -- requests

    def _request(self, command: Request) -> Result | Unfinished:
        identity = command.identity
        if identity is None:
            return self._decide(command)
        digest = command.digest or request_hash(command.mutation, command.condition, command.fences)
        context = self._context
        now_ms, limits, user_id = context.cluster_time_ms, context.limits, context.user_id
        known = self._deduplication.find(identity, digest, now_ms, limits, user_id)
        if known is not None:
            return known
        result = self._decide(command)
        if isinstance(result, Unfinished):
            return result.then(partial(self._record, identity, digest))
        return self._record(identity, digest, result)

    def _record(self, identity: RequestId, digest: bytes, result: Result) -> Result:
        if isinstance(result, Refused) and result.reason is Reason.OVERLOAD:
            return result  # this error is not stored, so that a retry can succeed
        context = self._context
        self._deduplication.record(
            identity,
            digest,
            result,
            revision=context.revision,
            now_ms=context.cluster_time_ms,
            limits=context.limits,
            user_id=context.user_id,
        )
        return result

    def _decide(self, command: Request) -> Result | Unfinished:
        plan, mutation = self._keys.plan(), command.mutation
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
        if isinstance(mutation, KeyWrite):
            return self._keys.write(plan, mutation)
        if mutation.__class__ is ImportKeys:
            return self._keys.import_keys(plan, mutation)
        return self._execute(mutation)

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
        self._members = {**self._members, member.name: member}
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

    def _enter_version(self, version: int) -> None:
        """Switch to a newer cluster version, at the end of an entry."""
        if self.version < LIFE_CYCLES_SINCE <= version:
            self._control.begin_token_deadlines()
            self._separate_ids()
        if self.version < MANY_LEASES_SINCE <= version:
            self.limits = self.limits.upgraded()
        self.version = version

    def _separate_ids(self) -> None:
        if self._locks.next_token > REVISION_LEAP:  # the cluster was restored from a backup
            self._control.separate_ids(self.cluster_id)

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
            self._locks.unsettled |= self._lock_requests.locks.keys()
        self.limits = changed
        return LimitsResult(changed)

    # -- Queries. The rest of the node reads the state only through these.

    # -- access control and quotas

    def denial(self, command: Command) -> AccessDenial | None:
        """Return why access control would refuse a command now if the mode were ON, or None.

        The expiry of the caller's token is not checked. Use this method for `Configure`, and for
        read-only transactions that do not go through the log.
        """
        return self._control.authorizer.denial(command)

    def lease_owner(self, lease_id: int) -> int:
        """Return the `user_id` of a lease's owner, or 0 if it has none."""
        return self._leases.owner_of(lease_id)

    def lease_user(self, lease_id: int) -> Owner | None:
        """Return the owner of a lease, or None if the lease has none or does not exist."""
        user_id = self.lease_owner(lease_id)
        return self.access.owner(user_id) if user_id else None

    def lock_user(self, command: Release) -> Owner | None:
        """Return the owner of the lock request that a command would end, or None."""
        request_id = self._lock_requests.released_by(command)
        user_id = request_id and self._lock_requests.owners.user_of(request_id)
        return self.access.owner(user_id) if user_id else None

    def lease_quotas(self) -> list[LeaseQuota]:
        """Return the users' lease quotas with their use, sorted by user."""
        access, count_of = self.access, self._leases.count_of
        return sorted(
            LeaseQuota(access.owner(user_id).name, limit, count_of(user_id))
            for user_id, limit in access.lease_quotas.items()
        )

    def checked_keys(self, caller: Caller, lease_id: int, *, attaches: bool) -> int:
        """Return how many keys and locks the permission check examines if the caller uses
        a lease.
        """
        rights = self.access.rights(caller)
        if rights is None or rights.allows(Verb.WRITE) or not self.has_lease(lease_id):
            return 0
        is_own = self.lease_owner(lease_id) == rights.user_id
        return 0 if attaches and is_own else self._lease_extent(lease_id)

    def quotas(self) -> Sequence[Quota]:
        """Return all quotas with their use, sorted by prefix."""
        return self._keys.quotas.rows()

    # -- reading

    @property
    def members(self) -> Mapping[str, Member]:
        """The members with their data directory IDs, by name. The mapping is never mutated."""
        return self._members

    @property
    def configuration(self) -> Configure:
        """The member list. In the initial list, all members are voters and have no address."""
        return self._configuration or Configure(0, tuple(map(Peer, sorted(self._members))))

    @property
    def state_bytes(self) -> int:
        """The total size of all keys and values."""
        return self._keyspace.size_bytes

    @property
    def key_count(self) -> int:
        return len(self._keyspace)

    @property
    def lease_count(self) -> int:
        """The number of granted leases, excluding implicit leases created by writes with a TTL."""
        return self._leases.granted_count

    def amounts(self) -> Amounts:
        return Amounts(
            keys=len(self._keyspace),
            state_bytes=self._keyspace.size_bytes,
            leases=len(self._leases.table),
            outcome_bytes=self._deduplication.outcomes.size_bytes,
            places=len(self._lock_requests),
            endings=len(self._locks.ended),
            events=len(self._history),
            history_bytes=self._history.size_bytes(self.version),
            granted_leases=self._leases.granted_count,
        )

    def totals(self) -> dict[str, int]:
        """Return the current usage of each store-wide limit that is tracked by a counter,
        in O(1).
        """
        outcomes = self._deduplication.outcomes
        return {
            "leases": self._leases.granted_count,
            "ttl_leases": self._leases.implicit_count,
            "invariants": self._keys.invariants.count,
            "guards": self._keys.guards.count,
            "sessions": self.session_count,
            "outcome_records": len(outcomes),
            "outcome_bytes": outcomes.size_bytes,
        }

    def usage(self) -> dict[str, int]:
        """Return the current usage of each adjustable upper limit, by name. This visits
        every lock.
        """
        locks = self._lock_requests.locks.values()
        return self.totals() | {
            "ttl_max_ms": self._leases.largest_ttl_ms(),
            "waiters_per_lock": max((len(lock.queue) for lock in locks), default=0),
            "holders_per_lock": max((len(lock.holders) for lock in locks), default=0),
            "history_bytes": self._history.size_bytes(self.version),
            "state_bytes": self.state_bytes,
        }

    @property
    def outcomes_are_full(self) -> bool:
        """Whether mutations are rejected, because their results cannot be stored for retries."""
        return self._deduplication.outcomes.are_full(self.limits)

    def get(self, key: bytes) -> KeyValue | None:
        return self._keyspace.entry(key)

    def key_names(self, start: bytes, limit: int) -> list[bytes]:
        """Return the first `limit` keys from `start` on."""
        return list(islice(self._keyspace.between(start, None), limit))

    def page(
        self,
        start: bytes,
        end: bytes | None,
        *,
        limit: int,
        max_bytes: int,
        keys_only: bool = False,
    ) -> Page:
        return self._keyspace.page(
            start, end, limit=limit, max_bytes=max_bytes, keys_only=keys_only
        )

    @property
    def session_count(self) -> int:
        return len(self._deduplication.sessions)

    def invariants(self) -> Sequence[SetInvariant]:
        """Return all invariants, sorted by (key, is_prefix)."""
        return self._keys.invariants.rows()

    # -- reading the past

    @property
    def compacted_revision(self) -> int:
        """The oldest revision that can still be read."""
        return self._history.compacted_revision

    @property
    def oldest_event_ms(self) -> int | None:
        """The cluster time of the oldest event in the history, or None if the history is empty."""
        return self._history.oldest_ms()

    def read_past(self, page: PageRead) -> bool:
        """Read more of a page of keys at a past revision; return whether the page is complete.

        Between calls, the state may change or be replaced by a snapshot.
        """
        return page.read(self._history, self._keyspace, self.revision)

    def note_missed(self, revision: int) -> None:
        """Record that a client could not read at a revision, if it was dropped for lack of space.

        This node then reports the warning HISTORY_SHORT.
        """
        history = self._history
        if history.is_short and history.floor <= revision < history.compacted_revision:
            history.missed_ms = self.cluster_time_ms

    @property
    def history_missed_ms(self) -> int | None:
        """The cluster time at which a client last failed because the history was too short."""
        return self._history.missed_ms

    def history_after(self, revision: int, limit: int) -> list[Revision]:
        """Return the changes after `revision`, grouped by revision."""
        return self._history.after(revision, limit)

    def scan_history(self, start: bytes, end: bytes | None, after: int) -> Scan:
        """Find the next changes of a key range after a retained revision, with bounded work."""
        return scan(self._history, start, end, after, self.revision)

    def search_history(
        self, edges: Sequence[bytes], after: int, newest: int, before: bytes
    ) -> Search:
        """Search a bounded part of the history for the changes of some key ranges."""
        return search(self._history, edges, after, newest, before)

    @property
    def oldest_event_unix_ms(self) -> int:
        """The wall-clock time of the oldest event in the history, or 0 if it has none."""
        return oldest_unix_ms(self._history)

    def changed_keys(self, point: HistoryPoint, count: int) -> tuple[Iterator[bytes], HistoryPoint]:
        """Return the keys of about `count` events after `point`, and the point at which to
        continue.

        The history must still hold the events after `point`.
        """
        events, last = self._history.since(point, count)
        return map(itemgetter(0), events), last or HistoryPoint(self.revision)

    # -- reading for etcd's API

    @property
    def etcd_floor(self) -> int:
        """The revision of the last `Compact` command, or -1. kvraft's own API ignores it.

        etcd's API can read at a revision that is at least `etcd_floor` and `compacted_revision`. It
        can watch from a revision that is at least `etcd_floor` and above `compacted_revision`, or
        from revision 1 while `compacted_revision` is 1, because that revision has no events.
        """
        return self._history.floor

    def evaluate(self, txn: EtcdTxn) -> EtcdResult | Refused:
        """Evaluate a validated, read-only transaction on the local state, without a log entry.

        This works at every cluster version. The result holds no keys or values, so the caller reads
        the transaction's ranges afterwards, as it does after applying a command.
        """
        plan = self._keys.plan()
        plan.keyspace = self._keyspace  # the earlier keys, during a large command
        result = plan_etcd(plan, txn, self._history, self.version)
        assert not plan.steps, "the transaction is read-only"
        return result

    def refuse_revision(self, revision: int) -> Refused | None:
        """Return FUTURE or COMPACTED if etcd's API cannot read at a positive revision, or None."""
        if (refused := refuse_revision(revision, self._history, self.revision)) is not None:
            self.note_missed(revision)
        return refused

    def read_range(self, read: RangeRead, limit: int = RANGE_READ_KEYS) -> list[Row] | None:
        """Return up to `limit` further rows of a range, with a bounded amount of work.

        A call may return fewer rows, or none, before the end: repeat it until `read.is_done`. To
        get only `read.count`, repeat it with the limit 0 until the count is not None.

        Return None if the history has dropped events that the read needs. `etcd_floor` is ignored.
        """
        return read.read(self._history, self._keyspace, self.revision, limit)

    def previous(
        self, step: Step, first: int = 0, limit: int = RANGE_READ_KEYS
    ) -> list[Row] | None:
        """Return the records that a put replaced or a delete removed, in key order.

        Skip `first` records, and return at most `limit`. Return None if the history has dropped the
        records. This state machine must already have applied the command that `step` belongs to.
        """
        if not step.outcome:
            return []
        if step.point.revision < self.compacted_revision:
            return None
        revision, earlier = step.point
        count = min(step.outcome - first, limit)
        events, _ = self._history.since(HistoryPoint(revision, earlier + first), count)
        return [(key, old) for key, old, _ in islice(events, count) if old is not None]

    # -- leases

    def has_lease(self, lease_id: int) -> bool:
        return lease_id in self._leases

    def first_expiry_ms(self, lease_ids: Iterable[int]) -> float:
        """Return the earliest deadline of these leases, which is infinite if none exists."""
        records = filter(None, map(self._leases.table.get, lease_ids))
        return min([deadline_ms for _, deadline_ms, _, _ in records], default=inf)

    def is_implicit_lease(self, lease_id: int) -> bool:
        """Return whether a live lease was created by a write with `ttl_ms`, and not granted."""
        return self._leases.is_implicit(lease_id)

    def describe_lease(self, lease_id: int) -> LeaseDescription | None:
        """Return a lease with all its keys, or None. The cost grows with the number of keys."""
        if not self.has_lease(lease_id):
            return None
        keys = tuple(self._leases.keys_of(lease_id))
        return self._describe(lease_id, keys)

    def lease_samples(self, lease_id: int, edges: Sequence[bytes]) -> Collection[bytes]:
        """Return a sample of a lease's keys that suffices for a permission check: see
        `Leases.samples`.
        """
        return self._leases.samples(lease_id, edges) if self.has_lease(lease_id) else ()

    def list_leases(self, after: int, limit: int) -> tuple[list[LeaseDescription], bool]:
        """Return a page of the leases with IDs above `after`, and whether more leases follow."""
        ids = list(islice(self._leases.ids_after(after), limit + 1))
        return [self._describe(lease_id, ()) for lease_id in ids[:limit]], len(ids) > limit

    def _describe(self, lease_id: int, keys: tuple[bytes, ...]) -> LeaseDescription:
        lease = self._leases.live(lease_id)
        remaining_ms = max(0, lease.deadline_ms - self.cluster_time_ms)
        count = self._leases.key_count(lease_id)
        return LeaseDescription(lease_id, lease.ttl_ms, remaining_ms, keys, count)

    def next_deadline_ms(self) -> int | None:
        """Return the cluster time of the next expiry or postponed work, or None."""
        if self._locks.unsettled or self._keys.quotas.counting:
            return self.cluster_time_ms
        first = self.access.token_deadlines.next_removal_ms
        for each in self._leases.next_deadline_ms(), self._lock_requests.next_deadline_ms():
            if each is not None and (first is None or each < first):
                first = each
        return first

    def count_due_leases(self, time_ms: int) -> int:
        """Return the number of leases that an entry with this timestamp would find expired."""
        return self._leases.count_due(time_ms)

    def smallest_ttl_ms(self) -> int | None:
        return self._leases.smallest_ttl_ms()

    # -- locks

    @property
    def place_count(self) -> int:
        """The number of granted and queued lock requests."""
        return len(self._lock_requests)

    def places(self) -> Iterator[tuple[int, LockRequest]]:
        """Yield every active lock request with its ID, oldest first."""
        lock_requests = self._lock_requests
        return (
            (request_id, lock_requests.live(request_id))
            for request_id in lock_requests.table.between(0, None)
        )

    def holds(self, lock: bytes, token: int) -> bool:
        """Return whether a current holder of `lock` has this fencing token."""
        return self._lock_requests.holder(Fence(lock, token)) is not None

    def acquisition(self, key: bytes) -> AcquireResult | None:
        """Return the state of a lock request, or None if it is unknown or no longer remembered."""
        return self._locks.acquisition(key)

    def would_wait(self, command: Acquire) -> bool:
        """Return whether the lock request is queued, or would be queued if it were applied now."""
        return self._locks.would_wait(command)

    def describe_lock(self, name: bytes, limit: int) -> LockDescription | None:
        return describe_lock(self._lock_requests, name, limit)

    def list_locks(
        self, after: bytes | None, prefix: bytes, limit: int
    ) -> tuple[list[LockDescription], bool]:
        """Return a page of the locks named after `after`, and whether more locks follow."""
        return list_locks(self._lock_requests, after, prefix, limit)

    def blockers(self, name: bytes) -> list[str]:
        """Return a lock's wait chain: a list of owners, each blocked by the next."""
        return blockers(self._lock_requests, name)

    def has_places(self, owner: bytes) -> bool:
        """Return whether an owner holds any lock or waits for one."""
        return bool(self._lock_requests.of_owner(owner))

    def lease_extent(self, command: Release | LeaseRevoke) -> int:
        """Return the number of keys and locks attached to the lease that a command would affect."""
        if isinstance(command, LeaseRevoke):
            return self._lease_extent(command.lease_id) if self.has_lease(command.lease_id) else 0
        request_id = self._lock_requests.released_by(command)
        if request_id is None:
            return 0
        return self._lease_extent(self._lock_requests.live(request_id).lease_id)

    def _lease_extent(self, lease_id: int) -> int:
        return self._leases.key_count(lease_id) + self._lock_requests.lock_count(lease_id)

    def guards(self) -> Sequence[GuardPrefix]:
        """Return all lock-guarded prefixes, in sorted order."""
        return self._keys.guards.rows()

    # -- snapshots

    def freeze(self) -> FrozenState:
        """Return a point-in-time view of the state without copying. The caller must release it."""
        assert self._keyspace is self._keys.keyspace, "a large command is in progress"
        return FrozenState(self._state())

    def freeze_for_backup(self) -> FrozenState:
        """Like `freeze`, but leave out the history, which holds deleted and overwritten values."""
        assert self._keyspace is self._keys.keyspace, "a large command is in progress"
        return FrozenState(self._state().without_history())

    def successor(self, *, index: int, leap: int) -> Self:
        """Return the machine of a cluster that is restored from this one. Do not reuse `self`."""
        return type(self)(self._state().successor(index=index, leap=leap))

    def without(self, omissions: Omissions) -> Self:
        """Return the machine for a rescue backup that lacks some items. Do not reuse `self`."""
        return type(self)(omissions.apply_to(self._state()))

    def _state(self) -> State:
        return State(
            index=self.index,
            revision=self.revision,
            cluster_time_ms=self.cluster_time_ms,
            next_token=self._locks.next_token,
            cluster_id=self.cluster_id,
            cluster_name=self.cluster_name,
            version=self.version,
            members=self._members,
            configuration=self._configuration,
            limits=self.limits,
            keyspace=self._keyspace,
            history=self._history,
            invariants=self.invariants(),
            guards=self.guards(),
            quotas=self.quotas(),
            leases=self._leases,
            lock_requests=self._lock_requests,
            ended=self._locks.ended,
            deduplication=self._deduplication,
            access=self.access,
        )


def members_behind(members: Mapping[str, Member], upgrade: Upgrade) -> list[str]:
    """Return the names of the members that block a cluster upgrade.

    These are the members that must support the new version but are not known to, and those on which
    an operator has paused the upgrade.
    """
    return sorted(
        name
        for name, member in members.items()
        if member.command_version & HELD
        or (
            name not in upgrade.without
            and (member.command_version < upgrade.version or member.disk_id == EMPTY_SLOT)
        )
    )
