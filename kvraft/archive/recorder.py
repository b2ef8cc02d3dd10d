"""Appends the nodes' log entries to a timeline."""

import zlib
from contextlib import suppress
from typing import Final

from kvraft.archive.log_file import Batch, Header, LogEncoder
from kvraft.archive.timeline import LogName, Timeline
from kvraft.storage.disk import TEMPORARY, File
from kvraft.storage.errors import DamagedFile, StorageError
from kvraft.storage.record import write_new
from kvraft.v1.cluster_pb2 import ReadLogRequest, ReadLogResponse

FILE_BYTES: Final = 16 << 20
FILE_MS: Final = 10 * 60_000
"""The size and age at which a log file is complete. A copy to a bucket sends the newest file again
each time, and deleting old entries needs whole files.
"""
IDLE_MS: Final = 500
"""Least interval between two batches without entries."""


class Recorder:
    """The end of a timeline's log. After a StorageError, it is as before the failed call."""

    def __init__(self, timeline: Timeline, cluster_id: int) -> None:
        """Continue after the last stored entry. Raises StorageError."""
        self.timeline, self.cluster_id = timeline, cluster_id
        self.index = self.unix_ms = 0
        """The index and the time up to which the log is stored. Both are 0 in a new timeline."""
        self.appended_bytes = self._gap_ms = self._serial = self._opened_ms = 0
        self._checksum: int | None = None
        self._open: tuple[File, LogEncoder, str] | None = None
        timeline.disk.makedirs(timeline.path)
        if logs := timeline.logs():
            self._serial = max(name.serial for name in logs)
            self._resume(logs[-1])
            if self._checksum is None:
                self._checksum = self._last_checksum(logs)
        else:
            self.index = max(timeline.base_indexes(), default=0)
        self.run_start = self.index
        """The index since which this recorder knows the log to be complete."""

    def _resume(self, newest: LogName) -> None:
        timeline, self.index = self.timeline, newest.after
        file = timeline.disk.append(timeline.log_path(newest))
        try:
            file.sync()  # a killed archiver may have left a batch in the page cache
        finally:
            file.close()
        try:
            log = timeline.open_log(newest, self.cluster_id)
            self._gap_ms = log.header.gap_ms if log.header else 0
            for batch in log.batches():
                self._advance(batch)
        except DamagedFile as damage:
            timeline.on_damage(damage.fact)

    def _last_checksum(self, logs: list[LogName]) -> int | None:
        """Find the last entry in an older file, because an idle cluster's files have no entries."""
        for name in [each for each in logs if each.after < self.index][-1:]:
            with suppress(DamagedFile):
                for batch in self.timeline.open_log(name, self.cluster_id).batches(self.index - 1):
                    if batch.entries:
                        return zlib.crc32(batch.entries[0])
        return None

    def request(self) -> ReadLogRequest:
        """Return the request for the next entries."""
        return ReadLogRequest(
            cluster_id=self.cluster_id,
            after_index=self.index,
            after_checksum=self._checksum,
            gap_unix_ms=self._gap_ms,
        )

    def is_gap(self, page: ReadLogResponse) -> bool:
        """Return whether a response does not continue the stored log."""
        return self.index not in (0, page.after_index)

    def add(self, page: ReadLogResponse, *, end_file: bool = False) -> None:
        """Store the response to `request` durably, or raise StorageError.

        A response with nothing but a slightly later time is dropped, unless `end_file` is set.
        """
        assert page.header.cluster_id == self.cluster_id, "a timeline has one cluster"
        revision = page.header.revision if page.is_complete else 0
        batch = Batch(page.after_index, list(page.entries), page.unix_ms, revision)
        is_jump = batch.after != self.index
        if not (
            batch.entries or is_jump or end_file or abs(batch.unix_ms - self.unix_ms) >= IDLE_MS
        ):
            return
        if is_jump or self._is_file_complete():
            self.close()
        gap_after = self.index if is_jump else 0
        header = Header(
            self.cluster_id, batch.after, batch.unix_ms if gap_after else self._gap_ms, gap_after
        )
        try:
            if self._open is None:
                self._begin_file(header, batch)
            else:
                self._append(batch)
        except StorageError:
            self.close()  # the file's end is uncertain, so the next batch begins a new file
            raise
        if is_jump:
            self.run_start, self._gap_ms, self._checksum = batch.after, header.gap_ms, None
        self._advance(batch)
        if end_file:
            self.close()

    def _is_file_complete(self) -> bool:
        if self._open is None:
            return False
        return self._open[0].size >= FILE_BYTES or abs(self.unix_ms - self._opened_ms) >= FILE_MS

    def _begin_file(self, header: Header, batch: Batch) -> None:
        """Create a file under another name, so that a full disk collects no empty files."""
        disk, folder, encoder = self.timeline.disk, self.timeline.path, LogEncoder(header)
        self._serial += 1
        path = self.timeline.log_path(LogName(header.after, self._serial))
        temporary, data = f"{folder}/log{TEMPORARY}", encoder.start + encoder.encode(batch)
        if not disk.exists(folder):
            disk.makedirs(folder)
        write_new(disk, temporary, data)
        disk.rename(temporary, path)
        disk.sync_dir(folder)
        self._open, self._opened_ms = (disk.append(path), encoder, path), batch.unix_ms
        self.appended_bytes += len(data)

    def _append(self, batch: Batch) -> None:
        assert self._open is not None
        file, encoder, path = self._open
        file.write(data := encoder.encode(batch))
        file.sync()
        if not self.timeline.disk.exists(path):  # writes to a deleted file succeed
            self.run_start = self.index
            raise StorageError(f"{path} was deleted, moved or unmounted")
        self.appended_bytes += len(data)

    def _advance(self, batch: Batch) -> None:
        self.index, self.unix_ms = batch.last, batch.unix_ms or self.unix_ms
        if batch.entries:
            self._checksum = zlib.crc32(batch.entries[-1])

    def close(self) -> None:
        """End the current file."""
        if self._open is not None:
            file, self._open = self._open[0], None
            with suppress(OSError):  # NFS repeats the error of a failed write here
                file.close()
