"""The reference model of the store, which applies log entries and computes the expected results.

The model shares only the command and result types with the real state machine. When the model
rejects a command, it gives a reason code but no message.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Any, cast

from kvraft.core import commands as c
from kvraft.core.commands import Reason
from kvraft.core.conditions import Condition
from kvraft.core.history import Cause
from kvraft.core.results import (
    CasResult,
    DeleteResult,
    GetResult,
    InvariantResult,
    KeyValue,
    LimitsResult,
    MarkerResult,
    MemberResult,
    NameResult,
    OperationResult,
    Page,
    PutResult,
    Refused,
    Replayed,
    Resolved,
    Result,
    TxnResult,
    Unmet,
    UpdateResult,
    UpgradeResult,
)
from kvraft.core.versions import HELD
from kvraft_chaos.model.identities import Outcome, refused
from kvraft_chaos.model.locks import Locks
from kvraft_chaos.model.replies import trimmed
from kvraft_chaos.model.values import Documents, Evaluation, Refusal, number_of, updated


class Model(Locks):
    """The reference implementation of the state machine, which tests compare with the real one."""

    def apply(self, index: int, entry: c.Entry) -> list[Result]:
        """Apply a log entry: advance the time, process expiries, then execute each command."""
        self.index = index
        self.now_ms = max(self.now_ms, entry.stamp_ms or 0)
        self.changes, self.revisions, self.lock_changes = [], [], []
        self.identities.age_out(self.now_ms, self.limits, len(entry.commands))
        self.forget_ended(len(entry.commands))
        self.grants_left = self.limits.grants_per_entry
        self.expire()
        results = []
        for command in entry.commands:
            results.append(self.answer(command))
            self.revisions.append(self.revision)
        self.postpone_grants()
        self.version = self.next_version
        self.forget_history()
        return results

    def answer(self, command: c.Command) -> Result:
        """Execute a command, or return its stored result if it is a duplicate."""
        match command:
            case c.Request():
                return self.request(command)
            case c.SessionOpen():
                return self.identities.open(self.now_ms, self.limits)
            case c.SessionClose(session_id):
                return self.identities.close(session_id)
            case c.Resolve(identity):
                revision = self.revision
                return self.identities.resolve(identity, revision, self.now_ms, self.limits)
        return self.attempt(command, None, ())

    def request(self, request: c.Request) -> Result:
        """Execute a request. A request with a request ID is executed at most once."""
        content = request.mutation, request.condition, request.fences
        identity, known = request.identity, self.identities
        if identity is None:
            return self.attempt(*content)
        told = known.find(identity, content, self.now_ms, self.limits)
        if told is not None:
            return told
        result = self.attempt(*content)
        if result != refused(Reason.OVERLOAD):
            known.record(identity, Outcome(content, result, self.revision, self.now_ms))
        return result

    def attempt(
        self, command: c.Command, condition: Condition | None, fences: Collection[c.Fence]
    ) -> Result:
        """Execute a command atomically, rolling back its changes if it is rejected."""
        before = dict(self.entries), dict(self.leases), self.next_lease_id
        self.entries_before = before[0]
        self.events, self.touched, self.written_bytes = [], 0, 0
        self.documents = Documents(self.limits.json_bytes, keeps_numbers=self.version >= 3)
        try:
            self.check_fences(fences)
            result: Result | None = None if condition is None else self.unmet(condition)
            if result is None:
                result = self.do(command)
                self.end_revision(Cause.FENCED if fences else Cause.REQUEST)
        except Refusal as refusal:
            self.entries, self.leases, self.next_lease_id = before
            self.events = []
            return refused(refusal.reason)
        return trimmed(result, self.limits.reply_bytes)

    def do(self, command: c.Command | c.Operation) -> Any:
        """Dispatch a command to its handler. The type of the result depends on the command."""
        by_type: dict[type, Callable[[Any], Result]] = {
            c.Put: self.put,
            c.CompareAndSet: self.compare_and_set,
            c.Delete: self.delete,
            c.DeleteRange: self.delete_range,
            c.Update: self.update,
            c.DetachingUpdate: self.update,
            c.Txn: self.txn,
            c.SetInvariant: self.set_invariant,
            c.LeaseGrant: self.grant,
            c.LeaseKeepAlive: self.keep_alive,
            c.LeaseRevoke: self.revoke,
            c.Acquire: self.acquire,
            c.Attach: self.attach,
            c.Confirm: self.confirm,
            c.Release: self.release,
            c.GuardPrefix: self.guard_prefix,
            c.Bootstrap: self.bootstrap,
            c.MemberDisk: self.member_disk,
            c.Configure: self.configure,
            c.HashMarker: self.marker,
            c.Upgrade: self.upgrade,
            c.SetLimits: self.set_limits,
            c.NameCluster: self.name_cluster,
        }
        return by_type[type(command)](command)

    # -- Writing

    def put(self, command: c.Put) -> PutResult:
        """Write a key."""
        old = self.entries.get(command.key)
        entry = self.write(command, command.value, keep_lease=self.keeps_lease(command))
        return PutResult(entry, old if command.return_previous else None)

    def compare_and_set(self, command: c.CompareAndSet) -> CasResult:
        """Write a key only if its current value, version or revision matches the expectation."""
        old, expect = self.entries.get(command.key), command.expect
        wanted = {
            name: getattr(expect, name)
            for name in ("value", "version", "mod_revision", "create_revision")
            if getattr(expect, name) is not None
        }
        if old is None:
            is_so = expect.absent and not wanted
        else:
            is_so = not expect.absent and all(getattr(old, n) == v for n, v in wanted.items())
        if not is_so:
            return CasResult(False, old)
        keep_lease = self.keeps_lease(command)
        return CasResult(True, self.write(command, command.value, keep_lease=keep_lease))

    def update(self, command: c.Update) -> UpdateResult:
        """Apply update actions, such as append or add, to a key's value."""
        key, old = command.key, self.entries.get(command.key)
        before = None if old is None else old.value
        value, wrote = updated(before, command.actions, self.limits, self.documents)
        ends_lease = not command.keeps_lease and old is not None and old.lease_id != 0
        if not (wrote or ends_lease) or (value is None and old is None):
            return UpdateResult(old, old)
        if value is None:
            self.check_guard(key)
            self.check_deletion(key)
            self.remove([key])
            return UpdateResult(None, old)
        self.written_bytes += len(value)
        if self.written_bytes > self.limits.written_bytes:
            raise Refusal(Reason.TOO_LARGE)
        return UpdateResult(self.write(command, value, keep_lease=command.keeps_lease), old)

    def keeps_lease(self, command: c.Put | c.CompareAndSet) -> bool:
        """Whether a write asks to keep the key's current lease.

        Rejects the write if it sets more than one of `lease_id`, `ttl_ms` and `keep_lease`.
        """
        choices = (command.lease_id is not None, command.ttl_ms is not None, command.keep_lease)
        if sum(choices) > 1:
            raise Refusal(Reason.INVALID)
        return command.keep_lease

    def write(
        self, command: c.Put | c.CompareAndSet | c.Update, value: bytes, *, keep_lease: bool
    ) -> KeyValue:
        """Write a key, attach it to the requested lease, and return the new entry."""
        key, old = command.key, self.entries.get(command.key)
        lease_id = self.lease_for(command, old.lease_id if old else 0, keep_lease=keep_lease)
        self.check_guard(key)
        self.check_invariants(key, value)
        self.touch(1)
        revision = self.revision + 1
        created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
        entry = KeyValue(key, value, created, revision, version, lease_id)
        self.change(key, entry)
        self.forget_orphans()
        return entry

    def lease_for(
        self, command: c.Put | c.CompareAndSet | c.Update, held: int, *, keep_lease: bool
    ) -> int:
        """Return the ID of the lease to attach to a written key, or 0 for none.

        `held` is the ID of the key's current lease, or 0.
        """
        if command.lease_id is not None:
            lease = self.leases.get(command.lease_id)
            if lease is None:
                raise Refusal(Reason.LEASE_NOT_FOUND)
            full = len(self.keys_of(command.lease_id)) >= self.limits.keys_per_lease
            if command.lease_id != held and (full or lease.implicit):
                raise Refusal(Reason.LEASE_FULL)
        if command.ttl_ms is None:
            kept = held if keep_lease else 0
            return kept if command.lease_id is None else command.lease_id
        self.check_ttl(command.ttl_ms)
        others = [each for each, lease in self.leases.items() if lease.implicit and each != held]
        if len(others) >= self.limits.ttl_leases:
            raise Refusal(Reason.TOO_MANY_LEASES)
        if held and self.leases[held].implicit:
            del self.leases[held]
        lease_id = self.choose_id()
        self.begin_lease(lease_id, command.ttl_ms, implicit=True)
        return lease_id

    def touch(self, count: int) -> None:
        """Count keys that a command reads or changes, and reject the command if there are too
        many.
        """
        self.touched += count
        if self.touched > self.limits.touched_entries:
            raise Refusal(Reason.TOO_MANY_ENTRIES)

    # -- Deleting

    def delete(self, command: c.Delete) -> DeleteResult:
        """Delete a key."""
        old = self.entries.get(command.key)
        if old is None:
            return DeleteResult(0)
        self.check_guard(command.key)
        self.check_deletion(command.key)
        self.remove([command.key])
        return DeleteResult(1, old if command.return_previous else None)

    def delete_range(self, command: c.DeleteRange) -> DeleteResult:
        """Delete a range."""
        keys = self.between(command.start, command.end)
        self.remove(keys)
        return DeleteResult(len(keys))

    def remove(self, keys: Sequence[bytes]) -> None:
        """Delete all of these keys, or none if any deletion is rejected."""
        self.touch(len(keys))
        for key in keys:
            self.check_guard(key)
        for key in keys:
            self.check_deletion(key)
        for key in keys:
            self.change(key, None)
        self.forget_orphans()

    def between(self, start: bytes, end: bytes | None) -> list[bytes]:
        """Return the keys of a range."""
        return sorted(key for key in self.entries if start <= key and (end is None or key < end))

    # -- Conditions and transactions

    def unmet(self, condition: Condition) -> Unmet | None:
        """Return the reason why a condition is false, or None if it is true."""

        def is_held(fence: c.Fence) -> bool:
            return self.holder(fence) is not None

        return Evaluation(self.entries, self.documents, is_held).unmet(condition)

    def txn(self, txn: c.Txn) -> TxnResult:
        """Execute a transaction's `then` or `orelse` operations, depending on its condition.

        Each operation sees the writes of the operations before it.
        """
        unmet = None if txn.condition is None else self.unmet(txn.condition)
        operations = txn.then if unmet is None else txn.orelse
        return TxnResult(unmet, tuple(self.operation(each) for each in operations))

    def operation(self, operation: c.Operation) -> OperationResult:
        """Execute one operation of a transaction."""
        match operation:
            case c.Get(key):
                return GetResult(self.entries.get(key))
            case c.GetRange():
                return self.get_range(operation)
        return cast("OperationResult", self.do(operation))

    def get_range(self, query: c.GetRange) -> Page:
        """Read a range of keys within a transaction.

        A transaction may access only a limited number of keys. Every key in the scanned range
        counts towards that limit, including keys that the transaction has already deleted.
        """
        start, limit = query.start, query.limit
        keys = self.between(start, query.end)
        stop = keys[limit] if len(keys) > limit else query.end
        known = {*self.entries, *self.entries_before}
        self.touch(sum(start <= key and (stop is None or key < stop) for key in known))
        entries = [self.entries[key] for key in keys[:limit]]
        if query.keys_only:
            entries = [entry._replace(value=b"") for entry in entries]
        return Page(tuple(entries), len(keys) > limit)

    # -- Invariants

    def set_invariant(self, command: c.SetInvariant) -> InvariantResult:
        """Set or remove a constraint on a key or prefix: a numeric range, or immutability."""
        place = (command.key, command.is_prefix)
        before = self.invariants.get(place)
        if (command.minimum, command.maximum, command.immutable) == (None, None, False):
            self.invariants.pop(place, None)
        else:
            if before is None and len(self.invariants) >= self.limits.invariants:
                raise Refusal(Reason.TOO_MANY_INVARIANTS)
            sizes = {len(start) for start, is_prefix in self.invariants if is_prefix}
            more = command.is_prefix and len(command.key) not in sizes
            if more and len(sizes) >= self.limits.prefix_lengths:
                raise Refusal(Reason.TOO_MANY_INVARIANTS)
            self.invariants[place] = command
        self.revision += before != self.invariants.get(place)
        return InvariantResult(*place)

    def demands_on(self, key: bytes) -> list[c.SetInvariant]:
        """Return the constraints that apply to a key, including those set on a prefix of the
        key.
        """
        return [
            demand
            for (start, is_prefix), demand in self.invariants.items()
            if key == start or (is_prefix and key.startswith(start))
        ]

    def check_deletion(self, key: bytes) -> None:
        """Reject the deletion of an immutable key."""
        if any(demand.immutable for demand in self.demands_on(key)):
            raise Refusal(Reason.INVARIANT)

    def check_invariants(self, key: bytes, value: bytes) -> None:
        """Reject a write that would change an immutable key or leave the key's allowed numeric
        range.
        """
        for demand in self.demands_on(key):
            low, high, number = demand.minimum, demand.maximum, number_of(value)
            if demand.immutable and key in self.entries:
                raise Refusal(Reason.INVARIANT)
            if (low, high) == (None, None):
                continue
            if number is None or (low is not None and number < low):
                raise Refusal(Reason.INVARIANT)
            if high is not None and number > high:
                raise Refusal(Reason.INVARIANT)

    # -- The cluster

    def bootstrap(self, command: c.Bootstrap) -> MemberResult:
        """Bootstrap the cluster. Later bootstrap commands have no effect."""
        if not self.cluster_id:
            self.cluster_id = command.cluster_id
            self.limits = command.limits if self.version < 3 else self.limits
            self.members = {member.name: member for member in command.members}
            self.identities.begin_cluster(command.cluster_id)
        return MemberResult(self.cluster_id, "", 0)

    def member_disk(self, command: c.MemberDisk) -> MemberResult:
        """Record the ID of the data directory that a cluster member now uses."""
        member = command.member
        if member.name not in self.members:
            raise Refusal(Reason.MEMBER_UNKNOWN)
        self.members[member.name] = member
        return MemberResult(self.cluster_id, member.name, member.disk_id)

    def configure(self, command: c.Configure) -> MemberResult:
        """Replace the member list. New members have no data directory ID yet."""
        names = [peer.name for peer in command.peers]
        self.members = {name: self.members.get(name, c.Member(name, 0)) for name in names}
        return MemberResult(self.cluster_id, "", 0)

    def upgrade(self, command: c.Upgrade) -> UpgradeResult:
        """Switch to a newer version of the replicated command format, starting with the next log
        entry.

        The upgrade is rejected unless every member that it does not skip is ready.
        """
        if command.version > self.next_version:
            for member in self.members.values():
                is_held = member.command_version >= HELD
                is_ready = member.disk_id and member.command_version >= command.version
                if is_held or not (is_ready or member.name in command.without):
                    raise Refusal(Reason.UPGRADE_PENDING)
            self.next_version = command.version
        return UpgradeResult(self.next_version)

    def name_cluster(self, command: c.NameCluster) -> NameResult:
        """Set the cluster name, unless the cluster already has one."""
        if not self.cluster_name:
            self.cluster_name = command.name
        return NameResult(self.cluster_name)

    def set_limits(self, command: c.SetLimits) -> LimitsResult:
        """Change some limits."""
        values = {each.name: each.value for each in command.limits}
        limits = self.limits.changed(values, self.version)
        if isinstance(limits, str):
            raise Refusal(Reason.INVALID)
        if limits.holders_per_lock != self.limits.holders_per_lock:
            self.grantable |= {name for place in self.places for name in place.names}
        self.limits = limits
        return LimitsResult(limits)

    def marker(self, command: c.HashMarker) -> MarkerResult:
        """Handle a state hash request: return the log index at which all nodes compute their
        hash.
        """
        return MarkerResult(self.index, command.nonce)


def without_messages(result: Result) -> Result:
    """Remove error messages from a real state machine result, to compare it with the model's."""
    match result:
        case Refused(reason):
            return refused(reason)
        case Replayed(Refused(reason)) | Resolved(Refused(reason)):
            return replace(result, result=refused(reason))
    return result
