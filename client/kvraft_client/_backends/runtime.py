"""The source of sleeps, randomness and default IDs for the client and its recipes.

They come from the operating system, except in code that the race finder runs.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Protocol

from kvraft_client._config.connection import SYSTEM_RANDOM, Random
from kvraft_client._process.forks import detect_fork, reset_in_child
from kvraft_client.errors import ClientClosed


class AscendingClock:
    """A clock that never repeats a reading, even if its source is coarse or is set back."""

    def __init__(self, time_ns: Callable[[], int]) -> None:
        self._time_ns, self._last = time_ns, 0
        self.reset_lock()

    def reset_lock(self) -> None:
        """Create a new lock. After a fork, a thread of the parent may hold the old lock."""
        self._lock = threading.RLock()

    def read(self) -> int:
        """Return the time in nanoseconds."""
        with self._lock:
            self._last = reading = max(self._time_ns(), self._last + 1)
        return reading


class Thread(Protocol):
    """A real or simulated thread."""

    def is_alive(self) -> bool:
        """Return whether the thread's function has not exited yet."""

    def join(self) -> None:
        """Wait until the thread's function has exited."""


class Simulation(Protocol):
    """Replaces the operating system. Asyncio code waits on a simulated event loop instead."""

    random: Random
    id_clock: AscendingClock
    reports_losses: bool

    def wait(self, is_ready: Callable[[], bool], timeout_s: float | None) -> bool:
        """Let other threads run until `is_ready()` is true. Return False on timeout."""

    def start(self, run: Callable[[], object], name: str) -> Thread:
        """Run a function on a new simulated thread."""

    def notice_stall(self) -> None:
        """Let the clocks show an injected stall that the running code has not noticed yet."""


simulation: ContextVar[Simulation | None] = ContextVar("kvraft_simulation", default=None)
"""The simulation that controls the running thread or task. None in production."""
lease_is_abandoned: ContextVar[Callable[[], bool] | None] = ContextVar(
    "kvraft_lease_is_abandoned", default=None
)
"""The argument of the enclosing `managed_grant` block, or None outside such a block."""

_id_clock = AscendingClock(time.time_ns)
reset_in_child(_id_clock.reset_lock)


def check_real() -> None:
    """Keep a simulated thread that has outlived its simulation away from real clusters."""
    if simulation.get() is not None:
        raise ClientClosed("code that the race finder runs can use only the race finder's store")


def notice_stall() -> None:
    """Mark a check that follows all of a lock's block, so that no stall in it goes unnoticed."""
    if (simulated := simulation.get()) is not None:
        simulated.notice_stall()


def reports_losses() -> bool:
    """Return whether a block raises `ProtectionLost`. Only the race finder switches that off."""
    return (simulated := simulation.get()) is None or simulated.reports_losses


@contextmanager
def managed_grant(is_abandoned: Callable[[], bool] = lambda: False) -> Iterator[None]:
    """Mark the grant of a lease whose lifetime the client manages until `is_abandoned()`. The race
    finder does not let such a lease expire early.
    """
    token = lease_is_abandoned.set(is_abandoned)
    try:
        yield
    finally:
        lease_is_abandoned.reset(token)


def random() -> float:
    """Return a random number in [0, 1)."""
    return _source().random()


def randbytes(n: int, /) -> bytes:
    """Return `n` random bytes."""
    return _source().randbytes(n)


def random_id() -> str:
    """Return 32 random hexadecimal digits."""
    return randbytes(16).hex()


def new_id(ahead_s: float = 0.0) -> str:
    """Return a unique ID that sorts after all earlier IDs of this process. The IDs of different
    processes sort by creation time, if their clocks agree.

    Args:
        ahead_s: Let the ID sort as if it were created this many seconds later.
    """
    detect_fork()
    simulated = simulation.get()
    clock = _id_clock if simulated is None else simulated.id_clock
    milliseconds, nanoseconds = divmod(clock.read() + round(ahead_s * 1e9), 1_000_000)
    return f"{milliseconds:012x}-{nanoseconds:05x}{randbytes(6).hex()}"


def _source() -> Random:
    simulated = simulation.get()
    return SYSTEM_RANDOM if simulated is None else simulated.random
