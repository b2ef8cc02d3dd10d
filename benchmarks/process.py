"""Processor time and memory of processes, as measured by Linux."""

import os
import resource
import time
from collections.abc import Sequence
from pathlib import Path

CLOCK_OF_PROCESS = 2
"""Linux's CPUCLOCK_SCHED clock type. It is more precise than the 10 ms steps of /proc/PID/stat."""
CPU = "CPU µs per operation"
"""The name of the detail that sums up the processor time of all nodes."""
CLIENT_CPU = "client µs"


def allow_many_files() -> None:
    """Let this process and its children open as many connections as the system allows."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def process_s(pid: int) -> float:
    """Return the CPU seconds used by all threads of a process, including finished threads."""
    return time.clock_gettime((~pid << 3) | CLOCK_OF_PROCESS)


def memory_mib(pid: int, name: str) -> float:
    """Return a field of /proc/PID/status in MiB, such as `VmRSS` (current) or `VmHWM` (peak)."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    (size,) = (line.split()[1] for line in lines if line.startswith(f"{name}:"))
    return int(size) / 1024


class Meter:
    """Measures the CPU time that nodes and clients use between two calls of `mark`."""

    def __init__(self, nodes: Sequence[int], leader: int, clients: Sequence[int] = ()) -> None:
        """The arguments are process IDs. `clients` defaults to the current process."""
        self._groups = {CPU: nodes, "leader µs": [leader], CLIENT_CPU: clients or [os.getpid()]}
        self._marks: list[dict[str, float]] = []

    def mark(self) -> None:
        self._marks.append({name: sum(map(process_s, it)) for name, it in self._groups.items()})

    def of_each(self, operations: float) -> dict[str, float]:
        """Return the CPU microseconds per operation between the last two marks."""
        before, after = self._marks[-2:]
        return {name: (after[name] - before[name]) * 1e6 / operations for name in after}
