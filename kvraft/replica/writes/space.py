"""Rejects commands when the store is full, or when disk space or memory is low."""

from collections.abc import Mapping
from typing import Protocol

from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import (
    Acquire,
    As,
    Command,
    Outcome,
    Reason,
    SetLimits,
)
from kvraft.core.format.limits import Amounts, ApplyLimits, RequestLimits
from kvraft.core.tables.history import EVENT_BYTES
from kvraft.core.view import StoreView
from kvraft.problems import Code, Problem
from kvraft.replica.limits import KEY_BYTES, ReplicaLimits, log_memory_bytes, log_tail_bytes
from kvraft.replica.outcomes import RequestFailure, denied_by
from kvraft.replica.writes.shrinking import cannot_grow
from kvraft.replica.writes.traits import may_pass, takes_space

# -- Admission control, based on available space
#
# Commands that add no data, such as deletes and keepalives, are accepted while the log has room.

RESERVED_LOCKS = 20_000
"""Number of lock requests that a full store accepts, so that clients can lock and then delete."""
OVERSHOOTING = ("state_bytes", "history_bytes")
"""The limits that usage can exceed in normal operation, and that are therefore left out of the
warning about limits below usage. `state_bytes` has its own warning, and the history shrinks by
itself.
"""


class DiskVerdict(Protocol):
    """What the members' disks allow. `DiskSpace` documents the attributes."""

    stops_growth: Problem | None
    stops_log: Problem | None


class SpaceGuard:
    """Rejects commands if the store is full, a member lacks memory, or disk space is low."""

    def __init__(self, requests: RequestLimits, limits: ReplicaLimits, disk: DiskVerdict) -> None:
        self._disk = disk
        self._retry_ms = limits.retry_ms
        self.state_limit = requests.state_bytes
        """The cluster's limit on the total size of keys and values, as far as this node knows."""
        self.memory = MemoryMonitor(limits)
        self._limits_met: ApplyLimits | None = None
        """The last limits that the store's usage was found to be within. Usage cannot grow beyond
        them, so the check is skipped until the limits change.
        """

    def set_limits(self, state_bytes: int, memory: Mapping[str, int]) -> None:
        self.state_limit = state_bytes
        self.memory.update(memory)

    def check(self, sent: Command, store: StoreView) -> RequestFailure | None:
        """Return a NO_SPACE error if a command needs space that is not available, else None."""
        command = sent.command if sent.__class__ is As else sent
        lack_of_disk = self._disk.stops_growth
        if lack_of_disk is not None and (no_room := self._disk.stops_log):
            # Clients give up after NO_SPACE, but must keep trying to renew and to release.
            if may_pass(command):
                return denied_by(no_room, Reason.NO_QUORUM, self._retry_ms)
            return denied_by(no_room, Reason.NO_SPACE)
        if isinstance(command, SetLimits):
            excess = too_low(command, store) or self.memory.excess(command, store)
            return (
                None
                if excess is None
                else RequestFailure(Reason.NO_SPACE, Outcome.NOT_APPLIED, excess)
            )
        full = self.full(store)
        problem = full or lack_of_disk
        if problem is None or not (takes_space(command) or _is_surplus_lock(command, store)):
            return None
        # The answer depends on stored keys, so it must not differ for a caller without access.
        if (
            lack_of_disk is None
            and self._cannot_grow(command, store)
            and not _is_denied(sent, store)
        ):
            return None
        return denied_by(problem, Reason.NO_SPACE, retry_after_ms=None if full is None else 0)

    def _cannot_grow(self, command: Command, store: StoreView) -> bool:
        key_bytes = 0 if self.memory.shortage(store) is None else KEY_BYTES
        return cannot_grow(command, store, key_bytes=key_bytes)

    def full(self, store: StoreView) -> Problem | None:
        """Return a warning if the store has reached its size limit or memory limit, else None."""
        if store.keys.size_bytes < self.state_limit:
            return self.memory.shortage(store)
        return Code.STATE_LIMIT.of(used_bytes=store.keys.size_bytes, limit_bytes=self.state_limit)

    def fullness(self, store: StoreView) -> float:
        """Return the used share of the store's capacity, by its size limit or by memory."""
        return max(store.keys.size_bytes / self.state_limit, self.memory.fullness(store))

    def problems(self, store: StoreView) -> list[Problem]:
        """Return a warning for each limit of the store at which the leader rejects requests."""
        full = self.full(store)
        found = [] if full is None else [full.after("the store cannot grow: ")]
        if store.outcomes_are_full:
            found.append(Code.OUTCOME_LIMIT.of(used_bytes=store.amounts().outcome_bytes))
        if len(store.sessions) >= store.limits.sessions:
            found.append(Code.SESSION_LIMIT.of(sessions=len(store.sessions)))
        return found + self._limits_below_use(store)

    def _limits_below_use(self, store: StoreView) -> list[Problem]:
        if store.limits is self._limits_met:  # saves a visit to every lock
            return []
        found = [
            Code.LIMIT_BELOW_USE.of(name=name, limit=limit, used=used)
            for name, used in store.usage().items()
            if name not in OVERSHOOTING and used > (limit := getattr(store.limits, name))
        ]
        self._limits_met = None if found else store.limits
        return found


def _is_denied(command: Command, store: StoreView) -> bool:
    return store.access.mode is Mode.ON and store.denial(command) is not None


def _is_surplus_lock(command: Command, store: StoreView) -> bool:
    """Return whether a command is a new lock request that a full store must reject.

    That applies if the request creates its own lease, and `RESERVED_LOCKS` requests already exist.
    """
    if not isinstance(command, Acquire) or command.ttl_ms is None:
        return False
    count = len(store.locks) - store.locks.turn_count
    return count >= RESERVED_LOCKS and store.acquisition(command.key) is None


def too_low(command: SetLimits, store: StoreView) -> str | None:
    """Return an error message if a new size limit is not above the store's current size."""
    for limit in command.limits:
        if limit.name == "state_bytes" and limit.value <= store.keys.size_bytes:
            return f"state_bytes={limit.value} is too low: {store.keys.size_bytes} bytes are in use"
    return None


# -- Memory: whether the smallest member can hold the state
#
# Every member holds the whole state in memory, so the member with the least memory limits the
# store's size. The estimate covers normal operation, writing a snapshot, and startup. It leaves out
# installing a snapshot from the leader, because a member can restart to free memory for that.


PROCESS_BYTES = 64 << 20
"""Memory used by a node with an empty store and a few clients (measured without any: 58 MiB)."""
EVENT_MEMORY_BYTES = 270
"""Memory used by one event in the store's history, in addition to the key's old value."""
USUAL_BYTES = 256
"""Assumed average size of a key and its value while the store is empty."""
LEASE_BYTES, PLACE_BYTES, ENDING_BYTES = 300, 1_500, 250
GRANTED_LEASE_BYTES = 400
"""Memory that a granted lease needs beyond `LEASE_BYTES`, for its set of keys and its owner."""
SMALL_ENTRY_FACTOR = 5
"""A log entry with one small command takes this many times its payload size in memory."""
SPARE_SHARE = 16
"""1/16 of the memory limit is reserved for kernel overhead and fragmentation."""


class MemoryMonitor:
    """Compares the estimated memory needed for the state with the members' memory limits."""

    def __init__(self, limits: ReplicaLimits) -> None:
        self._limits = limits
        self._index = -1
        self._shortage: Problem | None = None
        self.smallest: tuple[int, str] | None = None
        """The lowest memory limit of any member, with that member's name; None if unknown."""

    def update(self, limits: Mapping[str, int]) -> None:
        """Set the known memory limits of the members, in bytes."""
        smallest = min([(limit, name) for name, limit in limits.items()], default=None)
        if smallest != self.smallest:
            self.smallest, self._index = smallest, -1

    def shortage(self, store: StoreView) -> Problem | None:
        """Return a warning if the state needs more memory than the lowest limit of any member."""
        if self.smallest is not None and store.index != self._index:
            self._index, (allowed, name) = store.index, self.smallest
            needed = self.needed_bytes(store, allowed)
            self._shortage = None
            if needed > allowed:
                is_long = store.limits.history_bytes > store.limits.default_history_bytes
                way = "lower history_bytes (`kvraft limits`)" if is_long else "delete something"
                self._shortage = Code.MEMORY_LIMIT.of(
                    needed_mib=(needed >> 20) + 1, member=name, limit_mib=allowed >> 20, detail=way
                )
        return None if self.smallest is None else self._shortage

    def fullness(self, store: StoreView) -> float:
        """Return the used fraction of the memory available for data on the member with least
        memory.
        """
        if self.smallest is None:
            return 0.0
        allowed, _ = self.smallest
        left = allowed - self.needed_bytes(store, allowed)
        used = contents_bytes(store.amounts())
        return used / (used + left) if left > 0 else 1.0

    def too_small(self, store: StoreView, allowed: int) -> str | None:
        """Return an error message if the state needs more than `allowed` bytes of memory."""
        needed = self.needed_bytes(store, allowed)
        if not allowed or needed <= allowed:
            return None
        return f"the node needs {(needed >> 20) + 1} MiB of memory, but may use {allowed >> 20} MiB"

    def excess(self, command: SetLimits, store: StoreView) -> str | None:
        """Return an error message if a new history size limit would exhaust a member's memory."""
        values = {each.name: each.value for each in command.limits}
        changed = store.limits.changed(values, store.version)
        if self.smallest is None or isinstance(changed, str):
            return None
        allowed, name = self.smallest
        needed = self.needed_bytes(store, allowed, changed.history_bytes)
        if needed <= allowed or changed.history_bytes <= store.limits.history_bytes:
            return None
        return (
            f"history_bytes={changed.history_bytes} is too large: each node would need "
            f"{(needed >> 20) + 1} MiB of memory, but {name} may use {allowed >> 20} MiB at most"
        )

    def needed_bytes(self, store: StoreView, allowed: int, history: int | None = None) -> int:
        """Estimate the peak memory usage of a member whose memory limit is `allowed` (0: unknown).

        If `history` is given, it replaces the configured size limit of the revision history.
        """
        amounts, history = store.amounts(), history or store.limits.history_bytes
        return (
            PROCESS_BYTES
            + allowed // SPARE_SHARE
            + log_memory_bytes(self._limits, amounts.state_bytes, history)
            + SMALL_ENTRY_FACTOR * log_tail_bytes(allowed)
            + contents_bytes(amounts)
            + history_bytes(amounts, history)
        )


def contents_bytes(amounts: Amounts) -> int:
    """Estimate the memory of the store's keys, leases, lock requests and stored results."""
    return (
        amounts.state_bytes
        + KEY_BYTES * amounts.keys
        + LEASE_BYTES * amounts.leases
        + GRANTED_LEASE_BYTES * amounts.granted_leases
        + PLACE_BYTES * amounts.lock_requests
        + ENDING_BYTES * amounts.ended_lock_requests
        + amounts.outcome_bytes
    )


def history_bytes(amounts: Amounts, limit: int) -> int:
    """Estimate the memory that the revision history will use once it reaches its size limit.

    This memory must be reserved, or overwriting keys in a full store could exhaust the memory.
    Deletes would not help, because the history keeps deleted values. The estimate is based on the
    average size of a key-value pair.
    """
    usual = amounts.state_bytes // amounts.keys if amounts.keys else USUAL_BYTES
    return limit * (EVENT_MEMORY_BYTES + usual) // (EVENT_BYTES + usual)
