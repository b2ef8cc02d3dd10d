"""Decides whether a snapshot fits on the disk, and whether one is needed to free disk space."""

from math import inf

from kvraft.consensus.interface import Consensus
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.limits import Amounts
from kvraft.replica.disk_estimate import room_for_snapshot, snapshot_bytes
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import RequestFailure

NO_ROOM = RequestFailure(
    Reason.NO_SPACE,
    Outcome.NOT_APPLIED,
    "cannot write a snapshot, because it does not fit on the node's disk",
    advice="free up disk space, or delete keys",
)


class SnapshotRoom:
    """Tracks the estimated sizes of the stored snapshot and of the one in progress.

    A snapshot may use most of the log's reserve, because only a snapshot can shorten the log.
    """

    def __init__(self, consensus: Consensus, limits: ReplicaLimits) -> None:
        self._consensus, self._limits = consensus, limits
        self._stored = self._begun = 0
        self.left_bytes = 0
        """The part of the snapshot in progress that has not been encoded yet."""
        self._retry_at = -inf

    def has_shrunk(self, amounts: Amounts) -> bool:
        """Return whether a third of the stored snapshot is deleted data."""
        size = snapshot_bytes(amounts)
        return self._stored - size >= max(self._limits.disk_reserve_bytes, size // 2)

    def is_urgent(self, amounts: Amounts, log_bytes: int) -> bool:
        """Return whether a snapshot would free more space than the log can still grow into.

        `log_bytes` is the growth of the log since the stored snapshot.
        """
        size, limits = snapshot_bytes(amounts), self._limits
        spare = self._free_bytes() - room_for_snapshot(limits, size)
        return self._stored + log_bytes - size >= max(limits.disk_reserve_bytes, spare)

    def may_begin(self, amounts: Amounts, now: float) -> bool:
        needed = snapshot_bytes(amounts) + self._limits.disk_reserve_bytes // 2
        return now >= self._retry_at and self._free_bytes() >= needed

    def may_continue(self, backlog_bytes: int) -> bool:
        """Return whether the rest fits, including the `backlog_bytes` that wait for the disk."""
        rest = max(self.left_bytes, 0) + backlog_bytes
        return self._free_bytes() >= rest + self._limits.disk_reserve_bytes // 4

    def on_begun(self, amounts: Amounts) -> None:
        self._begun = self.left_bytes = snapshot_bytes(amounts)

    def on_abandoned(self, now: float) -> None:
        self._retry_at = now + self._limits.snapshot_retry_ms / 1000

    def on_stored(self) -> None:
        self._stored = self._begun

    def on_loaded(self, amounts: Amounts) -> None:
        self._stored = self._begun = snapshot_bytes(amounts)

    def _free_bytes(self) -> float:
        usage = self._consensus.disk_usage()
        return inf if usage is None else usage.free_bytes
