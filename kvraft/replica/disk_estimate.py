"""Estimates the disk space that a store needs. All thresholds for disk space follow from it."""

from typing import NamedTuple

from kvraft.core.format.limits import Amounts
from kvraft.core.tables.history import EVENT_BYTES
from kvraft.replica.limits import ReplicaLimits

STORED_KEY_BYTES = 40
"""Size of a key in a snapshot, without its name and its value."""
STORED_EVENT_BYTES = 128
"""Size of an event in a snapshot, with a long user name, but without its key and its value."""
STORED_LEASE_BYTES, STORED_LOCK_BYTES, STORED_ENDING_BYTES = 50, 500, 250
"""Sizes of a lease, a lock request and a finished lock request in a snapshot."""


def snapshot_bytes(amounts: Amounts) -> int:
    """Estimate the size of a snapshot of the present state, including its history."""
    history = amounts.history_bytes - (EVENT_BYTES - STORED_EVENT_BYTES) * amounts.events
    return _bytes_without_history(amounts) + history


def planned_snapshot_bytes(amounts: Amounts, history_limit: int) -> int:
    """Estimate a snapshot's size, with room in the history for the deletion of every key.

    Deletes are never refused, and the history keeps the deleted values. Because that room is
    reserved beforehand, every delete lowers this estimate.
    """
    deleted = amounts.state_bytes + EVENT_BYTES * amounts.keys
    history = min(amounts.history_bytes + deleted, history_limit)
    return max(_bytes_without_history(amounts) + history, snapshot_bytes(amounts))


def _bytes_without_history(amounts: Amounts) -> int:
    return (
        amounts.state_bytes
        + STORED_KEY_BYTES * amounts.keys
        + STORED_LEASE_BYTES * amounts.leases
        + STORED_LOCK_BYTES * amounts.lock_requests
        + STORED_ENDING_BYTES * amounts.ended_lock_requests
        + amounts.outcome_bytes
    )


def room_for_snapshot(limits: ReplicaLimits, snapshot: int) -> int:
    """Return the free space for writing a snapshot of that size, and for the log meanwhile."""
    return snapshot + limits.disk_log_bytes + limits.disk_reserve_bytes


class DiskSize(NamedTuple):
    """Space for a node's log and snapshots, whether it is free or they already use it."""

    needed_bytes: int
    """The current snapshot, the next one, and the log."""
    recommended_bytes: int
    """Also a snapshot that is being received or sent, and twice the room for the log."""


def disk_size(limits: ReplicaLimits, planned_snapshot: int) -> DiskSize:
    """Return the space for a store with the given result of `planned_snapshot_bytes`."""
    log = limits.disk_old_log_bytes + room_for_snapshot(limits, 0)
    return DiskSize(2 * planned_snapshot + log, 3 * planned_snapshot + 2 * log)
