"""Keeps a queue that prefers its newer entries from starving the older ones."""


class Overtaking:
    """Counts the entries that have overtaken the oldest entry of one queue."""

    def __init__(self, most: int) -> None:
        """The oldest entry gets a turn after `most` others. No entry thus waits more than
        `most + 1` times as long as it would in order of arrival.
        """
        self._most, self._count = most, 0

    @property
    def is_allowed(self) -> bool:
        """Whether the next turn may go to another entry than the oldest."""
        return self._count < self._most

    def on_served(self, *, was_oldest: bool) -> None:
        self._count = 0 if was_oldest else self._count + 1
