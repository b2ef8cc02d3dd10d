"""The memory budget that the frozen views of snapshots, hashes and backups share.

The budget is the memory that the store's estimate reserves for a snapshot, plus an allowance from
the memory that the store does not need. A snapshot may use both, and is never aborted, because only
a snapshot shortens the log. Hashes and backups share what it leaves of the allowance.
"""

from math import inf

from kvraft.core.view import StoreView
from kvraft.replica.backup_views import BackupViews
from kvraft.replica.limits import BACKUP_MEMORY_SHARE, ReplicaLimits, log_memory_bytes
from kvraft.replica.snapshots import Hashes, Snapshotter


class ViewBudget:
    """Aborts hashes, and then backups, while the views hold too much memory."""

    def __init__(
        self, limits: ReplicaLimits, snapshotter: Snapshotter, hashes: Hashes, backups: BackupViews
    ) -> None:
        self._limits = limits
        self._snapshotter, self._hashes, self._backups = snapshotter, hashes, backups
        self._room_bytes = inf

    def fit_into(self, spare_bytes: int, memory_limit: int) -> None:
        """Limit the allowance to the memory that the store does not need."""
        self._room_bytes = max(spare_bytes, memory_limit // BACKUP_MEMORY_SHARE)

    def check(self, store: StoreView) -> None:
        backups, hashing = self._backups.still_open(), self._hashes.hashing
        sizes = [it.state_bytes for it in backups] + [it.frozen.state_bytes for it in hashing]
        if not sizes:
            return
        limit = self._allowance(max(sizes), store.limits.history_bytes)
        backup_bytes = sum([it.held_bytes for it in backups])
        while hashing and backup_bytes + sum([it.frozen.held_bytes for it in hashing]) > limit:
            self._hashes.abort_largest()
        if backup_bytes > limit:
            max(backups, key=lambda view: view.held_bytes).abort(
                f"more than {limit >> 20} MiB of data changed before the client had read it; "
                "save the backup over a faster connection, or while there are fewer writes"
            )

    def _allowance(self, state_bytes: int, history_bytes: int) -> int:
        usual = max(self._limits.backup_held_bytes, state_bytes // 2)
        reserve = log_memory_bytes(self._limits, state_bytes, history_bytes)
        left = self._room_bytes - max(self._snapshotter.held_bytes - reserve, 0)
        return int(max(min(usual, left), 0))
