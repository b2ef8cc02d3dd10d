"""Decides which of a client's transactions on a contended key may run again. Not thread-safe.

The transactions that have had a conflict on a key form a line, in order of arrival. The first one
runs. If it takes the store's turn, the second already waits in the store, so that each commit takes
only one round trip. Safety rests on the commit's condition alone.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from kvraft_client._policy.turns import TURN_S

LINE_S = 30.0
"""Seconds for which a call waits in lines before it fails, so that an overload is shed. The time
that its permitted runs would have taken is added.
"""


@dataclass(slots=True, eq=False)
class Contender:
    """A transaction in a line."""

    key: bytes
    takes_turn: bool = False
    wake: Callable[[], None] | None = None
    """Set while the contender waits in the line."""
    stalls_at: float = inf
    """When an admitted contender loses its place. It may be waiting for a lock of one behind it."""


class Lines:
    """The lines of one client, by key. A line is dropped with its last contender."""

    def __init__(self) -> None:
        self._lines: dict[bytes, deque[Contender]] = {}

    def ahead(self, contender: Contender) -> int:
        """Return the number of contenders ahead of one that is in its line, or would join it."""
        line = self._lines.get(contender.key, ())
        return line.index(contender) if contender in line else len(line)

    def enter(self, contender: Contender, wake: Callable[[], None], now: float) -> None:
        """Call `wake` when a contender may go on. A contender that has a place keeps it."""
        line = self._lines.setdefault(contender.key, deque())
        contender.wake, contender.stalls_at = wake, inf
        if contender not in line:
            line.append(contender)
        self.advance(contender.key, now)

    def leave(self, contender: Contender, now: float) -> None:
        if contender in (line := self._lines.get(contender.key, deque())):
            line.remove(contender)
            self.advance(contender.key, now)

    def disband(self, key: bytes, now: float) -> None:
        """Admit all contenders at once, so that they do not discover an outage one by one."""
        for each in self._lines.pop(key, ()):
            _admit(each, now)

    def advance(self, key: bytes, now: float) -> float:
        """Drop stalled contenders, and admit the next ones. Return when to call this again."""
        line = self._lines.get(key, deque())
        for position in 1, 0:
            if len(line) > position and line[position].stalls_at <= now:
                del line[position]
        if not line:
            self._lines.pop(key, None)
            return now + TURN_S
        _admit(line[0], now)
        if len(line) > 1 and line[0].takes_turn and line[1].takes_turn:
            _admit(line[1], now)
        return min(line[0].stalls_at, now + TURN_S)


def _admit(contender: Contender, now: float) -> None:
    if (wake := contender.wake) is not None:
        contender.wake, contender.stalls_at = None, now + TURN_S
        wake()
