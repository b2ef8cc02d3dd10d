"""Stores the serving floor: the oldest state from which a node may serve reads.

`replica/access/serving.py` decides when the floor is raised and how it is enforced.
"""

import json
from typing import Final, NamedTuple

from kvraft.storage.disk import Disk
from kvraft.storage.small_file import SmallFile

_FLOOR: Final = "floor"
_FLOOR_KIND: Final = 0x46


class ServingFloor(NamedTuple):
    """A committed log entry that a node must apply again after a restart, before it serves data."""

    is_caught_up: bool = False
    """Whether the node has ever caught up with its cluster on this data directory."""
    is_closed: bool = False
    """Whether access control was on once the entry at `log_index` had been applied."""
    log_index: int = 0
    term: int = 0
    """The term of the entry."""
    known_in: int = 0
    """The term in which the node learned that the entry is committed."""


class FloorFile:
    """Reads and writes a data directory's serving floor."""

    def __init__(self, disk: Disk, directory: str) -> None:
        """Read the file if it exists. Raises DamagedFile."""
        self.file = SmallFile(disk, directory, _FLOOR, _FLOOR_KIND)

    @property
    def stored(self) -> ServingFloor | None:
        """The floor, or None if no release since 0.5 has run on the directory."""
        payload = self.file.payload
        return None if payload is None else ServingFloor(*json.loads(payload))

    def save(self, floor: ServingFloor) -> None:
        """Replace the floor atomically and durably (blocking)."""
        self.file.replace(json.dumps(floor).encode())
