"""The commands that a log entry can hold, and the reasons for refusing them; all are immutable.

A log entry is a batch: one stamp of cluster time, and the commands that arrived while the last
batch was being written.

A new command is a class and a line of `_LAYOUTS`. The unions `Mutation`, `Operation` and
`BareCommand` say where it is allowed: with an identity, in a transaction, or by itself.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import field
from enum import IntEnum, StrEnum
from functools import partial
from hashlib import blake2b
from struct import Struct
from struct import error as struct_error
from typing import Any, ClassVar, get_args

from kvraft.core.conditions import OPERAND, Condition, encode_condition, read_condition
from kvraft.core.layouts import (
    BYTES_8,
    BYTES_16,
    BYTES_32,
    FLAG,
    INT64,
    REST,
    TEXT_8,
    TEXT_16,
    U8,
    U16,
    U32,
    UINT16,
    CodecError,
    Form,
    Reader,
    UnknownCommandError,
    constant,
    framed,
    layout,
    many,
    one_of,
    tagged,
    value,
)
from kvraft.core.limits import LIMITS_SINCE, OF_ALL_VERSIONS, ApplyLimits
from kvraft.core.versions import FIRST_VERSION, NEWEST_VERSION

# -- Reasons for errors, and what an error says about the effect


class Outcome(StrEnum):
    """What an error says about its mutation: whether it was applied."""

    NOT_APPLIED = "NOT_APPLIED"
    UNKNOWN = "UNKNOWN"


class Reason(StrEnum):
    """Machine-readable reasons, the `reason` of ErrorInfo (docs/guarantees.md, table of errors)."""

    # Refused by the request's own content.
    INVALID = "INVALID"
    TOO_LARGE = "TOO_LARGE"
    TTL_OUT_OF_RANGE = "TTL_OUT_OF_RANGE"
    TOO_MANY_ENTRIES = "TOO_MANY_ENTRIES"
    # Refused by the state.
    LEASE_NOT_FOUND = "LEASE_NOT_FOUND"
    LEASE_EXISTS = "LEASE_EXISTS"
    LEASE_FULL = "LEASE_FULL"
    TOO_MANY_LEASES = "TOO_MANY_LEASES"
    MEMBER_UNKNOWN = "MEMBER_UNKNOWN"
    NO_SPACE = "NO_SPACE"
    OVERLOAD = "OVERLOAD"
    INVARIANT = "INVARIANT"
    WRONG_TYPE = "WRONG_TYPE"
    TOO_MANY_INVARIANTS = "TOO_MANY_INVARIANTS"
    STALE_FENCE = "STALE_FENCE"
    FENCE_REQUIRED = "FENCE_REQUIRED"
    DEADLOCK = "DEADLOCK"
    ALREADY_HELD = "ALREADY_HELD"
    UPGRADE_PENDING = "UPGRADE_PENDING"
    """Some members run a version that does not know this."""
    LOCK_MODE = "LOCK_MODE"
    """The lock is in use in another mode, or with another capacity."""
    TOO_MANY_WAITERS = "TOO_MANY_WAITERS"
    TOO_MANY_LOCKS = "TOO_MANY_LOCKS"
    TOO_MANY_GUARDS = "TOO_MANY_GUARDS"
    LOCK_NOT_FOUND = "LOCK_NOT_FOUND"
    # Refused for the identity of the request.
    KEY_REUSED = "KEY_REUSED"
    TOO_MANY_SESSIONS = "TOO_MANY_SESSIONS"
    SESSION_EXPIRED = "SESSION_EXPIRED"
    ABANDONED = "ABANDONED"
    # Refused, or lost, by the cluster's condition.
    OTHER_CLUSTER = "OTHER_CLUSTER"
    """The request names another cluster than this node's."""
    NO_QUORUM = "NO_QUORUM"
    NOT_LEADER = "NOT_LEADER"
    MEMBER_SILENT = "MEMBER_SILENT"
    """Leadership cannot be handed to a node that does not answer."""
    DEADLINE = "DEADLINE"
    UNKNOWN_RESULT = "UNKNOWN_RESULT"
    SHUTTING_DOWN = "SHUTTING_DOWN"
    # Reads.
    COMPACTED = "COMPACTED"
    FUTURE = "FUTURE"
    # The node itself.
    CORRUPT = "CORRUPT"


# -- Actions of `Update` on one value: all are done in order, or none
#
# Actions are pure functions from a value (None: absent) to a value. What a value does not allow
# (overflow, wrong type, too large) is a refusal, never an exception.


class ActionKind(IntEnum):
    """The kinds of action; the operand of each is in `operand`."""

    SET = 1
    """bytes."""
    DELETE = 2
    """None."""
    ADD = 3
    """int64, to an int64 (absent counts as 0); refused on overflow."""
    MIN = 4
    """int64: keep the smaller of both; absent becomes the operand."""
    MAX = 5
    """int64: keep the larger."""
    APPEND = 6
    """bytes."""
    SET_IF_ABSENT = 7
    """bytes."""
    JSON_SET = 8
    """JSON text as bytes, to be set at `pointer`. Its parent must exist; an absent key counts as an
    empty object."""
    JSON_ADD = 9
    """int or float, to be added at `pointer`; a missing member counts as 0."""
    JSON_REMOVE = 10
    """No operand; removes the place at `pointer`, if it exists."""


@value
class Action:
    """One step of an update."""

    kind: ActionKind
    operand: bytes | int | float | None = None
    pointer: str = ""


# -- Commands


EMPTY_SLOT = 0
"""Disk id of a member whose disk is not known yet."""


@value
class Put:
    """Write a key; its lease is replaced unless `keep_lease` is set."""

    key: bytes
    value: bytes
    lease_id: int | None = None
    ttl_ms: int | None = None
    keep_lease: bool = False
    return_previous: bool = False


@value
class Delete:
    """Delete one key; if it is absent, there is no error and no new revision."""

    key: bytes
    return_previous: bool = False


@value
class DeleteRange:
    """Delete start <= key < end (None: no upper bound), all at one revision."""

    start: bytes
    end: bytes | None


@value
class Expect:
    """What a compare-and-set expects of the current entry; every field that is set must match."""

    absent: bool = False
    value: bytes | None = None
    version: int | None = None
    mod_revision: int | None = None
    create_revision: int | None = None


ABSENT = Expect(absent=True)


@value
class CompareAndSet:
    """Write a key if its current entry is as `expect` demands."""

    key: bytes
    value: bytes
    expect: Expect
    lease_id: int | None = None
    ttl_ms: int | None = None
    keep_lease: bool = False


@value
class Update:
    """Apply actions to one key, in order, in one step; its lease stays unless one is set."""

    key: bytes
    actions: tuple[Action, ...]
    lease_id: int | None = None
    ttl_ms: int | None = None
    keeps_lease: ClassVar[bool] = True


@value
class DetachingUpdate(Update):
    """An update after which the key has no lease, even if no action writes or there is none."""

    keeps_lease: ClassVar[bool] = False


@value
class Get:
    """Read one key inside a transaction; it sees the writes before it."""

    key: bytes


@value
class GetRange:
    """Read start <= key < end inside a transaction, at most `limit` entries."""

    start: bytes
    end: bytes | None
    limit: int
    keys_only: bool = False


@value
class Txn:
    """Evaluate `condition` (None: true), then do `then` or `orelse`, in order, at one revision.

    If one operation is refused, none is applied. A Txn inside another one must not contain a third.
    """

    condition: Condition | None
    then: tuple["Operation", ...]
    orelse: tuple["Operation", ...] = ()


Operation = Put | Delete | DeleteRange | Update | DetachingUpdate | Get | GetRange | Txn


@value
class LeaseGrant:
    """Grant a lease; `lease_id` None lets the store choose."""

    ttl_ms: int
    lease_id: int | None = None


@value
class LeaseKeepAlive:
    """Renew a lease: it ends at cluster time + its TTL."""

    lease_id: int


@value
class LeaseRevoke:
    """End a lease now, with its keys, at one revision."""

    lease_id: int


@value
class SetInvariant:
    """Set a condition for all later values of a key, or (`is_prefix`) of all keys under a prefix.

    `minimum` and `maximum` apply to int64 values.
    """

    key: bytes
    is_prefix: bool
    minimum: int | None = None
    maximum: int | None = None
    immutable: bool = False

    @property
    def is_removal(self) -> bool:
        """Whether it demands nothing, which removes the invariant."""
        return self.minimum is None and self.maximum is None and not self.immutable


class LockMode(IntEnum):
    """Who may hold a lock at the same time.

    Counted places never share a lock with exclusive or shared ones.
    """

    EXCLUSIVE = 1
    SHARED = 2
    """Together with other shared holders, but after every exclusive place that was there first."""
    COUNTED = 3
    """Up to `capacity` holders; all places of the lock must name the same capacity."""


@value
class Acquire:
    """Queue for one or several locks; they are granted together, each with its token.

    The acquisition is known by `key`: if that is sent again, the answer is about the same place.
    """

    key: bytes
    names: tuple[bytes, ...]
    """Names of the locks, sorted and distinct; several only in exclusive mode."""
    mode: LockMode = LockMode.EXCLUSIVE
    capacity: int = 1
    lease_id: int | None = None
    ttl_ms: int | None = None
    """Grant a lease for this acquisition, instead of using `lease_id`. It ends if the wait does."""
    owner: bytes = b""
    """The owner: a task that uses the same id for all its locks, so that deadlocks are found.
    Empty: unknown."""
    wait_ms: int | None = None
    """Longest wait in milliseconds of cluster time; 0: do not queue; None: no limit."""
    max_hold_ms: int | None = None
    """Report the lock if it is held for longer; nothing else happens."""


@value
class Attach:
    """Keep places alive whose clients still wait; those that nobody attaches to end."""

    places: tuple[int, ...]


@value
class Confirm:
    """Confirm a grant; one that nobody confirms is taken back."""

    key: bytes


@value
class Fence:
    """Claims that the current holder of `lock` has exactly this token."""

    lock: bytes
    token: int


@value
class Release:
    """End an acquisition, held or queued, named by its key or by the fence of one of its locks.

    `end_lease` also ends its lease, with everything attached, at the same revision.
    `unless_confirmed` is set by a node that saw a stream break: a grant that its client has
    confirmed is then kept.
    """

    key: bytes | None = None
    fence: Fence | None = None
    end_lease: bool = False
    unless_confirmed: bool = False


@value
class GuardPrefix:
    """Let only the exclusive holder of a lock change keys under a prefix.

    The lock is `lock` or, with `per_key`, the one named like the key.
    """

    prefix: bytes
    lock: bytes | None = None
    per_key: bool = False

    @property
    def is_removal(self) -> bool:
        """Whether it names no lock, which removes the guard."""
        return self.lock is None and not self.per_key


@value
class SessionOpen:
    """Open a session, under an id that is never used again."""


@value
class SessionClose:
    """End a session; the outcomes of its mutations are no longer available."""

    session_id: int


@value
class SessionRequestId:
    """The identity of a session's mutation: its number, and the first one without an answer."""

    session_id: int
    sequence: int
    first_unacked: int


@value
class KeyRequestId:
    """An identity that the caller chose, kept for `key_retention_ms` after the mutation."""

    key: bytes


RequestId = SessionRequestId | KeyRequestId


@value
class Resolve:
    """Ask for the final outcome of an identity; if there is none, the identity is invalidated."""

    identity: RequestId


@value
class Member:
    """A member of the cluster, with the disk that may vote under its name."""

    name: str
    disk_id: int
    command_version: int = FIRST_VERSION


@value
class Bootstrap:
    """Set the cluster's identity, members and limits; only the first one has an effect."""

    cluster_id: int
    members: tuple[Member, ...]
    limits: ApplyLimits


@value
class MemberDisk:
    """Bind a member's name to another disk, after its old one was lost."""

    member: Member


@value
class Peer:
    """A member as a configuration lists it."""

    name: str
    address: str = ""
    """Where other nodes reach it; empty: unknown."""
    is_learner: bool = False
    since: int = 0
    """The applied index when it was added. Any earlier member of this name was removed by then."""


@value
class Configure:
    """Replace the list of members. It counts from when it is in a log, so it is never refused."""

    generation: int
    """One more than that of the list which it replaces; the list of `Bootstrap` has 0."""
    peers: tuple[Peer, ...]
    """In the order of their names."""


@value
class HashMarker:
    """Make every node hash its state at this entry's index; `nonce` tells markers apart."""

    nonce: int


@value
class Upgrade:
    """Use a newer version (`versions`) from the next entry on; every member knows it."""

    version: int


@value
class NameCluster:
    """Give the cluster the name that all members have in their settings; it keeps the first."""

    name: str


@value
class Limit:
    """One of `ApplyLimits`, by name."""

    name: str
    value: int


@value
class SetLimits:
    """Change some of the limits that the cluster began with."""

    limits: tuple[Limit, ...]


Mutation = (
    Put
    | Delete
    | DeleteRange
    | CompareAndSet
    | Update
    | DetachingUpdate
    | Txn
    | LeaseGrant
    | LeaseRevoke
    | SetInvariant
    | GuardPrefix
    | Release
)
"""Commands that can have an identity and fences and, if they write keys, a condition."""


@value
class Request:
    """A mutation with what decides whether it is applied: identity, fences and condition."""

    mutation: Mutation
    condition: Condition | None = None
    identity: RequestId | None = None
    fences: tuple[Fence, ...] = ()
    """All must be valid when the command begins."""
    digest: bytes | None = field(default=None, compare=False, repr=False)
    """The request's hash, if decoding has computed it (`request_hash`)."""


BareCommand = (
    Mutation
    | LeaseKeepAlive
    | Acquire
    | Attach
    | Confirm
    | SessionOpen
    | SessionClose
    | Resolve
    | Bootstrap
    | MemberDisk
    | HashMarker
    | Upgrade
    | SetLimits
    | NameCluster
    | Configure
)
Command = BareCommand | Request


@value
class Entry:
    """One log entry: a stamp of cluster time (None: no time passes) and commands, possibly none."""

    stamp_ms: int | None
    commands: tuple[Command, ...]


# -- Parts of commands as bytes


_ACTION = layout(Action, kind=one_of(ActionKind), pointer=TEXT_16, operand=OPERAND)
_EXPECT = layout(
    Expect,
    "absent value version mod_revision create_revision",
    version=INT64,
    mod_revision=INT64,
    create_revision=INT64,
    value=BYTES_32,
)
_ABSENT = _EXPECT.encode(ABSENT)


def _read_expect(reader: Reader) -> Expect:
    return ABSENT if reader.accept(_ABSENT) else _EXPECT.read(reader)


_IDENTITIES: dict[int, Form[Any]] = {
    1: layout(SessionRequestId, session_id=INT64, sequence=INT64, first_unacked=INT64),
    2: layout(KeyRequestId, key=BYTES_8),
}
_IDENTITY: Form[RequestId] = tagged("is no identity", _IDENTITIES)
_MAYBE_IDENTITY: Form[RequestId | None] = tagged(
    "is no identity", {0: constant(None), **_IDENTITIES}
)
_FENCE = layout(Fence, lock=BYTES_16, token=INT64)
FENCES = many(U8, _FENCE)
NAMES = many(U16, BYTES_16)
"""The names of several locks."""
MEMBER = layout(Member, name=TEXT_8, disk_id=INT64, command_version=UINT16)
CONFIGURATION = layout(
    Configure,
    generation=INT64,
    peers=many(U8, layout(Peer, is_learner=FLAG, since=INT64, name=TEXT_8, address=TEXT_8)),
)
LIMITS = layout(ApplyLimits, **dict.fromkeys(OF_ALL_VERSIONS, INT64))
"""All but the newer ones, which stand behind it in a state."""
INVARIANT = layout(
    SetInvariant, "is_prefix minimum maximum immutable", minimum=INT64, maximum=INT64, key=REST
)
GUARD = layout(GuardPrefix, "lock per_key", prefix=BYTES_16, lock=REST)


def _read_version(reader: Reader) -> int:
    version = UINT16.read(reader)
    if version > NEWEST_VERSION:
        raise UnknownCommandError(
            f"the cluster uses version {version}; this node knows up to {NEWEST_VERSION}"
        )
    return version


# -- The commands, and the operations of transactions, by type


_HEAD: dict[str, Form[Any]] = {"lease_id": INT64, "ttl_ms": INT64, "key": BYTES_16}
_LAYOUTS: dict[int, Form[Any]] = {  # 12 and 17 are transactions and requests, further down
    1: layout(Put, "lease_id ttl_ms keep_lease return_previous", **_HEAD, value=REST),
    2: layout(
        CompareAndSet,
        "lease_id ttl_ms keep_lease",
        **_HEAD,
        expect=Form(_EXPECT.encode, _read_expect),
        value=REST,
    ),
    3: layout(Delete, return_previous=FLAG, key=REST),
    4: layout(DeleteRange, "end", start=BYTES_16, end=REST),
    5: layout(LeaseGrant, "lease_id", lease_id=INT64, ttl_ms=INT64),
    6: layout(LeaseKeepAlive, lease_id=INT64),
    7: layout(LeaseRevoke, lease_id=INT64),
    8: layout(Bootstrap, cluster_id=INT64, members=many(U8, MEMBER), limits=LIMITS),
    9: layout(MemberDisk, member=MEMBER),
    10: layout(HashMarker, nonce=INT64),
    11: layout(Update, "lease_id ttl_ms", **_HEAD, actions=many(U16, _ACTION)),
    13: INVARIANT,
    14: layout(SessionOpen),
    15: layout(SessionClose, session_id=INT64),
    16: layout(Resolve, identity=_IDENTITY),
    18: layout(Get, key=REST),
    19: layout(GetRange, "end keys_only", limit=INT64, start=BYTES_16, end=REST),
    20: layout(
        Acquire,
        "lease_id ttl_ms wait_ms max_hold_ms",
        mode=one_of(LockMode),
        capacity=INT64,
        lease_id=INT64,
        ttl_ms=INT64,
        wait_ms=INT64,
        max_hold_ms=INT64,
        key=BYTES_8,
        owner=BYTES_8,
        names=NAMES,
    ),
    21: layout(Attach, places=many(U32, INT64)),
    22: layout(Confirm, key=REST),
    23: layout(Release, "key fence end_lease unless_confirmed", key=BYTES_8, fence=_FENCE),
    24: GUARD,
    25: layout(Upgrade, version=Form(UINT16.encode, _read_version)),
    26: layout(SetLimits, limits=many(U8, layout(Limit, name=TEXT_8, value=INT64))),
    27: layout(NameCluster, name=TEXT_8),
    28: layout(DetachingUpdate, "lease_id ttl_ms", **_HEAD, actions=many(U16, _ACTION)),
    29: CONFIGURATION,
}
_SINCE = {25: 3, 26: 3, 27: 4, 28: 4, 29: 4}
"""The version that a type came with, if not the first: older nodes stop at it."""


# -- Transactions: the condition, and two lists of operations {type u8, length u32, body}
#
# A transaction inside another holds none itself: that bounds the depth.


def _txn(operations: dict[int, Form[Any]]) -> Form[Txn]:
    """Return the form of a transaction of these operations."""
    bodies = {kind: framed(U32, form) for kind, form in operations.items()}
    branch = many(U16, tagged("cannot stand in a transaction here", bodies))
    condition = Form(encode_condition, read_condition)
    return layout(Txn, condition=condition, then=branch, orelse=branch)


_TXN = 12
_OPERATIONS = {kind: form for kind, form in _LAYOUTS.items() if form.kind in get_args(Operation)}
_LAYOUTS[_TXN] = _txn({**_OPERATIONS, _TXN: _txn(_OPERATIONS)})


# -- Requests as bytes: the identity, then what is asked {condition, fences, type u8, body}


REQUEST_HASH_BYTES = 16
"""Bytes of a request's hash: 64 bits prevent accidents, twice as many also protect from intent."""
_REQUEST = 17
_hash = partial(blake2b, digest_size=REQUEST_HASH_BYTES)
_PLAIN = b"\0\0"  # no condition, no fences
_USUAL = Struct("<B3q2sB")  # _BY_SESSION, its numbers, _PLAIN, type
_BY_SESSION, _SESSION_BYTES = 1, 25
_MUTATIONS = {kind: form for kind, form in _LAYOUTS.items() if form.kind in get_args(Mutation)}
_MUTATION: Form[Mutation] = tagged("is no mutation", _MUTATIONS)


def request_hash(
    mutation: Mutation, condition: Condition | None, fences: tuple[Fence, ...]
) -> bytes:
    """Hash a request without its identity: two requests that ask the same have the same hash."""
    return _hash(_encode_asked(mutation, condition, fences)).digest()


def _encode_asked(
    mutation: Mutation, condition: Condition | None, fences: tuple[Fence, ...]
) -> bytes:
    # No version in here: a newer node must recognise what an older one has proposed.
    plain = condition is None and not fences  # most are so
    head = _PLAIN if plain else encode_condition(condition) + FENCES.encode(fences)
    return head + _MUTATION.encode(mutation)


def _read_request(reader: Reader) -> Request:
    data, start, end = reader.data, reader.offset, reader.end
    if start + _USUAL.size <= end:  # most are in a session, and plain
        by, session_id, sequence, first_unacked, plain, kind = _USUAL.unpack_from(data, start)
        if by == _BY_SESSION and plain == _PLAIN and kind in _MUTATIONS:
            reader.offset = start + _USUAL.size
            session = SessionRequestId(session_id, sequence, first_unacked)
            asked = memoryview(data)[start + _SESSION_BYTES : end]
            return Request(_MUTATIONS[kind].read(reader), None, session, (), _hash(asked).digest())
    identity = _MAYBE_IDENTITY.read(reader)
    digest = None if identity is None else _hash(reader.ahead()).digest()
    condition, fences = read_condition(reader), FENCES.read(reader)
    return Request(_MUTATION.read(reader), condition, identity, fences, digest)


# -- Whole commands as bytes: {type u8, version u8, flags u8, body length u32} and the body
#
# The encoding is canonical: what decodes encodes to the same bytes again, so that a request can be
# recognised by the hash of its command. Layouts never change; a new layout is a new version, and an
# older node stops at it instead of guessing. The flags are the room for what a later version adds
# to every command (who asks, under which revision of the rights): an unknown bit is refused like an
# unknown version.


_FRAME = Struct("<BBBI")
_ENCODERS = {
    form.kind: (kind, form.encode)
    for kind, form in _LAYOUTS.items()
    if form.kind in get_args(Command)
}
_READERS = {
    kind: (_LAYOUTS[kind].read, re.sub("(?<!^)(?=[A-Z])", "_", of.__name__).lower())
    for of, (kind, _) in _ENCODERS.items()
} | {_REQUEST: (_read_request, "request")}
"""By type byte: what reads a command, and the name that errors give it."""


_TYPES = {form.kind: kind for kind, form in _LAYOUTS.items()}


def version_of(command: Command | Operation) -> int:
    """Return the version that must be in force for a command and all that it contains."""
    if isinstance(command, Request):
        return version_of(command.mutation)
    if isinstance(command, SetLimits):
        return max([_SINCE[26], *(LIMITS_SINCE.get(each.name, 0) for each in command.limits)])
    inner = (*command.then, *command.orelse) if isinstance(command, Txn) else ()
    return max((_SINCE.get(_TYPES[command.__class__], FIRST_VERSION), *map(version_of, inner)))


def encode_command(command: Command) -> bytes:
    """Encode one command; CodecError if a number or a length does not fit (see `validate`)."""
    return encode_known(command)[0]


def encode_known(command: Command) -> tuple[bytes, Command]:
    """Encode one command; return also what decoding gives, so that a leader need not decode."""
    try:
        if isinstance(command, Request):
            mutation, condition, fences = command.mutation, command.condition, command.fences
            asked, identity = _encode_asked(mutation, condition, fences), command.identity
            kind, head, body = _REQUEST, _MAYBE_IDENTITY.encode(identity), asked
            if identity is not None and command.digest is None:
                command = Request(mutation, condition, identity, fences, _hash(asked).digest())
        else:
            assert command.__class__ in _ENCODERS, f"{command!r} is no command"
            kind, encode = _ENCODERS[command.__class__]
            head, body = b"", encode(command)
        frame = _FRAME.pack(kind, _SINCE.get(kind, FIRST_VERSION), 0, len(head) + len(body))
        return b"".join((frame, head, body)), command
    except (struct_error, UnicodeEncodeError) as error:
        raise CodecError(f"{type(command).__name__} does not fit its encoding: {error}") from error


def decode_command(data: bytes) -> Command:
    """Decode one command; CodecError, or UnknownCommandError where a newer version is needed."""
    reader = Reader(data, "command")
    command = read_command(reader)
    reader.finish()
    return command


def read_command(reader: Reader) -> Command:
    """Read one command from a longer encoding."""
    kind, version, flags, size = reader.unpack(_FRAME)
    known = _READERS.get(kind)
    if known is None or version > NEWEST_VERSION or flags:
        needed = max(version, NEWEST_VERSION + 1)
        raise UnknownCommandError(
            f"command type {kind} version {version} flags {flags:#04x} needs command version"
            f" {needed}; this node knows up to {NEWEST_VERSION}"
        )
    if version != _SINCE.get(kind, FIRST_VERSION):
        raise CodecError(f"command type {kind} has version {version}, which was never released")
    read, subject = known
    body = reader.part(size, subject)
    command: Command = read(body)
    if body.offset != body.end:
        body.finish()
    return command


# -- Log entries as bytes: {version u8, flags u8, stamp i64, count u32} and the commands' frames
#
# Whatever the bytes: CodecError (UnknownCommandError where a newer version is needed), and nothing
# else.


ENTRY_VERSION = 2
"""Raised whenever `apply` makes something else of an entry, not only where its bytes change."""
_HEADER = Struct("<BBqI")
_STAMPED, _REBINDS = 1, 2  # the other flags are room for what a later version says of a whole entry


def encode_entry(entry: Entry) -> bytes:
    """Encode an entry; CodecError if a number or a length does not fit (see `validate`)."""
    commands = [encode_command(command) for command in entry.commands]
    return assemble_entry(entry.stamp_ms, commands, rebinds=rebinds(entry.commands))


def rebinds(commands: Iterable[Command]) -> bool:
    """Return whether these commands change the members, or give one of them another disk."""
    return any(command.__class__ in (MemberDisk, Configure) for command in commands)


def assemble_entry(
    stamp_ms: int | None, commands: Sequence[bytes], *, rebinds: bool = False
) -> bytes:
    """Make an entry of commands that are encoded already (a batch; forwarded commands)."""
    flags = (0 if stamp_ms is None else _STAMPED) | (_REBINDS if rebinds else 0)
    return b"".join((_HEADER.pack(ENTRY_VERSION, flags, stamp_ms or 0, len(commands)), *commands))


def members_in(payload: memoryview) -> tuple[dict[str, int], tuple[Peer, ...]] | None:
    """Return the disks that an entry gives to members, and its list of members, if it has one.

    None for all other entries.
    """
    if len(payload) < _HEADER.size or not payload[1] & _REBINDS:
        return None
    commands = decode_entry(bytes(payload)).commands
    members = [command.member for command in commands if isinstance(command, MemberDisk)]
    lists = [command.peers for command in commands if isinstance(command, Configure)]
    return {member.name: member.disk_id for member in members}, lists[-1] if lists else ()


def decode_entry(data: bytes) -> Entry:
    """Decode an entry; CodecError, or UnknownCommandError where a newer version is needed."""
    reader = Reader(data, "entry")
    version, flags, stamp_ms, count = reader.unpack(_HEADER)
    if version > ENTRY_VERSION or flags > _STAMPED | _REBINDS:
        raise UnknownCommandError(
            f"entry version {version} flags {flags:#04x} needs entry version"
            f" {max(version, ENTRY_VERSION + 1)}; this node knows up to {ENTRY_VERSION}"
        )
    if version < ENTRY_VERSION:
        raise CodecError(
            f"this kvraft cannot use the log, which has entries of version {version}: save a backup"
            " with the kvraft that wrote it, then start a new cluster with --restore"
        )
    if stamp_ms and not flags & _STAMPED:
        raise CodecError(f"entry: stamp {stamp_ms} without its flag")
    commands = tuple([read_command(reader) for _ in range(count)])
    reader.finish()
    if rebinds(commands) is not bool(flags & _REBINDS):
        raise CodecError(f"entry: flags {flags:#04x} are wrong about a member's disk")
    return Entry(stamp_ms if flags & _STAMPED else None, commands)
