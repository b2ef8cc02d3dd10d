"""Reads the keys of one prefix from a backup."""

import io
import sys
from collections.abc import Sequence
from typing import BinaryIO, NamedTuple

from kvraft.core.format.access_commands import Mode
from kvraft.core.format.prefixes import prefix_end
from kvraft.core.format.results import KeyValue
from kvraft.datadir.open_disk import read_backup


class BackupKeys(NamedTuple):
    entries: Sequence[KeyValue]
    is_incomplete: bool
    """Whether the backup's node had never caught up."""
    is_closed: bool
    """Whether access control was on."""


class _OpenFile:
    """A `Reader` of one open file. A pipe is buffered, because a backup is read twice."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file if file.seekable() else io.BytesIO(file.read())

    def size(self, path: str) -> int:
        del path
        return self._file.seek(0, io.SEEK_END)

    def read(self, path: str, offset: int = 0, size: int = -1) -> bytes:
        del path
        self._file.seek(offset)
        return self._file.read(size)


def keys_in_backup(file: BinaryIO, prefix: bytes) -> BackupKeys:
    """Return a prefix's keys. Raises StorageError if any part of the backup is damaged."""
    backup, state = read_backup(_OpenFile(file), "the backup")
    page = state.store.keys.page(
        prefix, prefix_end(prefix), limit=sys.maxsize, max_bytes=sys.maxsize
    )
    return BackupKeys(page.entries, backup.label.is_incomplete, state.store.access.mode is Mode.ON)
