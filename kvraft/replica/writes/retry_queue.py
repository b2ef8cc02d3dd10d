"""The queue in which requests wait for their next attempt."""

from collections import OrderedDict
from math import inf
from typing import Protocol

from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Deadlines, RequestFailure
from kvraft.replica.writes.admission import RetryPolicy
from kvraft.scheduling.round_robin import RoundRobin

_LATE = RequestFailure(
    Reason.DEADLINE, Outcome.NOT_APPLIED, "the deadline passed while the request waited"
)


class Retried(Protocol):
    """A request that can be attempted several times."""

    connection: str
    deadline: float
    size: int
    """The size of the request's command in bytes."""
    is_followed_up: bool
    """Whether the request completes earlier work, such as an attempt with an unknown outcome. Such
    a request may wait in a full queue, and continues during a shutdown.
    """
    last_chance: float
    """The latest time at which an attempt could still meet its deadline during an overload."""

    def attempt(self) -> None: ...

    def give_up(self, failure: RequestFailure) -> None:
        """Fail the request, because it cannot be attempted again for the given reason."""


class RetryQueue:
    """Attempts the waiting requests of each connection in order, and lets the connections take
    turns. The queue pauses whenever the cluster rejects a request.
    """

    def __init__(self, limits: ReplicaLimits) -> None:
        self._limits = limits
        self.waiting: OrderedDict[Retried, int] = OrderedDict()
        """The waiting requests, oldest first, with the bytes that count toward the limit."""
        self._round_robin: RoundRobin[Retried] = RoundRobin()
        self._deadlines: Deadlines[Retried] = Deadlines()
        self._bytes = 0
        self._resume_at = -inf
        self._cause = _LATE
        """The error for the requests whose deadline passes while they wait."""

    def add(self, request: Retried, *, first: bool) -> None:
        """Queue a request, or fail it with OVERLOAD if the queue is full."""
        count, limits = len(self.waiting), self._limits
        is_full = count >= limits.retry_requests or self._bytes + request.size > limits.queue_bytes
        if is_full and not request.is_followed_up:
            text = (
                f"{count} requests of {self._bytes} bytes are already waiting on this node "
                f"(limits: {limits.retry_requests} requests and {limits.queue_bytes} bytes)"
            )
            request.give_up(RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, text))
            return
        self.waiting[request] = counted = 0 if request.is_followed_up else request.size
        self.waiting.move_to_end(request, last=not first)
        self._round_robin.add(request.connection, request, first=first)
        self._deadlines.add(request)
        self._bytes += counted

    def remove(self, request: Retried) -> None:
        """Remove a request, if it is queued."""
        if request in self.waiting:
            self._bytes -= self.waiting.pop(request)
            self._round_robin.remove(request.connection, request)
            self._deadlines.discard(request)
        if not self.waiting:
            self._cause = _LATE

    def ahead_of(self, connection: str) -> int:
        """Return how many requests would be attempted before a new one of a connection."""
        return min(len(self.waiting), self._round_robin.ahead_of(connection))

    def pause(self, now: float, cause: RequestFailure | None) -> None:
        """Make no attempt for a short time. `cause` is the error of the last attempt, if any."""
        limits, asked_ms = self._limits, None if cause is None else cause.retry_after_ms
        self._resume_at = now + min(asked_ms or limits.retry_soon_ms, limits.retry_ms) / 1000
        if cause is not None and cause.outcome is Outcome.NOT_APPLIED:
            self._cause = cause

    def resume(self) -> None:
        self._resume_at = -inf

    def step(self, now: float, most: float = inf) -> bool:
        """Fail overdue requests, and attempt one batch of at most `most` requests. Return whether
        another batch is ready.
        """
        cause = self._cause
        for request in self._deadlines.take_due(now):
            self.remove(request)
            request.give_up(cause)
        count, size = self._limits.batch_commands, self._limits.batch_bytes
        while self.waiting and now >= self._resume_at and most > 0:
            if count <= 0 or size <= 0:
                return True
            request = self._round_robin.peek()
            self._round_robin.rotate()
            count, size = count - 1, size - request.size
            self.remove(request)
            if request.deadline <= now:
                request.give_up(cause)
            else:
                most -= 1
                request.attempt()
        return False

    def reject_too_late(self, now: float, policy: RetryPolicy) -> None:
        """Fail the requests at the head of the queue whose `last_chance` has passed."""
        while self.waiting and (request := next(iter(self.waiting))).last_chance <= now:
            self.remove(request)
            request.give_up(policy.reject())

    def reject(self, failure: RequestFailure, *, keep_follow_ups: bool) -> None:
        """Fail the waiting requests with `failure`."""
        for request in tuple(self.waiting):
            if request in self.waiting and not (keep_follow_ups and request.is_followed_up):
                self.remove(request)
                request.give_up(failure)
