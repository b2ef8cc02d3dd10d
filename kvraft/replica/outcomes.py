"""The outcomes of requests, and the tracking of callers' deadlines."""

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol

from kvraft.core.checks.rights import AccessDenial
from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.layouts import value
from kvraft.core.format.results import Result
from kvraft.problems import Problem

# -- Outcomes: a result of the state machine, or an error
#
# A command that may have been applied always has the outcome UNKNOWN, never NOT_APPLIED.


@value
class Answer:
    """The result of an applied command, which may be a rejection, and the resulting revision."""

    result: Result
    revision: int
    index: int
    """Log index of the command's entry."""
    denial: AccessDenial | None = None
    """Why access control denied the command, or would have denied it outside dry-run mode."""


@value
class RequestFailure:
    """The error for a request that was rejected or timed out outside the state machine."""

    reason: Reason
    outcome: Outcome
    message: str
    leader: str | None = None
    """Name of the leader, if known. The API layer adds the leader's address."""
    retry_after_ms: int | None = None
    """Suggested retry delay. 0 means that waiting will not help, and None selects the default."""
    advice: str = ""
    """What the client can do about the error; empty if there is no advice."""
    more: Mapping[str, str] | None = None
    """Further details for the client. They are not sent between nodes."""

    def __str__(self) -> str:
        return f"{self.message}; {self.advice}" if self.advice else self.message


def denied_by(
    problem: Problem, reason: Reason, retry_after_ms: int | None = None
) -> RequestFailure:
    """Convert a node's warning, such as low disk space, into an error that rejects a command."""
    return RequestFailure(
        reason, Outcome.NOT_APPLIED, problem.fact, None, retry_after_ms, problem.advice
    )


Done = Callable[[Answer | RequestFailure], None]
BarrierDone = Callable[[RequestFailure | None], None]


# -- Callers by deadline
#
# Waiting requests are grouped into 20 ms buckets by deadline, so that checking for timeouts is
# cheap even with 20,000 requests.


BUCKETS_PER_S = 50
"""Deadlines are grouped into buckets of 20 ms, the interval of the node's timer. A timeout
therefore fires at most 20 ms late, and never early.
"""


def bucket_of(deadline: float) -> float:
    """Return the number of a deadline's bucket, which is infinite for an infinite deadline."""
    return deadline if deadline == math.inf else math.ceil(deadline * BUCKETS_PER_S)


class Dated(Protocol):
    """An object with a deadline, in seconds of the node's monotonic clock."""

    @property
    def deadline(self) -> float:
        """The deadline. It must not change while the object is in a deadline queue."""
        ...


class Caller[T]:
    """A pending request with a deadline, and a callback that is called exactly once."""

    __slots__ = ("_done", "deadline")

    def __init__(self, deadline: float, done: Callable[[T], None]) -> None:
        self.deadline = deadline
        self._done: Callable[[T], None] | None = done

    @property
    def waits(self) -> bool:
        return self._done is not None

    def finish(self, outcome: T) -> None:
        """Call the callback with `outcome`, unless it has been called already."""
        done, self._done = self._done, None
        if done is not None:
            done(outcome)


class Deadlines[D: Dated]:
    """A queue of objects ordered by deadline, with a resolution of 20 ms."""

    def __init__(self) -> None:
        self._buckets: dict[int, dict[D, None]] = {}
        self.first = math.inf
        """A lower bound for the number of the earliest non-empty deadline bucket."""

    def __len__(self) -> int:
        return sum(map(len, self._buckets.values()))

    def add(self, waiting: D) -> None:
        """Add an object, unless its deadline is infinite."""
        if waiting.deadline == math.inf:
            return
        key = math.ceil(waiting.deadline * BUCKETS_PER_S)
        bucket = self._buckets.get(key)
        if bucket is None:
            bucket = self._buckets[key] = {}
            self.first = min(self.first, key)
        bucket[waiting] = None

    def discard(self, waiting: D) -> None:
        if waiting.deadline == math.inf:
            return
        key = math.ceil(waiting.deadline * BUCKETS_PER_S)
        bucket = self._buckets.get(key)
        if bucket is None:
            return
        bucket.pop(waiting, None)
        if not bucket:
            del self._buckets[key]

    def take_due(self, now: float) -> list[D]:
        """Remove and return all objects whose deadline has passed."""
        passed = now * BUCKETS_PER_S
        if passed < self.first:
            return []
        keys = sorted(key for key in self._buckets if key <= passed)
        due = [waiting for key in keys for waiting in self._buckets.pop(key)]
        self.first = min(self._buckets, default=math.inf)
        return due


class Expiring(Protocol):
    """A component that holds pending requests with deadlines."""

    deadlines: Deadlines[Any]

    def expire(self, now: float) -> None: ...


def expire(all_of_them: Iterable[Expiring], now: float) -> None:
    """Time out the overdue requests of all components, skipping components that have none."""
    passed = now * BUCKETS_PER_S
    for each in all_of_them:
        if each.deadlines.first <= passed:
            each.expire(now)
