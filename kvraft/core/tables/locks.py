"""Locks: their holders and queues."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import filterfalse, islice, takewhile
from math import inf
from struct import Struct
from typing import NamedTuple

from sortedcontainers import SortedList

from kvraft.core.format.commands import NAMES, Fence, LockMode, Release
from kvraft.core.format.layouts import BYTES_8, I64, U8, Reader, optional_number, refused, sized
from kvraft.core.format.limits import PLACE_ENTRIES, ApplyLimits
from kvraft.core.format.results import (
    AcquireResult,
    Ending,
    LockDescription,
    LockRequestDescription,
    LockRequestState,
)
from kvraft.core.format.turns import is_turn_name, turn_key, turn_name
from kvraft.core.tables.keyspace import Owners, Table

# -- Lock requests
# Only the table of lock requests is replicated. The locks and all indexes are derived from that
# table, so an unused lock takes no memory. This module only stores data: the state machine decides
# when to grant a lock and when to revoke a lease.
#
# The requests for one lock are granted in ID order, so holders are also ordered by fencing token.


_NO_LEASE = 0
"""The lease ID of a turn. Every other lock request has a lease."""
_ID_BITS = 63
_ID_MASK = (1 << _ID_BITS) - 1


class LockRequest(NamedTuple):
    """A request for one or more locks, either queued or granted."""

    key: bytes
    names: tuple[bytes, ...]
    """Lock names, sorted and distinct."""
    mode: int
    """A `LockMode` value. A request for several locks is always exclusive."""
    capacity: int
    """Maximum number of holders of a counted lock; 1 for other modes."""
    lease_id: int
    own_lease: bool
    """Whether the lease was created for this lock request."""
    owner: bytes
    """The lock owner's ID; empty if unknown."""
    wait_deadline_ms: int | None
    """Time at which the wait times out; None if it is unlimited or the lock was granted."""
    attach_deadline_ms: int | None
    """Deadline for the client's next keepalive; None once the client has confirmed the grant. A
    granted turn lapses at this time.
    """
    max_hold_ms: int | None
    since_ms: int
    """Cluster time at which the request was granted or, if still waiting, was queued."""
    tokens: tuple[int, ...]
    """One fencing token per lock name; empty while the request is queued."""

    @property
    def is_turn(self) -> bool:
        return self.mode == LockMode.TURN

    @property
    def deadline_ms(self) -> int | None:
        """The earlier of the wait and keepalive deadlines, or None if neither is set."""
        wait_ms, attach_ms = self.wait_deadline_ms, self.attach_deadline_ms
        if wait_ms is None or attach_ms is None:
            return attach_ms if wait_ms is None else wait_ms
        return min(wait_ms, attach_ms)

    def is_late(self, now_ms: int) -> bool:
        """Return whether the request's wait deadline has passed."""
        return self.wait_deadline_ms is not None and self.wait_deadline_ms <= now_ms


EndedRecord = tuple[int, int, bytes, int]
"""A finished lock request: when to forget it, its ID, its key and the reason why it finished."""


class LockChange(NamedTuple):
    """A state change of one lock request. It is reported to waiting clients and to the metrics."""

    revision: int
    kind: LockRequestState
    """The request's new state."""
    key: bytes
    place_id: int
    names: tuple[bytes, ...]
    tokens: tuple[int, ...]
    """The request's fencing tokens. They are also reported when the lock is released."""
    ending: Ending | None
    lease_id: int
    owner: bytes
    since_ms: int
    """Time at which the lock request entered its previous state; the current time if it is new."""
    now_ms: int
    max_hold_ms: int | None = None
    """Hold time after which the lock should be reported as held too long, if any."""

    @property
    def is_turn(self) -> bool:
        return self.lease_id == _NO_LEASE


class Lock:
    """The holders and the queue of one lock."""

    __slots__ = ("capacity", "held", "holders", "mode", "queue")

    def __init__(self, mode: int, capacity: int) -> None:
        self.mode = mode
        """The mode, such as shared or exclusive, of the request that created this lock."""
        self.capacity = capacity
        self.held = mode
        """The mode in which the lock is currently held. It changes only when the lock passes to a
        queued request, because a request that does not have to wait always has the current mode.
        """
        self.holders: dict[int, int] = {}
        """Maps fencing tokens to lock request IDs; both are in ascending order."""
        self.queue: list[int] = []
        """Sorted IDs of the waiting requests. Removing the first of 10,000 takes only 2 us."""

    def between(self, start: int, end: int) -> list[int]:
        """Return the IDs of the waiting requests with start <= id < end."""
        return self.queue[bisect_left(self.queue, start) : bisect_left(self.queue, end)]

    def position(self, request_id: int) -> int:
        """Return the number of requests queued ahead of a request."""
        return bisect_left(self.queue, request_id)


class LockRequests:
    """All active lock requests, and the indexes derived from them."""

    __slots__ = (
        "_by_key",
        "_by_owner_lock",
        "_due",
        "_lease_locks",
        "_names",
        "_of_lease",
        "_of_owner",
        "_own_request",
        "entry_count",
        "locks",
        "next_id",
        "owners",
        "table",
    )

    def __init__(self, next_id: int = 1) -> None:
        self.table: Table[int, LockRequest] = Table()
        self.owners = Owners()
        """The authenticated user of each request. This is unrelated to `LockRequest.owner`."""
        self.next_id = next_id
        self.locks: dict[bytes, Lock] = {}
        """The locks that have holders or waiters, by name."""
        self.entry_count = 0
        """The total number of holders and waiters across all locks."""
        self._names = SortedList()
        self._by_key: dict[bytes, int] = {}
        self._of_lease: dict[int, set[int]] = {}
        self._lease_locks: dict[int, int] = {}  # lease ID -> number of locks held or awaited
        self._of_owner: dict[bytes, set[int]] = {}
        self._by_owner_lock: dict[tuple[bytes, bytes], int] = {}  # (owner, lock) -> request ID
        # For each lease that was created for a lock request: lease ID -> ID of that lock request.
        self._own_request: dict[int, int] = {}
        # Each item packs (deadline, id) into one sortable int.
        self._due = SortedList()

    def __len__(self) -> int:
        return len(self.table)

    # -- reading

    @property
    def turn_count(self) -> int:
        """The number of granted and queued turns, which `len` includes."""
        return self.lock_count(_NO_LEASE)

    def has_turn(self, key: bytes) -> bool:
        """Return whether a client has or awaits the turn on a key."""
        return _NO_LEASE in self._of_lease and turn_name(key) in self.locks

    def live(self, request_id: int) -> LockRequest:
        record = self.table.get(request_id)
        assert record is not None, request_id
        return record

    def id_of(self, key: bytes) -> int | None:
        """Return the ID of the active lock request with this key, or None."""
        return self._by_key.get(key)

    def holder(self, fence: Fence) -> int | None:
        """Return the ID of the lock request that holds this fencing token, or None."""
        lock = self.locks.get(fence.lock)
        return None if lock is None else lock.holders.get(fence.token)

    def holds(self, lock: bytes, token: int) -> bool:
        """Return whether a current holder of `lock` has this fencing token."""
        return self.holder(Fence(lock, token)) is not None

    def released_by(self, command: Release) -> int | None:
        """Return the ID of the active lock request that a release names, or None."""
        if command.key is not None:
            found = self._by_key.get(command.key)
            is_lock = command.of_turn and found not in self._of_lease.get(_NO_LEASE, ())
            return None if is_lock else found
        return None if command.fence is None else self.holder(command.fence)

    def tokens_of(self, name: bytes, limit: int) -> tuple[int, ...]:
        """Return the fencing tokens of a lock's first `limit` holders."""
        lock = self.locks.get(name)
        return () if lock is None else tuple(islice(lock.holders, limit))

    def names_from(self, start: bytes) -> Iterator[bytes]:
        """Iterate in order over the names of the locks in use, beginning at `start`."""
        names: Iterator[bytes] = self._names.irange(start)
        return names

    def of_lease(self, lease_id: int) -> list[int]:
        """Return the sorted IDs of the lock requests attached to a lease."""
        return sorted(self._of_lease.get(lease_id, ()))

    def lock_count(self, lease_id: int) -> int:
        """Return the number of locks that a lease holds or waits for."""
        return self._lease_locks.get(lease_id, 0)

    def work_of(self, lease_id: int) -> int:
        """Estimate the work of removing a lease's lock requests. One unit equals deleting a key."""
        requests = self._of_lease.get(lease_id, ())
        return self.lock_count(lease_id) + PLACE_ENTRIES * len(requests)

    def of_owner(self, owner: bytes) -> list[int]:
        """Return the sorted IDs of an owner's lock requests; none if the owner ID is empty."""
        return sorted(self._of_owner.get(owner, ()))

    def owner_count(self, owner: bytes) -> int:
        return len(self._of_owner.get(owner, ()))

    def request_of(self, owner: bytes, name: bytes) -> int | None:
        """Return the ID of the request with which an owner holds or awaits a lock, or None."""
        return self._by_owner_lock.get((owner, name))

    def own_request(self, lease_id: int) -> int | None:
        """Return the ID of the lock request for which a lease was created, or None."""
        return self._own_request.get(lease_id)

    def due(self, now_ms: int) -> Iterator[int]:
        """Iterate over the lock requests whose deadline has passed, by (deadline, id)."""
        for item in self._due.irange(None, (now_ms + 1) << _ID_BITS, inclusive=(True, False)):
            yield item & _ID_MASK

    def next_deadline_ms(self) -> int | None:
        first: int | None = self._due[0] if self._by_key and self._due else None
        return None if first is None else first >> _ID_BITS

    def items(self) -> Iterator[tuple[int, LockRequest]]:
        """Yield every active lock request with its ID, oldest first."""
        return ((request_id, self.live(request_id)) for request_id in self.table.between(0, None))

    def describe(self, name: bytes, limit: int) -> LockDescription | None:
        """Return a lock with its first `limit` holders and waiters, or None if it is not in use."""
        lock = self.locks.get(name)
        return None if lock is None else _described(self, name, lock, limit)

    def page(
        self, after: bytes | None, prefix: bytes, limit: int
    ) -> tuple[list[LockDescription], bool]:
        """Return a page of the locks named after `after`, and whether more locks follow."""
        start = prefix if after is None else max(prefix, after + b"\0")
        names = list(islice(self.names_from(start), limit + 1))
        names = [name for name in filterfalse(is_turn_name, names) if name.startswith(prefix)]
        found = [
            _described(self, name, self.locks[name], _REQUESTS_LISTED) for name in names[:limit]
        ]
        return found, len(names) > limit

    def turn_keys(self, after: bytes | None, prefix: bytes) -> Iterator[bytes]:
        """Iterate in order over the keys below a prefix, and after `after`, that have turns."""
        start = prefix if after is None else max(prefix, after + b"\0")
        keys = map(turn_key, self.names_from(turn_name(start)))
        return takewhile(lambda key: key.startswith(prefix), keys)

    def describe_turns(self, key: bytes) -> LockDescription:
        """Return the first turns on a key that has some, as a lock with the key's name."""
        return _described(self, key, self.locks[turn_name(key)], _REQUESTS_LISTED)

    def wait_chain(self, name: bytes) -> list[str]:
        """Return a lock's wait chain: a list of owners, each blocked by the next."""
        lock = self.locks.get(name)
        if lock is None or not lock.queue:
            return []
        waiting: int | None = lock.queue[0]
        seen: set[int] = set()
        found = [_owner_name(self, lock.queue[0])]
        while waiting is not None and waiting not in seen and len(found) < _BLOCKERS_SHOWN:
            seen.add(waiting)
            obstacle = _obstacle(self, waiting)
            if obstacle is None:
                break
            found.append(_owner_name(self, obstacle))
            waiting = _waiting_of(self, obstacle)
        return found

    # -- changing

    def choose_id(self) -> int:
        chosen = self.next_id
        self.next_id = chosen + 1
        return chosen

    def add(self, request_id: int, record: LockRequest) -> None:
        """Add a queued or granted request, whose ID must be higher than all existing IDs."""
        assert record.key not in self._by_key, record.key
        self.table.put(request_id, record)
        self._by_key[record.key] = request_id
        self.entry_count += len(record.names)
        self._of_lease.setdefault(record.lease_id, set()).add(request_id)
        self._lease_locks[record.lease_id] = self.lock_count(record.lease_id) + len(record.names)
        if record.owner:
            self._of_owner.setdefault(record.owner, set()).add(request_id)
            self._by_owner_lock.update(((record.owner, name), request_id) for name in record.names)
        if record.own_lease:
            self._own_request[record.lease_id] = request_id
        self._schedule(request_id, record)
        for number, name in enumerate(record.names):
            lock = self.locks.get(name)
            if lock is None:
                self.locks[name] = lock = Lock(record.mode, record.capacity)
                self._names.add(name)
            if record.tokens:
                lock.holders[record.tokens[number]] = request_id
            else:
                lock.queue.append(request_id)

    def replace(self, request_id: int, record: LockRequest) -> None:
        """Replace a lock request's record and reschedule its deadline."""
        old = self.live(request_id)
        if record != old:
            self._unschedule(request_id, old)
            self.table.put(request_id, record)
            self._schedule(request_id, record)

    def grant(self, request_id: int, record: LockRequest) -> None:
        """Turn a queued request into a holder. `record` carries the new fencing tokens."""
        self.replace(request_id, record)
        for name, token in zip(record.names, record.tokens, strict=True):
            lock = self.locks[name]
            del lock.queue[bisect_left(lock.queue, request_id)]
            lock.held = record.mode
            lock.holders[token] = request_id

    def remove(self, request_id: int) -> LockRequest:
        record = self.table.remove(request_id)
        self._unschedule(request_id, record)
        self.owners.forget(request_id)
        del self._by_key[record.key]
        self.entry_count -= len(record.names)
        _discard(self._of_lease, record.lease_id, request_id)
        left = self._lease_locks.pop(record.lease_id) - len(record.names)
        if left:
            self._lease_locks[record.lease_id] = left
        if record.owner:
            _discard(self._of_owner, record.owner, request_id)
            for name in record.names:
                del self._by_owner_lock[record.owner, name]
        if record.own_lease:
            del self._own_request[record.lease_id]
        for number, name in enumerate(record.names):
            lock = self.locks[name]
            if record.tokens:
                del lock.holders[record.tokens[number]]
            else:
                del lock.queue[bisect_left(lock.queue, request_id)]
            if not lock.holders and not lock.queue:
                del self.locks[name]
                self._names.remove(name)
        return record

    def _schedule(self, request_id: int, record: LockRequest) -> None:
        if record.deadline_ms is not None:
            self._due.add(record.deadline_ms << _ID_BITS | request_id)

    def _unschedule(self, request_id: int, record: LockRequest) -> None:
        if record.deadline_ms is not None:
            self._due.remove(record.deadline_ms << _ID_BITS | request_id)


def _discard[K: (bytes, int)](index: dict[K, set[int]], key: K, request_id: int) -> None:
    members = index[key]
    members.remove(request_id)
    if not members:
        del index[key]


# -- Conditions for granting a queued request


def heads_all(
    requests: LockRequests, request_id: int, record: LockRequest, limits: ApplyLimits
) -> bool:
    """Return whether a request can be granted: it is next in every queue, with no conflicts."""
    for name in record.names:
        lock = requests.locks[name]
        if lock.queue[0] != request_id or not admits(lock, record, limits):
            return False
    return True


def admits(lock: Lock, record: LockRequest, limits: ApplyLimits) -> bool:
    """Return whether a request is compatible with a lock's current holders."""
    count = len(lock.holders)
    if not count:
        return True
    if LockMode.EXCLUSIVE in {record.mode, lock.held} or record.is_turn:
        return False
    most = limits.holders_per_lock
    return count < (min(most, lock.capacity) if record.mode == LockMode.COUNTED else most)


def pending_locks(
    requests: LockRequests, names: Iterable[bytes], limits: ApplyLimits, now_ms: int
) -> set[bytes]:
    """Find the queued requests that can be granted now, and return one lock name from each.

    Only the locks in `names` are examined, so the caller must pass every lock that has changed.
    """
    pending: set[bytes] = set()
    for name in names:
        lock = requests.locks.get(name)
        if lock is not None and lock.queue:
            record = requests.live(lock.queue[0])
            if not record.is_late(now_ms) and heads_all(requests, lock.queue[0], record, limits):
                pending.add(record.names[0])
    return pending


# -- Finished lock requests, remembered so that a delayed retry does not acquire the lock again
# Finished lock requests are forgotten in order of expiry time, with ties broken by ID. For that
# reason, even a request that fails without being queued is assigned an ID.


class EndedLockRequests:
    """Recently finished lock requests, by key."""

    __slots__ = ("_next_ms", "_numbers", "table")

    def __init__(self) -> None:
        self.table: Table[int, EndedRecord] = Table()
        self._numbers: dict[bytes, int] = {}
        self._next_ms: float = inf
        """Cluster time at which the next record is due for removal."""

    def __len__(self) -> int:
        return len(self.table)

    def get(self, key: bytes) -> EndedRecord | None:
        number = self._numbers.get(key)
        return None if number is None else self.table.get(number)

    def add(self, forget_ms: int, request_id: int, key: bytes, ending: int) -> None:
        assert key not in self._numbers, key
        number = ended_number(forget_ms, request_id)
        self._numbers[key] = number
        self._next_ms = min(self._next_ms, forget_ms)
        self.table.put(number, (forget_ms, request_id, key, ending))

    def age_out(self, now_ms: int, budget: int) -> None:
        """Remove up to `budget` records whose retention time has passed, earliest first."""
        if now_ms < self._next_ms:
            return
        end = ended_number(now_ms + 1, 0)
        for number in list(islice(self.table.between(0, end), budget)):
            del self._numbers[self.table.remove(number)[2]]
        first = next(self.table.between(0, None), None)
        self._next_ms = inf if first is None else first >> _ID_BITS


def ended_number(forget_ms: int, request_id: int) -> int:
    """Pack a retention deadline and a lock request ID into one sortable table key."""
    return forget_ms << _ID_BITS | request_id


# -- Read-only descriptions of locks and lock requests


_HOLDERS_SHOWN = 16  # maximum number of holders' tokens reported to a waiter
_REQUESTS_LISTED = 4  # maximum number of holders, and of waiters, per lock in a listing
_BLOCKERS_SHOWN = 16  # maximum length of a reported chain of owners that wait for each other


def request_state(requests: LockRequests, request_id: int) -> AcquireResult:
    record = requests.live(request_id)
    if record.tokens:
        names = () if record.is_turn else record.names
        fences = tuple(map(Fence, names, record.tokens, strict=False))
        return AcquireResult(request_id, LockRequestState.GRANTED, record.lease_id, fences)
    locks = [requests.locks[name] for name in record.names]
    tokens = (token for lock in locks for token in lock.holders)
    return AcquireResult(
        request_id,
        LockRequestState.QUEUED,
        record.lease_id,
        position=max(lock.position(request_id) for lock in locks),
        holders=tuple(islice(tokens, _HOLDERS_SHOWN)),
    )


def _described(requests: LockRequests, name: bytes, lock: Lock, limit: int) -> LockDescription:
    holders = [
        _request_description(requests, request_id, token)
        for token, request_id in islice(lock.holders.items(), limit)
    ]
    waiters = [_request_description(requests, request_id, 0) for request_id in lock.queue[:limit]]
    return LockDescription(
        name,
        lock.capacity,
        tuple(holders),
        tuple(waiters),
        len(lock.holders),
        len(lock.queue),
    )


def _request_description(
    requests: LockRequests, request_id: int, token: int
) -> LockRequestDescription:
    record = requests.live(request_id)
    return LockRequestDescription(
        request_id,
        record.owner,
        record.lease_id,
        record.mode,
        token,
        record.since_ms,
        record.max_hold_ms,
    )


def _owner_name(requests: LockRequests, request_id: int) -> str:
    owner = requests.live(request_id).owner
    return owner.decode(errors="backslashreplace") if owner else f"place {request_id}"


def _obstacle(requests: LockRequests, request_id: int) -> int | None:
    for name in requests.live(request_id).names:
        lock = requests.locks[name]
        first = next(iter(lock.holders.values()), lock.queue[0])
        if first != request_id:
            return first
    return None


def _waiting_of(requests: LockRequests, request_id: int) -> int | None:
    record = requests.live(request_id)
    if not record.tokens:
        return request_id
    others = requests.of_owner(record.owner)
    return next((other for other in others if not requests.live(other).tokens), None)


# -- Snapshot encoding of active and finished lock requests
# The encoding is canonical: decoding and re-encoding gives the same bytes.


# The wait deadline is encoded as uint64, because the time plus a timeout can overflow int64.
_LOCK_REQUEST = Struct("<qBB2qQ3q")
_GRANTED, _OWN_LEASE, _WAIT, _ATTACH, _MAX_HOLD = 1, 2, 4, 8, 16
_MODES = frozenset(LockMode)
_ENDED = Struct("<2qB")  # retention deadline, lock request ID, reason for finishing
_SIZED_ENDED = Struct("<I2qB")  # a finished lock request with a length prefix


def encode_lock_request(request_id: int, record: LockRequest) -> bytes:
    options = (
        (bool(record.tokens) and _GRANTED)
        | (record.own_lease and _OWN_LEASE)
        | (record.wait_deadline_ms is not None and _WAIT)
        | (record.attach_deadline_ms is not None and _ATTACH)
        | (record.max_hold_ms is not None and _MAX_HOLD)
    )
    head = _LOCK_REQUEST.pack(
        request_id,
        options,
        record.mode,
        record.capacity,
        record.lease_id,
        record.wait_deadline_ms or 0,
        record.attach_deadline_ms or 0,
        record.max_hold_ms or 0,
        record.since_ms,
    )
    both = sized(U8, record.key) + sized(U8, record.owner)
    tokens = map(I64.pack, record.tokens)
    return b"".join((head, both, NAMES.encode(record.names), *tokens))


def read_lock_request(reader: Reader) -> tuple[int, LockRequest]:
    request_id, options, mode, capacity, lease_id, *numbers, since_ms = reader.unpack(_LOCK_REQUEST)
    if options & ~(_GRANTED | _OWN_LEASE | _WAIT | _ATTACH | _MAX_HOLD):
        refused(reader, f"unknown options {options:#04x}")
    if mode not in _MODES:
        refused(reader, mode, "is not a valid LockMode")
    wait_ms, attach_ms, max_hold_ms = [
        optional_number(reader, options & bit, number)
        for bit, number in zip((_WAIT, _ATTACH, _MAX_HOLD), numbers, strict=True)
    ]
    key, owner = BYTES_8.read(reader), BYTES_8.read(reader)
    names = NAMES.read(reader)
    return request_id, LockRequest(
        key,
        names,
        mode,
        capacity,
        lease_id,
        options & _OWN_LEASE != 0,
        owner,
        wait_ms,
        attach_ms,
        max_hold_ms,
        since_ms,
        tuple([reader.number(I64) for _ in names]) if options & _GRANTED else (),
    )


def encode_ended(records: Iterable[EndedRecord]) -> list[bytes]:
    """Encode finished lock requests in bulk, each with a length prefix."""
    pack, size = _SIZED_ENDED.pack, _ENDED.size
    return [
        pack(size + len(key), forget_ms, request_id, ending) + key
        for forget_ms, request_id, key, ending in records
    ]


def read_ended(reader: Reader) -> EndedRecord:
    forget_ms, request_id, ending = reader.unpack(_ENDED)
    return forget_ms, request_id, reader.rest(), ending
