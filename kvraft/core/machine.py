"""The replicated state machine, which applies log entries deterministically.

It performs no I/O, and takes the time from each entry's timestamp. For each entry, `apply` advances
cluster time, removes old records and expires leases and lock requests. It then executes the
commands in order: it checks the caller's rights, looks up the request ID, evaluates the condition,
applies the mutation and stores the result. It returns all that has happened as an `EntryResult`.
A user error is a result, `Refused`; an exception is a bug and stops the node.

The machine answers no queries. It publishes its state to a `StoreView` (`view.py`) at the end of
each entry and before the steps of a large command, and all readers use that view.

A command that deletes many keys would stall the node, so `apply` returns `InProgress` when it
reaches one, and the caller takes the remaining steps between other work. Until the command's last
step, readers see the state just before that command: every key that it deletes, the old revision,
and the effects of the entry's earlier commands. The last step removes all the keys from their view
at once, as one revision. No reader sees half of a delete, and no later command runs meanwhile.
`removal.py` explains the steps.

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

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Self

from kvraft.core.apply import concealment
from kvraft.core.apply.access_changes import remove_expired_tokens
from kvraft.core.apply.access_control import AccessControl
from kvraft.core.apply.context import ApplyContext
from kvraft.core.apply.crash_notes import at_the_end, described
from kvraft.core.apply.etcd_writes import compact
from kvraft.core.apply.keys import Keys, KeyWrite
from kvraft.core.apply.lease_grants import Lessor
from kvraft.core.apply.lease_lifecycle import Lifetimes
from kvraft.core.apply.lock_queues import LockQueues
from kvraft.core.apply.removal import Unfinished
from kvraft.core.apply.writes import unmet
from kvraft.core.checks.field_checks import invalid
from kvraft.core.checks.rights import Rights
from kvraft.core.format.access_commands import ANONYMOUS, LoginCommand, Mode
from kvraft.core.format.commands import (
    EMPTY_SLOT,
    Acquire,
    As,
    Attach,
    BareCommand,
    Bootstrap,
    BootstrapRestored,
    Configure,
    Confirm,
    Entry,
    GuardPrefix,
    HashMarker,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Member,
    MemberDisk,
    NameCluster,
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
)
from kvraft.core.format.encoding import request_hash
from kvraft.core.format.etcd_commands import Compact, EtcdLeaseGrant
from kvraft.core.format.float_operands import (
    WITH_OPERANDS,
    condition_with_floats,
    has_exact,
    with_floats,
)
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.limits import (
    DISCARDED_PER_APPLY,
    REVISION_LEAP,
)
from kvraft.core.format.restored_counters import (
    COUNTS_PER_LEASE_ID,
    LEASE_ID_SPREAD,
    clock_count,
    continued,
    waits_for_bootstrap,
)
from kvraft.core.format.results import (
    LimitsResult,
    MarkerResult,
    MemberResult,
    NameResult,
    Refused,
    Result,
    RevisionResult,
    UpgradeResult,
    bounded_unmet,
)
from kvraft.core.format.versions import (
    ACCESS_SINCE,
    DATED_RESTORES_SINCE,
    HELD,
    LIFE_CYCLES_SINCE,
    MANY_LEASES_SINCE,
    keeps_limits,
)
from kvraft.core.frozen import FrozenState
from kvraft.core.omissions import Omissions
from kvraft.core.tables.access import AuditRecord
from kvraft.core.tables.guards import exclusive_locks, refuse_fences
from kvraft.core.tables.history import Cause, Revision
from kvraft.core.tables.locks import LockChange
from kvraft.core.tables.state import State
from kvraft.core.view import StoreView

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
        self._next_version, self._access = state.version, state.access
        self._keyspace, self._history = state.keyspace, state.history
        self._leases, self._lock_requests = state.leases, state.lock_requests
        self._deduplication, self._tables = state.deduplication, state.tables()
        self._context = context = ApplyContext(
            *(state.index, state.revision, state.cluster_time_ms, state.limits, state.version),
            *(state.cluster_id, state.cluster_name, state.members, state.configuration),
        )
        self._lessor = Lessor(context, state)
        self._keys = Keys(context, state, self._lessor)
        self._locks = LockQueues(context, state, self._lessor)
        self._lifetimes = Lifetimes(context, state, self._keys, self._locks)
        self._control = AccessControl(context, state, self._keys)
        self.publish_to(StoreView())

    def publish_to(self, store: StoreView) -> None:
        """Make a view show this machine. A node keeps its view when it installs a snapshot."""
        self.store = store
        """The view through which everything else reads the state."""
        store.attach(self._context, self._state(), self._keys, self._locks, self._lifetimes)

    def apply(self, index: int, entry: Entry) -> EntryResult | InProgress:
        """Apply one committed entry, as far as that takes a bounded amount of work.

        Indexes increase but may have gaps, because Raft's internal entries are not passed here.
        """
        context, access, control = self._context, self._access, self._control
        assert index > context.index, f"index {index} after {context.index}"
        context.index, stamp_ms = index, entry.stamp_ms
        if stamp_ms is not None and stamp_ms > context.cluster_time_ms:
            context.cluster_time_ms = stamp_ms
        context.unix_ms = entry.unix_ms if context.version >= ACCESS_SINCE else 0
        before = context.revision, access.revision + access.logins.removals
        applied = EntryResult(entry.commands, [], [], [], [], [])  # type: ignore[arg-type]  # `_run` removes `As`
        self._keys.changes, self._locks.changes = applied.changes, applied.lock_changes
        control.audit, control.results = applied.audit, applied.results
        large = self._expire(len(entry.commands)) or self._run(entry, applied, before)
        if large is None:
            return applied
        self.store.publish(large.removal)
        return InProgress(applied, self._steps(large, entry, applied, before))

    def apply_whole(self, index: int, entry: Entry) -> EntryResult:
        """Like `apply`, but take all steps at once. A serving node would stall."""
        outcome = self.apply(index, entry)
        if isinstance(outcome, EntryResult):
            return outcome
        for _ in outcome.steps:
            pass
        return outcome.applied

    def _steps(
        self, large: Unfinished, entry: Entry, applied: EntryResult, before: tuple[int, int]
    ) -> Iterator[None]:
        """Apply a large command in steps, and then the rest of its entry."""
        while True:
            try:
                result = yield from large.steps
            except Exception as error:
                error.add_note(large.note)
                raise
            self._forget_caller()
            if result is not None:  # an expiry has no result
                applied.results.append(result)
                applied.revisions.append(self._context.revision)
            if (following := self._run(entry, applied, before)) is None:
                return
            large = following
            self.store.publish(large.removal)
            yield

    def _run(
        self, entry: Entry, applied: EntryResult, before: tuple[int, int]
    ) -> Unfinished | None:
        """Execute the commands that have no result yet, up to a large one, or end the entry."""
        context, access = self._context, self._access
        results, revisions = applied.results, applied.revisions
        may_have_callers = bool(results)  # after a large command, any earlier one may have an `As`
        try:
            for command in entry.commands[len(results) :]:
                if access.mode is _OFF and isinstance(command, Request):  # the hot path
                    result = self._request(command)
                elif isinstance(command, As):
                    result, may_have_callers = self._as(command), True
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
        if may_have_callers:
            applied.commands = [it.command if it.__class__ is As else it for it in entry.commands]  # type: ignore[misc]
        self._end_entry(applied, *before)
        return None

    def _end_entry(self, applied: EntryResult, old_revision: int, old_rights_changes: int) -> None:
        """Do the work that follows an entry's commands. The counts are from before the entry."""
        context, keys, locks, access = self._context, self._keys, self._locks, self._access
        applied.rights_changed = old_rights_changes != access.revision + access.logins.removals
        try:
            if keys.quotas.counting:
                keys.quotas.count_some(self._keyspace)
            if locks.unsettled:
                locks.park_grants()
            if context.version != self._next_version:
                self._enter_version(self._next_version)
            self._history.trim(context.cluster_time_ms, context.limits, context.version)
            self._discard(2 * (context.revision - old_revision) + DISCARDED_PER_APPLY)
        except Exception as error:
            error.add_note(at_the_end(applied.commands))
            raise
        keys.changes = []  # an idle machine must not keep the values that its last entry deleted
        self.store.publish()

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
        deadline_ms = self._lifetimes.next_deadline_ms()
        if deadline_ms is not None and deadline_ms <= now_ms:
            try:
                if self._access.token_deadlines.next_removal_ms is not None:
                    remove_expired_tokens(self._access, self._context)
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
                skipped = () if self._access.mode is _OFF else self._control.authorizer.skipped
                return self._lifetimes.renew_many(command, skipped)
            case Release():
                return self._lifetimes.release(command)
            case Acquire():
                return self._locks.acquire(command)
            case LeaseGrant():
                return self._lessor.grant(command)
            case EtcdLeaseGrant():
                return self._lessor.grant_etcd(command, context.cluster_id)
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
                return MarkerResult(context.index, command.nonce)
            case Upgrade():
                return self._upgrade(command)
            case SetLimits():
                return self._set_limits(command)
            case RaiseRevision():
                context.revision = max(context.revision, command.revision)
                return RevisionResult(context.revision)
            case SetDefaults():
                context.limits = context.limits.with_defaults(command.history_bytes)
                return LimitsResult(context.limits)
            case NameCluster():
                return self._name_cluster(command)
        if isinstance(command, LoginCommand):
            return self._control.change_logins(command)
        return self._control.change(command)

    def free_discarded(self) -> bool:
        """Free a batch of the records that trimming or a released view has left, as each entry
        does. Return whether more remain. The state does not change.
        """
        self._discard(DISCARDED_PER_APPLY)
        return any(each.discarded for each in self._tables)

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
        if (rights := check.plain_write(wrapper)) is not None:  # the hot path; never large
            context.user, context.user_id = rights.user, rights.user_id
            result = self._request(command)  # type: ignore[arg-type]  # a Request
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
            if check.is_blind and self._access.mode is _ON:
                context.blind = rights
        result = (
            self._request(command) if isinstance(command, Request) else self._bare(command, rights)
        )
        if isinstance(result, Unfinished):
            blind = context.blind  # a large command keeps its caller until its last step
            return (
                result.then(lambda it: concealment.of_blind_write(it, blind)) if blind else result
            )
        if context.blind is not None:
            result = concealment.of_blind_write(result, context.blind)
        self._forget_caller()
        return result

    def _forget_caller(self) -> None:
        context = self._context
        context.caller, context.user, context.user_id, context.blind = ANONYMOUS, "", 0, None

    def _bare(self, command: BareCommand, rights: Rights | None) -> Result | Unfinished:
        """Execute a wrapped command that is not a `Request`."""
        if isinstance(command, (Configure, MemberDisk)):
            return invalid("a change of members cannot have a caller in the log")
        result = self._execute(command)
        if rights is None or isinstance(result, Unfinished):
            return result
        return self._control.for_user(command, result, rights)

    # -- requests

    def _request(self, command: Request) -> Result | Unfinished:
        identity = command.identity
        if identity is None:
            result = self._decide(command)
        else:
            mutation, condition, digest = command.mutation, command.condition, command.digest
            has_operands = condition is not None or isinstance(mutation, WITH_OPERANDS)
            if has_operands and has_exact(mutation, condition):  # hash it as version 10 would
                mutation, condition = with_floats(mutation), condition_with_floats(condition)
                digest = None
            digest = digest or request_hash(mutation, condition, command.fences)
            context = self._context
            now_ms, limits, user_id = context.cluster_time_ms, context.limits, context.user_id
            known = self._deduplication.find(identity, digest, now_ms, limits, user_id)
            if known is not None:
                return known
            result = self._decide(command)
            if isinstance(result, Unfinished):
                return result.then(partial(self._record, identity, digest))
            self._record(identity, digest, result)
        if command.release is None or isinstance(result, Unfinished):
            return result
        return self._lifetimes.release_after(result, command.release)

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
                limit = self._context.limits.reply_bytes
                return missed if isinstance(missed, Refused) else bounded_unmet(missed, limit)
        if isinstance(mutation, KeyWrite):
            return self._keys.write(plan, mutation)
        if mutation.__class__ is ImportKeys:
            return self._keys.import_keys(plan, mutation)
        return self._execute(mutation)

    # -- the cluster

    def _bootstrap(self, command: Bootstrap) -> MemberResult:
        context = self._context
        if context.cluster_id == 0:
            context.cluster_id = command.cluster_id
            if not keeps_limits(context.version):
                context.limits = command.limits
            context.members = {member.name: member for member in command.members}
            self._deduplication.sessions.begin_cluster(command.cluster_id)
            if isinstance(command, BootstrapRestored):
                self._continue_counters(clock_count(command.unix_ms))
                self._next_version = max(self._next_version, DATED_RESTORES_SINCE)
            elif waits_for_bootstrap(context.version):  # a new store has the first version
                self._continue_counters(0)
            if context.version >= LIFE_CYCLES_SINCE:
                self._separate_ids()
        return MemberResult(context.cluster_id, "", 0)

    def _continue_counters(self, count: int) -> None:
        """Move a restored cluster's counters past those of the earlier clusters."""
        context, leases, requests = self._context, self._leases, self._lock_requests
        leap = REVISION_LEAP if waits_for_bootstrap(context.version) else 0
        context.revision = continued(context.revision, count, leap)
        self._locks.next_token = continued(self._locks.next_token, count, leap)
        requests.next_id = continued(requests.next_id, count, leap)
        offset = context.cluster_id % LEASE_ID_SPREAD
        leases.next_id = continued(leases.next_id, count // COUNTS_PER_LEASE_ID, leap + offset)
        self._history.restart(context.revision)  # no watch may resume from another cluster

    def _member_disk(self, command: MemberDisk) -> MemberResult | Refused:
        context, member = self._context, command.member
        if member.name not in context.members:
            known = ", ".join(sorted(context.members)) or "none"
            message = f"{member.name!a} is no member; the members are: {known}"
            return Refused(Reason.MEMBER_UNKNOWN, message)
        context.members = {**context.members, member.name: member}
        return MemberResult(context.cluster_id, member.name, member.disk_id)

    def _configure(self, command: Configure) -> MemberResult:
        """Install a new member list. The data directory IDs of new members are recorded later."""
        context = self._context
        context.configuration = command
        context.members = {
            peer.name: context.members.get(peer.name) or Member(peer.name, EMPTY_SLOT)
            for peer in command.peers
        }
        return MemberResult(context.cluster_id, "", 0)

    def _upgrade(self, command: Upgrade) -> UpgradeResult | Refused:
        if command.version > self._next_version:
            late = members_behind(self._context.members, command)
            if late:
                message = f"version {command.version} is not known to {', '.join(late)}"
                return Refused(Reason.UPGRADE_PENDING, message)
            self._next_version = command.version
        return UpgradeResult(self._next_version)

    def _enter_version(self, version: int) -> None:
        """Switch to a newer cluster version, at the end of an entry."""
        context = self._context
        if context.version < LIFE_CYCLES_SINCE <= version:
            self._control.begin_token_deadlines()
            self._separate_ids()
        if context.version < MANY_LEASES_SINCE <= version:
            context.limits = context.limits.upgraded()
        context.version = version

    def _separate_ids(self) -> None:
        if self._locks.next_token > REVISION_LEAP:  # the cluster was restored from a backup
            self._control.separate_ids(self._context.cluster_id)

    def _name_cluster(self, command: NameCluster) -> NameResult:
        context = self._context
        context.cluster_name = context.cluster_name or command.name
        return NameResult(context.cluster_name)

    def _set_limits(self, command: SetLimits) -> LimitsResult | Refused:
        context = self._context
        values = {limit.name: limit.value for limit in command.limits}
        changed = context.limits.changed(values, context.version)
        if isinstance(changed, str):
            return invalid(changed)
        if changed.holders_per_lock != context.limits.holders_per_lock:
            # The limit on holders per lock has changed, so check whether waiters can now proceed.
            self._locks.unsettled |= self._lock_requests.locks.keys()
        context.limits = changed
        return LimitsResult(changed)

    # -- snapshots

    def freeze(self) -> FrozenState:
        """Return a point-in-time view of the state without copying. The caller must release it."""
        assert self.store.keys is self._keyspace, "a large command is in progress"
        return FrozenState(self._state())

    def freeze_for_backup(self) -> FrozenState:
        """Like `freeze`, but leave out the history, which holds deleted and overwritten values."""
        assert self.store.keys is self._keyspace, "a large command is in progress"
        return FrozenState(self._state().without_history())

    def successor(self, *, index: int, leap: int) -> Self:
        """Return the machine of a cluster that is restored from this one. Do not reuse `self`."""
        return type(self)(self._state().successor(index=index, leap=leap))

    def without(self, omissions: Omissions) -> Self:
        """Return the machine for a rescue backup that lacks some items. Do not reuse `self`."""
        return type(self)(omissions.apply_to(self._state()))

    def _state(self) -> State:
        context = self._context
        return State(
            index=context.index,
            revision=context.revision,
            cluster_time_ms=context.cluster_time_ms,
            next_token=self._locks.next_token,
            cluster_id=context.cluster_id,
            cluster_name=context.cluster_name,
            version=context.version,
            members=context.members,
            configuration=context.configuration,
            limits=context.limits,
            keyspace=self._keyspace,
            history=self._history,
            invariants=self._keys.invariants.rows(),
            guards=self._keys.guards.rows(),
            quotas=self._keys.quotas.rows(),
            leases=self._leases,
            lock_requests=self._lock_requests,
            ended=self._locks.ended,
            deduplication=self._deduplication,
            access=self._access,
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
