"""Detects that a data directory is a copy, by comparing a file ID with the one that it has stored.

A copy of a directory has new file IDs, on the same machine or on another. Renaming a directory, or
mounting its volume elsewhere, leaves no second directory behind and keeps the file IDs.
"""

import json
from typing import Final

from kvraft.storage.disk import Disk, FileId
from kvraft.storage.small_file import SmallFile

_LOCATION: Final = "location"
_LOCATION_KIND: Final = 0x4C


class Location:
    """The stored file ID of a subdirectory that is never replaced while the node has its data."""

    def __init__(self, disk: Disk, directory: str, anchor: str) -> None:
        self._disk = disk
        self._anchor = anchor
        self.file = SmallFile(disk, directory, _LOCATION, _LOCATION_KIND)

    def has_changed(self) -> bool:
        """Return whether the file ID differs from the stored one; False if none is stored yet."""
        if self.file.payload is None:
            return False
        stored, found = FileId(*json.loads(self.file.payload)), self._disk.file_id(self._anchor)
        generations = {stored.generation, found.generation} - {None}
        return stored.inode != found.inode or len(generations) > 1

    def save(self) -> None:
        """Store the current file ID durably, unless it is stored already."""
        payload = json.dumps(self._disk.file_id(self._anchor)).encode()
        if payload != self.file.payload:
            self.file.replace(payload)
