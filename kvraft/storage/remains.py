"""Reads every record and snapshot of a damaged data directory that still passes its checksum."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvraft.storage.disk import Disk
from kvraft.storage.errors import DamagedFile, UnreadableFile
from kvraft.storage.record import FRAME_BYTES, Record, claimed, decode
from kvraft.storage.segment import owner_of, salt_of, segment_names, segment_path
from kvraft.storage.snapshot_file import SnapshotFile, verify_backup

_SECTOR_BYTES: Final = 512


def whole_snapshots(disk: Disk, directory: str) -> Iterator[SnapshotFile]:
    for name in disk.listdir(directory) if disk.exists(directory) else ():
        if name.endswith(".snapshot"):
            with suppress(DamagedFile):
                yield verify_backup(disk, f"{directory}/{name}")


def good_records(disk: Disk, directory: str, disk_id: int) -> Iterator[Record]:
    """Yield a log's intact records in order. A gap in the sequence numbers indicates damage.

    Checksums are seeded with the data directory's ID, `disk_id`. Pass 0 to read it from the log.
    The records include fsync markers, which repeat the sequence number of the preceding record.
    """
    for first in segment_names(disk.listdir(directory) if disk.exists(directory) else ()):
        data = memoryview(_readable(disk, segment_path(directory, first)))
        owner = owner_of(data) or disk_id
        disk_id = disk_id or owner
        yield from _records(data, first, salt_of(owner))


def _records(data: memoryview, first: int, salt: int) -> Iterator[Record]:
    at, last, highest = 0, first - 1, first + len(data) // FRAME_BYTES
    while at + FRAME_BYTES <= len(data):
        # Test the cheap header fields first, or crafted data could make this scan quadratic.
        is_plausible = last <= claimed(data, at)[0] <= highest
        frame = decode(data, at, salt if at else 0) if is_plausible else None
        if frame is None:
            at += 1
            continue
        payload = bytes(data[frame.start : frame.end])
        yield Record(frame.sequence, frame.kind, frame.version, payload)
        at, last = frame.end, frame.sequence


def _readable(disk: Disk, path: str) -> bytes:
    """Return a file's content, with zeros in place of unreadable sectors."""
    with suppress(UnreadableFile):
        return disk.read(path)
    sectors = []
    for offset in range(0, disk.size(path), _SECTOR_BYTES):
        try:
            sectors.append(disk.read(path, offset, _SECTOR_BYTES))
        except UnreadableFile:
            sectors.append(bytes(_SECTOR_BYTES))
    return b"".join(sectors)
