"""Decides when the background workers of a race have nothing left to do.

A worker that polls never stops making calls, so only the absence of changes shows that it is idle.
"""

from collections import Counter
from collections.abc import Sequence
from math import inf
from typing import Protocol

from kvraft_client.testing.races.store import Store

QUIET_S = 3.0
"""Simulated seconds without a change after which polling workers are idle. A `Queue` looks for due
items every second.
"""
OWN_TTL_MAX_S = 60.0
"""The longest TTL of a worker's own key that is awaited, because it may be a retry delay."""
ROUTINE_CHANGES = 20
"""Number of changes after which a key counts as a heartbeat, whose further changes are no work."""
SPINS_MAX = 50
"""Number of turns without a change or a sleep after which a worker counts as idle."""


class Worker(Protocol):
    """The part of a `Racer` that shows whether it is idle."""

    has_started: bool
    has_ended: bool
    leases: set[int]
    timers: dict[object, float]

    @property
    def pending(self) -> Sequence[object]:
        """The steps that wait for their turn."""

    @property
    def wake_at(self) -> float:
        """The time at which the next sleep or timeout ends."""


class Idleness:
    """Observes the workers of one race between its turns."""

    def __init__(self, store: Store, workers: Sequence[Worker]) -> None:
        self._store, self._workers = store, workers
        self._revision = store.revision
        self._changes = Counter[bytes]()
        self._quiet_at = self._expired_at = self._now = -inf
        self._sleeps: set[object] = set()
        """The timers that began before `_quiet_at`. Each of them may be a part of some work."""
        self._spins = 0

    def observe(self, now: float, *, after_function: bool) -> None:
        """Note the effects of the last turn, which a function or a worker has taken."""
        if after_function:
            self._changes.clear()
        keys, self._revision = self._store.keys_changed(self._revision), self._store.revision
        self._changes.update(keys)
        self._spins, self._now = (self._spins + 1) * (now == self._now), now
        if after_function or any(self._changes[each] <= ROUTINE_CHANGES for each in keys):
            leases = self._store.unmanaged_leases()
            own = (leases[it] for each in self._workers for it in each.leases if it in leases)
            due = (each.deadline for each in own if each.ttl_s <= OWN_TTL_MAX_S)
            self._expired_at = max(due, default=-inf)
            self._quiet_at, self._spins = max(now, self._expired_at) + QUIET_S, 0
        if now <= self._quiet_at:
            self._sleeps = self._timers()

    def is_idle(self) -> bool:
        """Return whether further turns of the workers would probably change nothing."""
        live = [each for each in self._workers if not each.has_ended]
        if not all(each.has_started for each in live):
            return False
        if self._spins >= SPINS_MAX:
            return True
        if any(each.pending for each in live):
            return False
        if timers := self._timers():
            return self._now > self._quiet_at and self._sleeps.isdisjoint(timers)
        return not live or self._now > self._expired_at

    def _timers(self) -> set[object]:
        live = (each for each in self._workers if not each.has_ended and each.wake_at < inf)
        return {timer for each in live for timer, at in each.timers.items() if at < inf}
