"""The file system of the data directory, and whether it keeps the data permanently."""

import os
from contextlib import suppress
from pathlib import Path

from kvraft import platforms
from kvraft.problems import Code, Problem

IN_MEMORY = frozenset({"tmpfs", "ramfs"})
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
        for line in (proc / "self/mountinfo").read_text(errors="replace").split("\n"):
            if line.startswith(f"{mount_id} "):
                return line.partition(" - ")[2].split()[0]
    return "unknown"


def volatile_storage(data_dir: Path, proc: Path = PROC) -> Problem | None:
    """Return a warning if a reboot, or the recreation of a container, would delete the data."""
    kind, path = file_system(data_dir, proc), data_dir.absolute()
    if kind in IN_MEMORY:
        return Code.DATA_IN_MEMORY.of(path=path, file_system=kind)
    if kind in CONTAINER_LAYERS and _container_runs_a_node(proc):
        return Code.DATA_IN_CONTAINER.of(path=path)
    return None


def _container_runs_a_node(proc: Path) -> bool:
    """Return whether the container's command is `serve`.

    Other containers, such as those of CI jobs, start nodes whose data is meant to be temporary.
    """
    with suppress(OSError):
        return b"serve" in (proc / "1/cmdline").read_bytes().split(b"\0")
    return False
