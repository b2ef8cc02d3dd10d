"""Aligns the timers of a process's clients, so that one wake-up serves many clients."""

GRID_S = 1 / 16
"""Interval between the instants at which aligned timers fire."""


def aligned(pause_s: float, now: float) -> float:
    """Shorten a pause so that it ends at a multiple of `GRID_S` on the clock, together with the
    pauses of other clients.

    The result is negative if the pause is too short to reach the next multiple.
    """
    return pause_s - (now + pause_s) % GRID_S
