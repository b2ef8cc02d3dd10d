"""Linearizable reads, batched into read barriers (Raft thesis, 6.4).

A read changes nothing, so every failed read has the outcome NOT_APPLIED.
"""

from collections.abc import Callable

from kvraft.consensus.interface import (
    Consensus,
    Failure,
)
from kvraft.core.format.commands import (
    Outcome,
    Reason,
)
from kvraft.replica.access.serving import Serving
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import (
    BarrierDone,
    Deadlines,
    RequestFailure,
    bucket_of,
)
from kvraft.replica.stats.timings import Timings


class _ReadGroup:
    """Consecutive reads that wait for the same read barrier, and time out together."""

    __slots__ = ("bucket", "callbacks", "deadline", "reads")

    def __init__(self, deadline: float) -> None:
        self.deadline, self.bucket = deadline, bucket_of(deadline)
        self.callbacks: list[BarrierDone] = []
        self.reads = 0

    def finish(self, denied: RequestFailure | None) -> None:
        """Call the callbacks that have not been called yet."""
        callbacks, self.callbacks = self.callbacks, []
        for done in callbacks:
            done(denied)


class Readers:
    """Batches linearizable reads into read barriers (ReadIndex rounds)."""

    def __init__(
        self,
        consensus: Consensus,
        limits: ReplicaLimits,
        timings: Timings,
        serving: Serving,
        on_current: Callable[[], None],
    ) -> None:
        """`on_current` is called when this process has passed its first read barrier."""
        self._consensus, self._serving, self._on_current = consensus, serving, on_current
        self._limits = limits
        self._timings = timings
        self.waiting: list[_ReadGroup] = []
        """Reads that are waiting for the next read barrier to start."""
        self.deadlines: Deadlines[_ReadGroup] = Deadlines()
        self.count = 0
        self.barriers = 0

    def add(self, deadline: float, done: BarrierDone, reads: int = 1) -> None:
        """Queue reads for the next read barrier. A barrier that is already in progress could miss
        writes that completed before these reads arrived.
        """
        if self.count + reads > self._limits.readers:
            text = f"too many reads are waiting for a quorum (limit {self._limits.readers})"
            done(RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=100))
            return
        self.count += reads
        group = self.waiting[-1] if self.waiting else None
        if group is None or not group.callbacks or group.bucket != bucket_of(deadline):
            group = _ReadGroup(deadline)
            self.waiting.append(group)
            self.deadlines.add(group)
        group.callbacks.append(done)
        group.reads += reads

    @property
    def is_idle(self) -> bool:
        return not self.count

    def flush(self) -> None:
        """Start one read barrier for all waiting reads. At least one read must be waiting."""
        groups, self.waiting = self.waiting, []
        self.barriers += 1
        began = self._timings.now()

        def done(failure: Failure | None) -> None:
            self.count -= sum([group.reads for group in groups])
            denied = None if failure is None else self._no_round(failure)
            if denied is None:
                self._timings.on_confirmed(began)
                if not self._serving.is_current:
                    self._serving.on_barrier()
                    self._on_current()
            for group in groups:
                self.deadlines.discard(group)
                group.finish(denied)

        self._consensus.read_barrier(done)

    def expire(self, now: float) -> None:
        for group in self.deadlines.take_due(now):
            text = "the deadline passed before a quorum confirmed the read"
            group.finish(RequestFailure(Reason.DEADLINE, Outcome.NOT_APPLIED, text))

    def _no_round(self, failure: Failure) -> RequestFailure:
        text, retry_ms = f"no quorum confirmed the read: {failure.value}", self._limits.retry_ms
        return RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms)
