"""Decides when a timeline needs a new base, and deletes the files that no restore needs."""

from itertools import pairwise
from typing import Final

from kvraft.archive.recorder import Recorder
from kvraft.archive.timeline import Base, Cursor, Timeline, base_of
from kvraft.storage.errors import StorageError
from kvraft.storage.snapshot_file import verify_backup

LOG_BYTES: Final = 64 << 20
LOG_PER_BASE: Final = 2
"""A base is due after `LOG_BYTES` of log, or after twice the size of the last base if that is more.
More log lengthens a restore, and less log makes the nodes send more bases.
"""
BASE_MS: Final = 24 * 3_600_000
BASES_PER_KEEP: Final = 4
"""A base is also due after a day, or after a quarter of the retention period if that is shorter,
because only a newer base lets older files be deleted.
"""
LOG_ROOM_BYTES: Final = 16 << 20
"""The free space that a base must leave for the log."""


class Bases:
    """The newest base of the timeline that a recorder extends. Its methods can take seconds, so a
    second thread calls them, which only reads the recorder's numbers.
    """

    def __init__(self, recorder: Recorder, keep_ms: int) -> None:
        self._recorder, self._timeline = recorder, recorder.timeline
        self._interval_ms = min(BASE_MS, keep_ms // BASES_PER_KEEP)
        self._newest: Base | None = None
        self._joined = 0  # an index up to which the log is known to follow the newest base
        self._bytes_at_base = 0  # `appended_bytes` at the newest base; negative after a restart

    def resume(self) -> None:
        """Verify the newest base, and find out how far the log follows it."""
        timeline, appended = self._timeline, self._recorder.appended_bytes
        for base in timeline.bases()[-1:]:
            if timeline.verified(base) is not None:
                cursor = Cursor(timeline, base)
                logged = sum(sum(map(len, batch.entries)) for batch in cursor)
                self._newest, self._joined = base, cursor.index
                self._bytes_at_base = appended - logged

    @property
    def restorable_ms(self) -> int:
        """The time of the newest state, or 0 while the newest entries have no base."""
        return self._recorder.unix_ms if self._is_joined() else 0

    def _is_joined(self) -> bool:
        return self._newest is not None and self._joined >= self._recorder.run_start

    def is_due(self) -> bool:
        recorder, newest = self._recorder, self._newest
        if not recorder.unix_ms:  # the log comes first, so that no entry after the base is missed
            return False
        if newest is None or not self._is_joined() or not self._timeline.disk.exists(newest.path):
            self._newest = None
            return True
        logged = recorder.appended_bytes - self._bytes_at_base
        is_old = abs(recorder.unix_ms - newest.unix_ms) >= self._interval_ms
        is_far = logged >= max(LOG_BYTES, LOG_PER_BASE * newest.size)
        return recorder.index > newest.log_index and (is_old or is_far)

    def require_room(self) -> None:
        """Raise StorageError if a base as large as the last one would fill the disk."""
        timeline = self._timeline
        needed = LOG_ROOM_BYTES + (self._newest.size if self._newest else 0)
        if self._newest and (free := timeline.disk.free_bytes(timeline.path)) < needed:
            raise StorageError(
                f"it needs {needed >> 20} MiB, but the disk has {free >> 20} MiB free",
                "enlarge the disk, or shorten --keep",
            )

    def adopt(self, path: str) -> Base:
        """Verify a downloaded and fsynced base, and move it into the timeline."""
        timeline = self._timeline
        base = base_of(verify_backup(timeline.disk, path))
        if base.cluster_id != self._recorder.cluster_id:
            raise StorageError(f"it came from another cluster, {base.cluster_id:016x}")
        base = base._replace(path=timeline.base_path(base.log_index))
        timeline.disk.rename(path, base.path)  # an existing file of this name is damaged
        timeline.disk.sync_dir(timeline.path)
        self._bytes_at_base = self._recorder.appended_bytes
        self._newest, self._joined = base, base.log_index
        return base


def prune(timeline: Timeline, unix_ms: int) -> int:
    """Delete the files that no restore of `unix_ms` or later needs, and return their number.

    The newest intact base up to that time stays with all later files, however old it is.
    """
    disk, indexes, logs = timeline.disk, timeline.base_indexes(), timeline.logs()
    for path in timeline.partly_removed():
        disk.remove(path)
    for base in reversed([each for each in timeline.bases() if each.unix_ms <= unix_ms]):
        paths = [timeline.base_path(index) for index in indexes if index < base.log_index]
        paths += [
            timeline.log_path(name)
            for name, following in pairwise(logs)
            if following.after <= base.log_index
        ]
        if not paths:
            break
        if timeline.verified(base) is not None:
            for path in paths:  # bases first, so that a crash leaves no base without its log
                disk.remove(path)
            disk.sync_dir(timeline.path)
            return len(paths)
    return 0
