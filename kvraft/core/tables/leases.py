"""Leases, their attached keys, and their deadlines in cluster time.

A lease that a client requests can have many keys. A write with a TTL creates an implicit lease,
which has only that key and is removed with it. The state machine deletes an expired lease's keys.

The expiry queue holds exactly one item per live lease, so leases expire in the same order on every
node, whether the node built its state from the log or from a snapshot.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from math import inf
from typing import NamedTuple

from sortedcontainers import SortedDict, SortedList

from kvraft.core.format.commands import Reason
from kvraft.core.format.limits import (
    ETCD_LEASE_IDS,
    ETCD_TTL_MAX_MS,
    SORTED_LEASE_KEYS,
    ApplyLimits,
)
from kvraft.core.format.results import Refused
from kvraft.core.format.versions import LARGE_COMMANDS_SINCE
from kvraft.core.tables.expiry_queue import ExpiryQueue
from kvraft.core.tables.keyspace import Owners, Table


class Lease(NamedTuple):
    ttl_ms: int
    deadline_ms: int
    key: bytes | None
    """The only key of an implicit lease; None for a granted lease."""
    is_etcd: bool
    """Whether `EtcdLeaseGrant` created the lease."""

    @property
    def is_implicit(self) -> bool:
        return self.key is not None


LeaseRecord = tuple[int, int, bytes | None, bool]
"""A `Lease` as it is stored: a plain tuple. The garbage collector stops tracking plain tuples, but
never named tuples, so it would otherwise visit every lease in each full collection.
"""

_OWN_IDS_END = 1 << 48
"""Upper bound of generated lease IDs. IDs that clients choose above it cannot collide with them."""


class LeaseOwners(Owners):
    """The owners of leases, with the leases of each user. A lease never changes its owner."""

    __slots__ = ("_by_user",)

    def __init__(self) -> None:
        super().__init__()
        self._by_user: dict[int, set[int]] = {}

    def put(self, key: int, record: tuple[int, int]) -> None:
        super().put(key, record)
        self._by_user.setdefault(self.user_of(key), set()).add(key)

    def remove(self, key: int) -> tuple[int, int]:
        user_id, _ = record = super().remove(key)
        leases = self._by_user[user_id]
        leases.remove(key)
        if not leases:
            del self._by_user[user_id]
        return record

    def leases_of(self, user_id: int) -> Collection[int]:
        return self._by_user.get(user_id, ())


class Leases:
    __slots__ = (
        "_attached",
        "_due",
        "_etcd_ttls",
        "_ttls",
        "foreign_keys",
        "granted_count",
        "next_id",
        "owners",
        "table",
    )

    def __init__(self, next_id: int = 1) -> None:
        self.table: Table[int, LeaseRecord] = Table()
        self.owners = LeaseOwners()
        self.foreign_keys: Table[bytes, int] = Table()
        """The keys that a user has attached to another user's lease, with the ID of that lease.

        A key leaves this table once the lease's owner writes that key.
        """
        self.granted_count = 0
        self.next_id = next_id
        self._attached: dict[int, set[bytes] | SortedList] = {}
        self._due = ExpiryQueue()
        self._ttls = SortedDict()  # ttl_ms -> number of leases
        self._etcd_ttls = SortedDict()  # the same for etcd's leases, which ignore `ttl_max_ms`

    @property
    def implicit_count(self) -> int:
        return len(self.table) - self.granted_count

    def __contains__(self, lease_id: int) -> bool:
        return self.table.get(lease_id) is not None

    def get(self, lease_id: int) -> Lease | None:
        record = self.table.get(lease_id)
        return None if record is None else tuple.__new__(Lease, record)

    def live(self, lease_id: int) -> Lease:
        lease = self.get(lease_id)
        assert lease is not None, lease_id
        return lease

    def is_implicit(self, lease_id: int) -> bool:
        """Return whether a live lease was created by a write with `ttl_ms`."""
        record = self.table.get(lease_id)
        assert record is not None, lease_id
        _, _, key, _ = record
        return key is not None

    def granted(self, lease_id: int) -> bool:
        """Return whether a lease exists and is not implicit."""
        return lease_id in self and not self.is_implicit(lease_id)

    def owner_of(self, lease_id: int) -> int:
        """Return the user ID of a lease's owner, or 0 if it has none."""
        return self.owners.user_of(lease_id)

    def count_of(self, user_id: int) -> int:
        """Return the number of a user's leases."""
        return len(self.owners.leases_of(user_id))

    def in_order(self, lease_id: int) -> Iterable[bytes]:
        """Return the sorted keys of a live lease, without copying those of a large lease."""
        keys = self.attached(lease_id)
        return keys if isinstance(keys, SortedList) else sorted(keys)

    def samples(self, lease_id: int, edges: Sequence[bytes]) -> Collection[bytes]:
        """Return a sample of a live lease's keys that is sufficient for a permission check.

        `edges` are the keys at which the granted ranges start and end. The permissions are the same
        for all keys between two edges, so one key from each interval is enough.
        """
        keys = self.attached(lease_id)
        return samples_of(keys, edges) if isinstance(keys, SortedList) else keys

    def keys_of(self, lease_id: int) -> list[bytes]:
        """Return the sorted keys of a live lease."""
        return sorted(self.attached(lease_id))

    def attached(self, lease_id: int) -> Collection[bytes]:
        """Return the keys of a live lease in no particular order, without copying them."""
        key = self.live(lease_id).key
        return self._attached.get(lease_id, ()) if key is None else (key,)

    def key_count(self, lease_id: int) -> int:
        return 1 if self.is_implicit(lease_id) else len(self._attached.get(lease_id, ()))

    def ids_after(self, after: int) -> Iterator[int]:
        return self.table.between(after + 1, None)

    def choose_id(self) -> int:
        """Return a lease ID that is not in use and was never generated before."""
        chosen = self.free_id(self.next_id)
        self.next_id = chosen + 1
        return chosen

    def choose_etcd_id(self, cluster_id: int) -> int:
        """Return a new lease ID that neither a program nor another cluster is likely to choose."""
        while True:
            chosen = ETCD_LEASE_IDS + cluster_id // 4 + self.choose_id()
            if self.table.get(chosen) is None:
                return chosen

    def reserve_id(self, lease_id: int) -> None:
        """Prevent the store from generating a lease ID that a client has chosen, and may choose
        again.
        """
        if self.next_id <= lease_id < _OWN_IDS_END:
            self.next_id = lease_id + 1

    def free_id(self, first: int) -> int:
        """Return the lowest unused lease ID that is at least `first`."""
        while self.table.get(first) is not None:
            first += 1
        return first

    def add(
        self,
        lease_id: int,
        ttl_ms: int,
        deadline_ms: int,
        key: bytes | None = None,
        *,
        is_etcd: bool = False,
    ) -> None:
        """Add a lease with an unused ID. Pass `key` if the lease only implements that key's TTL."""
        assert self.table.get(lease_id) is None, lease_id
        self.table.put(lease_id, (ttl_ms, deadline_ms, key, is_etcd))
        self._due.add(deadline_ms, lease_id)
        ttls = self._etcd_ttls if is_etcd else self._ttls
        ttls[ttl_ms] = ttls.get(ttl_ms, 0) + 1
        if key is None:
            self.granted_count += 1

    def renew(self, lease_id: int, now_ms: int) -> int | None:
        """Make a lease expire one TTL after `now_ms`. Return the TTL, or None if it is absent."""
        record = self.table.get(lease_id)
        if record is None:
            return None
        ttl_ms, old_deadline_ms, key, is_etcd = record
        if (deadline_ms := now_ms + ttl_ms) != old_deadline_ms:
            self._due.remove(old_deadline_ms, lease_id)
            self._due.add(deadline_ms, lease_id)
            self.table.put(lease_id, (ttl_ms, deadline_ms, key, is_etcd))
        return ttl_ms

    def end(self, lease_id: int) -> list[bytes]:
        """Remove a live lease and return its sorted keys."""
        ttl_ms, deadline_ms, key, is_etcd = self.table.remove(lease_id)
        self._due.remove(deadline_ms, lease_id)
        ttls = self._etcd_ttls if is_etcd else self._ttls
        count = ttls[ttl_ms]
        if count == 1:
            del ttls[ttl_ms]
        else:
            ttls[ttl_ms] = count - 1
        self.owners.forget(lease_id)
        if key is not None:
            return [key]
        self.granted_count -= 1
        keys = sorted(self._attached.pop(lease_id, ()))
        for each in filter(self.foreign_keys.get, keys):
            self.foreign_keys.remove(each)
        return keys

    def attach(self, lease_id: int, key: bytes) -> None:
        assert not self.is_implicit(lease_id), lease_id
        keys = self._attached.setdefault(lease_id, set())
        keys.add(key)
        if len(keys) > SORTED_LEASE_KEYS and isinstance(keys, set):
            self._attached[lease_id] = SortedList(keys)

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detach a key from its lease. A lease created only for this key's TTL is removed."""
        if self.is_implicit(lease_id):
            self.end(lease_id)
            return
        keys = self._attached[lease_id]
        keys.remove(key)
        if self.foreign_keys.get(key):
            self.foreign_keys.remove(key)
        if not keys:
            del self._attached[lease_id]

    def due(self, now_ms: int) -> Iterator[int]:
        """Iterate over expired leases by (deadline, id). Do not remove leases while iterating."""
        return self._due.due(now_ms)

    def next_deadline_ms(self) -> int | None:
        return self._due.first_deadline_ms()

    def first_expiry_ms(self, lease_ids: Iterable[int]) -> float:
        """Return the earliest deadline of these leases, which is infinite if none exists."""
        records = filter(None, map(self.table.get, lease_ids))
        return min([deadline_ms for _, deadline_ms, _, _ in records], default=inf)

    def count_due(self, time_ms: int) -> int:
        """Return the number of leases whose deadline is at or before a cluster time."""
        return self._due.count_due(time_ms)

    def smallest_ttl_ms(self) -> int | None:
        smallest: int | None = self._ttls.peekitem(0)[0] if self._ttls else None
        if self._etcd_ttls:
            of_etcd: int = self._etcd_ttls.peekitem(0)[0]
            return min(of_etcd, smallest or of_etcd)
        return smallest

    def largest_ttl_ms(self) -> int:
        """Return the largest TTL among the leases to which the limit `ttl_max_ms` applies."""
        largest: int = self._ttls.peekitem(-1)[0] if self._ttls else 0
        return largest

    # -- Errors

    def refuse_grant(
        self, lease_id: int | None, ttl_ms: int, limits: ApplyLimits, *, is_etcd: bool = False
    ) -> Refused | None:
        """Return an error if the lease cannot be granted, or None."""
        refused = refuse_ttl(ttl_ms, limits, is_etcd=is_etcd)
        if refused is not None:
            return refused
        if lease_id is not None and lease_id in self:
            return Refused(Reason.LEASE_EXISTS, f"lease {lease_id} exists")
        if self.granted_count < limits.leases:
            return None
        message = f"{self.granted_count} leases are alive, the limit leases is {limits.leases}"
        return Refused(Reason.TOO_MANY_LEASES, message)


def samples_of(keys: Sequence[bytes], edges: Sequence[bytes]) -> list[bytes]:
    """Return the first of the sorted `keys`, and for each edge the first key at or after it."""
    offsets = {0, *(bisect_left(keys, edge) for edge in edges)}
    return [keys[at] for at in offsets if at < len(keys)]


def lease_not_found(lease_id: int) -> Refused:
    return Refused(Reason.LEASE_NOT_FOUND, f"lease {lease_id} does not exist")


def lease_is_implicit(lease_id: int) -> Refused:
    """Return the error for reusing a lease that exists only to implement one key's TTL."""
    message = f"lease {lease_id} was made by ttl_ms and carries its own key only"
    return Refused(Reason.LEASE_FULL, message)


def refuse_ttl(ttl_ms: int, limits: ApplyLimits, *, is_etcd: bool = False) -> Refused | None:
    low, high = limits.ttl_min_ms, ETCD_TTL_MAX_MS if is_etcd else limits.ttl_max_ms
    if low <= ttl_ms <= high:
        return None
    return Refused(Reason.TTL_OUT_OF_RANGE, f"ttl_ms is {ttl_ms}, it must be {low} to {high}")


# -- Planned lease changes, checked together against the limits
# The class below only collects lease changes. They take effect when the whole mutation succeeds.


class Attachments:
    """The lease changes that a mutation will make if it succeeds."""

    __slots__ = ("_ended", "_leases", "_limits", "_moved", "_version", "begun", "next_id")

    def __init__(self, leases: Leases, limits: ApplyLimits, version: int) -> None:
        self._leases = leases
        self._limits, self._version = limits, version
        self._moved: dict[int, int] = {}  # lease ID -> change in its number of keys
        self._ended: set[int] = set()  # per-key TTL leases that the mutation removes
        self.begun: dict[int, int] = {}
        """The TTL of each single-key lease that the mutation creates, by lease ID."""
        self.next_id = leases.next_id
        """The value of the lease ID counter after this mutation."""

    def growth(self, user_id: int) -> int:
        """Return the change in the number of leases of the user whose mutation this is."""
        own = self._leases.owners.leases_of(user_id)
        return len(self.begun) - sum(lease_id in own for lease_id in self._ended)

    def attach(self, lease_id: int | None, ttl_ms: int | None, attached: int) -> int | Refused:
        """Return the ID of the lease that a write gives its key, or an error.

        `attached` is the key's current lease ID.
        """
        if ttl_ms is not None:
            return self._begin(ttl_ms, attached)
        assert lease_id is not None
        if lease_id == attached:
            return lease_id
        refused = self._refuse_granted(lease_id)
        if refused is not None:
            return refused
        self.detach(attached)
        self._moved[lease_id] = self._moved.get(lease_id, 0) + 1
        return lease_id

    def detach(self, attached: int) -> None:
        """Record that a key will be detached from its current lease (0 if it has none)."""
        if not attached:
            return
        if self._leases.is_implicit(attached):
            self._ended.add(attached)
        else:
            self._moved[attached] = self._moved.get(attached, 0) - 1

    def _begin(self, ttl_ms: int, attached: int) -> int | Refused:
        refused = refuse_ttl(ttl_ms, self._limits)
        if refused is not None:
            return refused
        self.detach(attached)
        count, limit = self._leases.implicit_count, self._limits.ttl_leases
        count += len(self.begun) - len(self._ended)
        if count >= limit:
            message = f"{count} keys have a ttl_ms, the limit ttl_leases is {limit}"
            return Refused(Reason.TOO_MANY_LEASES, message)
        chosen = self._leases.free_id(self.next_id)
        self.next_id = chosen + 1
        self.begun[chosen] = ttl_ms
        return chosen

    def _refuse_granted(self, lease_id: int) -> Refused | None:
        if lease_id in self._ended or not (lease_id in self._leases or lease_id in self.begun):
            return lease_not_found(lease_id)
        if lease_id in self.begun or self._leases.is_implicit(lease_id):
            return lease_is_implicit(lease_id)
        count = self._leases.key_count(lease_id) + self._moved.get(lease_id, 0)
        limit = self._limits.keys_per_lease
        if count < limit or (
            self._version >= LARGE_COMMANDS_SINCE and self._leases.live(lease_id).is_etcd
        ):
            return None
        message = f"lease {lease_id} has {count} keys, the limit keys_per_lease is {limit}"
        return Refused(Reason.LEASE_FULL, message)
