"""Decides where a watch resumes, and which events it has delivered already.

The store sends changes in revision order, and reports the last revision that it has sent
completely. After a broken stream, the watch resumes at the next revision, without gaps or
duplicates.
"""

from bisect import bisect_right
from collections.abc import Sequence

from kvraft_client._policy.retry import RetrySettings

WATCH_RETRY = RetrySettings(max_s=2.0, awaits_settings=True, leaves_full_nodes=True)
"""Retry settings for watches. The backoff is longer than for ordinary calls, because a watch
retries indefinitely.
"""
OUTAGE_S = 1e9
"""The default time for which a watch keeps reconnecting during an outage, which is effectively
unlimited.
"""
OUTAGE_WARNING_S = 5.0
"""Duration of an outage after which a watch or a candidate warns. A failover is shorter."""

LATE_START = (
    "the watch may have missed changes, because the client has sent requests between kv.watch() "
    "and the watch's first read: start it with `async with kv.watch(...) as changes:`"
)
"""The error of an asyncio watch without a block, which can start only at its first read."""


class WatchPosition:
    """The position at which a watch resumes after a reconnect.

    The events of a large revision span several messages. If the stream breaks between them, the
    store resends the whole revision. This class counts the events already received, so that none is
    delivered twice.
    """

    def __init__(self, start_revision: int | None) -> None:
        """Position the watch just before `start_revision`. If `start_revision` is None, the store's
        first response sets the position.
        """
        self.through = None if start_revision is None else start_revision - 1
        self._part = 0  # A revision whose events have arrived only in part.
        # Number of events of the incomplete revision that were received, across all reconnects.
        self._had = 0
        # Number of events of the incomplete revision that were received since the last reconnect.
        self._sent = 0

    @property
    def next_revision(self) -> int | None:
        """The first revision that the watch has not received completely."""
        return None if self.through is None else self.through + 1

    def resume(self) -> None:
        """Record that the watch has reconnected. The new stream resends any incomplete revision
        from its first event.
        """
        self._sent = 0

    def take(self, through: int, revisions: Sequence[int]) -> int:
        """Advance the watch's position past a response, and return the number of duplicate events
        at the start of the response.

        Args:
            through: The last revision that the store has sent completely.
            revisions: The revision of each event in the response. At most one distinct revision is
                higher than `through`.
        """
        if list(revisions) != sorted(revisions):
            raise ValueError("the events of a watch came out of order")
        known = self.through or 0
        repeated = bisect_right(revisions, known)
        sent = revisions.count(self._part)
        if self._part > known:
            repeated += min(sent, max(0, self._had - self._sent))
            self._sent += sent
            self._had = max(self._had, self._sent)
        self.through = max(known, through)
        last = revisions[-1] if revisions else 0
        if last > self.through and last != self._part:
            self._part = last
            self._had = self._sent = revisions.count(last)
        return repeated
