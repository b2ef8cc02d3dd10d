"""What is left of a damaged data directory: every record and snapshot that passes its check."""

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
    """Yield the snapshots that are undamaged."""
    for name in disk.listdir(directory) if disk.exists(directory) else ():
        if name.endswith(".snapshot"):
            with suppress(DamagedFile):
                yield verify_backup(disk, f"{directory}/{name}")


def good_records(disk: Disk, directory: str, disk_id: int) -> Iterator[Record]:
    """Yield the undamaged records of a log in order; `disk_id` 0: only the segments know it.

    A gap in their sequences is a hole. A mark has the sequence of the record before it.
    """
    for first in segment_names(disk.listdir(directory) if disk.exists(directory) else ()):
        data = memoryview(_readable(disk, segment_path(directory, first)))
        owner = owner_of(data) or disk_id
        disk_id = disk_id or owner
        yield from _records(data, first, salt_of(owner))


def _records(data: memoryview, first: int, salt: int) -> Iterator[Record]:
    at, last, highest = 0, first - 1, first + len(data) // FRAME_BYTES
    while at + FRAME_BYTES <= len(data):
        # The sequence first, or values full of plausible lengths would make this quadratic.
        is_plausible = last <= claimed(data, at)[0] <= highest
        frame = decode(data, at, salt if at else 0) if is_plausible else None
        if frame is None:
            at += 1
            continue
        payload = bytes(data[frame.start : frame.end])
        yield Record(frame.sequence, frame.kind, frame.version, payload)
        at, last = frame.end, frame.sequence


def _readable(disk: Disk, path: str) -> bytes:
    """Return a file with zeros in place of the sectors that cannot be read."""
    with suppress(UnreadableFile):
        return disk.read(path)
    sectors = []
    for offset in range(0, disk.size(path), _SECTOR_BYTES):
        try:
            sectors.append(disk.read(path, offset, _SECTOR_BYTES))
        except UnreadableFile:
            sectors.append(bytes(_SECTOR_BYTES))
    return b"".join(sectors)
