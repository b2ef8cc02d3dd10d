"""The commands of the replicated log, and the layouts of their fields.

A log entry holds a timestamp and a batch of commands. To add a command, define its class with
`@declare` (see `declarations`). Then add the class to each union that applies:
- `Mutation`, if it can carry a request ID.
- `Operation`, if it can be part of a transaction.
- `BareCommand`, if it can be sent without a `Request` wrapper.

The commands of etcd's API are in `etcd_commands`, and those for users, roles and quotas in
`access_commands`. `encoding` encodes whole commands and log entries.
"""

from dataclasses import field
from enum import IntEnum
from typing import Any, ClassVar

from kvraft.core.format.access_commands import (
    AccessCommand,
    Caller,
    LoginCommand,
)
from kvraft.core.format.conditions import (
    OPERAND,
    Condition,
    Exact,
    encode_condition,
    read_condition,
)
from kvraft.core.format.declarations import (
    DECLARATIONS,
    Right,
    custom,
    declare,
    fields,
    forms_by_number,
)
from kvraft.core.format.etcd_commands import EtcdCommand
from kvraft.core.format.import_commands import ImportKeys
from kvraft.core.format.layouts import (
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
from kvraft.core.format.limits import OF_ALL_VERSIONS, ApplyLimits
from kvraft.core.format.reasons import Outcome as Outcome  # noqa: PLC0414 - exported
from kvraft.core.format.reasons import Reason as Reason  # noqa: PLC0414 - exported
from kvraft.core.format.turns import turn_name
from kvraft.core.format.versions import (
    DATED_RESTORES_SINCE,
    FIRST_VERSION,
    NEWEST_VERSION,
)

# -- The actions of an `Update`, applied atomically and in order
# Each action is a pure function from a key's old value (None if absent) to its new value. An
# overflow, a wrong type or an oversized result is returned as a `Refused` error, never raised.


class ActionKind(IntEnum):
    SET = 1
    """Replaces the value with the operand, which is a byte string."""
    DELETE = 2
    """Takes no operand."""
    ADD = 3
    """Adds an int64 to the value; an absent key counts as 0. An overflow is rejected."""
    MIN = 4
    """Keeps the smaller of the value and an int64 operand; an absent key is set to the operand."""
    MAX = 5
    """Keeps the larger of the value and an int64 operand."""
    APPEND = 6
    """Appends the operand, which is a byte string, to the value."""
    SET_IF_ABSENT = 7
    """Writes the operand, which is a byte string, only if the key is absent."""
    JSON_SET = 8
    """Sets `pointer` to the operand, which is JSON text. The parent element must exist; an absent
    key counts as an empty object.
    """
    JSON_ADD = 9
    """Adds a number to the number at `pointer`; a missing member counts as 0."""
    JSON_REMOVE = 10
    """Removes the JSON element at `pointer`, if it exists. This action takes no operand."""


@value
class Action:
    kind: ActionKind
    operand: bytes | int | float | Exact | None = None
    pointer: str = ""


_ACTION = layout(Action, kind=one_of(ActionKind), pointer=TEXT_16, operand=OPERAND)


# -- Commands


EMPTY_SLOT = 0
"""Placeholder for the ID of a member's data directory (its disk ID) while that ID is unknown."""


_LEASED_KEY: dict[str, Form[Any]] = {"lease_id": INT64, "ttl_ms": INT64, "key": BYTES_16}


@declare(1, since=2, right=Right.PER_REQUEST, audited=False)
class Put:
    """Write a key; its lease is replaced unless `keep_lease` is set."""

    key: bytes
    value: bytes
    lease_id: int | None = None
    ttl_ms: int | None = None
    keep_lease: bool = False
    return_previous: bool = False

    LAYOUT = fields("lease_id ttl_ms keep_lease return_previous", **_LEASED_KEY, value=REST)


@declare(3, since=2, right=Right.PER_REQUEST, audited=False)
class Delete:
    """Delete one key. Deleting an absent key is not an error and creates no revision."""

    key: bytes
    return_previous: bool = False

    LAYOUT = fields(return_previous=FLAG, key=REST)


@declare(4, since=2, right=Right.PER_REQUEST, audited=False)
class DeleteRange:
    """Delete all keys with start <= key < end in one revision; `end=None` means no upper bound."""

    start: bytes
    end: bytes | None

    LAYOUT = fields("end", start=BYTES_16, end=REST)


@value
class Expect:
    """The expected state of a key in a compare-and-set. Every field that is set must match.

    From cluster version 11, an absent key has version and revisions 0.
    """

    absent: bool = False
    value: bytes | None = None
    version: int | None = None
    mod_revision: int | None = None
    create_revision: int | None = None


ABSENT = Expect(absent=True)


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


@declare(2, since=2, right=Right.PER_REQUEST, audited=False)
class CompareAndSet:
    """Write a key if its current entry matches `expect`."""

    key: bytes
    value: bytes
    expect: Expect
    lease_id: int | None = None
    ttl_ms: int | None = None
    keep_lease: bool = False

    LAYOUT = fields(
        "lease_id ttl_ms keep_lease",
        **_LEASED_KEY,
        expect=Form(_EXPECT.encode, _read_expect),
        value=REST,
    )


@declare(11, since=2, right=Right.PER_REQUEST, audited=False)
class Update:
    """Apply actions to one key atomically. The key keeps its lease unless a new lease is given."""

    key: bytes
    actions: tuple[Action, ...]
    lease_id: int | None = None
    ttl_ms: int | None = None
    keeps_lease: ClassVar[bool] = True

    LAYOUT = fields("lease_id ttl_ms", **_LEASED_KEY, actions=many(U16, _ACTION))


@declare(28, since=4, right=Right.PER_REQUEST, audited=False)
class DetachingUpdate(Update):
    """An update that also detaches the key from its lease, even if no action changes the value."""

    keeps_lease: ClassVar[bool] = False

    LAYOUT = fields("lease_id ttl_ms", **_LEASED_KEY, actions=many(U16, _ACTION))


@declare(18, since=2, right=Right.PER_REQUEST, audited=False)
class Get:
    """Read one key inside a transaction, including the transaction's earlier writes."""

    key: bytes

    LAYOUT = fields(key=REST)


@declare(19, since=2, right=Right.PER_REQUEST, audited=False)
class GetRange:
    """Read start <= key < end inside a transaction, at most `limit` entries."""

    start: bytes
    end: bytes | None
    limit: int
    keys_only: bool = False

    LAYOUT = fields("end keys_only", limit=INT64, start=BYTES_16, end=REST)


_SingleOperation = Put | Delete | DeleteRange | Update | DetachingUpdate | Get | GetRange
_TXN = 12


def _txn_layout(kind: Any) -> Form[Any]:
    """Return the codec of a transaction: the condition, then two lists of operations {type u8,
    length u32, body}. A nested transaction cannot contain another, which bounds the recursion.
    """

    def with_operations(operations: dict[int, Form[Any]]) -> Form[Any]:
        bodies = {number: framed(U32, form) for number, form in operations.items()}
        branch = many(U16, tagged("is not allowed at this position in a transaction", bodies))
        condition = Form(encode_condition, read_condition)
        return layout(kind, condition=condition, then=branch, orelse=branch)

    single = forms_by_number(_SingleOperation)
    return with_operations({**single, _TXN: with_operations(single)})


@declare(_TXN, since=2, right=Right.PER_REQUEST, audited=False)
class Txn:
    """A transaction: run the `then` operations if the condition is true or absent, else `orelse`.

    All writes share one revision. If any operation is rejected, none is applied. Transactions can
    be nested one level deep.
    """

    condition: Condition | None
    then: tuple[Operation, ...]
    orelse: tuple[Operation, ...] = ()

    LAYOUT = _txn_layout


Operation = _SingleOperation | Txn


@declare(5, since=2, right=Right.ANY_USER, audited=False)
class LeaseGrant:
    """Grant a lease. If `lease_id` is None, the store chooses the ID."""

    ttl_ms: int
    lease_id: int | None = None

    LAYOUT = fields("lease_id", lease_id=INT64, ttl_ms=INT64)


@declare(6, since=2, right=Right.PER_REQUEST, audited=False)
class LeaseKeepAlive:
    """Renew a lease, so that it expires one TTL after the current cluster time."""

    lease_id: int

    LAYOUT = fields(lease_id=INT64)


@declare(57, since=6, right=Right.PER_REQUEST, audited=False)
class RenewLeases:
    """Renew several leases, each as by `LeaseKeepAlive`. Nodes merge keepalives into this command.

    With access control on, or in a dry run, the command skips each lease that the caller may not
    renew, and each lease whose keys exceed what is left of `RENEWAL_CHECKED_KEYS`.
    """

    lease_ids: tuple[int, ...]

    LAYOUT = fields(lease_ids=many(U16, INT64))


@declare(7, since=2, right=Right.PER_REQUEST, audited=True)
class LeaseRevoke:
    """Revoke a lease and delete its keys in one revision."""

    lease_id: int

    LAYOUT = fields(lease_id=INT64)


@declare(13, since=2, right=Right.ADMIN, audited=True)
class SetInvariant:
    """Constrain all future values of a key or, with `is_prefix`, of all keys under a prefix.

    `minimum` and `maximum` apply to int64 values.
    """

    key: bytes
    is_prefix: bool
    minimum: int | None = None
    maximum: int | None = None
    immutable: bool = False

    LAYOUT = fields("is_prefix minimum maximum immutable", minimum=INT64, maximum=INT64, key=REST)

    @property
    def is_removal(self) -> bool:
        """Whether the command sets no constraint and therefore removes the invariant."""
        return self.minimum is None and self.maximum is None and not self.immutable


INVARIANT: Form[SetInvariant] = DECLARATIONS[SetInvariant].form


class LockMode(IntEnum):
    """How a lock is shared. A lock in use as a semaphore (COUNTED) accepts no other mode."""

    EXCLUSIVE = 1
    SHARED = 2
    """A read lock: it can have several holders, but never overtakes a waiting exclusive request."""
    COUNTED = 3
    """A semaphore with up to `capacity` holders; all requests must specify the same capacity."""
    TURN = 4
    """A turn on the key that the request names: see `turns`. Needs cluster version 11."""


NAMES = many(U16, BYTES_16)


@declare(20, since=2, right=Right.PER_REQUEST, audited=False)
class Acquire:
    """Request one or more locks, which are granted atomically, each with a fencing token.

    The client chooses `key` as a unique ID. A retry with that key returns the request's state.
    """

    key: bytes
    names: tuple[bytes, ...]
    """Lock names, sorted and distinct. Only exclusive mode allows more than one name."""
    mode: LockMode = LockMode.EXCLUSIVE
    capacity: int = 1
    lease_id: int | None = None
    ttl_ms: int | None = None
    """If set, a lease with this TTL is created for the lock. It is revoked if acquisition fails."""
    owner: bytes = b""
    """ID of the task that takes the lock, used for deadlock detection; empty if unknown."""
    wait_ms: int | None = None
    """Maximum wait for the lock. With 0 a busy lock fails at once; None waits indefinitely."""
    max_hold_ms: int | None = None
    """A lock that is held longer than this is reported to operators, but is not released."""

    LAYOUT = fields(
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
    )

    @property
    def table_names(self) -> tuple[bytes, ...]:
        """The request's names in the lock table, where turns have a namespace of their own."""
        return (turn_name(self.names[0]),) if self.mode is LockMode.TURN else self.names


@declare(21, since=2, right=Right.NODE_ONLY, audited=False)
class Attach:
    """A keepalive for queued lock requests. Without keepalives, a queued request expires."""

    places: tuple[int, ...]

    LAYOUT = fields(places=many(U32, INT64))


@declare(22, since=2, right=Right.PER_REQUEST, audited=False)
class Confirm:
    """Confirm that the client has received a lock grant. Unconfirmed grants are revoked."""

    key: bytes

    LAYOUT = fields(key=REST)


@value
class Fence:
    """A lock name and a fencing token, which is valid only while its holder has the lock."""

    lock: bytes
    token: int


_FENCE = layout(Fence, lock=BYTES_16, token=INT64)
FENCES = many(U8, _FENCE)


@declare(23, since=2, right=Right.PER_REQUEST, audited=True)
class Release:
    """Release a lock or cancel a queued lock request, given the request's key or a fencing token.

    With `end_lease`, the lock's lease is revoked too. With `unless_confirmed`, the lock is kept if
    its client has confirmed the grant. Nodes set that flag when a client disconnects.
    """

    key: bytes | None = None
    fence: Fence | None = None
    end_lease: bool = False
    unless_confirmed: bool = False
    of_turn: bool = False
    """Whether the command can only end a turn, and so needs no right to a lock. Needs cluster
    version 11.
    """

    LAYOUT = fields("key fence end_lease unless_confirmed of_turn", key=BYTES_8, fence=_FENCE)


@declare(24, since=2, right=Right.ADMIN, audited=True)
class GuardPrefix:
    """Allow only the exclusive holder of a lock to modify keys under a prefix.

    `lock` is the lock's name. With `per_key`, each key instead requires the lock whose name equals
    that key.
    """

    prefix: bytes
    lock: bytes | None = None
    per_key: bool = False

    LAYOUT = fields("lock per_key", prefix=BYTES_16, lock=REST)

    @property
    def is_removal(self) -> bool:
        """Whether this command removes a prefix's lock requirement instead of setting one."""
        return self.lock is None and not self.per_key


GUARD: Form[GuardPrefix] = DECLARATIONS[GuardPrefix].form


@declare(14, since=2, right=Right.ANY_USER, audited=False)
class SessionOpen:
    """Open a session. Session IDs are never reused."""

    LAYOUT = fields()


@declare(15, since=2, right=Right.PER_REQUEST, audited=False)
class SessionClose:
    """Close a session and discard the stored results of its mutations."""

    session_id: int

    LAYOUT = fields(session_id=INT64)


@value
class SessionRequestId:
    """Identifies a mutation by session and sequence number, so that retries are deduplicated."""

    session_id: int
    sequence: int
    first_unacked: int


@value
class KeyRequestId:
    """An idempotency key, remembered for `key_retention_ms` after its mutation completes."""

    key: bytes


RequestId = SessionRequestId | KeyRequestId


_REQUEST_IDS: dict[int, Form[Any]] = {
    1: layout(SessionRequestId, session_id=INT64, sequence=INT64, first_unacked=INT64),
    2: layout(KeyRequestId, key=BYTES_8),
}
_REQUEST_ID: Form[RequestId] = tagged("is not a valid request ID", _REQUEST_IDS)
MAYBE_REQUEST_ID: Form[RequestId | None] = tagged(
    "is not a valid request ID", {0: constant(None), **_REQUEST_IDS}
)


@declare(16, since=2, right=Right.PER_REQUEST, audited=False)
class Resolve:
    """Look up the result of an earlier request. If it has not been applied, it never will be."""

    identity: RequestId

    LAYOUT = fields(identity=_REQUEST_ID)


@value
class Member:
    """A cluster member, with the ID of the only data directory that may vote under its name."""

    name: str
    disk_id: int
    command_version: int = FIRST_VERSION


MEMBER = layout(Member, name=TEXT_8, disk_id=INT64, command_version=UINT16)
LIMITS = layout(ApplyLimits, **dict.fromkeys(OF_ALL_VERSIONS, INT64))
"""Codec for the limits that kvraft 0.1 had. Snapshots store limits added later separately."""


@declare(8, since=2, right=Right.NODE_ONLY, audited=False)
class Bootstrap:
    """Set the cluster's ID, members and limits. Only the first Bootstrap has an effect."""

    cluster_id: int
    members: tuple[Member, ...]
    limits: ApplyLimits

    LAYOUT = fields(cluster_id=INT64, members=many(U8, MEMBER), limits=LIMITS)


@declare(60, since=DATED_RESTORES_SINCE, right=Right.NODE_ONLY, audited=False)
class BootstrapRestored(Bootstrap):
    """Bootstrap a restored cluster, and derive its counters from the leader's wall clock.

    The command also upgrades an older backup to cluster version 10, which all members must then
    support. No node serves before the bootstrap, so no client sees the backup's counters.
    """

    unix_ms: int

    LAYOUT = fields(cluster_id=INT64, members=many(U8, MEMBER), limits=LIMITS, unix_ms=INT64)


@declare(9, since=2, right=Right.NODE_ONLY, audited=False)
class MemberDisk:
    """Record a new data directory ID for a member, for example after its disk was replaced."""

    member: Member

    LAYOUT = fields(member=MEMBER)


@value
class Peer:
    """One member in a cluster configuration."""

    name: str
    address: str = ""
    """The member's peer address; empty if unknown."""
    is_learner: bool = False
    since: int = 0
    """Applied log index when the member was added. Distinguishes members that reuse a name."""


@value
class Replacement:
    """An unfinished replacement of the member `old` by the member `new`, which is at `address`."""

    old: str
    new: str
    address: str
    is_forced: bool = False
    """Whether the member `old` is removed even if it is healthy and another voter is
    unreachable.
    """


@value
class Removal:
    """A former member, remembered to distinguish a repeated removal request from a
    mistyped name.
    """

    name: str
    replaced_by: str = ""


_PEERS = many(U8, layout(Peer, is_learner=FLAG, since=INT64, name=TEXT_8, address=TEXT_8))


@declare(29, since=4, right=Right.OPERATE, audited=False)
class Configure:
    """Replace the member list. Always succeeds, because Raft uses a new list before it commits."""

    generation: int
    """Version of the member list: 0 for the initial list, and increased by one per change."""
    peers: tuple[Peer, ...]
    """The members, sorted by name."""
    replacements: tuple[Replacement, ...] = ()
    """The replacements that the leader has yet to finish. Needs cluster version 5."""
    removals: tuple[Removal, ...] = ()
    """The most recently removed members, oldest first. Needs cluster version 5."""
    is_forced: bool = False
    """Whether the leader may remove a healthy voter while another voter is unreachable. The flag is
    part of a request to the leader, and is never written to the log.
    """

    LAYOUT = custom(
        lambda it: INT64.encode(it.generation) + _PEERS.encode(it.peers),
        lambda reader: Configure(INT64.read(reader), _PEERS.read(reader)),
    )

    @property
    def is_extended(self) -> bool:
        """Whether this command needs the encoding that was added in cluster version 5."""
        return bool(self.replacements or self.removals or self.is_forced)


CONFIGURATION: Form[Configure] = DECLARATIONS[Configure].form
EXTENDED_CONFIGURATION = layout(
    Configure,
    generation=INT64,
    peers=_PEERS,
    replacements=many(
        U8, layout(Replacement, is_forced=FLAG, old=TEXT_8, new=TEXT_8, address=TEXT_8)
    ),
    removals=many(U8, layout(Removal, name=TEXT_8, replaced_by=TEXT_8)),
    is_forced=FLAG,
)


@declare(10, since=2, right=Right.OPERATE, audited=False)
class HashMarker:
    """Make every node hash its state at this log index, so that the replicas can be compared."""

    nonce: int

    LAYOUT = fields(nonce=INT64)


def _read_version(reader: Reader) -> int:
    version = UINT16.read(reader)
    if version > NEWEST_VERSION:
        raise UnknownCommandError(
            f"the cluster uses version {version}, but this node supports at most {NEWEST_VERSION}"
        )
    return version


_NODE_NAMES = many(U8, TEXT_8)


def _encode_skipped(names: tuple[str, ...]) -> bytes:
    """Encode an empty list as no bytes, which is the `Upgrade` command of versions 3 and 4."""
    return _NODE_NAMES.encode(names) if names else b""


def _read_skipped(reader: Reader) -> tuple[str, ...]:
    return _NODE_NAMES.read(reader) if any(reader.ahead()[:1]) else ()


@declare(25, since=3, right=Right.OPERATE, audited=False)
class Upgrade:
    """Raise the cluster version, starting with the next entry."""

    version: int
    without: tuple[str, ...] = ()
    """The absent members that need not support the version. Every other member must support it."""

    LAYOUT = fields(
        version=Form(UINT16.encode, _read_version), without=Form(_encode_skipped, _read_skipped)
    )


@declare(27, since=4, right=Right.NODE_ONLY, audited=False)
class NameCluster:
    """Record the cluster name that all members are configured with. The first name is permanent."""

    name: str

    LAYOUT = fields(name=TEXT_8)


@value
class Limit:
    """The name and value of one field of `ApplyLimits`."""

    name: str
    value: int


@declare(26, since=3, right=Right.ADMIN, audited=True)
class SetLimits:
    """Change limits of a running cluster."""

    limits: tuple[Limit, ...]

    LAYOUT = fields(limits=many(U8, layout(Limit, name=TEXT_8, value=INT64)))


@declare(55, since=6, right=Right.OPERATE, audited=True)
class RaiseRevision:
    """Raise the store's revision to at least `revision`. The skipped revisions have no events."""

    revision: int

    LAYOUT = fields(revision=INT64)


@declare(56, since=6, right=Right.NODE_ONLY, audited=False)
class SetDefaults:
    """Replicate the default limits that the leader has derived from members' settings and
    memory.
    """

    history_bytes: int

    LAYOUT = fields(history_bytes=INT64)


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
    | EtcdCommand
    | ImportKeys
    | AccessCommand
    | LoginCommand
)
"""The commands that can carry a request ID (to deduplicate retries) and fencing tokens."""


@value
class Request:
    """A mutation with its optional condition, request ID and fencing tokens."""

    mutation: Mutation
    condition: Condition | None = None
    identity: RequestId | None = None
    fences: tuple[Fence, ...] = ()
    """The mutation is rejected unless all these fencing tokens are valid when it is applied."""
    digest: bytes | None = field(default=None, compare=False, repr=False)
    """Cached hash of the request's content; None until encoding or decoding computes it."""
    release: Release | None = None
    """Releases the lock of one of `fences`, if the mutation succeeds. Needs cluster version 9.

    The mutation is a transaction or a compare-and-set. The release takes the next revision, and is
    not part of the stored result or of the hash. A retry therefore finds its result with or without
    this field, also across an upgrade, and releases nothing.

    The release of a turn needs no fence, so the write succeeds even if the turn has lapsed.
    """


BareCommand = (
    Mutation
    | LeaseKeepAlive
    | RenewLeases
    | Acquire
    | Attach
    | Confirm
    | SessionOpen
    | SessionClose
    | Resolve
    | Bootstrap
    | BootstrapRestored
    | MemberDisk
    | HashMarker
    | Upgrade
    | SetLimits
    | SetDefaults
    | NameCluster
    | RaiseRevision
    | Configure
)


@value
class As:
    """A command together with the authenticated caller that sent it. Needs cluster version 5.

    `authorization` describes the checks that `apply` makes. Only nodes create this wrapper.

    Wrap a command whenever the client has a valid credential, in any access control mode. A command
    that is in flight when the mode becomes ON then succeeds, whereas an unwrapped command gets
    UNAUTHENTICATED. A denial is not stored and does not use up the request ID, so the node may wrap
    a denied command and submit it again. A retry finds its stored result with or without the
    wrapper.
    """

    caller: Caller
    command: BareCommand | Request
    in_node_session: bool = False
    """Whether the request ID is from one of the node's own sessions, which serve all users."""


Command = BareCommand | Request | As


def is_about_turn(command: object) -> bool:
    """Return whether a command requests or ends a turn."""
    if isinstance(command, Acquire):
        return command.mode is LockMode.TURN
    return isinstance(command, Release) and command.of_turn


def unwrapped(command: Command) -> BareCommand | Request:
    """Return a command without its caller."""
    return command.command if isinstance(command, As) else command


@value
class Entry:
    """A log entry: zero or more commands, and a timestamp that advances cluster time (or None)."""

    stamp_ms: int | None
    commands: tuple[Command, ...]
    unix_ms: int = 0
    """The leader's wall-clock time, or 0. Needs cluster version 5. Never used to measure
    durations.
    """
