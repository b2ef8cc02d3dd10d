"""Aligns the timers of a process's clients, so that one wake-up serves many clients."""

GRID_S = 1 / 16
"""Interval between the instants at which aligned timers fire."""


def aligned(pause_s: float, now: float) -> float:
    """Shorten a pause by less than `GRID_S`, so that it ends together with other pauses.

    The result is negative if the pause is too short to reach the next instant.
    """
    return pause_s - (now + pause_s) % GRID_S
