"""Detects a hung disk by the age of the oldest unfinished operation of each kind."""

from collections.abc import Iterator
from dataclasses import dataclass
from math import inf
from typing import Final

from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem

PAUSE_S: Final = 0.5
"""A longer interval between two polls counts as a pause of the process."""


@dataclass(slots=True)
class _Wait:
    """The time for which one of the disk's threads has been at the same operation."""

    limit_s: float
    operation: object = None
    since: float = 0.0

    def overdue_s(self, operation: object, now: float) -> float:
        """Return the age of `operation` if it exceeds the limit, or else 0. None means idle."""
        if operation is None or operation != self.operation:
            self.operation, self.since = operation, now
        return now - self.since if now - self.since > self.limit_s else 0.0


class DiskWatch:
    """Sets `Shared.disk_stalled` and `Shared.disk_latency`, and reports a hung operation."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        timing = shared.timing
        self._log = _Wait(timing.disk_stall_ms / 1000)
        self._call = _Wait(timing.disk_stall_ms / 1000)
        self._task = _Wait(timing.disk_task_stall_ms / 1000)
        self._polled_at = shared.runtime.now()
        self._running_s = 0.0
        """A clock that skips pauses of the process, in which the disk's threads cannot run."""
        self._operation = ""
        self.hung_s = 0.0
        """How long the hung operation has been running; 0 if the disk does not hang."""
        self.has_hung_call = False
        """Whether a read or a metadata write hangs."""
        self.noticed_at = 0.0
        """The time at which the disk last began to count as hung."""
        self.recovered_at = -inf
        """The time at which the last hang ended."""

    def poll(self, now: float) -> None:
        shared, journal, queue = self._shared, self._shared.journal, self._shared.disk.queue
        latency, is_durable = shared.disk_latency, journal.durable
        if 0 < latency.awaited <= journal.durable_sequence:
            latency.awaited, latency.last_s = 0, self._polled_at - latency.since
        if not (latency.awaited or is_durable):
            latency.awaited, latency.since = journal.sequence, now
        self._running_s += min(now - self._polled_at, PAUSE_S)
        self._polled_at = now
        log_s = self._log.overdue_s(None if is_durable else journal.disk_progress, self._running_s)
        call_s = self._call.overdue_s(queue.oldest_call(), self._running_s)
        task_s = self._task.overdue_s(queue.oldest_task(), self._running_s)
        was_hung_s, self.hung_s = self.hung_s, max(log_s, call_s, task_s)
        shared.disk_stalled = bool(log_s or (call_s and queue.is_saving))
        self.has_hung_call = bool(call_s)
        if not self.hung_s:
            if was_hung_s:
                self.recovered_at = now
                shared.runtime.event(f"the disk responds again after {was_hung_s:.0f} s")
            return
        if shared.disk_stalled:
            self._operation = "metadata write" if queue.is_saving else "log write"
        else:
            self._operation = "read" if call_s else "background operation"
        if not was_hung_s:
            self.noticed_at = now
            shared.counters["disk_stalls"] += 1
            shared.runtime.event(str(next(self.problems())), warning=True)

    def problems(self) -> Iterator[Problem]:
        if self.hung_s:
            yield Code.DISK_HUNG.of(
                node=self._shared.name, operation=self._operation, seconds=int(self.hung_s)
            )
