"""The order of a node's work, without I/O: the real driver and the simulator both follow it."""

from collections.abc import Callable
from typing import Protocol

HOUSEKEEPING_S = 1.0
"""Pause between two checks of free disk space and the members' memory."""


class Requests(Protocol):
    """The node above consensus: `replica.replica.Replica`."""

    def expire(self) -> None:
        """Answer what has passed its deadline."""
        ...

    def tick(self) -> None:
        """Propose what has gathered, and ask for reads."""
        ...


class Engine(Protocol):
    """Consensus: `consensus.engine.RaftEngine`."""

    def tick(self) -> None:
        """Let time pass, commit, apply, send, and start to write the log."""
        ...


class LoopIteration:
    """What a node does when it is woken, and after each pause."""

    def __init__(
        self,
        requests: Requests,
        engine: Engine,
        now: Callable[[], float],
        housekeep: Callable[[], None],
    ) -> None:
        """`now` returns monotonic seconds."""
        self._requests = requests
        self._engine = engine
        self._now = now
        self._housekeep = housekeep
        self._housekeep_at = 0.0

    def take(self) -> None:
        """Act on what has happened; what is proposed leaves in the same turn."""
        self._requests.tick()
        self._engine.tick()

    def check_timers(self) -> None:
        """Notice that time has passed, without a turn."""
        self._requests.expire()
        now = self._now()
        if now >= self._housekeep_at:
            self._housekeep_at = now + HOUSEKEEPING_S
            self._housekeep()

    def poll(self) -> None:
        """Take a turn because time has passed."""
        self.check_timers()
        self.take()
