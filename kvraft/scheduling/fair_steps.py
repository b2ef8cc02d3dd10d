"""Orders the steps of heavy connections by the time that each connection has already received.

A connection counts as heavy once it has many open calls, which also happens to a modest client
while its calls are slow. In order of arrival, each of its steps would wait for a whole time slice
of every flooding connection, and its calls would get slower still. This module uses start-time fair
queueing instead (Goyal, Vin and Cheng 1996).
"""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count

from kvraft.scheduling.scheduler import LONGEST_STEP_S, Priority, Scheduler, Step


class Account:
    """The virtual time at which the last step of one connection ended."""

    __slots__ = ("finish_s",)

    def __init__(self) -> None:
        self.finish_s = 0.0


class FairSteps:
    """Runs steps in the class HEAVY. A connection that needs less than its share goes first."""

    def __init__(self, scheduler: Scheduler, processor_s: Callable[[], float]) -> None:
        """`processor_s` returns the thread's processor time. With wall-clock time, one wait for a
        CPU would cost a connection its next turns.
        """
        self._scheduler, self._processor_s, self._numbers = scheduler, processor_s, count()
        self._new: list[tuple[Account, Step]] = []
        """The steps without a start time. A step can queue another before its own time is known."""
        self._heap: list[tuple[float, int, Account, Step]] = []
        self._start_s = 0.0
        """The virtual time at which the last step began. An idle connection earns no credit."""

    def soon(self, account: Account, step: Step) -> None:
        """Call `step` once, and charge its time to a connection's account."""
        self._new.append((account, step))
        self._scheduler.soon(Priority.HEAVY, self._run_next)

    def _run_next(self) -> None:
        for account, step in self._new:
            start_s = max(account.finish_s, self._start_s)
            heappush(self._heap, (start_s, next(self._numbers), account, step))
        self._new.clear()
        self._start_s, _, account, step = heappop(self._heap)
        began = self._processor_s()
        step()
        took_s = min(self._processor_s() - began, LONGEST_STEP_S)
        account.finish_s = max(account.finish_s, self._start_s) + took_s
