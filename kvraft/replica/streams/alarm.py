"""The interface through which streams use the node's clock and event loop."""

from typing import Protocol

from kvraft.scheduling.scheduler import Scheduler


class Alarm(Protocol):
    """The clock, the timers and the scheduler used to serve watches and lock requests."""

    scheduler: Scheduler

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        ...

    def wake(self) -> None:
        """Schedule an iteration of the node's main loop as soon as possible."""
        ...

    def wake_in(self, seconds: float) -> None:
        """Schedule an iteration of the node's main loop within about `seconds`."""
        ...
