"""The order in which the steps of waiting TLS handshakes run."""

from collections import OrderedDict
from time import monotonic
from typing import Final

from kvraft.scheduling.scheduler import Job, Priority, Scheduler, Step

OVERLOAD_S: Final = 0.5
"""If a new handshake has waited this long, the newest handshakes are served first. The Python
client abandons a connection attempt after a second.
"""


class HandshakeQueue:
    """Runs TLS handshake steps, of about a millisecond each, at one scheduler priority.

    Two rules keep an overloaded node from working only for clients that are about to give up:
    started handshakes precede new ones, and a long queue is served from its newest end.
    """

    def __init__(self, scheduler: Scheduler, priority: Priority) -> None:
        self._scheduler, self._job = scheduler, Job(scheduler, priority, self._run)
        self._started: OrderedDict[Step, float] = OrderedDict()
        self._new: OrderedDict[Step, float] = OrderedDict()
        """The first steps of handshakes, with the times at which they were queued."""

    def add(self, step: Step, *, is_started: bool) -> None:
        """Queue a step. `is_started` means that the node has already answered the client."""
        (self._started if is_started else self._new)[step] = monotonic()
        self._job.wake()

    def discard(self, step: Step) -> None:
        self._started.pop(step, None)
        self._new.pop(step, None)

    def _run(self) -> bool:
        while waiting := self._started or self._new:
            waited_s = monotonic() - next(iter(waiting.values()))
            step, _ = waiting.popitem(last=waiting is self._new and waited_s >= OVERLOAD_S)
            step()
            if self._scheduler.should_yield():
                break
        return bool(self._started or self._new)
