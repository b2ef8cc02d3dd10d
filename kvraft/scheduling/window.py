"""Decides how many log entries, or read barriers, may be in flight at the same time.

Each of these operations costs processor time on all nodes, so new requests are batched while one is
in flight. If the nodes are far apart, that wait would double a request's latency.

An operation's latency is the network's round trip plus its processing time, and only the round
trips can overlap at no cost. The window therefore starts operations at intervals of one processing
time. Batches are then as large as they would be on a fast network, and they grow in the same way
when the processors are busy.
"""

from collections.abc import Callable
from math import inf
from typing import Final

MAX_SIZE: Final = 16
"""Maximum window size. At this size, a request waits on average for 1/32 of an operation's latency
before its batch starts.
"""
MIN_SPACING_S: Final = 0.002
"""Shortest interval between overlapping operations, which bounds their rate."""
TIMER_SLACK_S: Final = 0.0002
"""A timer may fire this much too early, because the event loop has a clock of its own."""
WEIGHT: Final = 0.125
"""Weight of each new sample in the moving average of the latency."""
PERIOD_S: Final = 5.0
"""`RecentMinimum` forgets a sample after one to two such periods with new samples."""


class RecentMinimum:
    """The shortest of the recent round trips, which includes the least queueing."""

    def __init__(self) -> None:
        self.value = self._of_period = inf
        self._period_end = -inf

    def add(self, now: float, seconds: float) -> None:
        if now >= self._period_end:
            self.value, self._of_period, self._period_end = self._of_period, inf, now + PERIOD_S
        if seconds < self._of_period:
            self.value, self._of_period = min(self.value, seconds), seconds


class Window:
    """Limits the operations in flight, and spaces their starts evenly over one
    operation's latency.
    """

    def __init__(self, now: Callable[[], float], wake_in: Callable[[float], None]) -> None:
        """Create a window of size 1.

        `wake_in` schedules a loop iteration after a delay. In that iteration, the code that uses
        the window must call `is_open` again.
        """
        self._now, self._wake_in = now, wake_in
        self.size = 1
        """The number of operations that may start within one operation's latency. At 1, none
        overlap.
        """
        self._latency_s = 0.0
        self._next_at = -inf
        self._has_timer = False

    def is_open(self, in_flight: int) -> bool:
        """Return whether another operation may start while `in_flight` others are unfinished."""
        # One more than the size is allowed, so that a slightly late response delays nothing.
        if self.size == 1 or in_flight > self.size:
            return False
        wait_s = self._next_at - self._now()
        if wait_s > TIMER_SLACK_S and not self._has_timer:
            self._has_timer = True
            self._wake_in(wait_s)
        return wait_s <= TIMER_SLACK_S

    def on_started(self, now: float) -> None:
        self._next_at, self._has_timer = now + self._latency_s / self.size, False

    def on_finished(self, took_s: float, round_trip_s: float) -> None:
        """Resize the window after an operation has succeeded."""
        average_s = max(self._latency_s, round_trip_s)
        # The cap keeps a single stall from closing the window.
        self._latency_s = average_s = average_s + (min(took_s, 2 * average_s) - average_s) * WEIGHT
        size = int(average_s / max(average_s - round_trip_s, MIN_SPACING_S))
        self.size = min(size, MAX_SIZE) or 1
