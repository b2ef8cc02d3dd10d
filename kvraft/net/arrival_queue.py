"""The order in which a busy node serves new connections and TLS handshakes."""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from math import inf
from time import monotonic
from typing import Final

from kvraft.scheduling.overtaking import Overtaking
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

OVERLOAD_S: Final = 0.5
"""Once a new connection has waited this long, newer connections may overtake it. Some clients
abandon a connection attempt after a second.
"""


class ArrivalQueue[T]:
    """Gives connections their turns at one scheduler priority.

    When thousands of clients fail over together, FIFO order would serve each connection only after
    its client has timed out. Started handshakes therefore precede new connections, and an
    overloaded queue alternates between its newest and its oldest end. With the newest end alone,
    steady arrivals would starve a patient client.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        priority: Priority,
        serve: Callable[[T], bool],
        overtakers: int,
        batch: Callable[[], float] = lambda: inf,
    ) -> None:
        """`serve` returns False if the client has left, and the turn then passes to the next in
        line. Under overload, so many `overtakers` are served for each of the oldest connections.
        `batch` returns the maximum number of turns in the current loop iteration.
        """
        self._scheduler, self._serve, self._batch = scheduler, serve, batch
        self._job, self._overtaking = Job(scheduler, priority, self._run), Overtaking(overtakers)
        self._started: OrderedDict[T, float] = OrderedDict()
        self._new: OrderedDict[T, float] = OrderedDict()
        """The connections without an answer, with the times at which they were queued."""

    def __len__(self) -> int:
        return len(self._started) + len(self._new)

    def __iter__(self) -> Iterator[T]:
        return iter((*self._started, *self._new))

    def add(self, connection: T, *, is_started: bool = False) -> None:
        """Queue a connection. `is_started` means that the node has already answered its client."""
        (self._started if is_started else self._new)[connection] = monotonic()
        self._job.wake()

    def discard(self, connection: T) -> bool:
        """Remove a connection, and return whether it was waiting."""
        waiting = self._started if connection in self._started else self._new
        return waiting.pop(connection, None) is not None

    def _run(self) -> bool:
        remaining = self._batch()
        while self and remaining > 0:
            remaining -= self._serve_next()
            if self._scheduler.should_yield():
                break
        return bool(self)

    def _serve_next(self) -> bool:
        if self._started:
            return self._serve(self._started.popitem(last=False)[0])
        waited_s = monotonic() - next(iter(self._new.values()))
        overtakes = waited_s >= OVERLOAD_S and self._overtaking.is_allowed
        if is_served := self._serve(self._new.popitem(last=overtakes)[0]):
            self._overtaking.on_served(was_oldest=not overtakes)
        return is_served
