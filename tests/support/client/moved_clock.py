"""The machine's clock, moved forward by a test, as if the machine had been suspended."""

from kvraft_client._process.clocks import boot_time


class Clock:
    """For `Client(..., clock=clock)`."""

    def __init__(self) -> None:
        self.ahead_s = 0.0

    def __call__(self) -> float:
        return boot_time() + self.ahead_s
