"""The commands that have the exact meaning of etcd's requests, and their binary encoding.

Each can be wrapped in a `Request` with a request ID and fencing tokens, but not with a condition.
Guards and invariants apply as to any other write. A rejected command changes nothing.
`EtcdLeaseGrant` returns a `LeaseResult`, and the others an `EtcdResult`.

Results hold no keys or values. The caller reads ranges and previous values from the history
afterwards: see `etcd_reads.steps`.

A `key` and a `range_end` select keys as in etcd: see `bounds`.
"""

from struct import Struct

from kvraft.core.format.conditions import OPERAND, Operator, Target
from kvraft.core.format.declarations import (
    Right,
    custom,
    declare,
    fields,
    forms_by_number,
)
from kvraft.core.format.layouts import (
    BYTES_16,
    BYTES_32,
    FLAG,
    INT64,
    U8,
    CodecError,
    Reader,
    layout,
    one_of,
    refused,
    value,
)
from kvraft.core.format.limits import ETCD_TXN_DEPTH


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Convert etcd's notation of a range to a start and an exclusive end (None if unbounded).

    An empty `range_end` selects only `key`, and a single zero byte selects every key from `key` on.
    A range that ends before it starts is empty. The returned end is never below the start.
    """
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == b"\0" else max(key, range_end)


@declare(31, since=5, right=Right.PER_REQUEST, audited=False)
class EtcdPut:
    """Write a key. The put counts as one key toward `touched_entries`, also in a transaction.

    The errors are, in this order: LEASE_NOT_FOUND (also for a negative ID); KEY_NOT_FOUND if an
    `ignore_` option is set and the key is absent; then the other errors of `Put`.
    """

    key: bytes
    value: bytes
    lease_id: int = 0
    """The key's new lease. With 0, the key is detached, unless `ignore_lease` is set."""
    ignore_value: bool = False
    """Whether the key keeps its value. `value` must then be empty."""
    ignore_lease: bool = False
    """Whether the key keeps its lease. `lease_id` must then be 0."""
    prev_kv: bool = False
    """Whether the caller will read the previous record from the history."""

    LAYOUT = fields(
        "ignore_value ignore_lease prev_kv", lease_id=INT64, key=BYTES_16, value=BYTES_32
    )


@declare(32, since=5, right=Right.PER_REQUEST, audited=False)
class EtcdDelete:
    """Delete a key like `Delete`, or a range like `DeleteRange`.

    From cluster version 6 on, deleted keys do not count toward the limit `touched_entries`.
    """

    key: bytes
    range_end: bytes = b""
    prev_kv: bool = False
    """Whether the caller will read the deleted records from the history."""

    LAYOUT = fields(prev_kv=FLAG, key=BYTES_16, range_end=BYTES_16)


@declare(36, since=5, right=Right.PER_REQUEST, audited=False)
class EtcdRange:
    """A read inside a transaction. The state machine only checks the revision, and reads nothing.

    The error is FUTURE for a revision above the store's revision before the transaction. It is
    COMPACTED for a nonzero revision below `History.floor`, and for a positive revision below
    `compacted_revision`.
    """

    key: bytes
    range_end: bytes = b""
    revision: int = 0
    """With 0 or less, the read sees the present, including the transaction's earlier writes."""

    LAYOUT = fields(revision=INT64, key=BYTES_16, range_end=BYTES_16)


@value
class Compare:
    """A comparison that must hold for every key of a range.

    If the range has no keys, a comparison of VALUE is false with any operator, and any other target
    has the value 0.
    """

    key: bytes
    target: Target
    """One of VERSION, CREATE_REVISION, MOD_REVISION, LEASE_ID and VALUE."""
    operator: Operator
    """One of EQ, NE, LT and GT. The key's property is on the left."""
    operand: int | bytes
    """A byte string for VALUE, and an int64 for the other targets."""
    range_end: bytes = b""


# A transaction is three counts, its comparisons, and the operations of both branches {type u8,
# body}. Encoding and decoding limit the depth, so that malicious input cannot overflow the stack.
_TXN = 33
_COMPARE = layout(
    Compare,
    target=one_of(Target),
    operator=one_of(Operator),
    key=BYTES_16,
    range_end=BYTES_16,
    operand=OPERAND,
)
_SINGLE = forms_by_number(EtcdPut | EtcdDelete | EtcdRange)
_ENCODERS = {form.kind: (U8.pack(kind), form.encode) for kind, form in _SINGLE.items()}
_COUNTS = Struct("<HHH")


def _encode_txn(txn: EtcdTxn, depth: int = 1) -> bytes:
    if depth > ETCD_TXN_DEPTH:
        raise CodecError(f"cannot encode a transaction of more than {ETCD_TXN_DEPTH} levels")
    parts = [_COUNTS.pack(len(txn.compares), len(txn.success), len(txn.failure))]
    parts += map(_COMPARE.encode, txn.compares)
    for operation in txn.success + txn.failure:
        if isinstance(operation, EtcdTxn):
            parts += (U8.pack(_TXN), _encode_txn(operation, depth + 1))
        else:
            kind, encode = _ENCODERS[operation.__class__]
            parts += (kind, encode(operation))
    return b"".join(parts)


def _read_txn(reader: Reader, depth: int = 1) -> EtcdTxn:
    if depth > ETCD_TXN_DEPTH:
        refused(reader, f"a transaction of more than {ETCD_TXN_DEPTH} levels")
    compared, succeeding, failing = reader.unpack(_COUNTS)
    compares = tuple(map(_COMPARE.read, (reader,) * compared))
    operations: list[EtcdOperation] = []
    for _ in range(succeeding + failing):
        kind = reader.number(U8)
        if kind in _SINGLE:
            operations.append(_SINGLE[kind].read(reader))
        elif kind == _TXN:
            operations.append(_read_txn(reader, depth + 1))
        else:
            refused(reader, "type", kind, "is not allowed in a transaction")
    return EtcdTxn(compares, tuple(operations[:succeeding]), tuple(operations[succeeding:]))


@declare(_TXN, since=5, right=Right.PER_REQUEST, audited=False)
class EtcdTxn:
    """Run `success` if all comparisons hold, and otherwise `failure`. Writes share one revision.

    All comparisons, also those of nested transactions, see the state before the outermost
    transaction. Operations run in order, and the first error rejects the whole command.

    Deletes may overlap; a key then counts for the first delete only. Validation returns
    DUPLICATE_KEY if any combination of branches puts a key twice, or both puts and deletes it.

    Comparisons are evaluated in order, and keys in ascending order, until the first mismatch. Each
    key examined by a comparison with a `range_end` costs 1, plus 1 per `COMPARED_BYTES` of a byte
    operand. The error is TOO_MANY_ENTRIES if the total exceeds `COMPARED_PER_TOUCHED` times the
    limit `touched_entries`.

    A command that ran an `EtcdRange` or an operation with `prev_kv` needs its own events to stay in
    the history. After all other checks, it is rejected with TOO_LARGE if the `event_bytes` of its
    events exceed half of `history_bytes`. This also applies to a put or delete on its own.
    """

    compares: tuple[Compare, ...]
    success: tuple[EtcdOperation, ...]
    failure: tuple[EtcdOperation, ...] = ()

    LAYOUT = custom(_encode_txn, _read_txn)


EtcdOperation = EtcdPut | EtcdDelete | EtcdRange | EtcdTxn
EtcdWrite = EtcdPut | EtcdDelete | EtcdTxn


@declare(34, since=5, right=Right.ANY_USER, audited=False)
class EtcdLeaseGrant:
    """Grant a lease without creating a revision. `LeaseKeepAlive` and `LeaseRevoke` apply to it.

    The end of the lease creates a revision only if it deletes a key or changes a lock request.

    The errors are, in this order: TTL_OUT_OF_RANGE unless the TTL is between `ttl_min_ms` and
    `ETCD_TTL_MAX_MS` (`ttl_max_ms` does not apply); LEASE_EXISTS; TOO_MANY_LEASES.
    """

    ttl_ms: int
    lease_id: int | None = None
    """Any positive int64, or None to let the store choose. The store adds `ETCD_LEASE_IDS` and a
    quarter of the cluster ID (rounded down) to the next ID that `LeaseGrant` would get, and repeats
    that while the sum is in use. It thus avoids the small IDs that programs choose themselves.
    """

    LAYOUT = fields("lease_id", lease_id=INT64, ttl_ms=INT64)


@declare(35, since=5, right=Right.OPERATE, audited=True)
class Compact:
    """Raise `History.floor`, below which etcd's API refuses to read. No history is freed.

    The error is COMPACTED unless `revision` is above the floor, and FUTURE if it is above the
    store's revision. The command creates no revision. It also succeeds for a revision that the
    history no longer holds.
    """

    revision: int

    LAYOUT = fields(revision=INT64)


EtcdCommand = EtcdPut | EtcdDelete | EtcdTxn | EtcdLeaseGrant | Compact
