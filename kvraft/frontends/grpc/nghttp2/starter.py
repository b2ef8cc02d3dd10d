"""Starts the unary reads and writes of one event loop iteration together, one stage at a time.

The code from a socket to the leader's queue is too long for the processor's caches and branch
predictors. Running each stage for all calls saves about a tenth of the leader's CPU time.
"""

from typing import Final, Protocol

from kvraft.scheduling.scheduler import Priority, Scheduler

BATCH_CALLS: Final = 64
"""A batch starts as soon as it has this many calls."""
BATCH_BYTES: Final = 24 << 10
"""A batch also starts as soon as its requests have this total size. Both limits bound the length
of one step of the scheduler, and the memory outside the budget.
"""


class Staged(Protocol):
    """A call that starts in three stages: decode, prepare and submit. A stage never raises, and
    does nothing if the call has already ended.
    """

    def decode(self) -> None:
        """Decode the request and its metadata."""

    def prepare(self) -> None:
        """Convert the request to a read or a command."""

    def submit(self) -> None:
        """Pass the read or the command to the node."""


class Starter:
    """Starts calls in their order of arrival."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.waiting: list[Staged] = []
        self._bytes = 0

    def add(self, call: Staged, size: int) -> None:
        """Start a call whose request has `size` bytes, now or with the next batch."""
        if not self.waiting:
            self._scheduler.soon(Priority.LIGHT, self.start)
        self.waiting.append(call)
        self._bytes += size
        if len(self.waiting) >= BATCH_CALLS or self._bytes >= BATCH_BYTES:
            self.start()

    def start(self) -> None:
        """Start the waiting calls now."""
        calls, self.waiting, self._bytes = self.waiting, [], 0
        for call in calls:
            call.decode()
        for call in calls:
            call.prepare()
        for call in calls:
            call.submit()
