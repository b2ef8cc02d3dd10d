"""Keeps a follower from filling its disk with the leader's entries and snapshots.

The follower drops a message that does not fit, which Raft treats like a message lost in the
network. It still answers heartbeats and votes, so leaders of all releases work with it.
"""

from math import inf

from kvraft.consensus.messages import Append
from kvraft.consensus.shared import Shared


class DiskRoom:
    """Decides whether the leader's data fits, and resumes replication once it does."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self.poll_at = -inf
        self.awaited_bytes = 0
        """The free space at which the dropped data will fit; 0 if this node drops nothing."""
        self._kept_bytes = shared.flow.disk_floor_bytes  # the free space that entries must leave
        self._snapshot_from: str | None = None  # the sender, if the dropped data is a snapshot
        self._retry_at = -inf

    def keep_free(self, size: int) -> None:
        """Admit only the entries that leave `size` bytes free, or the floor if that is more."""
        kept = max(size, self._shared.flow.disk_floor_bytes)
        if self.awaited_bytes and self._snapshot_from is None:
            self.awaited_bytes += kept - self._kept_bytes
        self._kept_bytes = kept

    def admits_append(self, message: Append) -> bool:
        """Return whether an append may be handled."""
        if not message.entries:
            # An answer to a probe would make the leader send the dropped entries again.
            return not self.awaited_bytes or self._snapshot_from is not None
        needed = self._kept_bytes
        for entry in message.entries:
            needed += len(entry.command)
        fits = self._shared.disk.gauge.usage().free_bytes >= needed
        self.awaited_bytes, self._snapshot_from = 0 if fits else needed, None
        return fits

    def admits_snapshot(self, peer: str, total: int, written: int | None = None) -> bool:
        """Return whether the rest of a snapshot of `total` bytes fits, or all of a new one."""
        shared = self._shared
        floor, free = shared.flow.disk_floor_bytes, shared.disk.gauge.usage().free_bytes
        # The start needs more room, so that the file's checksums cannot fail every transfer.
        at_start = total + 2 * floor
        needed = at_start if written is None else total - written + floor
        if free >= needed and shared.runtime.now() >= self._retry_at:
            self.clear()
            return True
        self.awaited_bytes, self._snapshot_from = at_start, peer
        return False

    def snapshot_failed(self) -> None:
        """Admit no snapshot for a while, because a quota can refuse writes despite free space."""
        self._retry_at = self._shared.runtime.now() + self._shared.timing.full_disk_retry_ms / 1000

    def clear(self) -> None:
        self.awaited_bytes, self._snapshot_from = 0, None

    def poll(self, now: float) -> None:
        """Start a measurement of the disk, and resume replication if the dropped data fits."""
        shared = self._shared
        self.poll_at = now + shared.timing.measure_disk_ms / 1000
        shared.disk.measure()
        if 0 < self.awaited_bytes <= shared.disk.gauge.usage().free_bytes and now >= self._retry_at:
            if self._snapshot_from in shared.peers:
                # The leader resends a snapshot ever more rarely, but at once on a new connection.
                shared.runtime.reset(self._snapshot_from, "the disk now has room for the snapshot")
            self.clear()
