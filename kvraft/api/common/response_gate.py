"""Makes watch streams take turns with their large responses.

One large put wakes every stream that watches the key, and each stream needs its own copy of the
event. If all copies were made at once, the memory budget would evict clients that are reading.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from kvraft.api.common.buffers import BufferBudget
from kvraft.scheduling.round_robin import RoundRobin
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

GATE_SHARE: Final = 8
"""The admitted responses together take at most 1/8 of the memory budget. One always fits."""
REVIEW_S: Final = 0.25
"""Interval at which the admitted responses are reviewed while others wait."""
SLOW_REVIEWS: Final = 120
"""A response that is still unread after this many reviews (30 s) no longer holds up the others."""


@dataclass(slots=True, eq=False)
class _Reservation:
    size: int
    connection: str
    reviews: int = 0
    admitted: asyncio.Event = field(default_factory=asyncio.Event)


class ResponseGate:
    """Admits responses. The connections alternate, so that one with many streams waits longest."""

    def __init__(self, budget: BufferBudget, scheduler: Scheduler) -> None:
        self._budget, self._scheduler = budget, scheduler
        self._waiting: RoundRobin[_Reservation] = RoundRobin()
        self._admitted: set[_Reservation] = set()
        self._admitted_bytes = 0
        self._reviewing = Job(scheduler, Priority.BULK, self._review)

    @asynccontextmanager
    async def reserve(self, size: int) -> AsyncIterator[None]:
        """Wait for room for a response of `size` bytes. The body builds and sends the response."""
        reservation = _Reservation(size, self._scheduler.origin.connection)
        self._waiting.add(reservation.connection, reservation)
        try:
            self._admit()
            await reservation.admitted.wait()
            yield
        finally:
            if not reservation.admitted.is_set():
                self._waiting.remove(reservation.connection, reservation)
            self._release(reservation)
            self._admit()

    def _admit(self) -> None:
        room = self._budget.limit // GATE_SHARE
        while self._waiting:
            reservation = self._waiting.peek()
            if self._admitted and self._admitted_bytes + reservation.size > room:
                self._reviewing.wake_in(REVIEW_S)
                return
            self._waiting.rotate()
            self._waiting.remove(reservation.connection, reservation)
            self._admitted.add(reservation)
            self._admitted_bytes += reservation.size
            reservation.admitted.set()

    def _release(self, reservation: _Reservation) -> None:
        if reservation in self._admitted:
            self._admitted.remove(reservation)
            self._admitted_bytes -= reservation.size

    def _review(self) -> bool:
        """Stop waiting for slow clients, unless further responses would evict one that is reading.

        The budget still counts their responses, and evicts the stalled ones when it needs room.
        """
        budget = self._budget
        has_room = budget.used - budget.stalled_bytes() <= budget.limit // 2
        for reservation in list(self._admitted):
            if reservation.reviews >= (1 if has_room else SLOW_REVIEWS):
                self._release(reservation)
            reservation.reviews += 1
        self._admit()
        return False
