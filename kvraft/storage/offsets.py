"""A sparse index of record offsets, used to read records back from the open write-ahead log."""

from bisect import bisect_right
from collections.abc import Iterable
from operator import itemgetter

from kvraft.storage.disk import Disk
from kvraft.storage.errors import DamagedLog
from kvraft.storage.record import Record, decode
from kvraft.storage.segment import LAST_FREE_KIND, STEP_BYTES, salt_of, segment_path

_SEQUENCE, _SEGMENT = itemgetter(0), itemgetter(1)


class Offsets:
    """A sparse index of log record offsets. Adding, reading and trimming may run concurrently."""

    def __init__(self, disk: Disk, directory: str, disk_id: int) -> None:
        self._disk = disk
        self._directory = directory
        self._salt = salt_of(disk_id)
        # (sequence number, segment, offset) tuples. List operations are atomic, so need no lock.
        self._noted: list[tuple[int, int, int]] = []

    def note(self, segment: int, starts: Iterable[tuple[int, int]]) -> None:
        """Index some of a segment's records, which are given as (sequence, offset) pairs."""
        _, last_segment, last_offset = self._noted[-1] if self._noted else (0, 0, 0)
        for sequence, offset in starts:
            if segment != last_segment or offset >= last_offset + STEP_BYTES:
                self._noted.append((sequence, segment, offset))
                last_segment, last_offset = segment, offset

    def forget(self, segment: int) -> None:
        """Drop the index entries of the oldest segment, after its file was removed."""
        del self._noted[: bisect_right(self._noted, segment, key=_SEGMENT)]

    def read(self, sequence: int) -> list[Record]:
        """Read a batch of log records that starts at the synced record `sequence`.

        Raises DamagedLog. A partly written record fails its checksum, so it is never returned.
        """
        noted = self._noted.copy()  # an atomic copy, because other threads modify the list
        position = bisect_right(noted, sequence, key=_SEQUENCE)
        _, segment, offset = noted[position - 1]
        behind = noted[position : position + 1]
        size = behind[0][2] - offset if behind and behind[0][1] == segment else -1
        path = segment_path(self._directory, segment)
        data = memoryview(self._disk.read(path, offset, size))
        found: list[Record] = []
        at = 0
        while frame := decode(data, at, self._salt if offset + at else 0):
            if frame.sequence >= sequence and frame.kind <= LAST_FREE_KIND:
                payload = bytes(data[frame.start : frame.end])
                found.append(Record(frame.sequence, frame.kind, frame.version, payload))
            at = frame.end
        if not found or found[0].sequence != sequence:
            raise DamagedLog(path, offset + at, f"log record {sequence} is corrupt")
        return found
