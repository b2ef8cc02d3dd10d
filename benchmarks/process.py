"""Processor time and memory of processes, as measured by the kernel."""

import os
from collections.abc import Sequence
from pathlib import Path

from benchmarks.processor_time import process_s


class Meter:
    """Measures the CPU time that servers and clients use between two calls of `mark`."""

    def __init__(self, pids: Sequence[int], leader: int, clients: Sequence[int] = ()) -> None:
        """`leader` is the leader's position in `pids`. `clients` defaults to the current
        process.
        """
        self._clients = clients or [os.getpid()]
        self._trees = [with_children(pid) for pid in pids]
        self._leader = leader
        self._marks: list[tuple[list[float], float]] = []

    def mark(self) -> None:
        """Record the CPU time that each process has used so far."""
        used = [sum(map(process_s, each)) for each in self._trees]
        self._marks.append((used, sum(map(process_s, self._clients))))

    def of_each(self, operations: int) -> dict[str, float]:
        """Return the CPU microseconds per operation between the last two calls of `mark`."""
        (before, client_before), (after, client_after) = self._marks[-2:]
        took = [end - begin for begin, end in zip(before, after, strict=True)]
        followers = [each for number, each in enumerate(took) if number != self._leader]
        seconds = {
            "leader_us": took[self._leader],
            "follower_us": sum(followers) / max(1, len(followers)),
            "servers_us": sum(took),
            "client_us": client_after - client_before,
        }
        return {name: each * 1_000_000 / operations for name, each in seconds.items()}


def memory_mib(pid: int, name: str) -> float:
    """Return a field of /proc/PID/status in MiB, such as `VmRSS` (current) or `VmHWM` (peak)."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    (size,) = (line.split()[1] for line in lines if line.startswith(f"{name}:"))
    return int(size) / 1024


def with_children(pid: int) -> tuple[int, ...]:
    """Return the process and all its descendants."""
    parents = {}
    for folder in Path("/proc").iterdir():
        if folder.name.isdigit():
            try:
                stat = (folder / "stat").read_text()
            except OSError:
                continue  # the process has exited
            # The process name may contain any character. The state and the parent PID follow it.
            parents[int(folder.name)] = int(stat.rpartition(")")[2].split()[1])
    found = [pid]
    for each in found:  # the list grows during the loop
        found += [child for child, parent in parents.items() if parent == each]
    return tuple(found)
