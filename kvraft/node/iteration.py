"""The order of work in one event loop iteration, shared by real nodes and the simulator."""

from collections.abc import Callable
from typing import Protocol

HOUSEKEEPING_S = 1.0
"""Interval between checks of free disk space and of the members' memory."""


class Requests(Protocol):
    """The part of `Replica` that a loop iteration calls."""

    def expire(self) -> None: ...

    def tick(self) -> None: ...


class Engine(Protocol):
    """The part of `RaftEngine` that a loop iteration calls."""

    def tick(self) -> None: ...


class LoopIteration:
    """The work that a node does when new work arrives or its periodic timer fires."""

    def __init__(
        self,
        requests: Requests,
        engine: Engine,
        now: Callable[[], float],
        housekeep: Callable[[], None],
    ) -> None:
        self._requests = requests
        self._engine = engine
        self._now = now
        self._housekeep = housekeep
        self._housekeep_at = 0.0

    def take(self) -> None:
        """Propose queued commands, then run Raft, so that new entries are sent without delay."""
        self._requests.tick()
        self._engine.tick()

    def check_timers(self) -> None:
        """Fail the requests whose deadline has passed. Check disk and memory once per second."""
        self._requests.expire()
        now = self._now()
        if now >= self._housekeep_at:
            self._housekeep_at = now + HOUSEKEEPING_S
            self._housekeep()

    def poll(self) -> None:
        self.check_timers()
        self.take()
