"""The processor load of simulated nodes, under which the steps of request handlers take time."""

from typing import Final

from kvraft_chaos.simulation.chance import Chance

LONG_WORK_S: Final = 0.004
"""The duration of expensive work, which uses up the slice of a long response."""
LAG_S: Final = (0.0005, 0.05)
"""Range of delays between two loop iterations of a busy node. Entries are applied meanwhile."""
STALL_S: Final = (0.001, 1.0)
"""Range of times for which flow control blocks the sender of a response."""


class Load:
    """Decides where a node's handlers pause. With the fraction 0, work takes no time."""

    def __init__(self, chance: Chance, fraction: float = 0.0) -> None:
        self._chance = chance
        self.fraction = fraction
        """The probability that work is expensive, that the loop lags, and that a send blocks."""
        self._worked_s = 0.0

    def work_clock(self) -> float:
        """Return the processor time, by which the scheduler of a node ends slices."""
        if self._strikes():
            self._worked_s += LONG_WORK_S
        return self._worked_s

    def lag(self) -> float:
        """Return the seconds until a callback that is ready may run."""
        return self._chance.spread(*LAG_S) if self._strikes() else 0.0

    def stall(self) -> float:
        """Return the seconds until a client has room for a further response."""
        return self._chance.spread(*STALL_S) if self._strikes() else 0.0

    def _strikes(self) -> bool:
        return self.fraction > 0.0 and self._chance.happens(self.fraction)
