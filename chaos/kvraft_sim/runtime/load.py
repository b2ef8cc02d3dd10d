"""Simulates processor load on nodes, so that the steps of request handlers take time."""

from typing import Final

from kvraft_sim.runtime.randomness import RandomStream

LONG_WORK_S: Final = 0.004
"""Duration of one expensive step, in seconds. It uses up the time slice that the node's scheduler
gives to a long response.
"""
LAG_S: Final = (0.0005, 0.05)
"""Range of delays between two loop iterations of a busy node. Entries are applied meanwhile."""
STALL_S: Final = (0.001, 1.0)
"""Range of times for which flow control blocks the sender of a response."""


class Load:
    """Randomly delays a node's request handlers. If `fraction` is 0, work takes no time."""

    def __init__(self, rng: RandomStream, fraction: float = 0.0) -> None:
        self._rng = rng
        self.fraction = fraction
        """The probability that work is expensive, that the loop lags, and that a send blocks."""
        self._worked_s = 0.0

    def work_clock(self) -> float:
        """Return the simulated processor time, which a node's scheduler reads to decide when a time
        slice is over.
        """
        if self._strikes():
            self._worked_s += LONG_WORK_S
        return self._worked_s

    def lag(self) -> float:
        """Return the seconds until a callback that is ready may run."""
        return self._rng.spread(*LAG_S) if self._strikes() else 0.0

    def stall(self) -> float:
        """Return the seconds for which flow control blocks the next response to a client."""
        return self._rng.spread(*STALL_S) if self._strikes() else 0.0

    def _strikes(self) -> bool:
        return self.fraction > 0.0 and self._rng.happens(self.fraction)
