"""Measures how long a node takes to make log records durable."""

from dataclasses import dataclass
from math import inf
from typing import Final

from kvraft.consensus.settings import Timing

SLOWER_FACTOR: Final = 3
"""A latency is clearly higher than another if it exceeds it by this factor. Equal disks differ by a
factor of two, because a record may have to wait for the fsync before its own.
"""


@dataclass(slots=True)
class WriteLatency:
    """Times one write at a time: a record of this node's log, or an append to a follower."""

    awaited: int = 0
    """The sequence number of the write that is being timed; 0 if there is none."""
    since: float = 0.0
    last_s: float = 0.0
    """The duration of the last timed write."""
    silent_at: float = -inf
    """The last time the follower was out of contact. Earlier writes do not update `last_s`."""

    def age_s(self, now: float) -> float:
        """Return the age of the unfinished write, or 0."""
        return now - max(self.since, self.silent_at) if self.awaited else 0.0

    def hangs(self, now: float, timing: Timing) -> bool:
        return self.age_s(now) > self.hang_limit_s(timing)

    def hang_limit_s(self, timing: Timing) -> float:
        """Tell a hung disk from a slow one. The limit backs off after a slow write has finished."""
        limit_s = min(SLOWER_FACTOR * self.last_s, timing.disk_patience_ms / 1000)
        return max(limit_s, timing.disk_stall_ms / 1000)

    def estimate_s(self, now: float) -> float:
        """Return the time that a write is expected to take."""
        return max(self.last_s, self.age_s(now))
