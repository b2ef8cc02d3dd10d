"""Reads the CPU time of local processes with nanosecond resolution."""

import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

CLOCK_OF_PROCESS = 2
"""Linux's CPUCLOCK_SCHED clock type. It is more precise than the 10 ms steps of /proc/PID/stat."""


def process_s(pid: int) -> float:
    """Return the CPU seconds used by all threads of a process, including finished threads."""
    return time.clock_gettime((~pid << 3) | CLOCK_OF_PROCESS)


def main_thread_s(pid: int) -> float:
    """Return the CPU seconds used by a process's main thread, which in a node runs the event
    loop.
    """
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


@dataclass(frozen=True, slots=True)
class Used:
    """CPU seconds used by a cluster's nodes and its client. Subtract two readings to get an
    interval.
    """

    leader: float
    loop: float
    """CPU time of the leader's event loop thread."""
    follower: float
    """Mean CPU time of the followers."""
    client: float

    @classmethod
    def until_now(cls, leader: int, followers: list[int]) -> Self:
        """Read the CPU time of the given nodes, and of the current process as the client."""
        mean = sum(process_s(pid) for pid in followers) / len(followers)
        return cls(process_s(leader), main_thread_s(leader), mean, time.process_time())

    def __sub__(self, earlier: "Used") -> "Used":
        """Return the CPU time used since the earlier reading."""
        return Used(
            self.leader - earlier.leader,
            self.loop - earlier.loop,
            self.follower - earlier.follower,
            self.client - earlier.client,
        )

    def share_of(self, seconds: float) -> "Used":
        """Return each CPU time as a fraction of one core over an interval of `seconds`."""
        return Used(
            self.leader / seconds,
            self.loop / seconds,
            self.follower / seconds,
            self.client / seconds,
        )
