"""Delays a small log entry briefly while many clients are writing, like PostgreSQL's commit_delay.

The callers of a large entry get their responses together, and their next writes arrive over a few
milliseconds. Without a delay, the first of these writes would get log entries of their own. Each
entry costs the cluster as much CPU time as several writes.
"""

from collections.abc import Callable
from math import inf

from kvraft.replica.limits import ReplicaLimits

DECAY = 0.95
"""Factor by which the number of commands to wait for decreases with each log entry."""
MAX_TARGET = 32
"""Maximum number of commands to wait for. A larger entry saves less than the delay costs."""
IDLE_S = 0.1
"""After this much time without an entry, the earlier entries no longer predict the load."""


class CommitDelay:
    """Delays a proposal until half as many commands are queued as the largest recent entry had."""

    def __init__(self, limits: ReplicaLimits, wake_in: Callable[[float], None]) -> None:
        self._delay_s = limits.commit_delay_ms / 1000
        self._min_target = limits.commit_delay_commands / 2
        self._wake_in = wake_in
        self._target = 0.0
        self._proposed_at = -inf
        self._until: float | None = None
        self.is_active = False
        """Whether the recent entries were large enough for a delay."""

    def holds(self, now: float, queued: int) -> bool:
        """Return whether the queued commands must wait. Call this method only if `is_active`."""
        if queued >= int(self._target):
            return False
        if self._until is None and now - self._proposed_at < IDLE_S:
            self._until = now + self._delay_s
            self._wake_in(self._delay_s)
        if self._until is not None and now < self._until:
            return True
        self._target = queued  # the load has fallen, so the remaining callers wait only once
        return False

    def proposed(self, now: float, commands: int) -> None:
        """Record a new log entry. Small entries need to be recorded only if `is_active`."""
        earlier = self._target * DECAY if now - self._proposed_at < IDLE_S else 0.0
        self._target = max(earlier, min(commands / 2, MAX_TARGET))
        self._proposed_at, self._until = now, None
        self.is_active = self._target >= self._min_target
