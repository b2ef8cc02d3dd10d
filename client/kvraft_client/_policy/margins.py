"""Decides how long before its deadline a call leaves a lock's or a key's queue. Not thread-safe.

The oldest waiter goes next, and has the least time left. If the queue outlasts the callers'
timeout, each of them would therefore get its turn just too late to write.
"""

from typing import NamedTuple

WORK_FACTOR = 2.0
"""The margin as a multiple of the time that a call has needed in its turn."""
SHARE_MAX = 0.5
"""The largest margin as a fraction of the timeout."""
FADE_TIMEOUTS = 60
"""A margin falls to zero within this many timeouts, unless a call renews it.

The fall is gradual, because a client with a larger margin than its rivals is never the oldest
waiter. It is slow, so that such a client gets its turn while its margin still covers the work.
"""
NAMES_MAX = 1_024
"""The number of locks, and of keys, for which a client remembers a margin."""

Names = tuple[bytes, ...]


class _Margin(NamedTuple):
    seconds: float
    ends_at: float
    fade_s: float


class Margins:
    """The margins of the queues in which a call of one client has run out of time."""

    def __init__(self) -> None:
        self._margins: dict[bytes, _Margin] = {}

    def margin_s(self, names: Names, timeout_s: float, now: float) -> float:
        """Return the part of its timeout that a call should reserve for its work."""
        if not self._margins:
            return 0.0
        return min(max(self._left_s(name, now) for name in names), timeout_s * SHARE_MAX)

    def ran_out(self, names: Names, timeout_s: float, now: float, *, work_s: float) -> None:
        """Record that a call has run out of time in its turn."""
        for name in names:
            self._renew(name, timeout_s, now, work_s)

    def finished(
        self, names: Names, timeout_s: float, now: float, *, work_s: float, waited_s: float
    ) -> None:
        """Record a success. A long wait renews an existing margin, and a short wait halves it."""
        for name in names:
            if (margin := self._margins.get(name)) is None or now >= margin.ends_at:
                self._margins.pop(name, None)
            elif waited_s >= timeout_s * (1 - SHARE_MAX) / 2:
                self._renew(name, timeout_s, now, work_s)
            else:
                self._margins[name] = margin._replace(seconds=margin.seconds / 2)

    def _left_s(self, name: bytes, now: float) -> float:
        if (margin := self._margins.get(name)) is None:
            return 0.0
        return margin.seconds * max(0.0, margin.ends_at - now) / margin.fade_s

    def _renew(self, name: bytes, timeout_s: float, now: float, work_s: float) -> None:
        seconds = max(min(WORK_FACTOR * work_s, timeout_s * SHARE_MAX), self._left_s(name, now))
        fade_s = FADE_TIMEOUTS * timeout_s
        self._margins.pop(name, None)
        self._margins[name] = _Margin(seconds, now + fade_s, fade_s)
        if len(self._margins) > NAMES_MAX:
            del self._margins[next(iter(self._margins))]


class TimeLimit:
    """The deadline of one call, and the margin that the call leaves before it."""

    def __init__(self, margins: Margins, names: Names, timeout_s: float, now: float) -> None:
        self._margins, self._names = margins, names
        self.timeout_s, self.deadline = timeout_s, now + timeout_s
        self.margin_s = 0.0
        self.turn_at: float | None = None
        """The start of the call's turn. None until the call has reached the head of the queue."""

    def enter_queue(self, now: float) -> None:
        """Choose the margin for a wait that starts now."""
        self.margin_s, self.turn_at = self._margins.margin_s(self._names, self.timeout_s, now), None

    def take_turn(self, now: float) -> None:
        """Record the end of the wait. If that is late, the next margin must cover the delay too."""
        self.turn_at = min(now, self.deadline - self.margin_s)

    def ran_out(self, now: float) -> None:
        """Record that the call has run out of time."""
        if self.turn_at is not None:
            self._margins.ran_out(self._names, self.timeout_s, now, work_s=now - self.turn_at)

    def finished(self, now: float, *, waited_s: float) -> None:
        """Record that a call with a margin has succeeded."""
        if self.turn_at is not None:
            self._margins.finished(
                self._names, self.timeout_s, now, work_s=now - self.turn_at, waited_s=waited_s
            )
