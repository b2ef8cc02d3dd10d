"""Keeps a queue that prefers its newer entries from starving the older ones."""

from typing import Final

ROUND: Final = 3
"""The oldest entry gets at least one of this many turns. An entry thus waits at most this many
times as long as it would in order of arrival.
"""


class Overtaking:
    """Counts the entries that have overtaken the oldest entry of one queue."""

    def __init__(self) -> None:
        self._count = 0

    @property
    def is_allowed(self) -> bool:
        """Whether the next turn may go to another entry than the oldest."""
        return self._count < ROUND - 1

    def on_turn(self, *, was_oldest: bool) -> None:
        self._count = 0 if was_oldest else self._count + 1
