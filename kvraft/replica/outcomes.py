"""Answers to callers, and their deadlines."""

import math
from collections.abc import Callable, Iterable
from typing import Any, Generic, Protocol, TypeVar

from kvraft.core.commands import Outcome, Reason
from kvraft.core.layouts import value
from kvraft.core.results import Result
from kvraft.problems import Problem

# -- Answers: a result of the state machine, or the reason why there is none
#
# UNKNOWN is an outcome of its own: "may have been applied" never becomes "was not applied".


@value
class Answer:
    """The state machine's result, which may be a `Refused`, and the store's revision after it."""

    result: Result
    revision: int
    index: int
    """Log index of the command's entry."""


@value
class Denied:
    """The reason for having no result, what is known of the effect, and where to try instead."""

    reason: Reason
    outcome: Outcome
    message: str
    leader: str | None = None
    """Name of the leader, if known; the service adds its address."""
    retry_after_ms: int | None = None
    """Pause before trying again. 0: waiting does not help; None: the usual pause for the reason."""
    advice: str = ""
    """The remedy, if there is one; `message` states only the failure."""

    def __str__(self) -> str:
        return f"{self.message}; {self.advice}" if self.advice else self.message


def denied_by(problem: Problem, reason: Reason, retry_after_ms: int | None = None) -> Denied:
    """Return the error for a command that is rejected because of one of the node's warnings."""
    return Denied(reason, Outcome.NOT_APPLIED, problem.fact, None, retry_after_ms, problem.advice)


Done = Callable[[Answer | Denied], None]
BarrierDone = Callable[[Denied | None], None]


# -- Callers by deadline
#
# Callers are kept in buckets as long as the pause between two polls, so that a poll with 20,000
# callers and none due costs nothing.


BUCKETS_PER_S = 50
"""Buckets per second: one spans 20 ms, the pause between two polls. Nobody is answered early, and
nobody more than that late."""


class Dated(Protocol):
    """An object with a deadline, in seconds of the node's monotonic clock."""

    @property
    def deadline(self) -> float:
        """The deadline; it must not change while the object is kept here."""
        ...


T = TypeVar("T")
D = TypeVar("D", bound=Dated)


class Caller(Generic[T]):
    """A caller that gets exactly one answer."""

    __slots__ = ("_done", "deadline")

    def __init__(self, deadline: float, done: Callable[[T], None]) -> None:
        self.deadline = deadline
        self._done: Callable[[T], None] | None = done

    @property
    def waits(self) -> bool:
        """Whether it has no answer yet."""
        return self._done is not None

    def finish(self, outcome: T) -> None:
        """Answer with `outcome`, unless it was answered before."""
        done, self._done = self._done, None
        if done is not None:
            done(outcome)


class Deadlines(Generic[D]):
    """Objects by deadline, and within one bucket in order of arrival."""

    def __init__(self) -> None:
        self._buckets: dict[int, dict[D, None]] = {}
        self.first = math.inf
        """No bucket is earlier than this; it may be too early after a discard."""

    def __len__(self) -> int:
        return sum(map(len, self._buckets.values()))

    def add(self, waiting: D) -> None:
        """Add an object; an infinite deadline never comes."""
        if waiting.deadline == math.inf:
            return
        key = math.ceil(waiting.deadline * BUCKETS_PER_S)
        bucket = self._buckets.get(key)
        if bucket is None:
            bucket = self._buckets[key] = {}
            self.first = min(self.first, key)
        bucket[waiting] = None

    def discard(self, waiting: D) -> None:
        """Remove an object, if it is there."""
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
    """An object with callers that have deadlines."""

    deadlines: Deadlines[Any]

    def expire(self, now: float) -> None:
        """Answer the callers whose deadline has passed."""
        ...


def expire(all_of_them: Iterable[Expiring], now: float) -> None:
    """Call `expire` where a deadline has passed; in most polls none has."""
    passed = now * BUCKETS_PER_S
    for each in all_of_them:
        if each.deadlines.first <= passed:
            each.expire(now)
