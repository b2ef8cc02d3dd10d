"""Paces and admits the writes that a node retries while the leader's queue is full."""

from math import inf
from typing import Final

from kvraft.replica.limits import ReplicaLimits

LEAST_WINDOW, WINDOW_GROWTH, WINDOW_KEPT = 64, 32, 0.75
"""Parameters of the window that limits a node's writes in flight: its minimum size, its growth per
window of completed writes, and the fraction that remains after a rejection. As in TCP's congestion
control, the windows of all nodes therefore approach the same size.
"""
RECOVERY: Final = 2.0
"""Each second without waiting writes subtracts this many seconds from the overload's duration.
Brief rejections therefore never add up to a lasting overload, and a queue that is empty for a
moment does not reset the duration.
"""
RATE_S: Final = 2.0
"""Time over which a node averages the rate at which its writes complete."""


class Overload:
    """One period of overload, which begins when the leader rejects a write for lack of room."""

    def __init__(self, limits: ReplicaLimits, now: float) -> None:
        self._most_waiting = limits.retry_overload_requests
        self._burst_s = limits.retry_burst_ms / 1000
        self.window = inf
        """The maximum number of write attempts that this node may have in flight."""
        self._updated_at, self._is_waiting = now, True
        self._waited_s = 0.0
        """The overload's duration: time with waiting writes, minus `RECOVERY` times the rest."""
        self._completed = self._measured_s = 0.0
        """The number of recently completed writes, and the time that they took. Both count only
        while writes are waiting, because only then does the rate show the cluster's capacity.
        """

    @property
    def has_lasted(self) -> bool:
        """Whether the overload has lasted for `retry_burst_ms`, and so is not just a burst."""
        return self._waited_s >= self._burst_s

    @property
    def is_over(self) -> bool:
        return self._waited_s < 0

    def rejects(self, waiting: int, in_flight: int, left_s: float) -> bool:
        """Return whether a write with `left_s` until its deadline must not join the queue."""
        if not self.has_lasted:
            return False
        wait_s = (waiting + in_flight) * self._measured_s / (self._completed or inf)
        return waiting >= self._most_waiting or wait_s > left_s / 2

    def on_completed(self) -> None:
        self.window += WINDOW_GROWTH / self.window
        self._completed += self._is_waiting

    def on_rejected(self, in_flight: int) -> None:
        self.window = max(min(self.window, in_flight * WINDOW_KEPT), LEAST_WINDOW)

    def update(self, now: float, *, is_waiting: bool) -> None:
        """Account for the time since the last call, and note whether writes are waiting now."""
        passed_s, self._updated_at = now - self._updated_at, now
        if self._is_waiting:
            self._waited_s = min(max(self._waited_s, 0.0) + passed_s, 2 * self._burst_s)
            self._measured_s += passed_s
        else:
            self._waited_s -= passed_s * RECOVERY
        self._is_waiting = is_waiting
        if self._measured_s > RATE_S:
            self._completed *= RATE_S / self._measured_s
            self._measured_s = RATE_S
