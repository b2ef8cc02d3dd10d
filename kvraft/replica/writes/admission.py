"""The admission policy: decides whether a write would wait so long that it must be rejected.

A write passes up to three queues, and each queue reports its progress to this module:

1. The unparsed input of a node. It grows while the node is short of processor time.
2. The node's retry queue, in which the writes of etcd clients wait for room at the leader.
3. The leader's queue, which the writes of all APIs pass.

Each queue absorbs a burst, but must then stay short (Nichols and Jacobson 2012, "Controlling Queue
Delay"). In each queue, the connection with the most writes is the first to be rejected.
`TRAITS` states which commands are exempt, and each queue bounds its own memory.
"""

from enum import StrEnum, auto
from math import inf
from typing import Final

from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import RequestFailure

LEAST_WINDOW, WINDOW_GROWTH, WINDOW_KEPT = 64, 32, 0.75
"""Parameters of the window that limits a node's retried writes in flight: its minimum size, its
growth per window of completed writes, and the fraction that remains after a rejection. As in TCP's
congestion control, the windows of all nodes therefore approach the same size.
"""
RETRY_MAX_MS: Final = 1_000
"""The leader suggests the expected wait as the retry delay, between `retry_ms` and this value."""


class Cause(StrEnum):
    """Why a write was rejected. The values are the labels of a metric."""

    INPUT_WAIT = auto()
    """The write has waited too long in the node's unparsed input."""
    RETRY_WAIT = auto()
    """The write would wait too long in the node's retry queue."""
    LEADER_WAIT = auto()
    """The write would wait too long in the leader's queue."""
    LEADER_FULL = auto()
    """The leader's queue has reached its limit on commands or bytes."""


class Admission:
    """The policy of one node for its three queues."""

    def __init__(self, limits: ReplicaLimits) -> None:
        self.rejected: dict[str, int] = dict.fromkeys(Cause, 0)
        """The number of rejections since the node started, by `Cause`."""
        self.retries = RetryPolicy(limits, self.rejected)
        self.input = InputPolicy(limits, self.retries)
        self.leader = LeaderPolicy(limits, self.rejected)


class DrainRate:
    """Estimates the time that a queue needs per write, from its last `burst_ms` with a backlog.
    Only a backlog shows the capacity, so the time without one must not be added.
    """

    def __init__(self, limits: ReplicaLimits, seconds: float = 0.0, writes: float = 0.0) -> None:
        self._window_s = limits.burst_ms / 1000
        self._seconds, self._writes = seconds, writes

    def add(self, seconds: float, writes: int) -> None:
        self._seconds += seconds
        self._writes += writes
        if self._seconds > self._window_s:
            self._writes *= self._window_s / self._seconds
            self._seconds = self._window_s

    @property
    def write_s(self) -> float:
        """The time per write, which is 0 until a write has left the queue."""
        return self._seconds / (self._writes or inf)


def _longest_wait_s(timeout_s: float) -> float:
    """Return how long a write may wait on a node. Its commit needs the rest of its timeout."""
    return timeout_s / 2


class InputPolicy:
    """Treats the unparsed input of all connections as one queue.

    Without this policy, a node would serve each write just after its client had given up. The
    input absorbs no burst while the retry queue's overload lasts: its writes would enter that queue
    with half of their time used up, and be rejected there at several times the cost.
    """

    def __init__(self, limits: ReplicaLimits, retries: RetryPolicy) -> None:
        self._retries = retries
        self.wait_s, self._burst_s = limits.queue_wait_ms / 1000, limits.burst_ms / 1000
        self._most_writes = limits.waiting_writes
        self.writes = 0
        """The number of writes that the node has parsed."""
        self._first_late = self._last_late = -inf
        """The times at which the first and the last late write of the present overload arrived."""

    def is_late(self, arrival: tuple[float, int], now: float, deadline: float | None) -> bool:
        """Count a write, and return whether it has waited so long that it must be rejected.

        `arrival` holds the time at which the write was read, and the value of `writes` then.
        """
        arrived_at, earlier_writes = arrival
        self.writes += 1
        if self.writes - earlier_writes <= self._most_writes or now - arrived_at < self.wait_s:
            return False
        if arrived_at - self._last_late > self._burst_s:
            self._first_late = arrived_at
        self._last_late = max(self._last_late, arrived_at)
        if arrived_at - self._first_late >= self._burst_s or self._retries.has_lasted:
            return True
        return deadline is not None and now - arrived_at > _longest_wait_s(deadline - arrived_at)

    def on_empty(self) -> None:
        """Note that the node has caught up, so that the next late write begins a new burst."""
        self._last_late = -inf


class RetryPolicy:
    """Paces and admits the writes that a node retries. An overload begins when the leader rejects
    one of them for lack of room.
    """

    def __init__(self, limits: ReplicaLimits, rejected: dict[str, int]) -> None:
        self._limits, self._rejected = limits, rejected
        self._burst_s = limits.burst_ms / 1000
        self._sample_s = limits.queue_wait_ms / 1000
        self.in_flight = 0
        """The number of attempts of writes that have no outcome yet."""
        self._updated_at = 0.0
        self.end_overload()

    def end_overload(self) -> None:
        self.is_overloaded = self._is_waiting = False
        self.window = inf
        """The maximum number of attempts in flight. Rejected attempts cost processor time too."""
        self._waited_s = 0.0
        """The overload's duration: the time with waiting writes, minus the time without. Brief
        rejections therefore never add up, and a queue that is empty for a moment resets nothing.
        """
        self._rate = DrainRate(self._limits)

    @property
    def may_reject(self) -> bool:
        """Whether the overload is long enough to show the queue's drain rate."""
        return self._waited_s >= self._sample_s

    @property
    def has_lasted(self) -> bool:
        """Whether the overload is more than a burst."""
        return self._waited_s >= self._burst_s

    def is_too_long(self, waiting: int, left_s: float) -> bool:
        """Return whether a write with `left_s` to its deadline must not join `waiting` others.

        During a burst, that applies only to a write that would still be waiting after the burst
        and after its `last_chance`. Rejecting it later would cost several times as much.
        """
        if not self.may_reject:
            return False
        if self.has_lasted and waiting >= self._limits.waiting_writes:
            return True
        wait_s = (waiting + self.in_flight) * self._rate.write_s
        return wait_s > max(_longest_wait_s(left_s), self._burst_s - self._waited_s)

    def last_chance(self, now: float, deadline: float) -> float:
        """Return until when a write that begins to wait now could still meet its deadline."""
        return now + _longest_wait_s(deadline - now)

    def reject(self) -> RequestFailure:
        """Count a rejection, and return its error."""
        self._rejected[Cause.RETRY_WAIT] += 1
        text = (
            "the leader's queue has been full for a while, and too many writes are waiting on "
            "this node"
        )
        return RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, text)

    def on_completed(self) -> None:
        self.window += WINDOW_GROWTH / self.window
        self._rate.add(0.0, self._is_waiting)

    def on_leader_full(self, now: float) -> None:
        if not self.is_overloaded:
            self.is_overloaded, self._is_waiting, self._updated_at = True, True, now
        self.window = max(min(self.window, self.in_flight * WINDOW_KEPT), LEAST_WINDOW)

    def update(self, now: float, *, is_waiting: bool) -> None:
        """Account for the time since the last call, and note whether writes are waiting now."""
        passed_s, self._updated_at = now - self._updated_at, now
        if self._is_waiting:
            self._waited_s = min(max(self._waited_s, 0.0) + passed_s, 2 * self._burst_s)
            self._rate.add(passed_s, 0)
        else:
            self._waited_s -= passed_s
        self._is_waiting = is_waiting
        if self._waited_s < 0 and not is_waiting:
            self.end_overload()


class LeaderPolicy:
    """Bounds the expected wait in the leader's queue (Little's law)."""

    def __init__(self, limits: ReplicaLimits, rejected: dict[str, int]) -> None:
        self._limits, self._rejected = limits, rejected
        self._wait_s = limits.queue_wait_ms / 1000
        count = limits.batch_commands
        self._rate = DrainRate(limits, count * limits.command_ms / 1000, count)
        self.command_s = self._rate.write_s
        self.proposed_at = -inf
        """Time at which the last entry was proposed."""
        self.rejections: dict[str, RequestFailure] = {}
        """By connection, the error that a further command would get until the next proposal or
        timer tick. A pipeline sends it without decoding its calls.
        """
        self._cause = Cause.LEADER_WAIT
        self.behind = 0
        """Number of commands in the last proposed entry; 0 if the queue was empty afterwards."""
        self._queueing_since = inf
        self._update_room()

    def admits(self, ahead: int, deadline: float) -> bool:
        """Return whether a command may wait behind `ahead` others."""
        return ahead < self.room and not ahead * self.command_s > deadline - self.proposed_at > 0

    def admits_share(self, ahead: int, deadline: float, own: int, connections: int) -> bool:
        """Return whether a command that `admits` has rejected may wait nevertheless, because its
        connection has only `own` commands in a queue that `connections` connections share.

        One share stays free, so that a queue with equal shares stops growing at `room`.
        """
        has_share = own < self.room // (connections + 1) and ahead < self._limits.queue_commands
        return has_share and not ahead * self.command_s > deadline - self.proposed_at > 0

    def reject(
        self, connection: str, ahead: int, queue_bytes: int, *, is_full: bool
    ) -> RequestFailure:
        """Count a rejection, and return its error. `is_full` says that the queue lacks memory."""
        limits, wait_ms = self._limits, int(ahead * self.command_s * 1000)
        text = (
            f"the write queue is too long: {ahead} commands are waiting, the queue holds "
            f"{queue_bytes} bytes, and the estimated wait is {wait_ms} ms (limits: "
            f"{limits.queue_commands} commands, {limits.queue_bytes} bytes, and "
            f"{limits.queue_wait_ms} ms or the request's deadline)"
        )
        retry_ms = min(max(wait_ms, limits.retry_ms), RETRY_MAX_MS)
        failure = RequestFailure(
            Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms
        )
        cause = Cause.LEADER_FULL if is_full else Cause.LEADER_WAIT
        self._rejected[cause] += 1
        if ahead >= self.room:
            self.rejections[connection], self._cause = failure, cause
        return failure

    def on_repeated(self, count: int) -> None:
        """Count the calls that have received one of `rejections` without asking the queue."""
        self._rejected[self._cause] += count

    def on_proposed(self, now: float, commands: int, *, is_queueing: bool) -> None:
        """Note an entry of so many commands. `is_queueing` says whether others are still queued.

        Without a backlog before or after the entry, it is enough to set `proposed_at`.
        """
        if self.behind:  # cap each sample, so that a single stall does not distort the drain rate
            self._rate.add(min(now - self.proposed_at, self._wait_s), self.behind)
            self.command_s = self._rate.write_s
        self.proposed_at = now
        if is_queueing:
            self.behind, self._queueing_since = commands, min(self._queueing_since, now)
            self._update_room()
        else:
            self.on_empty()

    def on_empty(self) -> None:
        self.behind, self._queueing_since = 0, inf
        self._update_room()

    def _update_room(self) -> None:
        room = int(self._wait_s / self.command_s)
        if self.proposed_at - self._queueing_since < self._wait_s:
            room = max(room, self._limits.queue_burst)
        self.room = min(room, self._limits.queue_commands)
        """Queue length from which only `admits_share` admits new commands."""
