"""The reference model of writes, deletions, transactions and invariants."""

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Any

from kvraft.core.format import commands as c
from kvraft.core.format.commands import Reason
from kvraft.core.format.conditions import Condition
from kvraft.core.format.results import (
    CasResult,
    DeleteResult,
    GetResult,
    InvariantResult,
    KeyValue,
    OperationResult,
    Page,
    PutResult,
    ReattachResult,
    TxnResult,
    Unmet,
    UpdateResult,
)
from kvraft.core.format.versions import LARGE_COMMANDS_SINCE
from kvraft_sim.model.conditions import TableEvaluation
from kvraft_sim.model.locks import Locks
from kvraft_sim.model.values import Evaluation, Mismatch, Refusal, number_of, updated


class Writes(Locks):
    """The reference model's commands that change keys, and the constraints on those commands."""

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
            are_zero = self.version >= 11 and set(wanted.values()) == {0}
            is_so = are_zero or (expect.absent and not wanted)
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
        renews = not wrote and old is not None and self.renews(command, old)
        if not (wrote or ends_lease or renews) or (value is None and old is None):
            return UpdateResult(old, old)
        if value is None:
            self.check_guard(key)
            self.check_deletion(key)
            self.touch(1)
            self.remove([key])
            return UpdateResult(None, old)
        self.written_bytes += len(value)
        if self.written_bytes > self.limits.written_bytes:
            raise Refusal(Reason.TOO_LARGE)
        entry = self.write(command, value, keep_lease=command.keeps_lease)
        return ReattachResult(entry, old) if renews else UpdateResult(entry, old)

    def renews(self, command: c.Update, old: KeyValue) -> bool:
        """Whether an update whose actions wrote nothing still sets the key's TTL or lease."""
        kinds = {action.kind for action in command.actions}
        if self.version < 11 or kinds <= {c.ActionKind.SET_IF_ABSENT}:
            return False
        is_moved = command.lease_id is not None and command.lease_id != old.lease_id
        return is_moved or command.ttl_ms is not None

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
            full &= not (lease.is_etcd and self.version >= LARGE_COMMANDS_SINCE)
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
        self.touch(1)
        self.remove([command.key])
        return DeleteResult(1, old if command.return_previous else None)

    def delete_range(self, command: c.DeleteRange) -> DeleteResult:
        """Delete a range."""
        keys = self.between(command.start, command.end)
        self.touch(len(keys))
        self.remove(keys)
        return DeleteResult(len(keys))

    def remove(self, keys: Sequence[bytes]) -> None:
        """Delete all of these keys, or none if any deletion is rejected."""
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

        kind = TableEvaluation if self.version >= 11 else Evaluation
        return kind(self.entries, self.documents, is_held, self.digest).unmet(condition)

    def digest(self, prefix: bytes) -> bytes:
        """Hash the mod_revisions below a prefix, unless the command would compare too many keys."""
        keys = sorted(key for key in self.entries if key.startswith(prefix))
        work = max(len(keys), sum(key.startswith(prefix) for key in self.entries_before))
        if self.compared + work > self.limits.touched_entries:
            raise Mismatch
        self.compared += work
        return sha256(b"".join(self.entries[key].mod_revision.to_bytes(8) for key in keys)).digest()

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
        handlers: dict[type, Callable[[Any], OperationResult]] = {
            c.Put: self.put,
            c.Delete: self.delete,
            c.DeleteRange: self.delete_range,
            c.Update: self.update,
            c.DetachingUpdate: self.update,
            c.Txn: self.txn,
        }
        return handlers[type(operation)](operation)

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
        record = (command.key, command.is_prefix)
        before = self.invariants.get(record)
        if (command.minimum, command.maximum, command.immutable) == (None, None, False):
            self.invariants.pop(record, None)
        else:
            if before is None and len(self.invariants) >= self.limits.invariants:
                raise Refusal(Reason.TOO_MANY_INVARIANTS)
            sizes = {len(start) for start, is_prefix in self.invariants if is_prefix}
            more = command.is_prefix and len(command.key) not in sizes
            if more and len(sizes) >= self.limits.prefix_lengths:
                raise Refusal(Reason.TOO_MANY_INVARIANTS)
            self.invariants[record] = command
        self.revision += before != self.invariants.get(record)
        return InvariantResult(*record)

    def invariants_on(self, key: bytes) -> list[c.SetInvariant]:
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
        if any(demand.immutable for demand in self.invariants_on(key)):
            raise Refusal(Reason.INVARIANT)

    def check_invariants(self, key: bytes, value: bytes) -> None:
        """Reject a write that would change an immutable key or leave the key's allowed numeric
        range.
        """
        for demand in self.invariants_on(key):
            low, high, number = demand.minimum, demand.maximum, number_of(value)
            if demand.immutable and key in self.entries:
                raise Refusal(Reason.INVARIANT)
            if (low, high) == (None, None):
                continue
            if number is None or (low is not None and number < low):
                raise Refusal(Reason.INVARIANT)
            if high is not None and number > high:
                raise Refusal(Reason.INVARIANT)
