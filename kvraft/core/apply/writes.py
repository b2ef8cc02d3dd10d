"""Plans mutations and transactions: computes their changes without applying them."""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from heapq import merge
from itertools import islice
from math import isfinite
from typing import Any, NamedTuple

from sortedcontainers import SortedList

from kvraft.core.apply import evaluation, legacy_evaluation
from kvraft.core.checks.field_checks import shown
from kvraft.core.checks.validation import attachment_conflict
from kvraft.core.format.commands import (
    ABSENT,
    Action,
    ActionKind,
    CompareAndSet,
    Delete,
    DeleteRange,
    DetachingUpdate,
    Expect,
    Fence,
    Get,
    GetRange,
    Operation,
    Put,
    Reason,
    Txn,
    Update,
)
from kvraft.core.format.conditions import Condition, Exact, keys_of, number, prefix_digest
from kvraft.core.format.decimals import SUM_DIGITS
from kvraft.core.format.json_value import (
    MISSING,
    JsonBudget,
    JsonNumber,
    JsonValue,
    Unreadable,
    Written,
    decimal_sum,
    encode,
    exact_sum,
    find,
    is_match,
    is_negligible,
    nested_deeper,
    put_at,
    remove,
)
from kvraft.core.format.layouts import INT64_MAX, INT64_MIN
from kvraft.core.format.limits import JSON_DEPTH, ApplyLimits
from kvraft.core.format.results import (
    CasResult,
    DeleteResult,
    GetResult,
    KeyValue,
    OperationResult,
    Page,
    PutResult,
    ReattachResult,
    Refused,
    TxnResult,
    Unmet,
    UpdateResult,
    bounded,
)
from kvraft.core.format.versions import FIRST_VERSION, STRICT_CONDITIONS_SINCE
from kvraft.core.tables.guards import Guards, Invariants
from kvraft.core.tables.history import Cause, Event
from kvraft.core.tables.keyspace import Keyspace, Record, lease_of, prefix_end
from kvraft.core.tables.leases import Attachments, Leases
from kvraft.core.tables.locks import LockRequests

# -- A transaction's view of the keys


class Overlay:
    """A transaction's uncommitted writes, layered over the store so that its reads see them."""

    __slots__ = ("_added", "_live", "_removed", "_staged")

    def __init__(self, live: Keyspace) -> None:
        self._live = live
        self._staged: dict[bytes, Record | None] = {}
        self._added: list[bytes] = []  # keys that the transaction creates, sorted
        self._removed = SortedList()  # existing keys that are staged for deletion

    def get(self, key: bytes) -> Record | None:
        if key in self._staged:
            return self._staged[key]
        return self._live.get(key)

    def count(self, start: bytes, end: bytes | None) -> int:
        """Count the keys with start <= key < end, in O(log n)."""
        low: int = self._removed.bisect_left(start)
        high: int = len(self._removed) if end is None else self._removed.bisect_left(end)
        added = _count(self._added, start, end)
        return self._live.count(start, end) + added - max(0, high - low)

    def keys(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        """Iterate over the keys with start <= key < end, including keys staged for deletion."""
        low = bisect_left(self._added, start)
        high = len(self._added) if end is None else bisect_left(self._added, end)
        return merge(self._live.between(start, end), self._added[low:high])

    def is_staged(self, key: bytes) -> bool:
        return key in self._staged

    def stage(self, key: bytes, record: Record | None, before: Record | None) -> None:
        self._staged[key] = record
        if before is None:
            insort(self._added, key)
        elif record is None:
            self._removed.add(key)

    def stage_removed(self, keys: list[bytes]) -> None:
        """Stage the deletion of existing keys."""
        self._staged.update(dict.fromkeys(keys))
        self._removed.update(keys)


def _count(keys: list[bytes], start: bytes, end: bytes | None) -> int:
    high = len(keys) if end is None else bisect_left(keys, end)
    return max(0, high - bisect_left(keys, start))


# -- The plan of one mutation
# A mutation is first computed as a plan: a list of changes that is applied atomically or discarded.
# A plan writes each key at most once, because a transaction that writes a key twice is invalid.


class Plan:
    """The pending changes of one mutation, in execution order."""

    # Class-level defaults make this object cheap to create, but prevent the use of __slots__.
    attachments: Attachments | None = None
    overlay: Overlay | None = None
    """A transaction's uncommitted writes, which its own reads must see; None for other commands."""
    touched = 0
    """Number of keys written, deleted or scanned so far."""
    compared = 0
    """The work of the comparisons over ranges so far, in keys."""
    read_bytes = 0
    """Total size of the keys returned by range reads."""
    written_bytes = 0
    """Total size of the values produced by updates."""
    lock_requests: LockRequests
    """The active lock requests, used to evaluate conditions on fencing tokens."""
    guards: Guards | None = None
    held: frozenset[bytes] = frozenset()
    """The locks that the caller holds exclusively, as proven by the request's fencing tokens."""
    cause = Cause.REQUEST
    version = FIRST_VERSION
    """The cluster version."""
    _json: JsonBudget | None = None

    def __init__(
        self,
        keyspace: Keyspace,
        leases: Leases,
        invariants: Invariants,
        limits: ApplyLimits,
        revision: int,
    ) -> None:
        self.keyspace = keyspace
        self.leases = leases
        self.invariants = invariants
        self.limits = limits
        self.revision = revision
        """The revision at which the changes will be committed."""
        self.steps: list[Event] = []

    # -- reading

    def get(self, key: bytes) -> Record | None:
        """Return a key's record, including staged writes; None if the key is absent."""
        overlay = self.overlay
        return self.keyspace.get(key) if overlay is None else overlay.get(key)

    def count(self, start: bytes, end: bytes | None) -> int:
        """Count the keys with start <= key < end, including staged writes."""
        overlay = self.overlay or self.keyspace
        return overlay.count(start, end)

    def digest(self, prefix: bytes) -> bytes | None:
        """Return the digest of a prefix, including staged writes.

        Return None if the command may not compare so many more keys. The scan also passes the keys
        that the command has deleted, so deleting keys does not make room.
        """
        span, overlay = (prefix, prefix_end(prefix)), self.overlay
        compared = self.compared + max(self.keyspace.count(*span), self.count(*span))
        if compared > self.limits.touched_entries:
            return None
        self.compared = compared
        if overlay is not None and self.steps:
            records = map(overlay.get, overlay.keys(*span))
        else:
            records = map(self.keyspace.get, self.keyspace.between(*span))
        return prefix_digest([record[2] for record in records if record is not None])

    def holds(self, lock: bytes, token: int) -> bool:
        """Return whether a fencing token belongs to a current holder of a lock."""
        return self.lock_requests.holder(Fence(lock, token)) is not None

    @property
    def json(self) -> JsonBudget:
        """The command's remaining budget for parsing and writing JSON."""
        if self._json is None:
            self._json = JsonBudget(self.limits.json_bytes, self.version)
        return self._json

    # -- writing

    def write(
        self,
        command: Put | CompareAndSet | Update,
        value: bytes,
        old: Record | None,
        *,
        keep_lease: bool,
    ) -> Record | Refused:
        """Plan to write a key whose current record is `old`; return the new record or an error."""
        lease_id = lease_of(old)
        if lease_id or command.lease_id is not None or command.ttl_ms is not None:
            chosen = self._attach(command, lease_id, keep_lease=keep_lease)
            if isinstance(chosen, Refused):
                return chosen
            lease_id = chosen
        key = command.key
        if self.guards is not None:
            refused = self.guards.refuse(key, self.held)
            if refused is not None:
                return refused
        if self.invariants.count:
            refused = self.invariants.refuse_write(key, value, exists=old is not None)
            if refused is not None:
                return refused
        revision = self.revision
        record: Record
        if old is None:
            record = (value, revision, revision, 1, lease_id)
        else:
            _, create_revision, _, version, _ = old
            record = (value, create_revision, revision, version + 1, lease_id)
        if self.overlay is None:
            self.steps.append(Event(key, record, old, self.cause))
            return record
        return self._add(key, record, old) or record

    def count_written(self, value: bytes) -> Refused | None:
        """Add a value's size to the command's written bytes; return an error if over the limit."""
        self.written_bytes += len(value)
        limit = self.limits.written_bytes
        if self.written_bytes <= limit:
            return None
        message = (
            f"the updates write {self.written_bytes} bytes, the limit written_bytes is {limit}"
        )
        return Refused(Reason.TOO_LARGE, message)

    def _attach(
        self, command: Put | CompareAndSet | Update, attached: int, *, keep_lease: bool
    ) -> int | Refused:
        if command.lease_id is None and command.ttl_ms is None:
            if keep_lease:
                return attached
            self._attachments().detach(attached)
            return 0
        return attachment_conflict(command) or self._attachments().attach(
            command.lease_id, command.ttl_ms, attached
        )

    def _attachments(self) -> Attachments:
        if self.attachments is None:
            self.attachments = Attachments(self.leases, self.limits, self.version)
        return self.attachments

    def _add(self, key: bytes, record: Record | None, old: Record | None) -> Refused | None:
        if self.overlay is not None:
            self.overlay.stage(key, record, old)
            refused = self.touch(1)
            if refused is not None:
                return refused
        self.steps.append(Event(key, record, old, self.cause))
        return None

    def delete(self, key: bytes, old: Record) -> Refused | None:
        """Plan to delete a key whose current record is `old`; return an error or None."""
        refused = self.refuse_delete(key)
        if refused is not None:
            return refused
        if lease_of(old):
            self._attachments().detach(lease_of(old))
        return self._add(key, None, old)

    def refuse_delete(self, key: bytes) -> Refused | None:
        """Return an error if a guard or an invariant protects a key."""
        if self.guards is not None:
            refused = self.guards.refuse(key, self.held)
            if refused is not None:
                return refused
        return self.invariants.refuse_delete(key) if self.invariants.count else None

    def delete_range(self, start: bytes, end: bytes | None) -> int | Refused:
        """Plan to delete the keys with start <= key < end; return their number or an error."""
        refused = self._touch_range(start, end) or self.refuse_delete_range(start, end)
        if refused is not None:
            return refused
        keys = list(self.keyspace.between(start, end))
        if self.overlay is not None:
            overlay = self.overlay
            keys = [key for key in keys if not overlay.is_staged(key)]
            overlay.stage_removed(keys)
        removed = [Event(key, None, self.keyspace.get(key), self.cause) for key in keys]
        for _, _, old, _ in removed:
            if lease_of(old):
                self._attachments().detach(lease_of(old))
        self.steps += removed
        return len(keys)

    def _touch_range(self, start: bytes, end: bytes | None) -> Refused | None:
        count = self.keyspace.count(start, end)
        if self.touched + count > self.limits.touched_entries:
            before = f" after {self.touched} that the transaction touched" if self.touched else ""
            limit = f"the limit touched_entries is {self.limits.touched_entries}"
            message = f"the range holds {count} entries{before}, {limit}"
            return Refused(Reason.TOO_MANY_ENTRIES, message)
        self.touched += count
        return None

    def refuse_delete_range(self, start: bytes, end: bytes | None) -> Refused | None:
        """Return an error if a guard or an invariant protects a key of a range."""
        if self.guards is not None:
            refused = self.guards.refuse_range(start, end, self.held, self._next_key)
            if refused is not None:
                return refused
        if not self.invariants.count or not self.count(start, end):
            return None
        return self.invariants.refuse_delete_range(
            start, end, lambda low, high: self.count(low, high) > 0
        )

    def _next_key(self, start: bytes, end: bytes | None) -> bytes | None:
        """Return the first key in a range, even if this transaction has already deleted it.

        That is harmless, because the key is only used to check which locks the write requires.
        """
        return next(self.keyspace.between(start, end), None)

    def touch(self, count: int) -> Refused | None:
        """Add to the number of keys that the command touches; return an error if over the limit."""
        self.touched += count
        limit = self.limits.touched_entries
        if self.touched <= limit:
            return None
        message = f"the transaction touches more entries than the limit touched_entries, {limit}"
        return Refused(Reason.TOO_MANY_ENTRIES, message)


# -- Planners for single mutations
# Each function below computes one mutation's changes and result, without applying them.


def put(plan: Plan, command: Put) -> PutResult | Refused:
    key = command.key
    old = plan.keyspace.get(key)
    record = plan.write(command, command.value, old, keep_lease=command.keep_lease)
    if isinstance(record, Refused):
        return record
    if old is None or not command.return_previous:
        return PutResult(KeyValue(key, *record))
    return _bounded(plan, PutResult(KeyValue(key, *record), KeyValue(key, *old)))


def compare_and_set(plan: Plan, command: CompareAndSet) -> CasResult | Refused:
    key = command.key
    old = plan.keyspace.get(key)
    if not meets(command.expect, old, plan.version):
        return CasResult(False, None if old is None else KeyValue(key, *old))
    record = plan.write(command, command.value, old, keep_lease=command.keep_lease)
    return record if isinstance(record, Refused) else CasResult(True, KeyValue(key, *record))


def delete(plan: Plan, command: Delete) -> DeleteResult | Refused:
    key = command.key
    old = plan.get(key)
    if old is None:
        return DeleteResult(0)
    refused = plan.delete(key, old)
    if refused is not None:
        return refused
    return DeleteResult(1, KeyValue(key, *old) if command.return_previous else None)


def delete_range(plan: Plan, command: DeleteRange) -> DeleteResult | Refused:
    deleted = plan.delete_range(command.start, command.end)
    return deleted if isinstance(deleted, Refused) else DeleteResult(deleted)


def update(plan: Plan, command: Update) -> UpdateResult | Refused:
    """Plan an update. The key's lease can change even if no action writes."""
    key = command.key
    old = plan.keyspace.get(key) if plan.overlay is None else plan.overlay.get(key)
    value, previous = (None, None) if old is None else (old[0], KeyValue(key, *old))
    actions, value_bytes = command.actions, plan.limits.value_bytes
    changed = apply_add(actions, value, value_bytes) or apply_actions(
        actions, value, plan.json, value_bytes
    )
    if isinstance(changed, Refused):
        return changed
    value, written = changed
    keep_lease = command.keeps_lease
    detaches = not keep_lease and lease_of(old) != 0
    kind = UpdateResult
    if not (written or detaches) or (value is None and old is None):
        if old is None or not _reattaches(command, old, plan.version):
            return _bounded(plan, UpdateResult(previous, previous))
        kind = ReattachResult
    if value is not None:
        record = plan.count_written(value) or plan.write(command, value, old, keep_lease=keep_lease)
        if isinstance(record, Refused):
            return record
        result = kind(KeyValue(key, *record), previous)
        fits = old is None or len(value) + len(old[0]) <= plan.limits.reply_bytes
        return result if fits else _bounded(plan, result)
    assert old is not None
    refused = plan.delete(key, old)
    return _bounded(plan, UpdateResult(None, previous)) if refused is None else refused


def _reattaches(command: Update, old: Record, version: int) -> bool:
    """Return whether an update gives a key a new TTL or lease, although no action has written."""
    is_asked = command.ttl_ms is not None or command.lease_id not in (None, lease_of(old))
    only_creates = all(each.kind is ActionKind.SET_IF_ABSENT for each in command.actions)
    return is_asked and not only_creates and version >= STRICT_CONDITIONS_SINCE


def _bounded[R: (PutResult, UpdateResult)](plan: Plan, result: R) -> R:
    """Apply the response size limit. A transaction applies it later, to its whole result."""
    return result if plan.overlay is not None else bounded(result, plan.limits.reply_bytes)


def meets(expect: Expect, old: Record | None, cluster_version: int) -> bool:
    """Return whether a key's current state is what a compare-and-set expects."""
    if old is None:
        if expect is ABSENT or expect == ABSENT:
            return True
        numbers = {expect.version, expect.mod_revision, expect.create_revision} - {None}
        is_zero = numbers == {0} and expect.value is None
        return is_zero and cluster_version >= STRICT_CONDITIONS_SINCE
    value, create_revision, mod_revision, version, _ = old
    return (
        not expect.absent
        and (expect.value is None or expect.value == value)
        and (expect.version is None or expect.version == version)
        and (expect.mod_revision is None or expect.mod_revision == mod_revision)
        and (expect.create_revision is None or expect.create_revision == create_revision)
    )


# -- Update actions
# The operands have been validated. Consecutive JSON actions share one parsed document, which is
# encoded only when its bytes are needed.


class Changed(NamedTuple):
    """The value after all actions (None if absent)."""

    value: bytes | None
    written: bool
    """Whether any action wrote the value. If not, the update creates no revision."""


def apply_add(actions: Sequence[Action], value: bytes | None, value_bytes: int) -> Changed | None:
    """Fast path for an update that only adds a number. Returns None if it does not apply."""
    if len(actions) != 1 or actions[0].kind is not ActionKind.ADD:
        return None
    current, operand = 0 if value is None else number(value), actions[0].operand
    if current is None or not isinstance(operand, int):
        return None
    total = current + operand
    after = b"%d" % total
    fits = INT64_MIN <= total <= INT64_MAX and len(after) <= value_bytes
    return Changed(after, written=True) if fits else None


def apply_actions(
    actions: Sequence[Action], value: bytes | None, budget: JsonBudget, value_bytes: int
) -> Changed | Refused:
    """Apply actions to a value, and reject a result larger than `value_bytes`."""
    draft = _Draft(value, budget)
    written = False
    try:
        for index, action in enumerate(actions):  # noqa: B007 - used in the error message
            written |= _STEPS[action.kind](draft, action)
        after = draft.value
    except _RefusedStep as step:
        kind = actions[index].kind.name
        return Refused(step.reason, f"actions[{index}] {kind}: {step.message}")
    if after is not None and len(after) > value_bytes:
        message = f"the new value is {len(after)} bytes, the limit value_bytes is {value_bytes}"
        return Refused(Reason.TOO_LARGE, message)
    return Changed(after, written)


class _RefusedStep(Exception):  # noqa: N818 - converted to `Refused` within this module
    def __init__(self, reason: Reason, message: str) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message


class _Draft:
    """The intermediate value of an update, held as bytes or as a parsed JSON document."""

    __slots__ = ("_budget", "_bytes", "_document", "_edited", "_tails")

    def __init__(self, value: bytes | None, budget: JsonBudget) -> None:
        self._bytes = value
        self._tails: list[bytes] = []  # pending appends, concatenated when the value is read
        self._document: JsonValue | MISSING = MISSING
        self._edited = False
        self._budget = budget

    @property
    def is_decimal(self) -> bool:
        return self._budget.is_decimal

    @property
    def is_exact(self) -> bool:
        return self._budget.is_exact

    @property
    def matches_floats(self) -> bool:
        return self._budget.matches_floats

    @property
    def present(self) -> bool:
        return self._edited or self._bytes is not None or bool(self._tails)

    @property
    def value(self) -> bytes | None:
        if self._edited:
            assert self._document is not MISSING
            data = encode(self._document)
            if not self._budget.spend(len(data)):
                raise _over_budget(data)
            self._bytes, self._edited = data, False
        if self._tails:
            self._bytes = b"".join((self._bytes or b"", *self._tails))
            self._tails = []
        return self._bytes

    @value.setter
    def value(self, value: bytes | None) -> None:
        self._bytes, self._document, self._edited = value, MISSING, False
        self._tails = []

    def append(self, tail: bytes) -> None:
        """Buffer the bytes to append, so that a series of appends copies the value only once."""
        if self._edited:
            self.value = self.value  # the property's getter serialises the edited JSON to bytes
        elif not self._tails:
            self._document = MISSING
        self._tails.append(tail)

    @property
    def document(self) -> JsonValue | MISSING:
        if self._document is MISSING:
            data = self.value
            if data is not None:
                self._document = self.read(data, Reason.WRONG_TYPE, "the value")
        return self._document

    def edit(self, document: JsonValue) -> None:
        self._document, self._edited = document, True

    def read(self, data: bytes, reason: Reason, name: str) -> JsonValue:
        document = self._budget.take(data)
        if document is Unreadable.OVER_BUDGET:
            raise _over_budget(data)
        if isinstance(document, Unreadable):
            raise _RefusedStep(reason, f"{name} is no JSON, or nested deeper than {JSON_DEPTH}")
        return document


def _over_budget(data: bytes) -> _RefusedStep:
    message = f"{len(data)} bytes more of JSON are beyond the limit json_bytes of one command"
    return _RefusedStep(Reason.TOO_LARGE, message)


# Each function below applies one action to the value and returns whether it wrote the value.


def _set(draft: _Draft, action: Action) -> bool:
    draft.value = _raw(action)
    return True


def _delete(draft: _Draft, _action: Action) -> bool:
    was_there = draft.present
    draft.value = None
    return was_there


def _set_if_absent(draft: _Draft, action: Action) -> bool:
    return not draft.present and _set(draft, action)


def _append(draft: _Draft, action: Action) -> bool:
    draft.append(_raw(action))
    return True


def _add(draft: _Draft, action: Action) -> bool:
    draft.value = b"%d" % _in_int64((_number(draft) or 0) + _integer(action))
    return True


def _keep(draft: _Draft, action: Action, choose: Callable[[int, int], int]) -> bool:
    current, operand = _number(draft), _integer(action)
    if current is not None and choose(current, operand) == current:
        return False
    draft.value = b"%d" % operand
    return True


def _json_set(draft: _Draft, action: Action) -> bool:
    data = _raw(action)
    if nested_deeper(data, JSON_DEPTH - action.pointer.count("/")):
        message = f"the value would be nested deeper than {JSON_DEPTH}"
        raise _RefusedStep(Reason.TOO_LARGE, message)
    return _put(draft, action, draft.read(data, Reason.INVALID, "the operand"))


def _json_add(draft: _Draft, action: Action) -> bool:
    operand = action.operand
    assert isinstance(operand, (int, float, Exact)), action
    document = draft.document
    current = MISSING if document is MISSING else find(document, action.pointer)
    if current is MISSING:
        current = 0
    if isinstance(current, bool) or not isinstance(current, JsonNumber):
        raise _RefusedStep(Reason.WRONG_TYPE, f"{_shown(action)} is not a number")
    if isinstance(operand, Exact) or (draft.is_exact and isinstance(operand, int)):
        total = exact_sum(current, operand)
        if total is None:
            message = (
                f"the sum at {_shown(action)} needs more than {SUM_DIGITS} digits, or is beyond the"
                " range of a double; to round the sum, add a double"
            )
            raise _RefusedStep(Reason.INVARIANT, message)
        return _put(draft, action, total)
    if draft.matches_floats and is_match(current, -operand):
        return _put(draft, action, 0.0)
    return _put(draft, action, _sum(current, operand, is_decimal=draft.is_decimal))


def _json_remove(draft: _Draft, action: Action) -> bool:
    document = draft.document
    if document is MISSING or not remove(document, action.pointer):
        return False
    draft.edit(document)
    return True


_STEPS: dict[ActionKind, Callable[[_Draft, Action], bool]] = {
    ActionKind.SET: _set,
    ActionKind.DELETE: _delete,
    ActionKind.ADD: _add,
    ActionKind.MIN: partial(_keep, choose=min),
    ActionKind.MAX: partial(_keep, choose=max),
    ActionKind.APPEND: _append,
    ActionKind.SET_IF_ABSENT: _set_if_absent,
    ActionKind.JSON_SET: _json_set,
    ActionKind.JSON_ADD: _json_add,
    ActionKind.JSON_REMOVE: _json_remove,
}


def _put(draft: _Draft, action: Action, value: JsonValue) -> bool:
    document = put_at(draft.document, action.pointer, value)
    if document is MISSING:
        raise _RefusedStep(Reason.WRONG_TYPE, f"{_shown(action)} has no parent that can hold it")
    draft.edit(document)
    return True


def _number(draft: _Draft) -> int | None:
    value = draft.value
    if value is None:
        return None
    current = number(value)
    if current is None:
        message = f"the value {shown(value)} is not an int64 in decimal"
        raise _RefusedStep(Reason.WRONG_TYPE, message)
    return current


def _sum(stored: JsonNumber, right: float, *, is_decimal: bool) -> JsonNumber:
    if is_decimal and right == 0 and is_negligible(stored):
        return stored
    left = stored.value if isinstance(stored, Written) else stored
    if isinstance(left, int) and isinstance(right, int):
        return _in_int64(left + right)
    total: JsonNumber | None = None
    if is_decimal:
        total = decimal_sum(stored, right)
    elif isfinite(left + right):
        total = left + right
    if total is None:
        raise _RefusedStep(Reason.INVARIANT, f"{left} + {right} is not a finite number")
    return total


def _in_int64(total: int) -> int:
    if INT64_MIN <= total <= INT64_MAX:
        return total
    raise _RefusedStep(Reason.INVARIANT, f"{total} is beyond int64")


def _raw(action: Action) -> bytes:
    assert isinstance(action.operand, bytes), action
    return action.operand


def _integer(action: Action) -> int:
    assert isinstance(action.operand, int), action
    return action.operand


def _shown(action: Action) -> str:
    return f"the place {action.pointer[:64]!a}"


# -- Transactions: the condition selects a branch, and each operation sees the earlier writes
# Transactions nest one level deep. The first rejected operation rejects the whole transaction, and
# the error message gives that operation's position.


KeyMutation = Put | CompareAndSet | Update | DetachingUpdate | Delete | DeleteRange | Txn


KeyResult = PutResult | DeleteResult | CasResult | UpdateResult | TxnResult


def unmet(plan: Plan, condition: Condition) -> Unmet | Refused | None:
    """Evaluate a condition, including staged writes; return None if it is true."""
    rules = evaluation if plan.version >= STRICT_CONDITIONS_SINCE else legacy_evaluation
    verdict: evaluation.Verdict | Refused = rules.evaluate(condition, plan)
    if isinstance(verdict, Refused):
        return verdict
    if verdict.holds:
        return None
    records = ((key, plan.get(key)) for key in keys_of(condition))
    entries = tuple(KeyValue(key, *record) for key, record in records if record is not None)
    return Unmet(verdict.clause, verdict.mismatched, entries)


def transact(plan: Plan, txn: Txn) -> TxnResult | Refused:
    missed = None if txn.condition is None else unmet(plan, txn.condition)
    if isinstance(missed, Refused):
        return missed
    name, operations = ("then", txn.then) if missed is None else ("orelse", txn.orelse)
    results: list[OperationResult] = []
    for position, operation in enumerate(operations):
        result = _operate(plan, operation)
        if isinstance(result, Refused):
            return Refused(result.reason, f"{name}[{position}]: {result.message}")
        results.append(result)
    return TxnResult(missed, tuple(results))


def _transact_bounded(plan: Plan, txn: Txn) -> TxnResult | Refused:
    plan.overlay = Overlay(plan.keyspace)
    result = transact(plan, txn)
    return result if isinstance(result, Refused) else bounded(result, plan.limits.reply_bytes)


PLANNERS: dict[type[KeyMutation], Callable[[Plan, Any], KeyResult | Refused]] = {
    Put: put,
    Delete: delete,
    DeleteRange: delete_range,
    CompareAndSet: compare_and_set,
    Update: update,
    DetachingUpdate: update,
    Txn: _transact_bounded,
}
"""For each mutation type, the function that computes its changes and its size-limited result."""


def _operate(plan: Plan, operation: Operation) -> OperationResult | Refused:  # noqa: PLR0911 - one line for each operation
    match operation:
        case Put():
            return put(plan, operation)
        case Get():
            record = plan.get(operation.key)
            return GetResult(None if record is None else KeyValue(operation.key, *record))
        case Update():
            return update(plan, operation)
        case Delete():
            return delete(plan, operation)
        case GetRange():
            return _get_range(plan, operation)
        case DeleteRange():
            return delete_range(plan, operation)
        case Txn():
            return transact(plan, operation)


def _get_range(plan: Plan, operation: GetRange) -> Page | Refused:
    """Read a range in a transaction.

    Keys that the transaction has already deleted still count toward the scan limit.
    """
    overlay = plan.overlay
    assert overlay is not None
    entries: list[KeyValue] = []
    bytes_left = plan.limits.reply_bytes - plan.read_bytes
    more = False
    left = max(0, plan.limits.touched_entries - plan.touched)
    visited = 0
    for key in islice(overlay.keys(operation.start, operation.end), left + 1):
        record = overlay.get(key)
        if record is not None:
            # A page holds only as many keys as fit into a response, but at least one.
            if entries and (len(entries) == operation.limit or len(key) > bytes_left):
                more = True
                break
            value = b"" if operation.keys_only else record[0]
            entries.append(KeyValue(key, value, *record[1:]))
            bytes_left -= len(key)
        visited += 1
    plan.read_bytes = plan.limits.reply_bytes - bytes_left
    return plan.touch(visited) or Page(tuple(entries), more)
