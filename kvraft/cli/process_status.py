"""Reads the status of a process from Linux's /proc."""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

PROCESSES = Path("/proc")
_KERNEL_THREAD = 0x200000
"""The flag PF_KTHREAD."""


class ProcessStatus(NamedTuple):
    """Fields of `/proc/PID/stat`. The IDs are those of the PID namespace that mounted /proc."""

    name: str
    state: str
    """The main thread's state, such as `S` for sleeping or `T` for stopped."""
    parent: int
    is_kernel_thread: bool
    processor_ticks: int
    started_at: int


def status_of(process: Path) -> ProcessStatus | None:
    """Return the status in a process's directory of /proc, or None if the process has exited."""
    try:
        line = (process / "stat").read_bytes()
    except OSError:
        return None
    start, _, rest = line.rpartition(b")")  # the program's name can contain any bytes
    fields = rest.split()
    # The main thread can exit before the other threads, which keep the process and its files.
    if not fields or (fields[0] in b"ZX" and int(fields[17]) <= 1):
        return None
    return ProcessStatus(
        name=start.partition(b"(")[2].decode(errors="replace"),
        state=fields[0].decode(),
        parent=int(fields[1]),
        is_kernel_thread=bool(int(fields[6]) & _KERNEL_THREAD),
        processor_ticks=int(fields[11]) + int(fields[12]),
        started_at=int(fields[19]),
    )


def numbers_of(process: Path, field: str, base: int = 10) -> list[int]:
    """Return the numbers in a line of `/proc/PID/status`, or none if there is no such line."""
    with suppress(OSError):
        for line in (process / "status").read_bytes().split(b"\n"):
            name, _, numbers = line.partition(b":")
            if name == field.encode():
                return [int(each, base) for each in numbers.split()]
    return []
