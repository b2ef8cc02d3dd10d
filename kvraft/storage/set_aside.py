"""Empties a damaged data directory by moving its files into a folder `damaged-N` inside it.

Inside, because the directory itself is often a mount point. The files go into `damaged.tmp` first,
so that the next start can finish what a crash has cut short.
"""

import re
from collections.abc import Iterable
from itertools import count
from typing import Final

from kvraft.storage.disk import TEMPORARY, Disk

_FILLING: Final = "damaged" + TEMPORARY
_FOLDER: Final = re.compile(r"damaged-\d+")


def is_set_aside(name: str) -> bool:
    """Whether this entry of a data directory holds data that was set aside."""
    return _FOLDER.fullmatch(name) is not None


def folders_set_aside(disk: Disk, path: str) -> list[str]:
    """The paths of all data that was set aside in a data directory."""
    return [f"{path}/{name}" for name in disk.listdir(path) if is_set_aside(name)]


def set_aside(disk: Disk, path: str, names: Iterable[str]) -> str:
    """Move those of `names` that are there, in this order; return the folder that has them."""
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
    """Whether `set_aside` must be called again."""
    return disk.exists(f"{path}/{_FILLING}")
