"""Decides the pause after a conflict, and whether `modify` calls race or queue. Not thread-safe.

Without contention, independent compare-and-set attempts are fastest. On a hot key, nearly all of
them fail (98 % with 64 callers, measured on etcd), so the callers in one client form a queue.

Queued writes are pipelined: each caller computes its value from the previous caller's value,
without waiting for that write to be acknowledged. Every write is still a compare-and-set, so it
fails safely if the previous write failed.

As in TCP, the limit on writes in flight grows with each success and is halved after a conflict.
"""

from collections import deque
from collections.abc import Callable

from kvraft_client._policy.turns import Turn
from kvraft_client._results.keys import Entry

WEIGHT = 0.25
"""Weight of the latest attempt in the moving average of the conflict rate, which covers about four
attempts.
"""
QUEUE_RATE = 0.4
"""Conflict rate above which this client's `modify` calls on a key queue up instead of competing.

Queueing continues until the key has no callers left. A falling conflict rate does not stop it,
because queueing itself lowers that rate.
"""
QUEUE_CONFLICTS = 3
"""Number of conflicts of one call that also start the queue. Fast callers keep the conflict rate
low while a slow caller loses every race.
"""
RACING_MAX = 3
"""Number of racing writes in flight that start the queue. Only one of them can succeed, and an
event loop that first runs the functions of all other callers would read the responses too late.
"""
UNREAD_MAX_S = 0.05
"""Time for which the functions of queued callers may run without a response in between. They block
the event loop, which needs several iterations to send a write and to read its response.
"""
REMEDY = (
    "use `update` if the change can be written as actions, or pass the same `lock=` in every writer"
)
"""The advice in the error of a call that gives up because of contention."""


class Waiter:
    """One caller waiting in a contended key's queue. `wake` is called when the caller may
    proceed.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self.wake = wake


class KeyQueue:
    """Coordinates this client's concurrent `modify` calls on one key. Tracks their conflict rate,
    the waiting callers, and the writes in flight.
    """

    turn: Turn | None = None
    """The client's latest turn among the key's writers, which the head of the queue has taken."""
    stop_waiting: Callable[[], object] | None = None
    """Ends the head's wait for a turn, if one is in progress."""
    losses = 0
    """The number of consecutive conflicts that this client's own writes cannot have caused."""
    hurried = 0
    """The number of callers that have too little time left to wait for a turn."""

    def __init__(self, window_max: int) -> None:
        """Start with queueing switched off. `window_max` is the limit on writes in flight once
        conflicts have switched queueing on.
        """
        self._window_max = window_max
        self.users = 0
        self.calls = 0
        """The number of calls that have started, which is also the number of the latest call."""
        self.rate = 0.0
        self.queueing = False
        self.racing = 0
        """The number of writes in flight from callers that have not queued."""
        self.tail: bytes | None = None
        """The key's expected value after all writes in flight succeed, or None for an absent key.
        Valid only if `tail_known`.
        """
        self.tail_known = False
        self.observed: Entry | None = None
        """The key's entry in the latest response."""
        self._observed_calls = 0
        self._on_drained: Callable[[], None] | None = None
        self.window = 1
        self._under_way = 0
        self._unread_s = 0.0
        self.epoch = 0
        self._queue: deque[Waiter] = deque()
        self._holder: Waiter | None = None

    @property
    def waiting(self) -> int:
        """The number of callers behind the head of the queue."""
        return len(self._queue)

    @property
    def is_idle(self) -> bool:
        """Whether the queue is empty, and none of its writes is in flight."""
        return self._holder is None and not self._queue and not self._under_way

    def attempted(self, *, conflict: bool, earlier: int = 0) -> None:
        """Record a write of a call that has had `earlier` conflicts. If conflicts are frequent, on
        the key or in this call, make further attempts on the key queue up.
        """
        self.rate += WEIGHT * (conflict - self.rate)
        self.queueing |= self.rate > QUEUE_RATE or earlier + conflict >= QUEUE_CONFLICTS

    def may_race(self) -> bool:
        """Return whether a caller that has read the key may go on without queueing."""
        self.queueing |= self.racing >= RACING_MAX
        return not self.queueing

    def overran(self) -> None:
        """Record that a function has outlasted its call's timeout. If the functions of several
        callers share a processor, none may get as far as a conflict.
        """
        self.queueing |= self.users > 1

    def enter(self, waiter: Waiter) -> None:
        """Add a caller to the queue, and wake the caller immediately if it may proceed."""
        if self._holder is None and not self._under_way:
            self.tail_known = False  # Other clients may have written while this one was idle.
        self._queue.append(waiter)
        self._advance()

    def leave(self, waiter: Waiter) -> None:
        """Remove a caller from the queue, and wake the next caller."""
        if self._holder is waiter:
            self._holder = self._on_drained = None
        elif waiter in self._queue:
            self._queue.remove(waiter)
        self._advance()

    def when_drained(self, wake: Callable[[], None]) -> None:
        """Call `wake` as soon as no write is in flight. The caller must head the queue."""
        self._on_drained = wake
        self._advance()

    def observe(self, entry: Entry | None, calls: int) -> None:
        """Record the entry in a response. `calls` had started when its request was sent."""
        self.observed, self._observed_calls = entry, calls

    def is_tail_observed(self, call: int) -> bool:
        """Return whether `observed` proves that the key held `tail` after a call had started."""
        value = None if self.observed is None else self.observed.value
        return self.tail_known and call <= self._observed_calls and value == self.tail

    def sends(self, value: bytes, work_s: float = 0.0) -> int:
        """Record that a write of `value`, which took `work_s` to compute, is being sent. Return the
        current epoch, a number that the writes that build on each other share. If the write fails,
        the caller must pass that epoch to `failed`.
        """
        self._unread_s += work_s
        self.tail, self.tail_known = value, True
        self._under_way += 1
        return self.epoch

    def succeeded(self) -> None:
        """Record a successful write, and allow one more concurrent write, up to the maximum."""
        self.window = min(self._window_max, self.window + 1)
        self._ended()

    def failed(self, epoch: int, *, known: bool, value: bytes | None = None) -> None:
        """Record a failed write, and halve the limit on writes in flight.

        Writes that build on each other share an `epoch` and fail together, so the limit is halved
        only once per epoch. If `known` is true, `value` is the key's actual value.
        """
        if epoch == self.epoch:
            self.epoch += 1
            self.tail, self.tail_known = value, known
            self.window = max(1, self.window // 2)
        self._ended()

    def _ended(self) -> None:
        self._under_way -= 1
        self._unread_s = 0.0
        self._advance()

    def _advance(self) -> None:
        if self._on_drained is not None and not self._under_way:
            self._on_drained()
        has_room = self._under_way < self.window and self._unread_s < UNREAD_MAX_S
        if self._holder is None and self._queue and has_room:
            self._holder = self._queue.popleft()
            self._holder.wake()


class KeyQueues:
    """The queues of all keys with active `modify` calls. A queue is dropped when its last caller
    leaves.
    """

    def __init__(self, window_max: int) -> None:
        self._window_max = window_max
        self._lines: dict[bytes, KeyQueue] = {}

    def enter(self, key: bytes) -> KeyQueue:
        """Register a new `modify` call on a key, and return the key's queue."""
        line = self._lines.setdefault(key, KeyQueue(self._window_max))
        line.users += 1
        line.calls += 1
        return line

    def leave(self, key: bytes) -> None:
        """Unregister a `modify` call on a key, and drop the key's queue if no calls remain."""
        line = self._lines[key]
        line.users -= 1
        if not line.users:
            del self._lines[key]


CONFLICT_FIRST_S = 0.002
"""Upper bound of the first backoff after a conflict, about the duration of one competing write."""
CONFLICT_MAX_S = 0.25
"""Upper bound of the pause after repeated conflicts."""


def conflict_pause(conflicts: int, uniform: float) -> float:
    """Return the seconds to wait after this many earlier conflicts, with full jitter."""
    return min(CONFLICT_MAX_S, CONFLICT_FIRST_S * 2.0 ** min(conflicts, 10)) * uniform
