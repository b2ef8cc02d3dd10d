"""A point-in-time view of the state, and its encoding as a snapshot in small blocks."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from functools import partial
from hashlib import blake2b
from itertools import accumulate, chain, compress
from operator import add, itemgetter
from struct import Struct
from typing import Any, NamedTuple

from kvraft.core.access_snapshot import (
    ACCESS_HEAD,
    QUOTA_WITH_USE,
    USER,
    encode_login,
    encode_pair,
    encode_removed_user,
    encode_role,
)
from kvraft.core.format.commands import (
    CONFIGURATION,
    EXTENDED_CONFIGURATION,
    GUARD,
    INVARIANT,
    LIMITS,
    MEMBER,
    Configure,
    Member,
)
from kvraft.core.format.layouts import I64, TEXT_8, U8, U32, sized
from kvraft.core.format.limits import SNAPSHOT_BLOCK_BYTES, TABLE_CHUNK_RECORDS, ApplyLimits
from kvraft.core.format.versions import FIRST_VERSION
from kvraft.core.tables.history import NO_FLOOR, Chunk, Origin
from kvraft.core.tables.keyspace import Record, Table, TableView
from kvraft.core.tables.locks import encode_ended, encode_lock_request
from kvraft.core.tables.session_outcomes import FrozenSessionOutcomes
from kvraft.core.tables.state import State

# -- The layout of an encoded state
# An encoded state is a magic string followed by all sections in order. A section has a fixed header
# {id u8, version u8, head size u32}, then a head with its metadata and item count, then the items.


MAGIC = b"kvraft state\n"


class Section(IntEnum):
    """The sections of an encoded state. Changing a section's layout requires a new version."""

    COUNTERS = 1
    """Applied index, revision, cluster time, and the counters for IDs and fencing tokens."""
    CLUSTER = 2
    """Cluster ID and, after the first upgrade, the cluster version and optional cluster name."""
    MEMBERS = 3
    LIMITS = 4
    LEASES = 5
    KEYS = 6
    SESSIONS = 7
    SESSION_OUTCOMES = 8
    """Stored results of session requests, sorted by session ID and sequence number."""
    KEY_OUTCOMES = 9
    """Stored results of requests with an idempotency key, in order of completion."""
    INVARIANTS = 10
    """Invariants sorted by key; an exact-key invariant precedes a prefix invariant."""
    HISTORY = 11
    """Change events, each with the key's previous value. The new value is not stored twice: it is
    found in the key's next event or in the section of current keys.
    """
    PLACES = 12
    """Lock requests sorted by ID, which is also their order in every lock queue."""
    ENDED_PLACES = 13
    """Finished lock requests, sorted by the time at which they are forgotten and then by ID."""
    GUARDS = 14
    ACCESS = 15
    """The access control mode, roles and users. This section and the following ones, except END,
    are omitted while they are empty, so a state of an older cluster version keeps its encoding.
    """
    LEASE_OWNERS = 16
    SESSION_OWNERS = 17
    PLACE_OWNERS = 18
    QUOTAS = 19
    TOKEN_DEADLINES = 20
    LOGINS = 21
    """The logins, oldest first."""
    LEASE_QUOTAS = 22
    REMOVED_USERS = 23
    FOREIGN_KEYS = 24
    """The keys that a user has attached to another user's lease."""
    END = 255
    """An empty final section, which proves that the state was not truncated."""


VERSIONS = dict.fromkeys(Section, 1) | {Section.COUNTERS: 3, Section.LIMITS: 3}
"""The default format version of each section."""
CLUSTER_WITH_VERSION = 2
"""Format version of the snapshot's CLUSTER section in a cluster that has been upgraded. kvraft 0.1
cannot read this format.
"""
CLUSTER_WITH_NAME = 3
"""Format version of the snapshot's CLUSTER section if it includes a cluster name."""
MEMBERS_WITH_CONFIGURATION = 2
"""Format version of the MEMBERS section when it includes peer addresses and learners."""
MEMBERS_WITH_REPLACEMENTS = 3
"""Format version of the MEMBERS section when it also includes replacements and removed members."""
LIMITS_WITH_STATE = 4
"""Format version of the snapshot's LIMITS section if it includes the storage quota."""
LIMITS_WITH_DEFAULTS = 5
"""Format version of the LIMITS section with the storage quota, which may be 0, and the defaults."""
HISTORY_WITH_FLOOR = 2
"""Format version of the HISTORY section if it includes the compaction floor of etcd's API."""
HISTORY_WITH_ORIGINS = 3
"""Format version of the HISTORY section if any event has a user or a wall-clock time.

The section's header then always includes the compaction floor, and each event begins with an
`ORIGIN` struct and the user's name.
"""
KEY_OUTCOMES_WITH_USERS = 2
"""Format version of the KEY_OUTCOMES section if each result begins with a user ID."""
OWNER_SECTIONS = (Section.LEASE_OWNERS, Section.SESSION_OWNERS, Section.PLACE_OWNERS)

SECTION_HEADER = Struct("<BBI")
COUNTERS = Struct("<8q")
CLUSTER = Struct("<qH")  # cluster_id, cluster version
LEASE = Struct("<qqqB")  # a lease: ID, TTL, deadline, origin
IMPLICIT, OF_ETCD = 1, 2
"""How a lease was created, if not by a plain grant: by a write with a TTL, or `EtcdLeaseGrant`."""
KEY = Struct("<HIqqqq")  # a key: key and value sizes, create and mod revisions, version, lease ID
SESSION = Struct("<3q")  # session_id, first_unacked, used_ms
SESSION_OUTCOME = Struct("<3qI")  # a stored result: session ID, sequence, revision, result size
KEY_OUTCOME = Struct("<2qBI")  # a stored result: completion time, revision, key and result sizes
EVENT = Struct("<2qBHi")  # an event: revision, time, cause, key size, size of the previous value
ORIGIN = Struct("<qB")  # an event's wall-clock time, and the size of its user's name
OWNER = Struct("<3q")  # the ID of a lease, session or lock request; user ID; credential ID
BEFORE = Struct("<4q")  # a key's previous create and mod revisions, version and lease ID
ABSENT = -1
"""Stored as the size of an event's previous value if the key did not exist before."""


class Counters(NamedTuple):
    """The monotonically increasing counters of a state."""

    applied_index: int
    revision: int
    cluster_time_ms: int
    next_lease_id: int
    next_token: int
    """The next fencing token."""
    next_session_id: int
    compacted_revision: int
    """The oldest revision that can still be read."""
    next_place_id: int


def section(kind: Section, head: bytes, version: int | None = None) -> bytes:
    return SECTION_HEADER.pack(kind, version or VERSIONS[kind], len(head)) + head


def _cluster(cluster_id: int, version: int, name: str) -> bytes:
    if version == FIRST_VERSION:
        return section(Section.CLUSTER, I64.pack(cluster_id))
    head = CLUSTER.pack(cluster_id, version)
    if not name:
        return section(Section.CLUSTER, head, CLUSTER_WITH_VERSION)
    return section(Section.CLUSTER, head + TEXT_8.encode(name), CLUSTER_WITH_NAME)


def _members(members: Mapping[str, Member], configuration: Configure | None) -> bytes:
    head = U8.pack(len(members)) + b"".join(
        MEMBER.encode(members[name]) for name in sorted(members)
    )
    if configuration is None:
        return section(Section.MEMBERS, head)
    if configuration.is_extended:
        head += EXTENDED_CONFIGURATION.encode(configuration)
        return section(Section.MEMBERS, head, MEMBERS_WITH_REPLACEMENTS)
    head += CONFIGURATION.encode(configuration)
    return section(Section.MEMBERS, head, MEMBERS_WITH_CONFIGURATION)


def _limits(limits: ApplyLimits) -> bytes:
    head = LIMITS.encode(limits)
    if limits.default_history_bytes != ApplyLimits().default_history_bytes:
        head += I64.pack(limits.state_bytes) + I64.pack(limits.default_history_bytes)
        return section(Section.LIMITS, head, LIMITS_WITH_DEFAULTS)
    if not limits.state_bytes:
        return section(Section.LIMITS, head)
    return section(Section.LIMITS, head + I64.pack(limits.state_bytes), LIMITS_WITH_STATE)


def _history_head(count: int, floor: int, *, has_origins: bool) -> bytes:
    if has_origins:
        return section(Section.HISTORY, I64.pack(count) + I64.pack(floor), HISTORY_WITH_ORIGINS)
    if floor == NO_FLOOR:
        return section(Section.HISTORY, I64.pack(count))
    return section(Section.HISTORY, I64.pack(count) + I64.pack(floor), HISTORY_WITH_FLOOR)


def _encode_origin(origin: Origin) -> bytes:
    user, unix_ms = origin
    name = user.encode()
    return ORIGIN.pack(unix_ms, len(name)) + name


# -- The frozen state
# Equal states have identical encodings on every node, whether built from the log or a snapshot.


HASH_BYTES = 32
DRAIN_BYTES = 1 << 20
"""The encoder takes about this many bytes of values out of a view at a time. `held_bytes` does not
count them.
"""


class FrozenState:
    """A read-only view of the state at one log index, unaffected by entries applied later."""

    def __init__(self, state: State) -> None:
        self.index, self.revision = state.index, state.revision
        self.state_bytes = state.keyspace.size_bytes
        access, deduplication, history = state.access, state.deduplication, state.history
        counters = Counters(
            state.index,
            state.revision,
            state.cluster_time_ms,
            state.leases.next_id,
            state.next_token,
            deduplication.sessions.next_id,
            history.compacted_revision,
            state.lock_requests.next_id,
        )
        self._head = b"".join(
            (
                MAGIC,
                section(Section.COUNTERS, COUNTERS.pack(*counters)),
                _cluster(state.cluster_id, state.version, state.cluster_name),
                _members(state.members, state.configuration),
                _limits(state.limits),
            )
        )
        self._invariants, self._guards, self._quotas = state.invariants, state.guards, state.quotas
        self._access = (access.mode, access.revision, access.next_id)
        self._roles, self._users = access.roles.copy(), access.users.copy()
        self._has_origins = history.attributed > history.compacted_revision
        self._keys_have_users = deduplication.outcomes.has_users
        self._history, self._events, self._floor = history, history.freeze(), history.floor
        self._releases: list[Callable[[], None]] = [partial(history.release, self._events)]
        self._views: list[TableView[Any, Any]] = []
        self._leases = self._freeze(state.leases.table)
        self._keys = self._freeze(state.keyspace)
        self._sessions = self._freeze(deduplication.sessions.table)
        self._sequences = FrozenSessionOutcomes(deduplication.outcomes.sequences)
        self._releases.append(self._sequences.release)
        self._keyed = self._freeze(deduplication.outcomes.keyed)
        self._lock_requests = self._freeze(state.lock_requests.table)
        self._ended = self._freeze(state.ended.table)
        owned = (state.leases, deduplication.sessions, state.lock_requests)
        self._owners = [self._freeze(each.owners) for each in owned]
        self._token_deadlines = self._freeze(access.token_deadlines.table)
        self._logins = self._freeze(access.logins.table)
        self._lease_quotas = sorted(access.lease_quotas.items())
        self._removed_users = sorted(access.removed_users.items())
        self._foreign_keys = self._freeze(state.leases.foreign_keys)

    def _freeze[K: (bytes, int), V](self, table: Table[K, V]) -> TableView[K, V]:
        view = table.freeze()
        self._releases.append(partial(table.release, view))
        self._views.append(view)
        return view

    @property
    def held_bytes(self) -> int:
        """Estimated memory of the old records and events that are kept for this view."""
        records = sum([view.held_bytes for view in self._views]) + self._sequences.held_bytes
        return records + self._history.held_bytes(self._events)

    def sizes(self) -> Iterator[int]:
        """Yield numbers that add up to the size of all `blocks`, without reading the keys."""
        yield SECTION_HEADER.size + I64.size + len(self._keys) * KEY.size + self.state_bytes
        yield from map(len, self._pieces(keys=()))

    def blocks(self, *, drain: bool = False, size: int = SNAPSHOT_BLOCK_BYTES) -> Iterator[bytes]:
        """Yield the encoded state in blocks of at most `size` bytes and about 1 ms of work each.

        Log entries may be applied between blocks. A block can be empty, because keys created after
        the snapshot began are skipped. An empty block does not mark the end.

        With `drain`, the view holds less memory, but cannot be read again.
        """
        for piece in self._pieces(self._key_pieces(drain=drain), drain=drain):
            for start in range(0, len(piece) or 1, size):
                yield piece[start : start + size]

    def _pieces(self, keys: Iterable[bytes], *, drain: bool = False) -> Iterator[bytes]:
        return chain(
            self._heads(),
            self._lease_pieces(),
            keys,
            self._session_pieces(),
            self._outcome_pieces(),
            self._invariant_pieces(),
            self._history_pieces(drain=drain),
            self._lock_request_pieces(),
            self._guard_pieces(),
            self._access_pieces(),
            self._life_cycle_pieces(),
            (section(Section.END, b""),),
        )

    def release(self) -> None:
        """Release the view, which must not be read afterwards."""
        for release in self._releases:
            release()

    def _heads(self) -> Iterator[bytes]:
        yield self._head

    def _lease_pieces(self) -> Iterator[bytes]:
        yield section(Section.LEASES, U32.pack(len(self._leases)))
        for chunk in self._leases.chunks():
            yield b"".join(
                [
                    LEASE.pack(lease_id, ttl_ms, deadline_ms, OF_ETCD if etcd else key is not None)
                    for lease_id, (ttl_ms, deadline_ms, key, etcd) in chunk
                ]
            )

    def _key_pieces(self, *, drain: bool = False) -> Iterator[bytes]:
        yield section(Section.KEYS, I64.pack(len(self._keys)))
        for keys, records in self._keys.drain(_fitting) if drain else self._keys.columns():
            if not keys:
                yield b""
                continue
            values, *numbers = zip(*records, strict=True)
            key_sizes, sizes = list(map(len, keys)), list(map(len, values))
            heads = list(map(KEY.pack, key_sizes, sizes, *numbers, strict=False))
            yield from _rows(key_sizes, sizes, heads, keys, values)

    def _session_pieces(self) -> Iterator[bytes]:
        yield section(Section.SESSIONS, U32.pack(len(self._sessions)))
        for chunk in self._sessions.chunks():
            yield b"".join([SESSION.pack(session_id, *record) for session_id, record in chunk])

    def _outcome_pieces(self) -> Iterator[bytes]:
        yield section(Section.SESSION_OUTCOMES, I64.pack(self._sequences.count))
        yield from _joined(
            SESSION_OUTCOME.pack(session_id, sequence, revision, len(packed)) + packed
            for session_id, sequence, (revision, packed) in self._sequences
        )
        has_users = self._keys_have_users
        version = KEY_OUTCOMES_WITH_USERS if has_users else None
        yield section(Section.KEY_OUTCOMES, I64.pack(len(self._keyed)), version)
        for keyed in self._keyed.chunks():
            yield from _joined(
                (I64.pack(user_id) if has_users else b"")
                + KEY_OUTCOME.pack(completed_ms, revision, len(key), len(packed))
                + key
                + packed
                for _, (key, completed_ms, revision, packed, user_id) in keyed
            )

    def _invariant_pieces(self) -> Iterator[bytes]:
        yield section(Section.INVARIANTS, U32.pack(len(self._invariants)))
        yield from _joined(sized(U32, INVARIANT.encode(each)) for each in self._invariants)

    def _history_pieces(self, *, drain: bool = False) -> Iterator[bytes]:
        yield _history_head(len(self._events), self._floor, has_origins=self._has_origins)
        for chunk, offsets in self._events.pieces(drain=drain):
            for first in range(0, len(offsets), TABLE_CHUNK_RECORDS):
                yield from self._event_rows(chunk, offsets[first : first + TABLE_CHUNK_RECORDS])

    def _event_rows(self, chunk: Chunk, offsets: range) -> Iterator[bytes]:
        part, count = slice(offsets.start, offsets.stop), len(offsets)
        keys, befores = chunk.keys[part], chunk.befores[part]
        key_sizes, sizes = list(map(len, keys)), [ABSENT] * count
        numbers, values = [b""] * count, [b""] * count
        for at, before in zip(compress(range(count), befores), filter(None, befores), strict=True):
            value, created, modified, version, lease_id = before
            values[at], sizes[at] = value, len(value)
            numbers[at] = BEFORE.pack(created, modified, version, lease_id)
        fields = chunk.revisions[part], chunk.times[part], chunk.causes[part]
        columns = [
            list(map(EVENT.pack, *fields, key_sizes, sizes, strict=False)),
            numbers,
            keys,
            values,
        ]
        if self._has_origins:
            columns.insert(0, list(chunk.encoded_origins(offsets, _encode_origin)))
        return _rows(key_sizes, sizes, *columns)

    def _lock_request_pieces(self) -> Iterator[bytes]:
        yield section(Section.PLACES, I64.pack(len(self._lock_requests)))
        for lock_requests in self._lock_requests.chunks():
            yield from _joined(
                sized(U32, encode_lock_request(request_id, record))
                for request_id, record in lock_requests
            )
        yield section(Section.ENDED_PLACES, I64.pack(len(self._ended)))
        for ended in self._ended.chunks():
            yield from _joined(encode_ended([record for _, record in ended]))

    def _guard_pieces(self) -> Iterator[bytes]:
        yield section(Section.GUARDS, U32.pack(len(self._guards)))
        yield from _joined(sized(U32, GUARD.encode(guard)) for guard in self._guards)

    def _access_pieces(self) -> Iterator[bytes]:
        roles, users = self._roles, self._users
        mode, revision, next_id = self._access
        if revision or next_id > 1:
            head = ACCESS_HEAD.pack(mode, revision, next_id, len(roles), len(users))
            yield section(Section.ACCESS, head)
            yield from _joined(sized(U32, encode_role(it, roles[it])) for it in sorted(roles))
            yield from _joined(sized(U32, USER.encode(users[it])) for it in sorted(users))
        for kind, owners in zip(OWNER_SECTIONS, self._owners, strict=True):
            if owners:
                yield section(kind, U32.pack(len(owners)))
                for chunk in owners.chunks():
                    yield b"".join([OWNER.pack(item_id, *owner) for item_id, owner in chunk])
        yield from _optional(
            Section.QUOTAS, len(self._quotas), [self._quotas], QUOTA_WITH_USE.encode
        )

    def _life_cycle_pieces(self) -> Iterator[bytes]:
        deadlines, logins, keys = self._token_deadlines, self._logins, self._foreign_keys
        quotas, removed = self._lease_quotas, self._removed_users
        yield from _optional(
            Section.TOKEN_DEADLINES, len(deadlines), deadlines.chunks(), encode_pair
        )
        yield from _optional(
            Section.LOGINS, len(logins), logins.chunks(), lambda it: encode_login(*it[1])
        )
        yield from _optional(Section.LEASE_QUOTAS, len(quotas), [quotas], encode_pair)
        yield from _optional(Section.REMOVED_USERS, len(removed), [removed], encode_removed_user)
        yield from _optional(Section.FOREIGN_KEYS, len(keys), keys.chunks(), lambda it: it[0])


def state_hash(state: FrozenState) -> Iterator[str | None]:
    """Hash a state with BLAKE2b-256. Yields None after each block, and finally the hex digest.

    The view cannot be read again.
    """
    digest = blake2b(digest_size=HASH_BYTES)
    for block in state.blocks(drain=True):
        digest.update(block)
        yield None
    yield digest.hexdigest()


def _fitting(records: list[Record]) -> int:
    """Return how many of the records, from the first on, make up about `DRAIN_BYTES`."""
    return bisect_left(list(accumulate(map(len, map(itemgetter(0), records)))), DRAIN_BYTES) + 1


def _rows(key_sizes: list[int], sizes: list[int], *columns: Sequence[bytes]) -> Iterator[bytes]:
    """Join columns row by row, into pieces with about a block of keys and values.

    Keys and events are encoded column by column, because the loops then run in C.
    """
    width = len(columns)
    parts = [b""] * (width * len(sizes))
    for number, column in enumerate(columns):
        parts[number::width] = column
    first, starts = 0, list(accumulate(map(add, key_sizes, sizes, strict=False), initial=0))
    while first < len(sizes):
        end = bisect_left(starts, starts[first] + SNAPSHOT_BLOCK_BYTES, first + 1)
        yield b"".join(parts[first * width : end * width])
        first = end


def _optional[V](
    kind: Section, count: int, chunks: Iterable[Iterable[V]], encode: Callable[[V], bytes]
) -> Iterator[bytes]:
    """Encode a section that is omitted while it is empty. Each item has a length prefix."""
    if count:
        yield section(kind, U32.pack(count))
        for chunk in chunks:
            yield from _joined(sized(U32, encode(item)) for item in chunk)


def _joined(items: Iterable[bytes]) -> Iterator[bytes]:
    """Join encoded items into chunks of about SNAPSHOT_BLOCK_BYTES. The last chunk may be empty.

    Items are consumed one at a time, because encoding many at once could take 16 MB of memory.
    """
    parts: list[bytes] = []
    size = 0
    for item in items:
        parts.append(item)
        size += len(item)
        if size >= SNAPSHOT_BLOCK_BYTES:
            yield b"".join(parts)
            parts.clear()
            size = 0
    yield b"".join(parts)
