"""Detects a hung disk by the age of the oldest unfinished operation of each kind.

A leader whose write hangs stops sending heartbeats, so that another node takes over. If only a read
or a background task hangs, the leader transfers its leadership, and keeps it if no other node can
take it.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem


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
    """Sets `Shared.disk_stalled`, and reports the operation that hangs."""

    def __init__(self, shared: Shared, hand_over: Callable[[], None]) -> None:
        """`hand_over` is called when the disk hangs although the log can still be written."""
        self._shared, self._hand_over = shared, hand_over
        timing = shared.timing
        self._log = _Wait(timing.disk_stall_ms / 1000)
        self._call = _Wait(timing.disk_stall_ms / 1000)
        self._task = _Wait(timing.disk_task_stall_ms / 1000)
        self._polled_at = self._hand_over_at = shared.runtime.now()
        self._running_s = 0.0
        """A clock that skips pauses of the process, in which the disk's threads cannot run."""
        self._awaited = 0  # sequence number of the log record whose fsync is being timed
        self._operation = ""
        self.hung_s = 0.0
        """How long the hung operation has been running; 0 if the disk does not hang."""

    def poll(self, now: float) -> None:
        shared, journal, queue = self._shared, self._shared.journal, self._shared.disk.queue
        if self._awaited <= journal.durable_sequence:
            self._awaited = journal.sequence
        log_s = self._log.overdue_s(None if journal.durable else self._awaited, now)
        self._running_s += min(now - self._polled_at, shared.timing.election_min_ms / 1000)
        self._polled_at = now
        call_s = self._call.overdue_s(queue.oldest_call(), self._running_s)
        task_s = self._task.overdue_s(queue.oldest_task(), self._running_s)
        was_hung_s, self.hung_s = self.hung_s, max(log_s, call_s, task_s)
        shared.disk_stalled = bool(log_s or (call_s and queue.is_saving))
        if not self.hung_s:
            if was_hung_s:
                shared.runtime.event(f"the disk responds again after {was_hung_s:.0f} s")
            return
        if shared.disk_stalled:
            self._operation = "metadata write" if queue.is_saving else "log write"
        else:
            self._operation = "read" if call_s else "background operation"
        if not was_hung_s:
            shared.counters["disk_stalls"] += 1
            shared.runtime.event(str(next(self.problems())), warning=True)
        # A hung read stops replication, so try again if the transfer fails or the node is elected.
        is_due = not was_hung_s or (call_s and now >= self._hand_over_at)
        if is_due and shared.syncobj.is_leader and not shared.disk_stalled:
            self._hand_over_at = now + shared.timing.disk_task_stall_ms / 1000
            self._hand_over()

    def problems(self) -> Iterator[Problem]:
        if self.hung_s:
            yield Code.DISK_HUNG.of(
                node=self._shared.name, operation=self._operation, seconds=int(self.hung_s)
            )
