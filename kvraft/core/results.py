"""The answers of the state machine, as values and as bytes, and how their size is limited.

A new result is a class and a line of `_KEPT`, or of `_LAYOUTS` if nobody can ask for it again.
"""

from dataclasses import replace
from enum import IntEnum
from struct import Struct
from struct import error as struct_error
from typing import Any, NamedTuple, TypeVar, get_args

from kvraft.core.commands import FENCES, LIMITS, Fence, Reason
from kvraft.core.layouts import (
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
from kvraft.core.limits import ApplyLimits

# -- Answers: immutable values, one type for each command


class KeyValue(NamedTuple):
    """One key with its value and revisions, at the time of the answer."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease_id: int
    """Its lease; 0 if there is none."""
    value_omitted: bool = False
    """Whether the value was left out, because the reply would exceed `reply_bytes`."""


@value
class PutResult:
    """A put was applied; `previous` is the old entry, if it was requested and there was one."""

    entry: KeyValue
    previous: KeyValue | None = None


@value
class DeleteResult:
    """The number of deleted entries; with 0 there is no new revision."""

    deleted: int
    previous: KeyValue | None = None


@value
class CasResult:
    """Whether a compare-and-set was applied, and the entry after it (None: absent)."""

    succeeded: bool
    entry: KeyValue | None


@value
class UpdateResult:
    """An update was applied: the entry after it and before it (None: absent)."""

    entry: KeyValue | None
    previous: KeyValue | None


@value
class Unmet:
    """The condition was false, so nothing was applied."""

    clause: int
    """Index, in reading order, of the first clause that made it false."""
    mismatched: tuple[int, ...]
    """Clauses that could not be compared, because the types differ."""
    entries: tuple[KeyValue, ...]
    """Current entries of the keys that the condition names, each once, without absent ones."""


@value
class GetResult:
    """The entry that a transaction has read; None: absent."""

    entry: KeyValue | None


@value
class TxnResult:
    """A transaction was applied, with one result for each operation.

    `unmet` is None if `then` was done; otherwise it tells why `orelse` was.
    """

    unmet: Unmet | None
    results: tuple["OperationResult", ...]


@value
class InvariantResult:
    """The invariant is set or, if it demands nothing, removed."""

    key: bytes
    is_prefix: bool


@value
class SessionResult:
    """A session was opened or closed."""

    session_id: int


@value
class Resolved:
    """The final answer to an identity's mutation; None: it was not applied, and never will be.

    `omitted`: part of the answer was too large to keep (see `truncate`); read that at `revision`.
    """

    result: "Result | None"
    revision: int = 0
    omitted: bool = False


@value
class Replayed:
    """The stored answer to a mutation that was sent again, and the revision after it."""

    result: "Result"
    revision: int
    omitted: bool = False
    """Whether part of it was too large to keep (see `truncate`); read that at `revision`."""


@value
class LeaseResult:
    """A lease with its TTL, and what is left of that in cluster time."""

    lease_id: int
    ttl_ms: int
    remaining_ms: int


@value
class RevokeResult:
    """A lease was revoked, with this number of keys."""

    lease_id: int
    deleted: int


class LockRequestState(IntEnum):
    """The state of an acquisition."""

    QUEUED = 1
    GRANTED = 2
    ENDED = 3


class Ending(IntEnum):
    """Why an acquisition ended."""

    RELEASED = 1
    """Released on request, or cancelled while it waited."""
    TIMED_OUT = 2
    """It waited for longer than `wait_ms`."""
    UNATTENDED = 3
    """Nobody waited for it any more, or confirmed the grant."""
    LEASE_EXPIRED = 4
    LEASE_REVOKED = 5


@value
class AcquireResult:
    """The current state of an acquisition; only an ending is final."""

    place: int
    """Its id; lower ones came first."""
    standing: LockRequestState
    lease_id: int = 0
    fences: tuple[Fence, ...] = ()
    """If granted, each lock with its token."""
    position: int = 0
    """If queued, the number of places ahead of it, in the longest of its queues."""
    holders: tuple[int, ...] = ()
    """If queued, the tokens of holders in its way, at most 16."""
    ending: Ending | None = None


@value
class ReleaseResult:
    """Whether the acquisition existed; if not, nothing changed."""

    released: bool


@value
class AttachResult:
    """The number of places that still exist."""

    attached: int


@value
class GuardResult:
    """The guard is set or removed."""

    prefix: bytes


@value
class MemberResult:
    """The member table has changed: the cluster, and the disk of one name.

    The answer to a `Bootstrap` is about no single name, so it has "" and 0.
    """

    cluster_id: int
    name: str
    disk_id: int


@value
class MarkerResult:
    """The index at which every node hashes its state for this nonce."""

    index: int
    nonce: int


@value
class UpgradeResult:
    """The version in force from the next entry on."""

    version: int


@value
class NameResult:
    """The name that the cluster has."""

    name: str


@value
class LimitsResult:
    """All limits, after a change."""

    limits: ApplyLimits


@value
class Refused:
    """The command changed nothing: `reason` is for programs, `message` for people."""

    reason: Reason
    message: str


@value
class Malformed(Refused):
    """Refused for its own content, before it was proposed: never part of the state."""

    limit: int | None = None
    actual: int | None = None


Result = (
    PutResult
    | DeleteResult
    | CasResult
    | UpdateResult
    | TxnResult
    | Unmet
    | InvariantResult
    | SessionResult
    | Resolved
    | Replayed
    | LeaseResult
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
    | Refused
)


@value
class Page:
    """Part of a range in key order; `more` says that entries follow the last one."""

    entries: tuple[KeyValue, ...]
    more: bool


OperationResult = PutResult | DeleteResult | UpdateResult | GetResult | Page | TxnResult
"""The result of one operation inside a transaction."""


@value
class LeaseDescription:
    """A lease with its keys, as `lease show` prints it; a list leaves the keys out."""

    lease_id: int
    ttl_ms: int
    remaining_ms: int
    keys: tuple[bytes, ...]
    key_count: int = 0
    """Number of its keys, even if `keys` is left out."""


@value
class LockRequestDescription:
    """One holder or waiter of a lock, as shown to people."""

    place: int
    owner: bytes
    lease_id: int
    mode: int
    token: int
    """Its token; 0 if it is queued."""
    since_ms: int
    """Cluster time of the grant or, if queued, of its arrival in the queue."""


@value
class LockDescription:
    """A lock in use: holders by token, waiters in queue order."""

    name: bytes
    capacity: int
    holders: tuple[LockRequestDescription, ...]
    waiters: tuple[LockRequestDescription, ...]
    holder_count: int
    waiter_count: int


# -- Answers of limited size
#
# Values are counted in reading order. One that does not fit into `reply_bytes` is left out and
# marked; a smaller one after it may still fit. Nothing but values is left out.


def bounded_unmet(unmet: Unmet, reply_bytes: int) -> Unmet:
    """Return `unmet` with at most `reply_bytes` of values."""
    return _Room(reply_bytes).unmet(unmet)


def value_bytes(result: Result | OperationResult) -> int:
    """Return the bytes of an answer's values, without encoding them."""
    if isinstance(result, PutResult | UpdateResult):  # the hot path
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


R = TypeVar("R", bound=OperationResult)


def bounded(result: R, reply_bytes: int) -> R:
    """Return `result` with at most `reply_bytes` of values."""
    if value_bytes(result) <= reply_bytes:  # the hot path
        return result
    fitting = _Room(reply_bytes).operation(result)
    assert isinstance(fitting, type(result))
    return fitting


class _Room:
    """The bytes that are left for values."""

    __slots__ = ("_left",)

    def __init__(self, reply_bytes: int) -> None:
        self._left = reply_bytes

    def operation(self, result: OperationResult) -> OperationResult:
        match result:
            case PutResult(entry, previous):
                return PutResult(self._entry(entry), self._optional(previous))
            case UpdateResult(entry, previous):
                return UpdateResult(self._optional(entry), self._optional(previous))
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


# -- Results as bytes, for answers that travel between nodes or are kept: {type u8, version u8,
#    body}
#
# Canonical, and bounded in depth: a kept answer holds no other kept answer, and a transaction
# inside another holds none.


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
}
"""The answers to mutations: kept for whoever asks again."""
_READS: dict[int, Form[Any]] = {
    16: layout(GetResult, entry=_MAYBE_ENTRY),
    17: layout(Page, more=FLAG, entries=_ENTRIES),
}


def _txn(results: dict[int, Form[Any]]) -> Form[TxnResult]:
    """Return the form of a transaction's result with these results of operations."""
    each = tagged("cannot stand in a transaction here", results)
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
        result=tagged("cannot be kept", {0: constant(None), **_KEPT}),
    ),
    15: layout(Replayed, revision=INT64, omitted=FLAG, result=tagged("cannot be kept", _KEPT)),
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
}

_RESULT_VERSION = 2
_FRAME = Struct("<BB")
_ENCODERS = {
    form.kind: (_FRAME.pack(kind, _RESULT_VERSION), form.encode) for kind, form in _LAYOUTS.items()
}
_ENCODERS[Malformed] = _ENCODERS[Refused]  # what travels between nodes has no numbers
_READERS = {kind: form.read for kind, form in _LAYOUTS.items()}


def encode_result(result: Result) -> bytes:
    """Encode one result; CodecError if a number or a length does not fit."""
    assert result.__class__ in _ENCODERS, f"{result!r} is no result"
    head, encode = _ENCODERS[result.__class__]
    try:
        return head + encode(result)
    except (struct_error, UnicodeEncodeError) as error:
        raise CodecError(f"{type(result).__name__} does not fit its encoding: {error}") from error


def decode_result(data: bytes) -> Result:
    """Decode one result; CodecError on anything else."""
    reader = Reader(data, "result")
    kind, version = reader.unpack(_FRAME)
    read = _READERS.get(kind)
    if read is None or version != _RESULT_VERSION:
        raise CodecError(f"result type {kind} version {version} is unknown to this node")
    result: Result = read(reader)
    reader.finish()
    return result


# -- The outline of an answer: what is kept for a retry if the whole answer is too large
#
# Status, numbers and revisions always stay: a false condition must never be replayed like a
# success. Values are left out first, then entries, results of operations, and lists.


_MISMATCH_BYTES = 4  # of one index, encoded


def truncate(result: Result, limit: int) -> Result:
    """Return an answer whose encoding has at most `limit` bytes, the same one if it has.

    Values in reading order stay as far as they fit. Where not even their keys do, an `Unmet` loses
    its entries, a transaction its results. One key and 400 bytes fit any answer.
    """
    if value_bytes(result) <= limit and len(encode_result(result)) <= limit:
        return result
    bare = _with_values(result, 0)
    room = limit - len(encode_result(bare))
    return _with_values(result, room) if room >= 0 else _shortest(bare, limit)


def restored(result: Result) -> Result:
    """Return an outlined answer with the key of `previous`, which was left out as a second copy."""
    match result:
        case PutResult(KeyValue() as entry, KeyValue(key=b"") as previous) | UpdateResult(
            KeyValue() as entry, KeyValue(key=b"") as previous
        ):
            return replace(result, previous=previous._replace(key=entry.key))
    return result


def _with_values(result: Result, size: int) -> Result:
    """Leave out the values that do not fit into `size`."""
    match result:
        case PutResult() | DeleteResult() | UpdateResult() | TxnResult():
            return bounded(result, size)
        case CasResult(succeeded, entry):
            return CasResult(succeeded, bounded(GetResult(entry), size).entry)
        case Unmet():
            return bounded_unmet(result, size)
    return result


def _shortest(bare: Result, limit: int) -> Result:
    """Leave out entries, results and list items, and the second copy of a key."""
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
    """Return a transaction's `Unmet` as an outline that fits into the transaction's."""
    others = len(encode_result(TxnResult(missed, ()))) - len(encode_result(missed))
    kept = truncate(missed, limit - others)
    assert isinstance(kept, Unmet)
    return kept
