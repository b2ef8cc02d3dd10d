"""Bounds the entries that wait in a follower's memory for its disk or for `apply`.

While either queue is full, appends wait here unanswered, which closes the leader's window. Both
queues drain without further entries, because only committed entries count as waiting for `apply`.
To Raft, a waiting append is a message that the network delays, and a discarded one is lost.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from kvraft.consensus.log.records import memory_bytes
from kvraft.consensus.messages import Append
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem

LAG_S: Final = 3.0
"""A node lags if it has not applied an entry this long after it learned of the commit."""


class Deferred(NamedTuple):
    peer: str
    append: Append
    size: int


class DeferredAppends:
    """Defers a leader's appends, and reports a node that lags in applying."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self.deferred: deque[Deferred] = deque()
        self.deferred_bytes = 0
        self._awaited, self._awaited_since = 0, 0.0  # the commit index whose apply is being timed
        self._is_lagging = False

    def is_full(self) -> bool:
        journal, limit = self._shared.journal, self._shared.flow.backlog_bytes
        if journal.unsynced_bytes >= limit:
            return True
        return journal.memory_between(self._shared.syncobj.applied, journal.commit) >= limit

    def defers(self, peer: str, append: Append) -> bool:
        """Keep an append for `take` and return True, unless it can be handled now."""
        if not self.deferred and not (append.entries and self.is_full()):
            return False
        # The limit holds even if the leader exceeds its window. The newest append is always kept,
        # because its rejection makes the leader send the discarded entries again.
        if self.deferred:
            newest = self.deferred[-1]
            is_over = self.deferred_bytes - newest.size >= self._shared.flow.backlog_bytes
            if is_over or not newest.append.entries:
                self.deferred_bytes -= self.deferred.pop().size
        size = memory_bytes(append.entries)
        self.deferred.append(Deferred(peer, append, size))
        self.deferred_bytes += size
        return True

    def take(self) -> Deferred | None:
        """Return the oldest deferred append, if there is room for it."""
        if not self.deferred or self.is_full():
            return None
        self.deferred_bytes -= self.deferred[0].size
        return self.deferred.popleft()

    def discard(self, peer: str | None = None) -> None:
        """Drop the deferred appends, or only those of `peer`. They all come from one leader."""
        if self.deferred and peer in (None, self.deferred[0].peer):
            self.deferred.clear()
            self.deferred_bytes = 0

    def poll(self, now: float) -> None:
        syncobj = self._shared.syncobj
        is_late = now - self._awaited_since >= LAG_S
        if syncobj.is_paused:  # a large delete takes its time on every node
            self._awaited_since = now
        elif syncobj.applied < self._awaited:
            self._is_lagging |= is_late
        else:
            self._is_lagging &= is_late
            self._awaited, self._awaited_since = syncobj.commit, now

    def problems(self) -> Iterator[Problem]:
        shared = self._shared
        if self._is_lagging:
            is_learner = shared.name in shared.configuration.learners
            code = Code.LEARNER_LAGGING if is_learner else Code.FOLLOWER_LAGGING
            lag_bytes = shared.journal.bytes_behind(shared.syncobj.applied)
            yield code.of(peer=shared.name, lag_mib=(lag_bytes >> 20) + 1)
