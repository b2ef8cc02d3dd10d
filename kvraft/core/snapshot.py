"""Incrementally decodes and validates a snapshot of the state."""

from collections.abc import Callable, Generator
from dataclasses import replace
from struct import Struct
from typing import Protocol

from kvraft.core.access_snapshot import (
    LoadedAccess,
    load_lease_quota,
    load_login,
    load_removed_user,
    load_token_deadline,
    read_quota,
)
from kvraft.core.format.commands import (
    CONFIGURATION,
    EXTENDED_CONFIGURATION,
    GUARD,
    INVARIANT,
    LIMITS,
    MEMBER,
    Configure,
    GuardPrefix,
    LockMode,
    Member,
    SetInvariant,
)
from kvraft.core.format.layouts import (
    I64,
    TEXT_8,
    U8,
    U32,
    CodecError,
    Reader,
    UnknownCommandError,
)
from kvraft.core.format.limits import (
    ENCODED_VALUE_BYTES,
    HISTORY_EXTEND_EVENTS,
    OF_ALL_VERSIONS,
    REVISION_LEAP,
    ApplyLimits,
)
from kvraft.core.format.results import Ending
from kvraft.core.format.turns import is_turn_name
from kvraft.core.format.versions import FIRST_VERSION, LIFE_CYCLES_SINCE, NEWEST_VERSION
from kvraft.core.frozen import (
    ABSENT,
    BEFORE,
    CLUSTER,
    CLUSTER_WITH_NAME,
    CLUSTER_WITH_VERSION,
    COUNTERS,
    EVENT,
    HISTORY_WITH_FLOOR,
    HISTORY_WITH_ORIGINS,
    IMPLICIT,
    KEY,
    KEY_OUTCOME,
    KEY_OUTCOMES_WITH_USERS,
    LEASE,
    LIMITS_WITH_DEFAULTS,
    LIMITS_WITH_STATE,
    MAGIC,
    MEMBERS_WITH_CONFIGURATION,
    MEMBERS_WITH_REPLACEMENTS,
    OF_ETCD,
    ORIGIN,
    OWNER,
    SECTION_HEADER,
    SESSION,
    SESSION_OUTCOME,
    VERSIONS,
    Counters,
    FrozenState,
    Section,
    state_hash,
)
from kvraft.core.machine import StateMachine
from kvraft.core.tables.access import Access
from kvraft.core.tables.deduplication import Deduplication, unpack_outcome
from kvraft.core.tables.history import NO_FLOOR, Cause, Chunk, History, StoredEvent
from kvraft.core.tables.keyspace import Keyspace, Owners, Record, lease_of
from kvraft.core.tables.leases import Leases
from kvraft.core.tables.locks import (
    EndedLockRequests,
    EndedRecord,
    Lock,
    LockRequest,
    LockRequests,
    read_ended,
    read_lock_request,
)
from kvraft.core.tables.quotas import Quota
from kvraft.core.tables.state import State

# -- Loaders for the parts of a state
# Each item is validated before it is stored, and an invalid item raises CodecError. All items cost
# about the same, so the work is proportional to the input size.


_CAUSES = frozenset(cause.value for cause in Cause)


class LoadedLeases:
    """Loads leases from a snapshot. A lease created for a key's TTL is loaded with that key."""

    def __init__(self, counters: Counters) -> None:
        self.leases = Leases(counters.next_lease_id)
        self._waiting: dict[int, tuple[int, int]] = {}
        self._last = 0

    def load(self, lease_id: int, ttl_ms: int, deadline_ms: int, origin: int) -> None:
        if lease_id <= self._last or ttl_ms <= 0 or deadline_ms < 0 or origin > OF_ETCD:
            raise CodecError(
                f"corrupt snapshot: lease {lease_id} is invalid or out of order "
                f"(it comes after {self._last})"
            )
        self._last = lease_id
        if origin == IMPLICIT:
            self._waiting[lease_id] = (ttl_ms, deadline_ms)
        else:
            self.leases.add(lease_id, ttl_ms, deadline_ms, is_etcd=origin == OF_ETCD)

    def attach(self, lease_id: int, key: bytes) -> None:
        implicit = self._waiting.pop(lease_id, None)
        if implicit is not None:
            self.leases.add(lease_id, *implicit, key)
            return
        if not self.leases.granted(lease_id):
            raise CodecError(f"corrupt snapshot: key {key!r} refers to unknown lease {lease_id}")
        self.leases.attach(lease_id, key)

    def finish(self) -> None:
        if self._waiting:
            raise CodecError(
                f"corrupt snapshot: the key of TTL lease {min(self._waiting)} is missing"
            )


class LoadedDeduplication:
    def __init__(self, counters: Counters) -> None:
        self.deduplication = Deduplication(counters.next_session_id)
        self._counters = counters
        self._last_session = 0
        self._last_request = 0, 0
        self._last_ms = 0

    def load_session(self, session_id: int, first_unacked: int, used_ms: int) -> None:
        known = self._last_session < session_id < self._counters.next_session_id
        if not (known and first_unacked > 0 and 0 <= used_ms <= self._counters.cluster_time_ms):
            raise CodecError(f"corrupt snapshot: session {session_id} is invalid or out of order")
        self._last_session = session_id
        self.deduplication.sessions.add(session_id, first_unacked, used_ms)

    def load_sequence(self, session_id: int, sequence: int, revision: int, packed: bytes) -> None:
        if not (0 < session_id < self._counters.next_session_id and sequence > 0):
            raise CodecError(
                f"corrupt snapshot: invalid result for sequence {sequence} of session {session_id}"
            )
        if (session_id, sequence) <= self._last_request:
            raise CodecError(
                f"corrupt snapshot: sequence {sequence} of session {session_id} is out of order"
            )
        self._last_request = session_id, sequence
        self._check(revision, packed)
        outcomes = self.deduplication.outcomes.sequences
        outcomes.add(session_id, sequence, revision, packed)
        session = self.deduplication.sessions.get(session_id)
        if session is None:
            outcomes.drop_below(session_id)
            return
        first_unacked, _ = session
        if sequence < first_unacked:
            outcomes.drop_below(session_id, first_unacked)

    def load_key(
        self, completed_ms: int, revision: int, key: bytes, packed: bytes, user_id: int
    ) -> None:
        if not self._last_ms <= completed_ms <= self._counters.cluster_time_ms:
            raise CodecError(
                f"corrupt snapshot: the result stored at {completed_ms} ms is out of order"
            )
        self._last_ms = completed_ms
        if not key or self.deduplication.outcomes.has_key(key, user_id):
            raise CodecError(
                f"corrupt snapshot: idempotency key {key!r} is empty or has two results"
            )
        self._check(revision, packed)
        self.deduplication.outcomes.add_key(key, completed_ms, revision, packed, user_id)

    def _check(self, revision: int, packed: bytes) -> None:
        if not 0 <= revision <= self._counters.revision:
            raise CodecError(
                f"corrupt snapshot: a stored result has the invalid revision {revision}"
            )
        unpack_outcome(revision, packed)


class LoadedRows(Protocol):
    """Loads a snapshot section with up to millions of items, without creating a generator
    per item.
    """

    left: int
    """Number of items that are still to be loaded."""

    def load(self, data: bytes, at: int) -> tuple[int, int]:
        """Load some whole items from an offset. Return the offset of the next item, and the least
        size that `data` must have for the next call to make progress.
        """
        ...


class LoadedKeys:
    """Loads the keys from a snapshot, after the leases have been loaded."""

    def __init__(self, counters: Counters, leases: LoadedLeases, count: int) -> None:
        self.keyspace, self.left = Keyspace(), count
        self.recent = self.recent_bytes = 0
        """The number of keys modified after the compacted revision, and the total size of their
        values.
        """
        self._counters, self._leases = counters, leases
        self._last: bytes | None = None

    def load(self, data: bytes, at: int) -> tuple[int, int]:
        revision, compacted = self._counters.revision, self._counters.compacted_revision
        unpack, head_size, size = KEY.unpack_from, KEY.size, len(data)
        keys: list[bytes] = []
        records: list[Record] = []
        last, first = self._last, at
        for _ in range(self.left):
            if (end := (start := at + head_size)) > size:
                break
            key_size, value_size, created, modified, version, lease_id = unpack(data, at)
            if value_size > ENCODED_VALUE_BYTES:
                raise CodecError(f"corrupt snapshot: a value of {value_size} bytes is too large")
            if (end := (middle := start + key_size) + value_size) > size:
                break
            key = data[start:middle]
            if last is not None and key <= last:
                raise CodecError(f"corrupt snapshot: key {key!r} is out of order (after {last!r})")
            if not (0 < created <= modified <= revision and version > 0):
                raise CodecError(
                    f"corrupt snapshot: key {key!r} has an invalid revision or version"
                )
            if lease_id:
                self._leases.attach(lease_id, key)
            if created == modified:
                modified = created  # share one int object, as most keys are written only once
            if modified > compacted:
                self.recent += 1
                self.recent_bytes += value_size
            keys.append(key)
            records.append((data[middle:end], created, modified, version, lease_id))
            last, at = key, end
        self.keyspace.load(keys, records, at - first - head_size * len(keys))
        self._last, self.left = last, self.left - len(keys)
        return at, end


class LoadedHistory:
    """Loads the history of changes from a snapshot, after the keys have been loaded.

    Snapshots store only the old value of each event. The new value comes from the key's next event,
    or from the key's current value if there is no later event. Each key's last event must agree
    with the key's current state.
    """

    def __init__(self, counters: Counters, keys: LoadedKeys) -> None:
        self.history = History(counters.compacted_revision)
        self.left, self.has_origins = 0, False
        self._counters, self._keys = counters, keys
        self._last = (counters.compacted_revision, 0)
        self._users: dict[bytes, str] = {}  # events share one string for each user
        self._reached = 0  # number of keys whose current record an event has written
        self._newest: set[bytes] = set()  # those of these keys that the last revision has written
        self._newest_revision = 0
        self._open: dict[bytes, int] = {}  # position of the latest event of each other key
        self._unmatched = 0  # number of those events that are not the deletion of an absent key

    def load_floor(self, floor: int) -> None:
        if not 0 <= floor <= self._counters.revision:
            raise CodecError(f"corrupt snapshot: the compaction floor {floor} is out of range")
        self.history.floor = floor

    def load(self, data: bytes, at: int) -> tuple[int, int]:
        events: list[StoredEvent] = []
        at, end = self._decode(data, at, events)
        if events:
            self.left -= len(events)
            self._link(*self.history.load(events, self._keys.keyspace.get))
        return at, end

    def finish(self) -> None:
        """Raise CodecError if the events are inconsistent with the current keys."""
        missing = self._keys.recent - self._reached
        if self._unmatched or missing:
            raise CodecError(
                f"corrupt snapshot: {self._unmatched} keys differ from their last history event, "
                f"and {missing} recently modified keys have no matching event"
            )
        self.history.finish_loading(self._keys.recent_bytes)

    def _decode(  # noqa: C901, PLR0912 - a call for each field would double the time
        self, data: bytes, at: int, events: list[StoredEvent]
    ) -> tuple[int, int]:
        """Decode the next events into a list. Return the same pair of numbers as `load`."""
        unpack, head_size, size = EVENT.unpack_from, EVENT.size, len(data)
        origin, encoded_origin, has_origins = ("", 0), None, self.has_origins
        last_revision, last_ms = self._last
        head, cause, key_size = b"", 0, 0  # of the previous event, if that event created its key
        for _ in range(min(self.left, HISTORY_EXTEND_EVENTS)):
            # In a bulk load, most events differ from the previous one only in their key.
            if head and data[at : (start := at + len(head))] == head and start + key_size <= size:
                at = end = start + key_size
                events.append((last_revision, last_ms, origin, cause, data[start:end], None))
                continue
            head, start = b"", at
            if has_origins:
                if (end := at + ORIGIN.size) > size or (end := end + data[end - 1]) > size:
                    break
                if (encoded := data[at:end]) != encoded_origin:
                    origin, encoded_origin = self._origin(encoded), encoded
                start = end
            if (end := start + head_size) > size:
                break
            revision, time_ms, cause, key_size, value_size = unpack(data, start)
            before: Record | None = None
            if value_size == ABSENT:
                if (end := (start := end) + key_size) > size:
                    break
                head, key = data[at:start], data[start:end]
            else:
                if value_size < 0:
                    raise _invalid_old_value(revision)
                _check_size(key_size + value_size)
                middle = (start := end + BEFORE.size) + key_size
                if (end := middle + value_size) > size:
                    break
                created, modified, version, lease_id = BEFORE.unpack_from(data, start - BEFORE.size)
                if not (0 < created <= modified < revision and version > 0 and lease_id >= 0):
                    raise _invalid_old_value(revision)
                key = data[start:middle]
                before = (data[middle:end], created, modified, version, lease_id)
            if cause not in _CAUSES:
                raise CodecError(f"corrupt snapshot: an event has the unknown cause {cause}")
            if revision != last_revision or time_ms != last_ms or not (events or self.history):
                self._begin_revision(revision, time_ms)
                last_revision, last_ms = revision, time_ms
            events.append((revision, time_ms, origin, cause, key, before))
            at = end
        return at, end

    def _origin(self, encoded: bytes) -> tuple[str, int]:
        name = encoded[ORIGIN.size :]
        if name not in self._users:
            self._users[name] = Reader(name, "event").text(len(name))
        return self._users[name], ORIGIN.unpack_from(encoded)[0]

    def _begin_revision(self, revision: int, time_ms: int) -> None:
        (last_revision, last_ms), counters = self._last, self._counters
        is_later = last_revision < revision <= counters.revision
        if not (is_later and last_ms <= time_ms <= counters.cluster_time_ms):
            raise CodecError(f"corrupt snapshot: the event at revision {revision} is out of order")
        self._last = (revision, time_ms)

    def _link(self, chunk: Chunk, first: int) -> None:
        """Connect each new event of a chunk to its key's previous event.

        The event that wrote a key's current record must be the key's last event, so it is not kept
        for linking. If a corrupt snapshot has a later event for that key, that event remains
        unmatched.
        """
        compacted, opened, newest = self._counters.compacted_revision, self._open, self._newest
        columns = (chunk.revisions, chunk.keys, chunk.befores, chunk.records)
        events = zip(*[column[first:] for column in columns], strict=True)
        for offset, (revision, key, before, live) in enumerate(events, first):
            if revision != self._newest_revision:
                self._newest_revision = revision
                newest.clear()
            if (position := opened.pop(key, None)) is None:
                fits = (before is None or before[2] <= compacted) and key not in newest
            else:
                earlier, at = self.history.replace_record(position, before)
                last, replaced = earlier.revisions[at], earlier.befores[at]
                fits = revision > last and _leads_to(last, replaced, before)
                self._unmatched -= live is not None or replaced is None
                key = chunk.keys[offset] = earlier.keys[at]  # noqa: PLW2901 - shared to save memory
            if not fits:
                raise CodecError(
                    f"corrupt snapshot: inconsistent event for {key!r} at revision {revision}"
                )
            if live is not None and live[2] == revision:
                self._reached += 1
                newest.add(key)
            else:
                self._unmatched += live is not None or before is None
                opened[key] = chunk.first + offset


def _leads_to(revision: int, before: Record | None, after: Record | None) -> bool:
    """Return whether an event at `revision` could have changed `before` into `after`."""
    return before is not None if after is None else after[2] == revision


def _invalid_old_value(revision: int) -> CodecError:
    return CodecError(f"corrupt snapshot: invalid old value in the history at revision {revision}")


# -- Lock requests
# Validation ensures that loaded lock requests satisfy the same invariants as newly created ones.


_ENDINGS = frozenset(Ending)


class LoadedLockRequests:
    """Loads a snapshot's active and finished lock requests. Leases must be loaded first."""

    def __init__(self, counters: Counters, leases: Leases) -> None:
        self.lock_requests = LockRequests(counters.next_place_id)
        self.ended = EndedLockRequests()
        self._counters = counters
        self._leases = leases
        self._last_request = 0
        self._last_ended = (0, 0)

    def load(self, request_id: int, record: LockRequest) -> None:
        if not self._last_request < request_id < self._counters.next_place_id:
            raise CodecError(
                f"corrupt snapshot: lock request {request_id} has an invalid or unsorted ID"
            )
        self._last_request = request_id
        known = self.lock_requests.id_of(record.key) is not None
        if known or not (record.key and _has_valid_names(record) and self._is_timed_well(record)):
            raise CodecError(
                f"corrupt snapshot: lock request {request_id} is invalid or duplicated"
            )
        if not record.is_turn:
            self._check_lease(request_id, record)
        for number, name in enumerate(record.names):
            lock = self.lock_requests.locks.get(name)
            twice = self.lock_requests.request_of(record.owner, name) is not None
            if twice or (lock is not None and not _follows(lock, record, number)):
                raise CodecError(
                    f"corrupt snapshot: request {request_id} conflicts with others on lock {name!r}"
                )
        self.lock_requests.add(request_id, record)

    def load_ended(self, record: EndedRecord) -> None:
        forget_ms, request_id, key, ending = record
        if (forget_ms, request_id) <= self._last_ended or forget_ms < 0:
            raise CodecError(
                f"corrupt snapshot: finished lock request {request_id} is out of order"
            )
        self._last_ended = (forget_ms, request_id)
        free = self.lock_requests.table.get(request_id) is None
        handed_out = 0 < request_id < self._counters.next_place_id
        known = self.lock_requests.id_of(key) is not None or self.ended.get(key) is not None
        if ending not in _ENDINGS or known or not (key and free and handed_out):
            raise CodecError(f"corrupt snapshot: finished lock request {request_id} is invalid")
        self.ended.add(*record)

    def _is_timed_well(self, record: LockRequest) -> bool:
        wait_ms, attach_ms = record.wait_deadline_ms, record.attach_deadline_ms
        tokens = record.tokens
        if tokens:
            times = wait_ms is None and (attach_ms is None or attach_ms >= 0)
        else:
            times = attach_ms is not None and attach_ms >= 0
        ascending = all(low < high for low, high in zip((0, *tokens), tokens, strict=False))
        handed_out = not tokens or tokens[-1] < self._counters.next_token
        now_ms = self._counters.cluster_time_ms
        return times and ascending and handed_out and 0 <= record.since_ms <= now_ms

    def _check_lease(self, request_id: int, record: LockRequest) -> None:
        leases, lease_id = self._leases, record.lease_id
        if not leases.granted(lease_id):
            raise CodecError(
                f"corrupt snapshot: lock request {request_id} refers to unknown lease {lease_id}"
            )
        if record.own_lease and self.lock_requests.own_request(lease_id) is not None:
            raise CodecError(f"corrupt snapshot: two lock requests claim to own lease {lease_id}")


def _has_valid_names(record: LockRequest) -> bool:
    names = record.names
    ordered = all(low < high for low, high in zip((b"", *names), names, strict=False))
    single = len(names) == 1 or record.mode == LockMode.EXCLUSIVE
    sized = record.capacity == 1 if record.mode != LockMode.COUNTED else record.capacity > 0
    held = record.max_hold_ms is None or record.max_hold_ms > 0
    if record.is_turn:
        is_bare = not (record.lease_id or record.own_lease or record.owner)
        fits = is_bare and record.attach_deadline_ms is not None and all(map(is_turn_name, names))
    else:
        fits = not any(map(is_turn_name, names))
    return bool(names) and ordered and single and sized and held and fits


def _follows(lock: Lock, record: LockRequest, number: int) -> bool:
    counted = record.mode == LockMode.COUNTED
    if counted != (lock.mode == LockMode.COUNTED) or lock.capacity != record.capacity:
        return False
    if not record.tokens or not lock.holders:
        return not (record.tokens and lock.queue)
    first_in = record.tokens[number] > next(reversed(lock.holders)) and not lock.queue
    if counted:
        return first_in and len(lock.holders) < lock.capacity
    return first_in and record.mode == lock.held == LockMode.SHARED


# -- The loader
# Malformed input raises only CodecError. A loaded state satisfies the state machine's invariants:
# sorted tables, consistent links between keys and leases, and no revisions from the future.


__all__ = ["FrozenState", "Section", "StateLoader", "restored", "state_hash"]

_OTHER_VERSIONS = {
    Section.CLUSTER: (CLUSTER_WITH_VERSION, CLUSTER_WITH_NAME),
    Section.MEMBERS: (MEMBERS_WITH_CONFIGURATION, MEMBERS_WITH_REPLACEMENTS),
    Section.LIMITS: (LIMITS_WITH_STATE, LIMITS_WITH_DEFAULTS),
    Section.KEY_OUTCOMES: (KEY_OUTCOMES_WITH_USERS,),
    Section.HISTORY: (HISTORY_WITH_FLOOR, HISTORY_WITH_ORIGINS),
}
_HEAD_BYTES = 1 << 17
"""Maximum size of a snapshot section's metadata; enough for 255 members with 255-byte names."""


class StateLoader:
    """Builds a state machine from an encoded state that is fed in pieces."""

    __slots__ = ("_data", "_loaded", "_offset", "_parser", "_pending", "_wanted")

    def __init__(self) -> None:
        self._pending = bytearray()
        self._data = b""
        self._offset = 0
        self._loaded: StateMachine | None = None
        self._parser = self._parse()
        self._wanted = next(self._parser)

    def feed(self, data: bytes) -> None:
        """Decode the next piece, of any size. Raises CodecError if it is malformed."""
        self._pending += data
        if len(self._pending) < self._wanted:
            return
        if self._loaded is not None:
            raise CodecError(
                f"corrupt snapshot: {len(self._pending)} unexpected bytes after the end"
            )
        self._data = bytes(self._pending)
        self._offset = 0
        try:
            self._wanted = next(self._parser)
        except StopIteration:
            if self._loaded is None:
                raise CodecError("cannot load the snapshot after an earlier error") from None
            self._wanted = 1
        del self._pending[: self._offset]
        if self._loaded is not None and self._pending:
            raise CodecError(
                f"corrupt snapshot: {len(self._pending)} unexpected bytes after the end"
            )

    def finish(self) -> StateMachine:
        """Return the loaded state machine. Raises CodecError if the input is incomplete."""
        if self._loaded is None:
            raise CodecError("corrupt snapshot: the data is cut off before its end")
        return self._loaded

    def _take(self, size: int) -> Generator[int, None, bytes]:
        while len(self._data) - self._offset < size:
            yield size
        start = self._offset
        self._offset = start + size
        return self._data[start : start + size]

    def _parse(self) -> Generator[int]:
        magic = yield from self._take(len(MAGIC))
        if magic != MAGIC:
            raise CodecError(
                f"corrupt snapshot: the data begins with {magic!r}, not with {MAGIC!r}"
            )
        counters = _counters((yield from self._section(Section.COUNTERS)))
        cluster_id, version, cluster_name = _cluster((yield from self._section(Section.CLUSTER)))
        members, configuration = _members((yield from self._section(Section.MEMBERS)))
        limits = _limits((yield from self._section(Section.LIMITS)))
        leases = yield from self._leases(counters)
        keys = LoadedKeys(counters, leases, len((yield from self._count(Section.KEYS, I64))))
        yield from self._rows(keys)
        leases.finish()
        keyspace = keys.keyspace
        keyspace.finish_loading()
        deduplication = yield from self._deduplication(counters)
        invariants = yield from self._invariants()
        history = yield from self._history(LoadedHistory(counters, keys))
        locks = yield from self._lock_requests(LoadedLockRequests(counters, leases.leases))
        guards = yield from self._guards()
        access = yield from self._access(version)
        sessions, requests = deduplication.sessions, locks.lock_requests
        has_life_cycles = version >= LIFE_CYCLES_SINCE
        may_be_owned = leases.leases.table.get if has_life_cycles else leases.leases.granted
        yield from self._owners(Section.LEASE_OWNERS, leases.leases.owners, may_be_owned)
        yield from self._owners(Section.SESSION_OWNERS, sessions.owners, sessions.get)
        yield from self._owners(Section.PLACE_OWNERS, requests.owners, requests.table.get)
        quotas = yield from self._quotas(keyspace)
        if has_life_cycles:
            yield from self._life_cycles(access)
            yield from self._foreign_keys(keyspace, leases.leases)
        (yield from self._section(Section.END)).finish()
        state = State(
            index=counters.applied_index,
            revision=counters.revision,
            cluster_time_ms=counters.cluster_time_ms,
            next_token=counters.next_token,
            cluster_id=cluster_id,
            cluster_name=cluster_name,
            version=version,
            members=members,
            configuration=configuration,
            limits=limits,
            leases=leases.leases,
            keyspace=keyspace,
            deduplication=deduplication,
            invariants=invariants,
            history=history,
            lock_requests=locks.lock_requests,
            ended=locks.ended,
            guards=guards,
            access=access,
            quotas=quotas,
        )
        self._loaded = StateMachine(state)

    def _peek(self) -> Generator[int, None, tuple[int, int]]:
        """Return the kind and the version of the next section, without consuming its header."""
        header = yield from self._take(SECTION_HEADER.size)
        self._offset -= SECTION_HEADER.size
        return header[0], header[1]

    def _optional(self, expected: Section) -> Generator[int, None, range]:
        """Return the items of a section that is omitted while it is empty."""
        if (yield from self._peek())[0] != expected:
            return range(0)
        items = yield from self._count(expected, U32)
        if not items:
            raise CodecError(f"corrupt snapshot: section {expected.name} is empty")
        return items

    def _section(self, expected: Section) -> Generator[int, None, Reader]:
        header = yield from self._take(SECTION_HEADER.size)
        kind, version, size = SECTION_HEADER.unpack(header)
        known = (VERSIONS[expected], *_OTHER_VERSIONS.get(expected, ()))
        if kind != expected or version not in known:
            raise CodecError(
                f"corrupt snapshot: found section {kind} version {version}, expected section "
                f"{expected.value} ({expected.name}) version {VERSIONS[expected]}"
            )
        if size > _HEAD_BYTES:
            raise CodecError(
                f"corrupt snapshot: section {expected.name} has an oversized header ({size} bytes)"
            )
        head = yield from self._take(size)
        return Reader(head, expected.name)

    def _count(self, expected: Section, layout: Struct) -> Generator[int, None, range]:
        head = yield from self._section(expected)
        return _items(head, head.number(layout))

    def _leases(self, counters: Counters) -> Generator[int, None, LoadedLeases]:
        leases = LoadedLeases(counters)
        for _ in (yield from self._count(Section.LEASES, U32)):
            leases.load(*LEASE.unpack((yield from self._take(LEASE.size))))
        return leases

    def _rows(self, rows: LoadedRows) -> Generator[int]:
        while rows.left:
            self._offset, end = rows.load(self._data, self._offset)
            if end > len(self._data):
                yield end - self._offset

    def _deduplication(self, counters: Counters) -> Generator[int, None, Deduplication]:
        loaded = LoadedDeduplication(counters)
        for _ in (yield from self._count(Section.SESSIONS, U32)):
            loaded.load_session(*SESSION.unpack((yield from self._take(SESSION.size))))
        for _ in (yield from self._count(Section.SESSION_OUTCOMES, I64)):
            head = yield from self._take(SESSION_OUTCOME.size)
            session_id, sequence, revision, size = SESSION_OUTCOME.unpack(head)
            packed = yield from self._bounded(size)
            loaded.load_sequence(session_id, sequence, revision, packed)
        has_users = (yield from self._peek())[1] == KEY_OUTCOMES_WITH_USERS
        for _ in (yield from self._count(Section.KEY_OUTCOMES, I64)):
            user_id = I64.unpack((yield from self._take(I64.size)))[0] if has_users else 0
            head = yield from self._take(KEY_OUTCOME.size)
            completed_ms, revision, key_size, size = KEY_OUTCOME.unpack(head)
            key = yield from self._take(key_size)
            loaded.load_key(completed_ms, revision, key, (yield from self._bounded(size)), user_id)
        if has_users != loaded.deduplication.outcomes.has_users:
            raise CodecError("corrupt snapshot: section KEY_OUTCOMES announces users, but has none")
        return loaded.deduplication

    def _invariants(self) -> Generator[int, None, list[SetInvariant]]:
        rows: list[SetInvariant] = []
        for _ in (yield from self._count(Section.INVARIANTS, U32)):
            row = INVARIANT.read((yield from self._item("invariant")))
            if rows and (row.key, row.is_prefix) <= (rows[-1].key, rows[-1].is_prefix):
                raise CodecError(
                    f"corrupt snapshot: the invariant on key {row.key!r} is out of order"
                )
            if row.is_removal:
                raise CodecError(
                    f"corrupt snapshot: the invariant on key {row.key!r} has no constraint"
                )
            rows.append(row)
        return rows

    def _history(self, loaded: LoadedHistory) -> Generator[int, None, History]:
        has_origins = (yield from self._peek())[1] == HISTORY_WITH_ORIGINS
        section = yield from self._section(Section.HISTORY)
        count = section.number(I64)
        if has_origins or section.end == 2 * I64.size:
            floor = section.number(I64)
            if not has_origins or floor != NO_FLOOR:
                loaded.load_floor(floor)
        loaded.left, loaded.has_origins = len(_items(section, count)), has_origins
        yield from self._rows(loaded)
        loaded.finish()
        return loaded.history

    def _lock_requests(
        self, loaded: LoadedLockRequests
    ) -> Generator[int, None, LoadedLockRequests]:
        for _ in (yield from self._count(Section.PLACES, I64)):
            reader = yield from self._item("place")
            request_id, record = read_lock_request(reader)
            reader.finish()
            loaded.load(request_id, record)
        for _ in (yield from self._count(Section.ENDED_PLACES, I64)):
            loaded.load_ended(read_ended((yield from self._item("ended place"))))
        return loaded

    def _guards(self) -> Generator[int, None, list[GuardPrefix]]:
        guards: list[GuardPrefix] = []
        for _ in (yield from self._count(Section.GUARDS, U32)):
            reader = yield from self._item("guard")
            guard = GUARD.read(reader)
            reader.finish()
            if guards and guard.prefix <= guards[-1].prefix:
                raise CodecError(
                    f"corrupt snapshot: the guard on prefix {guard.prefix!r} is out of order"
                )
            if guard.per_key == (guard.lock is not None) or guard.lock == b"":
                raise CodecError(
                    f"corrupt snapshot: guard on prefix {guard.prefix!r} must name exactly one lock"
                )
            guards.append(guard)
        return guards

    def _access(self, version: int) -> Generator[int, None, Access]:
        if (yield from self._peek())[0] != Section.ACCESS:
            return Access()
        loaded = LoadedAccess((yield from self._section(Section.ACCESS)), version)
        for _ in range(loaded.role_count):
            loaded.load_role((yield from self._item("role")))
        for _ in range(loaded.user_count):
            loaded.load_user((yield from self._item("user")))
        return loaded.access

    def _owners(
        self, kind: Section, owners: Owners, find: Callable[[int], object]
    ) -> Generator[int]:
        last = 0
        for _ in (yield from self._optional(kind)):
            item_id, user_id, credential = OWNER.unpack((yield from self._take(OWNER.size)))
            if item_id <= last or not user_id or not find(item_id):
                raise CodecError(f"corrupt snapshot: item {item_id} in {kind.name} is invalid")
            owners.put(item_id, (user_id, credential))
            last = item_id

    def _quotas(self, keyspace: Keyspace) -> Generator[int, None, list[Quota]]:
        quotas: list[Quota] = []
        for _ in (yield from self._optional(Section.QUOTAS)):
            reader = yield from self._item("quota")
            quotas.append(read_quota(reader, keyspace, quotas[-1] if quotas else None))
        return quotas

    def _life_cycles(self, access: Access) -> Generator[int]:
        for kind, load in (
            (Section.TOKEN_DEADLINES, load_token_deadline),
            (Section.LOGINS, load_login),
            (Section.LEASE_QUOTAS, load_lease_quota),
            (Section.REMOVED_USERS, load_removed_user),
        ):
            for _ in (yield from self._optional(kind)):
                reader = yield from self._item(kind.name)
                load(access, reader)
                reader.finish()

    def _foreign_keys(self, keyspace: Keyspace, leases: Leases) -> Generator[int]:
        last = b""
        for _ in (yield from self._optional(Section.FOREIGN_KEYS)):
            key = (yield from self._item("key")).rest()
            lease_id = lease_of(keyspace.get(key))
            if key <= last or not (leases.granted(lease_id) and leases.owners.get(lease_id)):
                raise CodecError(f"corrupt snapshot: key {key!r} in FOREIGN_KEYS is invalid")
            leases.foreign_keys.put(key, lease_id)
            last = key

    def _item(self, subject: str) -> Generator[int, None, Reader]:
        size = U32.unpack((yield from self._take(U32.size)))[0]
        return Reader((yield from self._bounded(size)), subject)

    def _bounded(self, size: int) -> Generator[int, None, bytes]:
        _check_size(size)
        return (yield from self._take(size))


def _check_size(size: int) -> None:
    if not 0 <= size <= ENCODED_VALUE_BYTES:
        raise CodecError(f"corrupt snapshot: an item of {size} bytes is too large")


def restored(machine: StateMachine, *, index: int = 0) -> StateMachine:
    """Turn a backup's state into the initial state of a new cluster. Do not reuse `machine`.

    The new cluster has no ID, name or members until it is bootstrapped. By then, its revisions and
    fencing tokens have skipped far ahead: see `restored_counters`.
    """
    return machine.successor(index=index, leap=REVISION_LEAP)


def _items(head: Reader, count: int) -> range:
    """Check that a section's header was read to its end, and return the range of its item count.

    Raises CodecError if header bytes remain or the count is negative.
    """
    head.finish()
    if count < 0:
        raise CodecError(f"corrupt snapshot: section {head.subject} claims to have {count} items")
    return range(count)


def _counters(head: Reader) -> Counters:
    counters = Counters(*head.unpack(COUNTERS))
    head.finish()
    positive = counters[1:2] + counters[3:]  # all counters except the applied index and the time
    if min(counters) < 0 or 0 in positive or counters.compacted_revision > counters.revision:
        raise CodecError(f"corrupt snapshot: the counters are out of range: {counters}")
    return counters


def _cluster(head: Reader) -> tuple[int, int, str]:
    if head.end < CLUSTER.size:
        cluster_id = head.number(I64)
        head.finish()
        return cluster_id, FIRST_VERSION, ""
    cluster_id, version = head.unpack(CLUSTER)
    if not FIRST_VERSION < version <= NEWEST_VERSION:
        raise UnknownCommandError(
            f"the snapshot has cluster version {version}, but this node supports only versions "
            f"{FIRST_VERSION} to {NEWEST_VERSION}"
        )
    name = "" if head.offset == head.end else TEXT_8.read(head)
    head.finish()
    return cluster_id, version, name


def _members(head: Reader) -> tuple[dict[str, Member], Configure | None]:
    members = [MEMBER.read(head) for _ in range(head.number(U8))]
    start = head.offset
    configuration = None if start == head.end else CONFIGURATION.read(head)
    if head.offset != head.end:  # the extended encoding begins like the plain one
        head.offset = start
        configuration = EXTENDED_CONFIGURATION.read(head)
    head.finish()
    names = [member.name for member in members]
    if names != sorted(set(names)):
        raise CodecError(f"corrupt snapshot: the members are not in order: {names}")
    if configuration is not None and [peer.name for peer in configuration.peers] != names:
        raise CodecError(
            f"corrupt snapshot: the Raft configuration differs from the members {names}"
        )
    return dict(zip(names, members, strict=True)), configuration


def _limits(head: Reader) -> ApplyLimits:
    limits = LIMITS.read(head)
    values = [getattr(limits, name) for name in OF_ALL_VERSIONS]
    if head.offset < head.end:
        limits = replace(limits, state_bytes=head.number(I64))
        if limits.state_bytes or head.offset == head.end:
            values.append(limits.state_bytes)
    if head.offset < head.end:
        limits = replace(limits, default_history_bytes=head.number(I64))
        values.append(limits.default_history_bytes)
    head.finish()
    if min(values) <= 0:
        raise CodecError(f"corrupt snapshot: every limit must be positive, got {limits}")
    return limits
