"""Decides when a client takes turns with other clients, and for how long. Not thread-safe.

A turn only decides which client tries next. Every write stays conditional, so a call goes on
without a turn that is refused, late or lost. `modify` and transactions share the turns.

A turn costs about as much as two attempts. If a client's turns move from key to key and find hardly
anybody waiting, its contention is *mild*, and only a call that starves still takes a turn.
"""

from math import inf
from typing import NamedTuple

HOT_LOSSES = 2
"""Number of consecutive conflicts with other clients that make a key hot."""
STARVING_LOSSES = 6
"""The same number under mild contention, where two conflicts in a row are common."""
CROWD = 3
"""Number of other callers of a key from which a turn is cheaper than a race with them."""
USE_WEIGHT, USE_RATE = 0.125, 0.5
"""The weight of the latest turn in the rate of useful turns, and the rate below which contention
is mild.
"""
YIELD_SHARE = 1 / 16
"""The share of reported turns that a client joins under mild contention. Most turns are then too
short to spread, but a holder that starves is soon noticed.
"""
HOT_S = 2.0
"""Seconds for which a key stays hot after the last sign of another writer."""
HOT_KEYS_MAX = 1_024
"""The number of hot keys that a client remembers."""
REFUSED_S = 10.0
"""Seconds for which a client takes no turns after a refusal, such as during a rolling upgrade."""
MISS_WEIGHT, MISS_RATE = 0.25, 0.65
"""The weight of the latest wait in a key's rate of missed turns, and the rate above which the
client races on that key for `REFUSED_S`. Four consecutive misses reach it. In such a queue, the
calls that give up waiting spoil the turns of the others, so racing alone commits more.
"""
TURN_S, WAIT_MAX_S = 1.0, 10.0
"""The store's limits on the duration of a turn, and on the wait for it."""
WAIT_SHARE = 0.8
"""The share of its spare time for which a call waits. The share is large, because a call that
leaves a moving queue rarely wins its race, and spoils the attempt of the turn's holder.
"""
HOLD_S = 0.1
"""Seconds after which a client passes its turn on, although more of its calls are waiting."""
LATE_READ_S = 0.005
"""Work before a transaction's first read that always counts as short, such as a web framework's."""
PAUSE_SHARE, PAUSE_MAX_S = 1 / 32, 0.25
"""The share of turns that pause for a writer that takes no turns, and the longest pause."""


class _Misses(NamedTuple):
    rate: float = 0.0
    """The moving average of the share of waits for a key's turn that time out."""
    races_until: float = -inf


_NO_MISSES = _Misses()


class HotKeys:
    """The keys on which one client takes turns."""

    def __init__(self) -> None:
        self.until: dict[bytes, float] = {}
        """The time at which each key cools down, in ascending order."""
        self._refused_until = self._ignored_until = -inf
        self._misses: dict[bytes, _Misses] = {}
        self._use_rate, self._latest_key = 1.0, b""

    def is_contended(self, losses: int) -> bool:
        """Return whether this many consecutive conflicts make a key hot."""
        return losses >= (STARVING_LOSSES if self._use_rate < USE_RATE else HOT_LOSSES)

    def joins(self, uniform: float) -> bool:
        """Return whether the report that a key has turns makes the key hot."""
        return self._use_rate >= USE_RATE or uniform < YIELD_SHARE

    def granted(self, key: bytes, *, is_useful: bool) -> bool:
        """Record whether a turn has saved more than it cost, and return whether to go on taking
        turns. Consecutive turns on one key count as useful, because a winner that returns at once
        would starve the others.
        """
        is_useful, self._latest_key = is_useful or key == self._latest_key, key
        self._use_rate += USE_WEIGHT * (is_useful - self._use_rate)
        if self._use_rate >= USE_RATE:
            return True
        self.until.pop(key, None)
        return False

    def note_contention(self, key: bytes, now: float) -> None:
        """Record that other clients write a key."""
        if now >= max(self._refused_until, self._misses.get(key, _NO_MISSES).races_until):
            self.until.pop(key, None)
            self.until[key] = now + HOT_S
            if len(self.until) > HOT_KEYS_MAX:
                del self.until[next(iter(self.until))]

    def is_hot(self, key: bytes, now: float) -> bool:
        if self.until and next(reversed(self.until.values())) <= now:
            self.until.clear()
        return self.until.get(key, now) > now

    def suits_transactions(self, key: bytes, now: float) -> bool:
        """Return whether a key is hot, and a transaction's commit is likely to end its turn."""
        return now >= self._ignored_until and self.is_hot(key, now)

    def ignored(self, now: float) -> None:
        """Record that a node, such as one of release 2.0, cannot end a transaction's turn."""
        self._ignored_until = now + REFUSED_S

    def outlasted(self, key: bytes, now: float) -> None:
        """Record that a function has taken longer than a turn, which would only stop the others."""
        self.until.pop(key, None)
        self._remember(key, self._misses.pop(key, _NO_MISSES).rate, now + REFUSED_S)

    def waited(self, key: bytes, now: float, *, has_missed: bool) -> None:
        """Record that a wait for a turn has ended with its grant, or has timed out."""
        if not (has_missed or key in self._misses):
            return
        rate, races_until = self._misses.pop(key, _NO_MISSES)
        rate += MISS_WEIGHT * (has_missed - rate)
        if has_missed and rate > MISS_RATE:
            self.until.pop(key, None)
            races_until = now + REFUSED_S
        self._remember(key, rate, races_until)

    def _remember(self, key: bytes, rate: float, races_until: float) -> None:
        self._misses[key] = _Misses(rate, races_until)
        if len(self._misses) > HOT_KEYS_MAX:
            del self._misses[next(iter(self._misses))]

    def refused(self, now: float) -> None:
        """Record that the store has refused a turn."""
        self.until.clear()
        self._refused_until = now + REFUSED_S


class Turn:
    """One turn of a client, which serves the calls that were in the key's queue at its grant.

    If the client did not get the turn, `key` is empty, and those calls write without waiting again.
    """

    def __init__(self, now: float, calls: int, key: bytes = b"", *, heats: bool = False) -> None:
        self.key, self.heats = key, heats
        """Whether a write in this turn keeps the key hot."""
        self._granted_at, self._calls = now, calls
        self._has_failed = self._is_over = False

    def is_usable(self, now: float) -> bool:
        """Return whether another attempt may start in this turn."""
        return self._calls > 0 and not self._is_over and now < self._granted_at + TURN_S

    def admit(self, now: float) -> bool:
        """Start an attempt in this turn, if possible."""
        is_usable = self.is_usable(now)
        self._calls -= is_usable
        return is_usable

    def is_last_write(self, now: float, *, has_waiters: bool) -> bool:
        """Return whether a write that is sent now should end the turn."""
        if not has_waiters or now >= self._granted_at + HOLD_S:
            self._calls = 0
        return not self._calls

    def failed(self) -> None:
        """Record a conflict. The first one is usually with a client that then learns of the turns,
        so it is worth a retry. After the second, other clients may be quicker.
        """
        self._calls = 0 if self._has_failed else max(self._calls, 1)
        self._has_failed = True

    def end(self, now: float) -> bool:
        """Stop using the turn. Return whether the store may still have it."""
        was_over, self._is_over = self._is_over, True
        return bool(self.key) and not was_over and now < self._granted_at + TURN_S


def turn_wait_s(left_s: float, function_s: float, attempt_s: float) -> float:
    """Return how long a call may wait for a turn, so that it can still race afterwards. A
    function that outlasts a turn gains nothing from waiting.

    A long queue grants each turn at the very end of its wait. The rest of the call's time must
    therefore cover the round trip of the request, or the turn goes to a call that has given up.
    """
    spare_s = left_s - function_s
    wait_s = min(WAIT_MAX_S, spare_s * WAIT_SHARE, max(spare_s / 2, spare_s - 2 * attempt_s))
    return 0.0 if function_s >= TURN_S else wait_s


def reads_late(before_s: float, after_s: float) -> bool:
    """Return whether over a third of a transaction's run precedes its first read."""
    return before_s > max(after_s / 2, LATE_READ_S)


def turn_patience_s(rest_s: float, attempt_s: float) -> float:
    """Return how long a call awaits the store's response, of the `rest_s` seconds that follow its
    wait. Half of them stay for the race, unless a round trip needs more.
    """
    return min(rest_s, max(rest_s / 2, 2 * attempt_s))


def rival_pause_s(attempt_s: float, uniform: float) -> float:
    """Return the pause at the start of a turn, while a writer that takes no turns is losing.

    Consecutive turns leave that writer no gap between its read and its write. Most turns have no
    pause, a few pause for two attempts, and ever fewer for longer, in case the writer is slower.
    """
    if uniform >= PAUSE_SHARE:
        return 0.0
    shortest_s = 2 * attempt_s * PAUSE_SHARE
    return PAUSE_MAX_S if shortest_s >= PAUSE_MAX_S * uniform else shortest_s / uniform
