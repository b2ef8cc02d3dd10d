"""The file system of the data directory, and whether it keeps the data permanently."""

import os
from contextlib import suppress
from pathlib import Path

from kvraft import platforms

IN_MEMORY = frozenset({"tmpfs", "ramfs", "devtmpfs", "rootfs"})
CONTAINER_LAYERS = frozenset({"overlay", "fuse.fuse-overlayfs"})
"""The file systems that container engines use for a container's writable layer."""
PROC = Path("/proc")


def file_system(folder: Path, proc: Path = PROC) -> str:
    """Return the type of the file system that a directory is on, or "unknown"."""
    with suppress(OSError, KeyError):
        descriptor = platforms.open_for_lookup(folder)
        try:
            details = (proc / f"self/fdinfo/{descriptor}").read_text().splitlines()
        finally:
            os.close(descriptor)
        mount_id = dict(line.partition(":")[::2] for line in details)["mnt_id"].strip()
        for line in (proc / "self/mountinfo").read_text(errors="replace", newline="").split("\n"):
            if line.startswith(f"{mount_id} "):
                return line.partition(" - ")[2].split()[0]
    return "unknown"


def volatile_storage(data_dir: Path, proc: Path = PROC) -> str | None:
    """Return why a reboot or a new container would delete a directory, which need not exist yet."""
    path = Path(os.path.realpath(data_dir))
    kind = file_system(next(it for it in (path, *path.parents) if it.exists()), proc)
    if kind in IN_MEMORY:
        return f"is in memory ({kind}), so a reboot would delete it"
    if kind in CONTAINER_LAYERS:
        return "is not on a volume, so recreating the container would delete it"
    return None
