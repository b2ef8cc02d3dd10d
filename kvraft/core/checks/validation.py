"""Validates requests before they are proposed, without reading the state.

Error messages use the field names of the API. The state machine also calls `attachment_conflict`.
Its texts become part of the replicated state, so they must not change.
"""

from math import isfinite
from typing import assert_never

from kvraft.core.checks.access_validation import access_refusal
from kvraft.core.checks.etcd_validation import etcd_refusal
from kvraft.core.checks.field_checks import (
    at,
    below,
    invalid,
    lease_id_refusal,
    name_refusal,
    not_int64,
    not_within,
    range_refusal,
    shown,
    too_large,
    too_many,
)
from kvraft.core.checks.import_validation import import_refusal
from kvraft.core.format.access_commands import AccessCommand, LoginCommand
from kvraft.core.format.commands import (
    Acquire,
    Action,
    ActionKind,
    As,
    Attach,
    Bootstrap,
    Command,
    CompareAndSet,
    Configure,
    Confirm,
    Delete,
    DeleteRange,
    Expect,
    Fence,
    Get,
    GetRange,
    GuardPrefix,
    HashMarker,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LockMode,
    Member,
    MemberDisk,
    Mutation,
    NameCluster,
    Operation,
    Put,
    RaiseRevision,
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
    Txn,
    Update,
    Upgrade,
)
from kvraft.core.format.conditions import (
    PREFIX_TARGETS,
    All,
    Clause,
    Condition,
    Exact,
    Literal,
    Not,
    Operator,
    Target,
)
from kvraft.core.format.etcd_commands import EtcdCommand
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.json_value import Unreadable, parse, pointer_fault
from kvraft.core.format.layouts import INT64_MAX, INT64_MIN
from kvraft.core.format.limits import (
    CHANGEABLE,
    JSON_DEPTH,
    MEMBERS_MAX,
    OF_ALL_VERSIONS,
    RAISED_REVISION_MAX,
    RENEWED_LEASES,
    RequestLimits,
)
from kvraft.core.format.results import Refused
from kvraft.core.format.turns import TURN_WAIT_MS
from kvraft.core.format.versions import NEWEST_VERSION

# -- Conditions
# Conditions are untrusted input, so validation uses no recursion and stops at the limits.


class ConditionCheck:
    """Validates the conditions of one command, which share one limit on the number of clauses."""

    __slots__ = ("_limits", "clauses", "request_bytes")

    def __init__(self, limits: RequestLimits) -> None:
        self._limits = limits
        self.clauses = 0
        self.request_bytes = 0
        """Total size of the conditions checked so far. Each operand counts as at least 8 bytes."""

    def refusal(self, condition: Condition | None) -> Refused | None:
        clauses_before = self.clauses
        pending = [] if condition is None else [(condition, 0)]
        while pending:
            part, depth = pending.pop()
            if isinstance(part, Clause):
                refused = self._clause(part, self.clauses - clauses_before)
                if refused is not None:
                    return refused
                continue
            parts = (part.part,) if isinstance(part, Not) else part.parts
            kind = "all" if isinstance(part, All) else "any"
            refused = group_refusal(kind, len(parts), depth + 1, self._limits)
            if refused is not None:
                return refused
            pending.extend((below, depth + 1) for below in reversed(parts))
        return None

    def _clause(self, clause: Clause, index: int) -> Refused | None:
        self.clauses += 1
        most = self._limits.clauses
        if self.clauses > most:
            return too_many("clauses", self.clauses, most)
        refused = (
            too_many("operands", len(clause.operands), most)
            or _clause_subject(clause, self._limits)
            or _shape(clause)
            or self._operands(clause)
        )
        return None if refused is None else at(f"clause {index}", refused)

    def _operands(self, clause: Clause) -> Refused | None:
        self.request_bytes += len(clause.key) + len(clause.pointer)
        for operand in clause.operands:
            refused = operand_refusal(operand, self._limits)
            if refused is not None:
                return refused
            self.request_bytes += max(8, literal_bytes(operand))
        return None


def group_refusal(kind: str, parts: int, level: int, limits: RequestLimits) -> Refused | None:
    """Return an error if a group of conditions is nested too deeply, or is empty."""
    refused = too_many("levels of nested conditions", level, limits.condition_depth)
    if refused is None and not parts:
        return invalid(f"the {kind!r} group must contain at least one condition")
    return refused


def pointer_refusal(pointer: str, limits: RequestLimits) -> Refused | None:
    """Return an error if a JSON pointer is malformed or too long."""
    fault = pointer_fault(pointer)
    if fault is not None:
        return invalid(fault)
    size = _utf8_bytes(pointer)
    if size is None:
        return invalid("the JSON pointer is not valid Unicode: it contains a lone surrogate")
    return too_large("pointer", size, limits.pointer_bytes)


def operand_refusal(operand: Literal, limits: RequestLimits) -> Refused | None:
    """Return an error if an operand exceeds the limits of its type."""
    if isinstance(operand, float):
        return None if isfinite(operand) else invalid(f"the operand {operand} is not finite")
    if isinstance(operand, int):
        return not_int64("operand", operand)
    if isinstance(operand, Exact) and (fault := operand.fault()):
        return invalid(f"decimal: {fault}")
    if isinstance(operand, str) and _utf8_bytes(operand) is None:
        return invalid("an operand is not valid Unicode: it contains a lone surrogate")
    return too_large("operand", literal_bytes(operand), limits.value_bytes)


def literal_bytes(operand: Literal) -> int:
    """Return the bytes that an operand counts toward the request size limit."""
    if isinstance(operand, bytes):
        return len(operand)
    if isinstance(operand, str):
        return len(operand) if operand.isascii() else len(operand.encode(errors="surrogatepass"))
    return len(operand.text) if isinstance(operand, Exact) else 8


def _utf8_bytes(text: str) -> int | None:
    try:
        return len(text.encode())
    except UnicodeEncodeError:
        return None


def _clause_subject(clause: Clause, limits: RequestLimits) -> Refused | None:
    if clause.target in PREFIX_TARGETS:  # an empty prefix matches all keys
        refused = too_large("key", len(clause.key), limits.key_bytes)
    elif clause.target is Target.FENCE:
        refused = name_refusal("key", clause.key, limits.lock_name_bytes)
    else:
        refused = name_refusal("key", clause.key, limits.key_bytes)
    if refused is not None or not clause.pointer:
        return refused
    if clause.target not in (Target.JSON, Target.EXISTS):
        return invalid(f"a comparison of {clause.target.name} does not accept a JSON pointer")
    return pointer_refusal(clause.pointer, limits)


_EQUALITY = frozenset({Operator.EQ, Operator.NE, Operator.IN})
_ORDER = frozenset({Operator.LT, Operator.LE, Operator.GT, Operator.GE, Operator.BETWEEN})
_ANY = frozenset(Operator)

_NUMERIC: dict[type, frozenset[Operator]] = {int: _EQUALITY | _ORDER}
_DECIMALS: dict[type, frozenset[Operator]] = dict.fromkeys((int, float, Exact), _EQUALITY | _ORDER)
_LITERALS: dict[Target, dict[type, frozenset[Operator]]] = {
    Target.EXISTS: {bool: frozenset({Operator.EQ, Operator.NE})},
    Target.VERSION: _NUMERIC,
    Target.CREATE_REVISION: _NUMERIC,
    Target.MOD_REVISION: _NUMERIC,
    Target.LEASE_ID: _NUMERIC,
    Target.NUMBER: _DECIMALS,
    Target.COUNT: _NUMERIC,
    Target.FENCE: {int: frozenset({Operator.EQ, Operator.NE})},
    Target.PREFIX_DIGEST: {bytes: frozenset({Operator.EQ, Operator.NE})},
    Target.VALUE: {bytes: _ANY},
    Target.JSON: {
        str: _ANY,
        **_DECIMALS,
        bool: _EQUALITY,
        type(None): _EQUALITY,
    },
}
"""The allowed operators for each combination of target and operand type."""
_FIELDS: dict[type, str] = {
    bytes: "raw",
    int: "integer",
    float: "number",
    Exact: "decimal",
    str: "text",
    bool: "flag",
    type(None): "null",
}
"""The name of the API field that carries each operand type."""


def _shape(clause: Clause) -> Refused | None:
    target, operator, operands = clause.target, clause.operator, clause.operands
    fitting = _LITERALS[target]
    for operand in operands:
        operators, field = fitting.get(type(operand)), _FIELDS[type(operand)]
        if operators is None or operator not in operators:
            given = f"{operator.name} with an operand of type {field}"
            takes = f"the allowed types are {', '.join(_FIELDS[each] for each in fitting)}"
            if operators is not None:
                takes = f"that type allows {', '.join(each.name for each in sorted(operators))}"
            return invalid(f"the target {target.name} cannot be compared by {given}: {takes}")
    if operator is Operator.BETWEEN:
        if len(operands) != 2:
            return invalid(f"BETWEEN takes 2 operands, not {len(operands)}")
        if len({isinstance(operand, str) for operand in operands}) > 1:
            return invalid("the two operands of BETWEEN must have the same type")
    elif operator is Operator.IN:
        if not operands:
            return invalid("IN takes at least one operand")
    elif len(operands) != 1:
        return invalid(f"{operator.name} takes 1 operand, not {len(operands)}")
    return None


# -- Locks, fences and guards


LockCommand = Acquire | Attach | Confirm | Release | GuardPrefix

_NUMBER_BYTES = 8  # size of a lock request ID or fencing token


def lock_refusal(command: LockCommand, limits: RequestLimits) -> Refused | None:
    """Validate a lock command, except for its total size; return an error or None."""
    match command:
        case Acquire():
            return _acquire(command, limits)
        case Attach(places):
            return _lock_request_ids(places, limits)
        case Confirm(key):
            return _acquisition_key(key, limits)
        case Release():
            return _release(command, limits)
        case GuardPrefix():
            return _guard(command, limits)
        case _:
            assert_never(command)


def lock_bytes(command: LockCommand) -> int:
    """Return the bytes that a command counts toward the request size limit."""
    match command:
        case Acquire(key, names):
            return len(key) + len(command.owner) + sum(map(len, names))
        case Attach(places):
            return _NUMBER_BYTES * len(places)
        case Confirm(key):
            return len(key)
        case Release(key, fence):
            return len(key or b"") + (0 if fence is None else fences_bytes((fence,)))
        case GuardPrefix(prefix, lock):
            return len(prefix) + len(lock or b"")
        case _:
            assert_never(command)


def fences_refusal(fences: tuple[Fence, ...], limits: RequestLimits) -> Refused | None:
    refused = not_within("fences", len(fences), limits.fences)
    if refused is not None:
        return refused
    for index, fence in enumerate(fences):
        refused = fence_refusal(f"fences[{index}]", fence, limits)
        if refused is not None:
            return refused
    locks = [fence.lock for fence in fences]
    for index, lock in enumerate(locks):
        first = locks.index(lock)
        if first != index:
            return invalid(f"fences[{index}]: lock {shown(lock)} duplicates fences[{first}]")
    return None


def fences_bytes(fences: tuple[Fence, ...]) -> int:
    return sum(len(fence.lock) + _NUMBER_BYTES for fence in fences)


def _acquire(command: Acquire, limits: RequestLimits) -> Refused | None:
    if command.mode is LockMode.TURN:
        return _turn(command, limits)
    return (
        _acquisition_key(command.key, limits)
        or _names(command, limits)
        or _capacity(command, limits)
        or _lock_lease(command, limits)
        or too_large("owner", len(command.owner), limits.owner_bytes)
        or below(0, "wait_ms", command.wait_ms)
        or below(1, "max_hold_ms", command.max_hold_ms)
    )


def _turn(command: Acquire, limits: RequestLimits) -> Refused | None:
    names, wait_ms = command.names, command.wait_ms
    if len(names) != 1:
        return invalid(f"names: a turn needs exactly one key, got {len(names)}")
    if command != Acquire(command.key, names, LockMode.TURN, wait_ms=wait_ms):
        return invalid("a turn cannot set capacity, lease_id, ttl_ms, owner or max_hold_ms")
    if wait_ms is None or not 0 <= wait_ms <= TURN_WAIT_MS:
        return invalid(f"wait_ms: must be 0 to {TURN_WAIT_MS} for a turn, got {wait_ms}")
    refused = _acquisition_key(command.key, limits)
    return refused or name_refusal("names", names[0], limits.key_bytes)


def _acquisition_key(key: bytes, limits: RequestLimits) -> Refused | None:
    return not_within("key", len(key), limits.acquisition_key_bytes, " bytes")


def _names(command: Acquire, limits: RequestLimits) -> Refused | None:
    names = command.names
    refused = not_within("names", len(names), limits.acquired_locks)
    if refused is not None:
        return refused
    for before, name in zip((b"", *names), names, strict=False):
        refused = name_refusal("names", name, limits.lock_name_bytes)
        if refused is not None:
            return refused
        if name == before:
            return invalid(f"names: must be distinct, got {shown(name)} twice")
        if name < before:
            return invalid(f"names: must be sorted, got {shown(name)} after {shown(before)}")
    if len(names) > 1 and command.mode is not LockMode.EXCLUSIVE:
        return invalid(f"names: mode {command.mode.name} allows only one lock, got {len(names)}")
    return None


def _capacity(command: Acquire, limits: RequestLimits) -> Refused | None:
    capacity = command.capacity
    if command.mode is LockMode.COUNTED:
        return not_within("capacity", capacity, limits.lock_capacity)
    if capacity == 1:
        return None
    return invalid(f"capacity: must be 1 unless the mode is COUNTED, got {capacity}")


def _lock_lease(command: Acquire, limits: RequestLimits) -> Refused | None:
    lease_id, ttl_ms = command.lease_id, command.ttl_ms
    if (lease_id is None) == (ttl_ms is None):
        given = "none" if lease_id is None else "both"
        return invalid(f"a lock request must set either lease_id or ttl_ms, got {given}")
    return lease_id_refusal(lease_id, limits) or not_int64("ttl_ms", ttl_ms)


def _lock_request_ids(places: tuple[int, ...], limits: RequestLimits) -> Refused | None:
    refused = not_within("places", len(places), limits.attached_places)
    return refused or below(1, "places", min(places)) or not_int64("places", max(places))


def _release(command: Release, limits: RequestLimits) -> Refused | None:
    key, fence = command.key, command.fence
    if command.of_turn and (key is None or command.end_lease):
        return invalid("the release of a turn must set key, and cannot set end_lease")
    if key is not None and fence is None:
        return _acquisition_key(key, limits)
    if fence is not None and key is None:
        return fence_refusal("fence", fence, limits)
    given = "none" if key is None else "both"
    return invalid(f"a lock release must set either key or fence, got {given}")


def fence_refusal(field: str, fence: Fence, limits: RequestLimits) -> Refused | None:
    refused = name_refusal(f"{field}.lock", fence.lock, limits.lock_name_bytes)
    return refused or below(1, f"{field}.token", fence.token)


def _guard(command: GuardPrefix, limits: RequestLimits) -> Refused | None:
    refused = too_large("guard.prefix", len(command.prefix), limits.key_bytes)
    if refused is not None or command.lock is None:
        return refused
    if command.per_key:
        return invalid("a prefix guard cannot set both lock and per_key")
    return name_refusal("guard.lock", command.lock, limits.lock_name_bytes)


# -- Actions of an update


_OPERANDS: dict[ActionKind, tuple[type, ...]] = {
    ActionKind.SET: (bytes,),
    ActionKind.DELETE: (type(None),),
    ActionKind.ADD: (int,),
    ActionKind.MIN: (int,),
    ActionKind.MAX: (int,),
    ActionKind.APPEND: (bytes,),
    ActionKind.SET_IF_ABSENT: (bytes,),
    ActionKind.JSON_SET: (bytes,),
    ActionKind.JSON_ADD: (int, float, Exact),
    ActionKind.JSON_REMOVE: (type(None),),
}
_COUNTING = frozenset({ActionKind.ADD, ActionKind.MIN, ActionKind.MAX})
_WITH_POINTER = frozenset({ActionKind.JSON_SET, ActionKind.JSON_ADD, ActionKind.JSON_REMOVE})


def actions_refusal(actions: tuple[Action, ...], limits: RequestLimits) -> Refused | None:
    refused = not_within("actions", len(actions), limits.actions)
    if refused is not None:
        return refused
    for index, action in enumerate(actions):
        operand = action.operand
        is_number = type(operand) is int and INT64_MIN <= operand <= INT64_MAX
        if is_number and action.kind in _COUNTING and not action.pointer:
            continue
        refused = _operand(action, limits) or _pointer(action, limits)
        if refused is not None:
            return at(f"actions[{index}].{action.kind.name.lower()}", refused)
    return None


def actions_bytes(actions: tuple[Action, ...]) -> int:
    size = 0
    for action in actions:
        size += len(action.pointer) + literal_bytes(action.operand)
    return size


def _operand(action: Action, limits: RequestLimits) -> Refused | None:
    operand = action.operand
    if type(operand) not in _OPERANDS[action.kind]:
        expected = " or ".join(kind.__name__ for kind in _OPERANDS[action.kind])
        return invalid(f"the operand must be of type {expected}, not {type(operand).__name__}")
    refused = operand_refusal(operand, limits)
    if refused is not None or action.kind is not ActionKind.JSON_SET:
        return refused
    assert isinstance(operand, bytes), action
    if parse(operand) is Unreadable.NOT_JSON:
        return invalid(f"the operand is not valid JSON, or has over {JSON_DEPTH} nesting levels")
    return None


def _pointer(action: Action, limits: RequestLimits) -> Refused | None:
    if action.kind in _WITH_POINTER:
        if action.kind is ActionKind.JSON_REMOVE and not action.pointer:
            return invalid(
                "JSON_REMOVE needs a non-empty pointer; to delete the key, use the DELETE action"
            )
        return pointer_refusal(action.pointer, limits)
    return invalid("only JSON actions take a JSON pointer") if action.pointer else None


# -- Single operations, alone or inside a transaction
# Each operation is validated and measured separately. The caller checks the total size.


SingleOperation = Put | CompareAndSet | Delete | DeleteRange | Update | Get | GetRange


def operation_refusal(operation: SingleOperation, limits: RequestLimits) -> Refused | None:
    """Validate an operation, except for the total request size; return an error or None."""
    match operation:
        case Put():
            return _write(operation, limits)
        case CompareAndSet():
            return _expect(operation.expect, limits) or _write(operation, limits)
        case Update():
            refused = name_refusal("key", operation.key, limits.key_bytes)
            if operation.actions or operation.keeps_lease:
                refused = refused or actions_refusal(operation.actions, limits)
            is_attached = operation.lease_id is not None or operation.ttl_ms is not None
            return refused or (_attachment(operation, limits) if is_attached else None)
        case Delete() | Get():
            return name_refusal("key", operation.key, limits.key_bytes)
        case DeleteRange():
            return range_refusal(operation.start, operation.end, limits)
        case GetRange():
            refused = not_within("limit", operation.limit, limits.page_entries)
            return refused or range_refusal(operation.start, operation.end, limits)
        case _:
            assert_never(operation)


def is_plain(command: Put | CompareAndSet, limits: RequestLimits, extra: int = 0) -> bool:
    """Return whether a write has no lease and is within all size limits (a validation fast path).

    `extra` is the size in bytes of the rest of the request. The expected state of a compare-and-set
    is not checked here.
    """
    if command.lease_id is not None or command.ttl_ms is not None:
        return False
    key_bytes, value_bytes = len(command.key), len(command.value)
    fits = 0 < key_bytes <= limits.key_bytes and value_bytes <= limits.value_bytes
    return fits and key_bytes + value_bytes + extra <= limits.request_bytes


def operation_bytes(operation: SingleOperation) -> int:
    """Return the bytes that a command counts toward the request size limit."""
    match operation:
        case Put():
            return len(operation.key) + len(operation.value)
        case CompareAndSet():
            expected = operation.expect.value or b""
            return len(operation.key) + len(operation.value) + len(expected)
        case Update():
            return len(operation.key) + actions_bytes(operation.actions)
        case Delete() | Get():
            return len(operation.key)
        case DeleteRange() | GetRange():
            return len(operation.start) + len(operation.end or b"")
        case _:
            assert_never(operation)


def attachment_conflict(command: Put | CompareAndSet | Update) -> Refused | None:
    """Return an error if a write specifies its lease in more than one way."""
    asked = (command.lease_id is not None) + (command.ttl_ms is not None)
    if isinstance(command, Update):
        if command.keeps_lease:
            return invalid("at most one of lease_id and ttl_ms may be set") if asked > 1 else None
        return invalid("detach: not together with lease_id or ttl_ms") if asked else None
    if asked + command.keep_lease <= 1:
        return None
    return invalid("at most one of lease_id, ttl_ms and keep_lease may be set")


def _write(command: Put | CompareAndSet, limits: RequestLimits) -> Refused | None:
    if is_plain(command, limits):
        return None
    return (
        name_refusal("key", command.key, limits.key_bytes)
        or too_large("value", len(command.value), limits.value_bytes)
        or _attachment(command, limits)
    )


def _attachment(command: Put | CompareAndSet | Update, limits: RequestLimits) -> Refused | None:
    return (
        attachment_conflict(command)
        or lease_id_refusal(command.lease_id, limits)
        or not_int64("ttl_ms", command.ttl_ms)
    )


def _expect(expect: Expect, limits: RequestLimits) -> Refused | None:
    numbers = expect.mod_revision, expect.version, expect.create_revision
    if expect.value is None and numbers == (None, None, None):
        if expect.absent:
            return None
        names = ", ".join(Expect.__match_args__)
        return invalid(f"expect: at least one of {names} must be set, got none")
    if expect.absent:
        return invalid("expect: absent cannot be combined with other fields")
    return (
        too_large("expect.value", len(expect.value or b""), limits.value_bytes)
        or not_int64("expect.version", expect.version)
        or not_int64("expect.mod_revision", expect.mod_revision)
        or not_int64("expect.create_revision", expect.create_revision)
    )


# -- Transactions: no key may be written twice
# Transactions nest only one level deep, so recursion is safe.


def txn_refusal(txn: Txn, limits: RequestLimits) -> tuple[Refused | None, int]:
    """Validate a transaction; return an error or None, and the size of the validated parts."""
    check = _TxnCheck(limits)
    refused = check.transaction(txn, "", inner=False) or _writes(txn, _Writes())
    return refused, check.request_bytes + check.conditions.request_bytes


class _TxnCheck:
    """Validates the operations of one transaction, and totals their number and size."""

    def __init__(self, limits: RequestLimits) -> None:
        self._limits = limits
        self.conditions = ConditionCheck(limits)
        self._operations = 0
        self.request_bytes = 0

    def transaction(self, txn: Txn, location: str, *, inner: bool) -> Refused | None:
        refused = self.conditions.refusal(txn.condition)
        if refused is not None:
            return at(f"{location}condition", refused)
        for name, branch in (("then", txn.then), ("otherwise", txn.orelse)):
            self._operations += len(branch)
            refused = too_many("operations in all", self._operations, self._limits.txn_operations)
            if refused is not None:
                return at(f"{location}{name}", refused)
            for index, operation in enumerate(branch):
                refused = self._operation(operation, f"{location}{name}[{index}]", inner=inner)
                if refused is not None:
                    return refused
        return None

    def _operation(self, operation: Operation, location: str, *, inner: bool) -> Refused | None:
        if isinstance(operation, Txn):
            if inner:
                return invalid(f"{location}: transactions can be nested only one level deep")
            return self.transaction(operation, f"{location}.", inner=True)
        self.request_bytes += operation_bytes(operation)
        refused = operation_refusal(operation, self._limits)
        return None if refused is None else at(location, refused)


class _Writes:
    """The keys and ranges that are written on one path through a transaction."""

    __slots__ = ("keys", "ranges")

    def __init__(self) -> None:
        self.keys: set[bytes] = set()
        self.ranges: set[tuple[bytes, bytes | None]] = set()

    def add(self, operation: Operation) -> bytes | None:
        """Record an operation's writes; return a key that was already written, or None.

        Overlapping range deletes are allowed, because only the first one deletes a given key.
        """
        if isinstance(operation, (Put, Delete, Update)):  # a union would be built at every call
            key = operation.key
            if key in self.keys or (self.ranges and any(_within(key, it) for it in self.ranges)):
                return key
            self.keys.add(key)
        elif isinstance(operation, DeleteRange):
            bounds = (operation.start, operation.end)
            self.ranges.add(bounds)
            return next((key for key in self.keys if _within(key, bounds)), None)
        return None

    def copy(self) -> _Writes:
        other = _Writes()
        other.join(self)
        return other

    def join(self, other: _Writes) -> None:
        self.keys |= other.keys
        self.ranges |= other.ranges


def _within(key: bytes, bounds: tuple[bytes, bytes | None]) -> bool:
    start, end = bounds
    return start <= key and (end is None or key < end)


def _writes(txn: Txn, before: _Writes, location: str = "") -> Refused | None:
    """Return an error if a transaction could write the same key twice.

    The two branches may write the same key, as only one runs. The writes are added to `before`.
    """
    branches = []
    for name, branch in (("then", txn.then), ("otherwise", txn.orelse)):
        path = before.copy()
        for index, operation in enumerate(branch):
            at = f"{location}{name}[{index}]"
            if isinstance(operation, Txn):
                refused = _writes(operation, path, f"{at}.")
                if refused is not None:
                    return refused
                continue
            key = path.add(operation)
            if key is not None:
                return invalid(f"{at}: the key {shown(key)} is written twice in one transaction")
        branches.append(path)
    for path in branches:
        before.join(path)
    return None


# -- Whole requests; a request that is rejected here is never applied
# Checks that depend on the state, such as leases and TTL limits, run when the command is applied.


_NAME_BYTES = 255  # a name's length must fit into one byte
CHANGED_LIMITS = 255  # the number of limits in a `SetLimits` must fit into one byte
_VERSION_MAX = (1 << 16) - 1  # a version must fit into two bytes
_UNCONDITIONAL = (
    Txn | LeaseGrant | LeaseRevoke | SetInvariant | Release | GuardPrefix | EtcdCommand | ImportKeys
)


def validate(  # noqa: C901, PLR0911, PLR0912 - one line for each command
    command: Command, limits: RequestLimits
) -> Refused | None:
    """Return an error if a command is invalid, or None."""
    if isinstance(command, Request):  # the hot path
        return _request(command, limits)
    if isinstance(command, As):
        return validate(command.command, limits)
    if isinstance(command, Mutation):
        return _mutation(command, limits, 0)
    match command:
        case Acquire() | Attach() | Confirm():
            return lock_refusal(command, limits) or too_large(
                "request", lock_bytes(command), limits.request_bytes
            )
        case LeaseKeepAlive():
            return lease_id_refusal(command.lease_id, limits)
        case RenewLeases():
            return _renewals(command.lease_ids, limits)
        case SessionOpen():
            return None
        case SessionClose():
            return below(1, "session_id", command.session_id)
        case Resolve():
            return _identity(command.identity, limits)
        case Bootstrap():
            return _bootstrap(command)
        case MemberDisk():
            return _member(command.member)
        case Configure():
            return _configuration(command)
        case HashMarker():
            return not_int64("nonce", command.nonce)
        case Upgrade():
            return not_within("version", command.version, NEWEST_VERSION)
        case SetLimits():
            return _limits(command)
        case RaiseRevision():
            return not_within("revision", command.revision, RAISED_REVISION_MAX)
        case SetDefaults():
            return not_within(
                "history_bytes", command.history_bytes, CHANGEABLE["history_bytes"][1]
            )
        case NameCluster():
            return _name(command.name)
        case _:
            assert_never(command)


def _renewals(lease_ids: tuple[int, ...], limits: RequestLimits) -> Refused | None:
    if len(set(lease_ids)) < len(lease_ids):
        return invalid("lease_ids: each lease may be given only once")
    return (
        not_within("lease_ids", len(lease_ids), RENEWED_LEASES)
        or lease_id_refusal(min(lease_ids), limits)
        or lease_id_refusal(max(lease_ids), limits)
    )


def _mutation(command: Mutation, limits: RequestLimits, extra: int) -> Refused | None:  # noqa: C901, PLR0911 - one line for each command
    if isinstance(command, Put) and is_plain(command, limits, extra):
        return None
    if isinstance(command, CompareAndSet):
        expect = command.expect
        if is_plain(command, limits, extra + len(expect.value or b"")):
            return _expect(expect, limits)
    if isinstance(command, EtcdCommand):
        return etcd_refusal(command, limits, extra)
    if isinstance(command, (AccessCommand, LoginCommand)):
        return access_refusal(command, limits)
    match command:
        case LeaseGrant():
            return lease_id_refusal(command.lease_id, limits) or not_int64("ttl_ms", command.ttl_ms)
        case LeaseRevoke():
            return lease_id_refusal(command.lease_id, limits)
        case ImportKeys():
            return import_refusal(command, limits, extra)
        case SetInvariant():
            return _invariant(command, limits)
        case Txn():
            refused, size = txn_refusal(command, limits)
        case Release() | GuardPrefix():
            refused, size = lock_refusal(command, limits), lock_bytes(command)
        case _:
            refused, size = operation_refusal(command, limits), operation_bytes(command)
    return refused or too_large("request", size + extra, limits.request_bytes)


def _request(request: Request, limits: RequestLimits) -> Refused | None:
    mutation, condition, identity = request.mutation, request.condition, request.identity
    fences = request.fences
    if condition is None and identity is None and not fences and request.release is None:
        return invalid("a Request command must have a condition, a request ID or fencing tokens")
    if condition is not None and isinstance(mutation, _UNCONDITIONAL):
        return invalid(f"{type(mutation).__name__} cannot be combined with a request condition")
    others = 0
    if condition is not None:
        check = ConditionCheck(limits)
        refused = check.refusal(condition)
        if refused is not None:
            return at("condition", refused)
        others = check.request_bytes
    if fences:
        refused = fences_refusal(fences, limits)
        if refused is not None:
            return refused
        others += fences_bytes(fences)
    if request.release is not None and (
        refused := _release_after(request, request.release, limits)
    ):
        return refused
    refused = None if identity is None else _identity(identity, limits)
    return refused or _mutation(mutation, limits, others)


def _release_after(request: Request, release: Release, limits: RequestLimits) -> Refused | None:
    if not isinstance(request.mutation, (Txn, CompareAndSet)):
        return invalid(f"{type(request.mutation).__name__} cannot be combined with a release")
    if release.of_turn:
        return _release(release, limits)
    if release.fence not in request.fences or release.key is not None or release.unless_confirmed:
        return invalid("release: must name a lock whose fencing token is in `fences`")
    return None


def _identity(identity: RequestId, limits: RequestLimits) -> Refused | None:
    if isinstance(identity, KeyRequestId):
        most = limits.idempotency_key_bytes
        return not_within("identity.idempotency_key", len(identity.key), most, " bytes")
    session_id, sequence = identity.session_id, identity.sequence
    first = identity.first_unacked
    if 0 < session_id <= INT64_MAX and 0 < first <= sequence <= INT64_MAX:
        return None
    return (
        below(1, "identity.session.session_id", session_id)
        or below(1, "identity.session.sequence", sequence)
        or below(1, "identity.session.first_unacked", first)
        or invalid(f"first_unacked ({first}) must not exceed the sequence number ({sequence})")
    )


def _invariant(command: SetInvariant, limits: RequestLimits) -> Refused | None:
    field, key, most = "invariant.key", command.key, limits.key_bytes
    # An empty prefix matches all keys.
    refused = too_large(field, len(key), most) if command.is_prefix else None
    refused = refused if command.is_prefix else name_refusal(field, key, most)
    low, high = command.minimum, command.maximum
    refused = refused or not_int64("invariant.min", low) or not_int64("invariant.max", high)
    if refused is not None or low is None or high is None or low <= high:
        return refused
    return invalid(f"invariant: min must not be above max, got {low} and {high}")


def _bootstrap(command: Bootstrap) -> Refused | None:
    names = [member.name for member in command.members]
    if not 0 < command.cluster_id <= INT64_MAX:
        return invalid(f"cluster_id must be a positive int64, got {command.cluster_id}")
    if not names or len(set(names)) != len(names) or len(names) > _NAME_BYTES:
        return invalid(f"the member list must have 1 to 255 distinct names: {names}")
    bounds = (getattr(command.limits, name) for name in OF_ALL_VERSIONS)
    if any(not 0 < bound <= INT64_MAX for bound in bounds):
        return invalid(f"every limit must be a positive int64, got {command.limits}")
    return next(filter(None, map(_member, command.members)), None)


def _configuration(command: Configure) -> Refused | None:
    names = [peer.name for peer in command.peers]
    if names != sorted(set(names)) or all(peer.is_learner for peer in command.peers):
        return invalid(f"members must be sorted and distinct, and at least one must vote: {names}")
    texts = [*names, *(peer.address for peer in command.peers if peer.address)]
    texts += [text for it in command.replacements for text in (it.old, it.new, it.address)]
    return (
        not_within("members", len({*names, *(it.new for it in command.replacements)}), MEMBERS_MAX)
        or below(1, "generation", command.generation)
        or next(filter(None, (below(0, "since", peer.since) for peer in command.peers)), None)
        or next(filter(None, map(_name, texts)), None)
    )


def _limits(command: SetLimits) -> Refused | None:
    names = [limit.name for limit in command.limits]
    if len(set(names)) != len(names):
        return invalid("limits: each limit may be given only once")
    refused = not_within("limits", len(names), CHANGED_LIMITS)
    for limit in command.limits:
        size = len(limit.name.encode(errors="surrogatepass"))
        refused = refused or not_within("limits.name", size, _NAME_BYTES, " bytes")
        refused = refused or not_int64(limit.name, limit.value)
    return refused


def _name(text: str) -> Refused | None:
    name = text.encode(errors="surrogatepass")
    if not 0 < len(name) <= _NAME_BYTES or name.decode(errors="replace") != text:
        return invalid(f"the name {text!r} must be 1 to {_NAME_BYTES} bytes of UTF-8")
    return None


def _member(member: Member) -> Refused | None:
    refused = _name(member.name)
    if refused is not None:
        return refused
    if not 0 < member.command_version <= _VERSION_MAX:
        return invalid(f"command_version must be 1 to {_VERSION_MAX}, got {member.command_version}")
    return not_int64("disk_id", member.disk_id)
