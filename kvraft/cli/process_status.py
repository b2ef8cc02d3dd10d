"""Reads the status of a process from Linux's /proc."""

from pathlib import Path
from typing import NamedTuple

PROCESSES = Path("/proc")
_KERNEL_THREAD = 0x200000
"""The flag PF_KTHREAD."""


class ProcessStatus(NamedTuple):
    """Fields of `/proc/PID/stat`. The IDs are those of the PID namespace that mounted /proc."""

    state: str
    """The main thread's state, such as `S` for sleeping or `T` for stopped."""
    parent: int
    group: int
    is_kernel_thread: bool
    processor_ticks: int
    started_at: int


def status_of(process: Path) -> ProcessStatus | None:
    """Return the status in a process's directory of /proc, or None if the process has exited."""
    try:
        # The fields follow the program's name, which can contain any bytes.
        fields = (process / "stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    # The main thread can exit before the other threads, which keep the process and its files.
    if not fields or (fields[0] in b"ZX" and int(fields[17]) <= 1):
        return None
    return ProcessStatus(
        state=fields[0].decode(),
        parent=int(fields[1]),
        group=int(fields[2]),
        is_kernel_thread=bool(int(fields[6]) & _KERNEL_THREAD),
        processor_ticks=int(fields[11]) + int(fields[12]),
        started_at=int(fields[19]),
    )
