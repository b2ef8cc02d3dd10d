"""Groups the output of connections, because each write to a socket is expensive."""

import asyncio
from collections import OrderedDict
from functools import partial
from typing import Final, Protocol

from kvraft.scheduling.fair_steps import Account, FairSteps
from kvraft.scheduling.scheduler import TIMER_STEP_S, Priority, Scheduler

LINGER_S: Final = 0.05
"""Longest time for which the acknowledgement of a ping is delayed."""
FLUSH_BATCH: Final = 64
"""Maximum number of connections whose responses are built before any of them is sent."""


class Output(Protocol):
    """The output side of a connection."""

    account: Account

    def build_responses(self) -> None:
        """Build the responses that are ready, until the scheduler's current time slice ends."""

    def flush(self) -> None:
        """Send the queued output."""

    def end_lingering(self) -> None:
        """Send the postponed reply to a ping."""


class Flusher:
    """Sends the output of a frontend's connections in steps of the scheduler."""

    def __init__(self, scheduler: Scheduler, heavy_steps: FairSteps) -> None:
        self._heavy_steps = heavy_steps
        self._scheduler, self._loop = scheduler, asyncio.get_running_loop()
        self._batch: list[Output] = []
        """The lightly loaded connections that one queued scheduler step will flush. More
        connections can join, up to `FLUSH_BATCH`, until that step runs.
        """
        self._lingering: OrderedDict[Output, float] = OrderedDict()
        """The time at which each connection must reply to its last ping, earliest first."""

    def flush_heavy(self, output: Output) -> None:
        """Schedule building and sending the responses of a connection with many calls."""
        self._heavy_steps.soon(output.account, partial(self._flush, [output]))

    def flush_light(self, output: Output) -> None:
        """Like `flush_heavy`, for a connection that must not wait behind the heavy ones."""
        if 0 < len(self._batch) < FLUSH_BATCH:
            self._batch.append(output)
        else:
            self._batch = [output]
            self._scheduler.soon(Priority.LIGHT, partial(self._flush, self._batch))

    def _flush(self, batch: list[Output]) -> None:
        """Build the responses of several connections before sending the first of them.

        Each write wakes a client, which can displace this process from the CPU's caches.
        """
        if batch is self._batch:
            self._batch = []
        for count, output in enumerate(batch, 1):
            output.build_responses()
            if count < len(batch) and self._scheduler.should_yield():
                # In the class LIGHT, the remaining responses would delay all new requests.
                for later in batch[count:]:
                    self.flush_heavy(later)
                del batch[count:]
        for output in batch:
            output.flush()

    def linger(self, output: Output) -> None:
        """Call `output.end_lingering` after LINGER_S. This replaces any time that was scheduled
        earlier.
        """
        lingering = self._lingering
        if not lingering:
            self._loop.call_later(LINGER_S, self._end_lingering)
        lingering[output] = self._loop.time() + LINGER_S
        lingering.move_to_end(output)

    def _end_lingering(self) -> None:
        lingering, now = self._lingering, self._loop.time()
        while lingering:
            output = next(iter(lingering))
            if lingering[output] > now:
                self._loop.call_later(
                    max(lingering[output] - now, TIMER_STEP_S), self._end_lingering
                )
                return
            del lingering[output]
            output.end_lingering()
