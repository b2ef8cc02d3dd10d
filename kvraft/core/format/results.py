"""The results of the state machine, their binary encoding and their size limits.

A new result type needs a class and a codec: in `_KEPT` if it is stored for retries, otherwise in
`_LAYOUTS`.
"""

from dataclasses import replace
from enum import IntEnum
from struct import Struct
from struct import error as struct_error
from typing import Any, NamedTuple, get_args

from kvraft.core.format.commands import FENCES, LIMITS, Fence, Reason
from kvraft.core.format.layouts import (
    BYTES_16,
    BYTES_32,
    FLAG,
    INT64,
    TEXT_8,
    TEXT_32,
    U8,
    U16,
    U32,
    UINT32,
    CodecError,
    Form,
    Reader,
    constant,
    layout,
    many,
    maybe,
    one_of,
    one_or_none,
    tagged,
    value,
)
from kvraft.core.format.limits import ApplyLimits

# -- Result types


class KeyValue(NamedTuple):
    """A key with its value and metadata."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease_id: int
    """The key's lease ID, or 0 if the key has no lease."""
    value_omitted: bool = False
    """Whether the value was omitted because the response would exceed `reply_bytes`."""


@value
class PutResult:
    """The result of a put. `previous` is the old entry, if it was requested and existed."""

    entry: KeyValue
    previous: KeyValue | None = None


@value
class DeleteResult:
    """The number of deleted keys. Deleting no keys creates no revision."""

    deleted: int
    previous: KeyValue | None = None


@value
class CasResult:
    """Whether a compare-and-set succeeded, and the key's resulting entry (None if absent)."""

    succeeded: bool
    entry: KeyValue | None


@value
class UpdateResult:
    """The key's entries after and before an update (None if absent)."""

    entry: KeyValue | None
    previous: KeyValue | None


@value
class ReattachResult(UpdateResult):
    """An update that changed only the key's TTL or lease, because none of its actions wrote."""


@value
class Unmet:
    """The condition was false, so nothing was applied."""

    clause: int
    """Zero-based index, from the left, of the first clause that made the condition false."""
    mismatched: tuple[int, ...]
    """Indexes of the clauses that could not be evaluated, but did not cause a rejection."""
    entries: tuple[KeyValue, ...]
    """The current value and metadata of each existing key that the condition refers to."""


@value
class GetResult:
    """The entry read by a transaction, or None if the key is absent."""

    entry: KeyValue | None


@value
class TxnResult:
    """The result of a transaction, with one result per operation.

    `unmet` is None if the `then` branch ran; otherwise it explains why the condition was false.
    """

    unmet: Unmet | None
    results: tuple[OperationResult, ...]


def has_succeeded(result: object) -> bool:
    """Return whether a compare-and-set has just written, or a transaction has just run `then`."""
    if isinstance(result, TxnResult):
        return result.unmet is None
    return isinstance(result, CasResult) and result.succeeded


@value
class EtcdResult:
    """The result of an `EtcdWrite`, `ImportKeys` or `Compact`. It is never truncated."""

    revision: int
    """The store's revision after the command."""
    changed: int = 0
    """The number of keys that were put or deleted. If it is 0, the command created no revision."""
    outcomes: tuple[int, ...] = ()
    """One number for each operation that ran, in order, beginning with the command itself.

    The number of a transaction is 1 if its comparisons held and otherwise 0, and precedes the
    numbers of its operations. It is 1 for a put, 0 for a range read, and the count of deleted keys
    for a delete. `Compact` has no number.
    """


@value
class InvariantResult:
    key: bytes
    is_prefix: bool


@value
class AccessResult:
    """The result of an `AccessCommand`."""

    access_revision: int
    """`Access.revision` after the command. A command that changes nothing does not raise it."""
    token_id: int = 0
    """The ID of the token that `AddToken` or `CreateToken` added."""


@value
class TokenResult(AccessResult):
    """The result of `CreateToken`."""

    expires_unix_ms: int = 0


@value
class RemovalResult(AccessResult):
    """The result of `DeleteUser` for a user whose leases remain."""

    lease_count: int = 0
    lease_ids: tuple[int, ...] = ()
    """The lowest IDs of the user's remaining leases; at most `NAMED_LEASES` of them."""


@value
class SessionResult:
    session_id: int


@value
class Resolved:
    """The final outcome of an earlier request: its result, or None if it will never be applied.

    If `omitted` is set, the result was truncated, and the missing values can be read at `revision`.
    """

    result: Result | None
    revision: int = 0
    omitted: bool = False


@value
class Replayed:
    """The response to a retried mutation: the stored result and revision of the first attempt."""

    result: Result
    revision: int
    omitted: bool = False
    """Whether the stored result was truncated. The missing values can be read at `revision`."""


@value
class LeaseResult:
    """A lease with its TTL and its remaining lifetime in cluster time."""

    lease_id: int
    ttl_ms: int
    remaining_ms: int


SKIPPED = -1


@value
class RenewalResult:
    ttls_ms: tuple[int, ...]
    """For each lease of `RenewLeases`: its TTL, 0 if it does not exist, or `SKIPPED`."""


@value
class RevokeResult:
    """A revoked lease, and the number of keys deleted with it."""

    lease_id: int
    deleted: int


class LockRequestState(IntEnum):
    QUEUED = 1
    GRANTED = 2
    ENDED = 3


class Ending(IntEnum):
    """Why a lock request finished."""

    RELEASED = 1
    """The client released the lock or cancelled the queued request."""
    TIMED_OUT = 2
    """The lock was not granted within `wait_ms`."""
    UNATTENDED = 3
    """The client stopped sending keepalives, or did not confirm the grant."""
    LEASE_EXPIRED = 4
    LEASE_REVOKED = 5


@value
class AcquireResult:
    """The current state of a lock request: queued, granted or finished."""

    place: int
    """The lock request's ID. IDs are assigned in arrival order."""
    standing: LockRequestState
    lease_id: int = 0
    fences: tuple[Fence, ...] = ()
    """For a granted request, the fencing token of each lock."""
    position: int = 0
    """Number of waiters ahead of a queued request. With several locks, the largest such number."""
    holders: tuple[int, ...] = ()
    """For a queued request, the fencing tokens of up to 16 current holders."""
    ending: Ending | None = None


@value
class ReleaseResult:
    """Whether an active lock request was found and released."""

    released: bool


@value
class AttachResult:
    """The result of a keepalive for lock requests: the number of them that still exist."""

    attached: int


@value
class GuardResult:
    prefix: bytes


@value
class MemberResult:
    """The result of a membership command: the cluster ID, and the member's data directory ID.

    If the command replaced the whole member list, `name` is empty and `disk_id` is 0.
    """

    cluster_id: int
    name: str
    disk_id: int


@value
class MarkerResult:
    """The result of a request to hash the state: the log index at which every node hashes it."""

    index: int
    nonce: int


@value
class UpgradeResult:
    """The cluster version that applies from the next entry on."""

    version: int


@value
class NameResult:
    name: str


@value
class RevisionResult:
    revision: int


@value
class LimitsResult:
    limits: ApplyLimits


@value
class Refused:
    """A rejected command, which changed nothing. Programs should use `reason`, not `message`."""

    reason: Reason
    message: str


@value
class Malformed(Refused):
    """A request that failed validation before it was proposed. This result is never stored."""

    limit: int | None = None
    actual: int | None = None


Result = (
    PutResult
    | DeleteResult
    | CasResult
    | UpdateResult
    | ReattachResult
    | TxnResult
    | EtcdResult
    | Unmet
    | InvariantResult
    | AccessResult
    | TokenResult
    | RemovalResult
    | SessionResult
    | Resolved
    | Replayed
    | LeaseResult
    | RenewalResult
    | RevokeResult
    | AcquireResult
    | ReleaseResult
    | AttachResult
    | GuardResult
    | MemberResult
    | MarkerResult
    | UpgradeResult
    | LimitsResult
    | NameResult
    | RevisionResult
    | Refused
)


@value
class Page:
    """One page of a range, in key order. `more` is true if further entries follow."""

    entries: tuple[KeyValue, ...]
    more: bool


OperationResult = (
    PutResult | DeleteResult | UpdateResult | ReattachResult | GetResult | Page | TxnResult
)
"""The result of one operation inside a transaction."""


@value
class LeaseDescription:
    """A lease and its keys. Lease listings leave `keys` empty."""

    lease_id: int
    ttl_ms: int
    remaining_ms: int
    keys: tuple[bytes, ...]
    key_count: int = 0
    """The number of attached keys, even if `keys` is left empty."""


@value
class LockRequestDescription:
    """One holder or waiter of a lock, for display."""

    place: int
    owner: bytes
    lease_id: int
    mode: int
    token: int
    """The fencing token, or 0 if the request is queued."""
    since_ms: int
    """Cluster time at which the request was granted or, if still waiting, was queued."""
    max_hold_ms: int | None = None


@value
class LockDescription:
    """A lock in use, with its holders in token order and its waiters in queue order."""

    name: bytes
    capacity: int
    holders: tuple[LockRequestDescription, ...]
    waiters: tuple[LockRequestDescription, ...]
    holder_count: int
    waiter_count: int


# -- Limiting the size of a response
# The values in a response share one size limit and are counted in order. A value that does not fit
# is omitted and flagged; a later, smaller value may still fit. Keys and metadata are always sent.


def bounded_unmet(unmet: Unmet, reply_bytes: int) -> Unmet:
    """Return a failed condition's result, omitting the values that exceed the size limit."""
    return _Room(reply_bytes).unmet(unmet)


def value_bytes(result: Result | OperationResult) -> int:
    """Return the total size of the values in a result, without encoding the result."""
    if isinstance(result, (PutResult, UpdateResult)):  # the hot path
        entry, previous = result.entry, result.previous
        size = 0 if entry is None else len(entry.value)
        return size if previous is None else size + len(previous.value)
    match result:
        case CasResult(_, entry) | DeleteResult(_, entry) | GetResult(entry):
            return 0 if entry is None else len(entry.value)
        case Unmet(_, _, entries) | Page(entries):
            return sum([len(entry.value) for entry in entries])
        case TxnResult(missed, results):
            return sum(map(value_bytes, results)) + (0 if missed is None else value_bytes(missed))
    return 0


def bounded[R: OperationResult](result: R, reply_bytes: int) -> R:
    """Return a result without the values that exceed the response size limit."""
    if value_bytes(result) <= reply_bytes:  # the hot path
        return result
    fitting = _Room(reply_bytes).operation(result)
    assert isinstance(fitting, type(result))
    return fitting


class _Room:
    """Enforces a response size limit by omitting the values that do not fit."""

    __slots__ = ("_left",)

    def __init__(self, reply_bytes: int) -> None:
        self._left = reply_bytes

    def operation(self, result: OperationResult) -> OperationResult:
        match result:
            case PutResult(entry, previous):
                return PutResult(self._entry(entry), self._optional(previous))
            case UpdateResult(entry, previous):
                return type(result)(self._optional(entry), self._optional(previous))
            case DeleteResult(deleted, previous):
                return DeleteResult(deleted, self._optional(previous))
            case GetResult(entry):
                return GetResult(self._optional(entry))
            case Page(entries, more):
                return Page(tuple(map(self._entry, entries)), more)
            case TxnResult(missed, results):
                first = None if missed is None else self.unmet(missed)
                return TxnResult(first, tuple(map(self.operation, results)))

    def unmet(self, unmet: Unmet) -> Unmet:
        return Unmet(unmet.clause, unmet.mismatched, tuple(map(self._entry, unmet.entries)))

    def _optional(self, entry: KeyValue | None) -> KeyValue | None:
        return None if entry is None else self._entry(entry)

    def _entry(self, entry: KeyValue) -> KeyValue:
        size = len(entry.value)
        if size > self._left:
            return entry._replace(value=b"", value_omitted=True)
        self._left -= size
        return entry


# -- Encoding of results that are stored or forwarded between nodes
# A result is encoded as {type u8, version u8, body}, and has exactly one encoding. The depth is
# bounded, because a stored result cannot contain another, and transactions nest only one level.


def _read_reason(reader: Reader) -> Reason:
    word = TEXT_8.read(reader)
    try:
        return Reason(word)
    except ValueError as error:
        raise CodecError(f"{reader.subject}: unknown reason {word!r}") from error


_KEY_VALUE = layout(
    KeyValue,
    key=BYTES_16,
    value=BYTES_32,
    create_revision=INT64,
    mod_revision=INT64,
    version=INT64,
    lease_id=INT64,
    value_omitted=FLAG,
)
_MAYBE_ENTRY = maybe(_KEY_VALUE)
_ENTRIES = many(U32, _KEY_VALUE)
_UNMET = layout(Unmet, clause=UINT32, mismatched=many(U32, UINT32), entries=_ENTRIES)

_KEPT: dict[int, Form[Any]] = {
    1: layout(PutResult, entry=_KEY_VALUE, previous=_MAYBE_ENTRY),
    2: layout(DeleteResult, deleted=INT64, previous=_MAYBE_ENTRY),
    3: layout(CasResult, succeeded=FLAG, entry=_MAYBE_ENTRY),
    4: layout(LeaseResult, lease_id=INT64, ttl_ms=INT64, remaining_ms=INT64),
    5: layout(RevokeResult, lease_id=INT64, deleted=INT64),
    6: layout(MemberResult, cluster_id=INT64, disk_id=INT64, name=TEXT_8),
    7: layout(MarkerResult, index=INT64, nonce=INT64),
    8: layout(Refused, reason=Form(TEXT_8.encode, _read_reason), message=TEXT_32),
    9: layout(UpdateResult, entry=_MAYBE_ENTRY, previous=_MAYBE_ENTRY),
    11: _UNMET,
    12: layout(InvariantResult, is_prefix=FLAG, key=BYTES_16),
    13: layout(SessionResult, session_id=INT64),
    19: layout(ReleaseResult, released=FLAG),
    21: layout(GuardResult, prefix=BYTES_16),
    25: layout(EtcdResult, revision=INT64, changed=UINT32, outcomes=many(U16, UINT32)),
    26: layout(AccessResult, access_revision=INT64, token_id=INT64),
    27: layout(TokenResult, access_revision=INT64, token_id=INT64, expires_unix_ms=INT64),
    28: layout(
        RemovalResult,
        access_revision=INT64,
        token_id=INT64,
        lease_count=INT64,
        lease_ids=many(U8, INT64),
    ),
    31: layout(ReattachResult, entry=_MAYBE_ENTRY, previous=_MAYBE_ENTRY),
}
"""Result types of mutations, which are stored so that a retry gets the same result."""
_READS: dict[int, Form[Any]] = {
    16: layout(GetResult, entry=_MAYBE_ENTRY),
    17: layout(Page, more=FLAG, entries=_ENTRIES),
}


def _txn(results: dict[int, Form[Any]]) -> Form[TxnResult]:
    each = tagged("is not allowed at this position in a transaction", results)
    return layout(TxnResult, unmet=maybe(_UNMET), results=many(U16, each))


_TXN = 10
_OPERATIONS = {
    kind: form for kind, form in (_KEPT | _READS).items() if form.kind in get_args(OperationResult)
}
_KEPT[_TXN] = _txn({**_OPERATIONS, _TXN: _txn(_OPERATIONS)})

_LAYOUTS: dict[int, Form[Any]] = {
    **_KEPT,
    14: layout(
        Resolved,
        revision=INT64,
        omitted=FLAG,
        result=tagged("cannot be a stored result", {0: constant(None), **_KEPT}),
    ),
    15: layout(
        Replayed, revision=INT64, omitted=FLAG, result=tagged("cannot be a stored result", _KEPT)
    ),
    18: layout(
        AcquireResult,
        standing=one_of(LockRequestState),
        ending=one_or_none(Ending),
        place=INT64,
        lease_id=INT64,
        position=INT64,
        fences=FENCES,
        holders=many(U8, INT64),
    ),
    20: layout(AttachResult, attached=INT64),
    22: layout(UpgradeResult, version=INT64),
    23: layout(LimitsResult, limits=LIMITS),
    24: layout(NameResult, name=TEXT_8),
    29: layout(RevisionResult, revision=INT64),
    30: layout(RenewalResult, ttls_ms=many(U16, INT64)),
}

_RESULT_VERSION = 2
_FRAME = Struct("<BB")
_ENCODERS = {
    form.kind: (_FRAME.pack(kind, _RESULT_VERSION), form.encode) for kind, form in _LAYOUTS.items()
}
_ENCODERS[Malformed] = _ENCODERS[Refused]  # same wire format as any other rejection
_READERS = {kind: form.read for kind, form in _LAYOUTS.items()}


def encode_result(result: Result) -> bytes:
    """Encode a result. Raises CodecError if a number or length is out of range."""
    assert result.__class__ in _ENCODERS, f"{result!r} is not a result"
    head, encode = _ENCODERS[result.__class__]
    try:
        return head + encode(result)
    except (struct_error, UnicodeEncodeError) as error:
        raise CodecError(f"cannot encode the result {type(result).__name__}: {error}") from error


def decode_result(data: bytes) -> Result:
    """Decode a result. Raises CodecError if the data is malformed."""
    reader = Reader(data, "result")
    kind, version = reader.unpack(_FRAME)
    read = _READERS.get(kind)
    if read is None or version != _RESULT_VERSION:
        raise CodecError(f"result type {kind} version {version} is unknown to this node")
    result: Result = read(reader)
    reader.finish()
    return result


# -- Truncation of results that are too large to store for a retry
# An oversized result is truncated before it is stored. Its status, counts and revisions are always
# kept, so a retry still learns whether the mutation succeeded.


_MISMATCH_BYTES = 4  # encoded size of one clause index
_BARE_PUT_BYTES = len(encode_result(PutResult(KeyValue(b"", b"", 0, 0, 0, 0)))) - _FRAME.size


def truncate(result: Result, limit: int) -> Result:
    """Return the result, reduced so that its encoding has at most `limit` bytes.

    Values are dropped first, then the keys of a failed condition and a transaction's per-operation
    results. The smallest form needs at most 400 bytes plus one key.
    """
    if isinstance(result, TxnResult):
        # Most large transactions are batches of puts, which are not worth encoding to measure them.
        puts = sum([isinstance(each, PutResult) for each in result.results])
        if puts * _BARE_PUT_BYTES > limit:
            return _shortest(_with_values(TxnResult(result.unmet, ()), 0), limit)
    if value_bytes(result) <= limit and len(encode_result(result)) <= limit:
        return result
    bare = _with_values(result, 0)
    room = limit - len(encode_result(bare))
    return _with_values(result, room) if room >= 0 else _shortest(bare, limit)


def restored(result: Result) -> Result:
    """Fill in the key of a result's `previous` entry, which truncation omits to save space."""
    match result:
        case PutResult(KeyValue() as entry, KeyValue(key=b"") as previous) | UpdateResult(
            KeyValue() as entry, KeyValue(key=b"") as previous
        ):
            return replace(result, previous=previous._replace(key=entry.key))
    return result


def _with_values(result: Result, size: int) -> Result:
    match result:
        case PutResult() | DeleteResult() | UpdateResult() | TxnResult():
            return bounded(result, size)
        case CasResult(succeeded, entry):
            return CasResult(succeeded, bounded(GetResult(entry), size).entry)
        case Unmet():
            return bounded_unmet(result, size)
    return result


def _shortest(bare: Result, limit: int) -> Result:
    match bare:
        case PutResult(KeyValue(), KeyValue() as previous) | UpdateResult(
            KeyValue(), KeyValue() as previous
        ):
            return replace(bare, previous=previous._replace(key=b""))
        case Unmet(clause, mismatched, _):
            room = limit - len(encode_result(Unmet(clause, (), ())))
            return Unmet(clause, mismatched[: max(room, 0) // _MISMATCH_BYTES], ())
        case TxnResult(missed, _):
            return TxnResult(None if missed is None else _missed(missed, limit), ())
        case Refused(reason, message):
            room = limit - len(encode_result(Refused(reason, "")))
            return Refused(reason, message.encode()[: max(room, 0)].decode(errors="ignore"))
    return bare


def _missed(missed: Unmet, limit: int) -> Unmet:
    others = len(encode_result(TxnResult(missed, ()))) - len(encode_result(missed))
    kept = truncate(missed, limit - others)
    assert isinstance(kept, Unmet)
    return kept
