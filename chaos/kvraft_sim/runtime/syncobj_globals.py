"""Gives PySyncObj the clock and the random numbers of the simulated node that is executing.

The kvraft code receives its clock and random source as arguments. PySyncObj uses the globals
`syncobj.monotonicTime` and `syncobj.random` instead, so the simulator replaces those globals
whenever it switches to another node.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from pysyncobj import syncobj


class CurrentNode(Protocol):
    """The clock and random source of the node whose code is currently executing."""

    local_time: Callable[[], float]
    """Returns the node's monotonic time, in seconds."""
    random: Callable[[], float]
    """Returns this node's next random number in [0, 1)."""


def _outside_a_step() -> float:
    raise AssertionError("PySyncObj asks for time or randomness outside any node's step")


class _NoCurrentNode:
    """A placeholder clock and random source, which fail if PySyncObj uses them while no simulated
    node is executing.
    """

    def __init__(self) -> None:
        self.local_time: Callable[[], float] = _outside_a_step
        self.random: Callable[[], float] = _outside_a_step


_globals = vars(syncobj)
"""PySyncObj's module globals. Updating this dict on every node step is faster than `setattr`."""


@contextmanager
def world_of_nodes() -> Iterator[None]:
    """While this context is active, PySyncObj uses the running node's clock and random numbers."""
    before = syncobj.monotonicTime, syncobj.random
    syncobj.monotonicTime, syncobj.random = _outside_a_step, _NoCurrentNode()
    try:
        yield
    finally:
        syncobj.monotonicTime, syncobj.random = before


def run_as[T](node: CurrentNode, action: Callable[[], T]) -> T:
    """Run `action` while PySyncObj uses the clock and random source of `node`."""
    seen = _globals
    before = seen["random"]
    seen["monotonicTime"], seen["random"] = node.local_time, node
    try:
        return action()
    finally:
        seen["monotonicTime"], seen["random"] = before.local_time, before
