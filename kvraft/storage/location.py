"""Detects that a data directory is a copy, by comparing file IDs with those that it has stored.

A copy of a directory has new file IDs, on the same machine or on another. Renaming a directory, or
mounting its volume elsewhere, leaves no second directory behind and keeps the file IDs. `tar` and
`rsync` keep the subdirectories that exist at their destination, but replace the files.
"""

import json
from collections.abc import Sequence
from typing import Any, Final

from kvraft.storage.disk import Disk, FileId
from kvraft.storage.small_file import SmallFile

_LOCATION: Final = "location"
_FILE_LOCATION: Final = "file-location"
_LOCATION_KIND: Final = 0x4C


class Location:
    """The stored IDs of a subdirectory that is never replaced, and of a file that rarely is."""

    def __init__(self, disk: Disk, directory: str, subdirectory: str, file: str) -> None:
        """Read the IDs that are stored in `directory`. Raises DamagedFile."""
        self._disk = disk
        self._subdirectory, self._file = subdirectory, file
        self._of_subdirectory = SmallFile(disk, directory, _LOCATION, _LOCATION_KIND)
        self._of_file = SmallFile(disk, directory, _FILE_LOCATION, _LOCATION_KIND)
        """Both IDs. Release 2.0 ignores this record, so its handling of a move outdates them."""
        self.files = (self._of_subdirectory, self._of_file)

    def has_changed(self) -> bool:
        """Return whether a file ID differs from the stored one; False if none is stored yet."""
        stored = self._of_subdirectory.payload
        if stored is not None and self._differs(json.loads(stored), self._subdirectory):
            return True
        if self._of_file.payload is None:
            return False
        of_subdirectory, of_file = json.loads(self._of_file.payload)
        is_outdated = self._differs(of_subdirectory, self._subdirectory)
        return not is_outdated and self._differs(of_file, self._file)

    def _differs(self, fields: Sequence[Any], path: str) -> bool:
        stored, found = FileId(*fields), self._disk.file_id(path)
        generations = {stored.generation, found.generation} - {None}
        return stored.inode != found.inode or len(generations) > 1

    def save(self) -> None:
        """Store the current file IDs durably, unless they are stored already."""
        ids = self._disk.file_id(self._subdirectory), self._disk.file_id(self._file)
        for file, content in (self._of_subdirectory, ids[0]), (self._of_file, ids):
            if (payload := json.dumps(content).encode()) != file.payload:
                file.replace(payload)

    def forget_file(self) -> None:
        """Durably drop the file's ID, so that no crash makes its replacement look like a copy."""
        self._of_file.remove()
