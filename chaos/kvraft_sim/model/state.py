"""The state of the reference model: the current data, and the history of all revisions."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from kvraft.core.format.access_commands import Caller
from kvraft.core.format.commands import Acquire, GuardPrefix, LockMode, Member, Reason, SetInvariant
from kvraft.core.format.etcd_commands import EtcdOperation
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import Ending, KeyValue
from kvraft.core.format.versions import (
    FIRST_VERSION,
    LARGE_COMMANDS_SINCE,
    LIFE_CYCLES_SINCE,
    LONG_HISTORY_SINCE,
)
from kvraft.core.tables.history import Cause, Event, Revision
from kvraft.core.tables.keyspace import Record
from kvraft.core.tables.locks import LockChange
from kvraft_sim.model.access import Directory, Principal
from kvraft_sim.model.deduplication import Deduplication
from kvraft_sim.model.quotas import Quotas
from kvraft_sim.model.values import Documents

EVENT_BYTES = 200
"""Bytes of overhead that each key change adds to the history's size, besides its key and values."""


@dataclass(frozen=True, slots=True)
class Lease:
    """An active lease. It is immutable, so each renewal replaces the object."""

    ttl_ms: int
    deadline_ms: int
    implicit: bool
    """Whether the lease was created by a write with a TTL. Such a lease is removed with its key."""
    is_etcd: bool = False
    """Whether the lease was granted through etcd's API. Granting or removing such a lease does not
    by itself advance the store's revision.
    """
    owner: int = 0
    """The ID of the user that owns the lease, or 0."""
    guests: frozenset[bytes] = frozenset()
    """The keys that users other than the lease's owner have attached to the lease. A key leaves
    this set when the owner writes it.
    """


class Login(NamedTuple):
    """A token that a user obtained by logging in with a password, and sends in place of the
    password.
    """

    caller: Caller
    expires_unix_ms: int


@dataclass(slots=True, eq=False)
class LockRequest:
    """A lock request, which holds or waits for one or more locks."""

    number: int
    request: Acquire
    lease_id: int
    wait_until_ms: int
    attached_until_ms: int
    since_ms: int
    tokens: tuple[int, ...] = ()
    """One fencing token for each lock. The tuple is empty while the request waits."""
    user: Principal | None = None
    """The caller that owns the lock request. Its permissions are a copy, which may be out of date.
    """

    @property
    def names(self) -> tuple[bytes, ...]:
        """The names of the requested locks."""
        return self.request.table_names

    @property
    def is_turn(self) -> bool:
        """Whether the request is for a turn on a key."""
        return self.request.mode == LockMode.TURN

    @property
    def own_lease(self) -> bool:
        """Whether the store created a lease for this lock request, instead of using an existing
        one.
        """
        return self.request.ttl_ms is not None

    @property
    def until_ms(self) -> int:
        """The time at which the lock request expires: the earlier of its wait and keepalive
        deadlines.
        """
        return min(self.wait_until_ms, self.attached_until_ms)


class Ended(NamedTuple):
    """The record of a finished lock request, kept for a limited time to answer delayed retries."""

    until_ms: int
    number: int
    key: bytes
    ending: Ending


class EtcdStep(NamedTuple):
    """One executed operation of an etcd API command, with all the data for its response."""

    operation: EtcdOperation
    outcome: int
    revision: int
    """The revision in the header of the operation's response."""
    entries: tuple[KeyValue, ...] = ()
    """The key-value pairs that the operation read (range), overwrote (put) or removed (delete)."""


class AuditRecord(NamedTuple):
    """An audit record of a command that was denied, or that tried to change users, roles, the
    access control mode or quotas.
    """

    position: int
    reason: Reason | None
    is_denial: bool = False
    is_dry_run: bool = False


@dataclass(eq=False)
class State:
    """The reference model's state, in plain dictionaries and lists.

    For simplicity, lookups scan these collections instead of using indexes.
    """

    index: int = 0
    revision: int = 1
    now_ms: int = 0
    """The cluster time: the highest timestamp of any applied log entry."""
    cluster_id: int = 0
    cluster_name: str = ""
    members: dict[str, Member] = field(default_factory=dict)
    version: int = FIRST_VERSION
    next_version: int = FIRST_VERSION
    """The version of the replicated command format that takes effect with the next log entry."""
    limits: ApplyLimits = field(default_factory=ApplyLimits)
    entries: dict[bytes, KeyValue] = field(default_factory=dict)
    invariants: dict[tuple[bytes, bool], SetInvariant] = field(default_factory=dict)
    identities: Deduplication = field(default_factory=Deduplication)
    access: Directory = field(default_factory=Directory)
    directories: list[Directory] = field(default_factory=lambda: [Directory()])
    """Every version of the access control state, indexed by that state's own revision number."""
    quotas: Quotas = field(default_factory=Quotas)
    lease_quotas: dict[str, int] = field(default_factory=dict)
    logins: dict[bytes, Login] = field(default_factory=dict)
    """The login tokens, keyed by the token's digest, oldest first."""
    token_deadlines: dict[int, int] = field(default_factory=dict)
    """Maps the ID of each expiring token to its expiry time, measured in cluster time."""
    removed_users: dict[int, str] = field(default_factory=dict)
    """Maps user ID to user name, for the deleted users that still owned leases when deleted."""

    leases: dict[int, Lease] = field(default_factory=dict)
    next_lease_id: int = 1
    lock_requests: list[LockRequest] = field(default_factory=list)
    """The granted and waiting lock requests, in order of arrival."""
    next_place: int = 1
    next_token: int = 1
    ended: list[Ended] = field(default_factory=list)
    guards: dict[bytes, GuardPrefix] = field(default_factory=dict)
    grantable: set[bytes] = field(default_factory=set)
    """The names of the locks that may have become available to a waiter."""

    history: list[Revision] = field(default_factory=list)
    """All key changes, including those that the store has compacted away."""
    past: list[dict[bytes, KeyValue]] = field(default_factory=list)
    """A full copy of the key-value data after each revision, for reads at past revisions."""
    forgotten: int = 0
    """Number of revisions that have been compacted. Unlike the real store, the reference model
    keeps their data.
    """
    compacted: int = 1
    """The oldest revision that can be read."""
    history_bytes: int = 0
    floor: int = -1
    """The revision of the last compaction that was requested through etcd's API."""

    # The following fields describe the most recently applied log entry.
    revisions: list[int] = field(default_factory=list)
    """The store's revision after each command of the log entry."""
    etcd_steps: list[Sequence[EtcdStep]] = field(default_factory=list)
    """For each command of the log entry, the operations of etcd's API that the command ran."""
    changes: list[Revision] = field(default_factory=list)
    lock_changes: list[LockChange] = field(default_factory=list)
    expired: list[int] = field(default_factory=list)
    """The IDs of the leases that expired while the last log entry was applied."""
    audit: list[AuditRecord] = field(default_factory=list)
    unix_ms: int = 0
    grants_left: int = 0
    ending_leases: set[int] = field(default_factory=set)
    ending_places: set[LockRequest] = field(default_factory=set)

    # The following fields describe the command that is being applied.
    events: list[tuple[bytes, Record | None, Record | None]] = field(default_factory=list)
    caller: Principal | None = None
    """The authenticated caller of the current command, or None if there is none."""
    session_owner: int = 0
    """The user ID to which the command's session must belong, or 0 without a valid caller."""
    entries_before: dict[bytes, KeyValue] = field(default_factory=dict)
    fenced: set[bytes] = field(default_factory=set)
    """The exclusive locks for which the current command has presented a valid fencing token."""
    touched: int = 0
    compared: int = 0
    written_bytes: int = 0
    documents: Documents = field(default_factory=lambda: Documents(0))

    @property
    def user_id(self) -> int:
        """The ID of the user whose command is being applied, or 0."""
        return self.caller.user_id if self.caller else 0

    def leases_of(self, user_id: int) -> list[int]:
        """Return the sorted IDs of a user's leases."""
        return sorted(it for it, lease in self.leases.items() if lease.owner == user_id)

    def change(self, key: bytes, entry: KeyValue | None) -> None:
        """Write a key as part of the pending revision, or delete the key if `entry` is None."""
        old = self.entries.pop(key, None)
        if entry is not None:
            self.entries[key] = entry
        self.events.append((key, entry and entry[1:6], old and old[1:6]))
        if self.version >= LIFE_CYCLES_SINCE:
            self._track_guest(key, old.lease_id if old else 0, entry.lease_id if entry else 0)

    def _track_guest(self, key: bytes, held: int, lease_id: int) -> None:
        if (left := self.leases.get(held)) and (held != lease_id or left.owner == self.user_id):
            self.leases[held] = replace(left, guests=left.guests - {key})
        lease = self.leases.get(lease_id)
        if lease and held != lease_id and 0 != lease.owner != self.user_id != 0:
            self.leases[lease_id] = replace(lease, guests=lease.guests | {key})

    def end_revision(self, cause: Cause) -> None:
        """Commit all pending key changes as one new revision."""
        if not self.events:
            return
        self.revision += 1
        user = self.caller.caller.user if self.caller else ""
        events = tuple(Event(*event, cause) for event in self.events)
        change = Revision(self.revision, self.now_ms, events, user, self.unix_ms)
        self.events = []
        self.changes.append(change)
        self.history.append(change)
        self.past.append(dict(self.entries))
        self.history_bytes += (size := bytes_of(events, self.version))
        is_large = (
            self.version >= LARGE_COMMANDS_SINCE and len(events) > self.limits.touched_entries
        )
        while is_large and size > self.limits.history_bytes and self.compacted < self.revision:
            self._forget_oldest()

    def forget_history(self) -> None:
        """Compact old revisions if the history exceeds its limits.

        A margin of 25 % makes compaction happen in batches. A history that exceeds its size limit
        is cut to 75 % of that limit. The limits on age and revision count may be exceeded by 25 %.
        """
        if self.version < LONG_HISTORY_SINCE:
            self._forget_gradually()
            return
        size, count = self.limits.history_bytes, self.limits.history_revisions
        ms = self.limits.history_ms
        if self.history_bytes > size:
            while self.history_bytes > size - size // 4:
                self._forget_oldest()
        if self._is_beyond(count + count // 4, ms + ms // 4):
            while self._is_beyond(count, ms):
                self._forget_oldest()

    def _forget_gradually(self) -> None:
        """Compact only as far as the limits require, and a bounded amount per log entry."""
        limits = self.limits
        added = sum(len(change.events) for change in self.changes)
        budget = limits.history_removals + added + min(added, limits.history_removals)
        while budget > 0 and (
            self._is_beyond(limits.history_revisions, limits.history_ms)
            or self.history_bytes > limits.history_bytes
        ):
            budget -= len(self._forget_oldest().events)

    def _is_beyond(self, count: int, ms: int) -> bool:
        is_long = len(self.history) - self.forgotten > count
        return is_long and self.now_ms - self.history[self.forgotten].time_ms > ms

    def _forget_oldest(self) -> Revision:
        oldest = self.history[self.forgotten]
        self.forgotten += 1
        self.compacted = oldest.revision
        self.history_bytes -= bytes_of(oldest.events, self.version)
        return oldest

    def after(self, revision: int) -> Sequence[Revision]:
        """Return all changes after a revision."""
        return self.history[self._position(revision) :]

    def entries_at(self, revision: int) -> dict[bytes, KeyValue]:
        """Return all entries as they were at a revision."""
        at = self._position(revision)
        return self.past[at - 1] if at else {}

    def _position(self, revision: int) -> int:
        return bisect_right(self.history, revision, key=lambda change: change.revision)


def bytes_of(
    events: Iterable[Event | tuple[bytes, Record | None, Record | None]], version: int
) -> int:
    """Return the number of bytes that these key changes count towards the history's size limit.

    Each change counts its key, its previous value and a fixed overhead. In cluster versions before
    `LONG_HISTORY_SINCE`, the new value counts too.
    """
    skipped = int(version >= LONG_HISTORY_SINCE)
    return sum(
        EVENT_BYTES + len(event[0]) + sum(len(each[0]) for each in event[1:3][skipped:] if each)
        for event in events
    )
