"""Quarantines the files of a damaged data directory by moving them into a subfolder `damaged-N`.

A subfolder is used because the data directory is often a mount point. The files move to
`damaged.tmp` first, so that the next start can finish a move that a crash interrupted.
"""

import re
from collections.abc import Iterable
from itertools import count
from typing import Final

from kvraft.storage.disk import TEMPORARY, Disk

_FILLING: Final = "damaged" + TEMPORARY
_FOLDER: Final = re.compile(r"damaged-\d+")


def is_set_aside(name: str) -> bool:
    """Return whether a directory entry is a quarantine folder."""
    return _FOLDER.fullmatch(name) is not None


def folders_set_aside(disk: Disk, path: str) -> list[str]:
    return [f"{path}/{name}" for name in disk.listdir(path) if is_set_aside(name)]


def set_aside(disk: Disk, path: str, names: Iterable[str]) -> str:
    """Move the named files, in order, to a new quarantine folder, and return the folder."""
    filling = f"{path}/{_FILLING}"
    disk.makedirs(filling)
    present = disk.listdir(path)
    for name in names:
        if name in present:
            disk.rename(f"{path}/{name}", f"{filling}/{name}")
            disk.sync_dir(filling)
            disk.sync_dir(path)
    folder = next(name for number in count(1) if (name := f"damaged-{number}") not in present)
    disk.rename(filling, f"{path}/{folder}")
    disk.sync_dir(path)
    return f"{path}/{folder}"


def was_cut_short(disk: Disk, path: str) -> bool:
    """Return whether a crash interrupted a move to quarantine, which must then be repeated."""
    return disk.exists(f"{path}/{_FILLING}")
