"""Immutable results that describe locks, prefixes guarded by locks, elections and contention."""

from typing import Literal

from kvraft_client._frozen import Frozen
from kvraft_client._results.base import set_public_paths

Mode = Literal["exclusive", "shared", "counted", "turn"]
JobState = Literal["running", "done", "failed", "crashed"]
"""The state of a run-once job. "crashed" means that the job started and its process then lost the
lock, usually because the process died.
"""


class LockPlace(Frozen):
    """A lock request: one holder of a lock, or one waiter.

    Attributes:
        place: The sequence number of the request. Earlier requests have lower numbers.
        owner: The owner ID that the client sent, normally naming a thread or task. May be empty.
        lease_id: The ID of the lease that keeps the request alive. 0 for a turn.
        mode: "exclusive", "shared" or "counted", or "turn" for a turn of `modify` on a hot key.
        token: The fencing token of a holder. 0 for a waiter.
        age_s: Seconds since the grant, or since a waiter joined the queue. The value can lag by up
            to a quarter of the shortest lease TTL.
    """

    place: int
    owner: bytes
    lease_id: int
    mode: Mode
    token: int
    age_s: float


class LockDescription(Frozen):
    """The holders and waiters of a lock.

    Attributes:
        name: The name of the lock.
        capacity: The maximum number of holders of a counted lock.
        holders: The current holders. A long list is truncated.
        waiters: The waiters in queue order. A long list is truncated.
        holder_count: The total number of holders.
        waiter_count: The total number of waiters.
    """

    name: bytes
    capacity: int
    holders: tuple[LockPlace, ...]
    waiters: tuple[LockPlace, ...]
    holder_count: int
    waiter_count: int


class Guard(Frozen):
    """A guarded prefix, whose keys can be written only with a lock's fencing token.

    Attributes:
        prefix: The guarded prefix. If several prefixes match a key, the longest applies.
        lock: The lock whose exclusive holder may write. None if each key is protected by the lock
            with the same name as the key.
    """

    prefix: bytes
    lock: bytes | None

    @property
    def per_key(self) -> bool:
        """Whether each key is protected by the lock with the same name as the key."""
        return self.lock is None


class Histogram(Frozen):
    """A histogram of durations.

    Attributes:
        bounds: The inclusive upper bound of each bucket, except the last bucket, which is
            unbounded.
        counts: The number of values in each bucket. The counts are not cumulative.
        total: The sum of all values.
    """

    bounds: tuple[int, ...]
    counts: tuple[int, ...]
    total: int

    @property
    def count(self) -> int:
        """The number of values."""
        return sum(self.counts)

    def quantile(self, share: float) -> int | None:
        """Estimate a quantile.

        Args:
            share: The quantile, from 0 to 1. For example, 0.5 is the median.

        Returns:
            The upper bound of the bucket that contains the quantile, or the last bound for the
                unbounded bucket. None if the histogram is empty.
        """
        left = share * self.count
        for index, count in enumerate(self.counts):
            left -= count
            if count and left <= 0:
                return self.bounds[min(index, len(self.bounds) - 1)]
        return None


class KeyContention(Frozen):
    """Contention statistics for one key.

    Attributes:
        key: The key.
        attempts: The number of conditional writes to the key.
        conflicts: The number of conditional writes that failed.
        error: The maximum overestimate of `conflicts`. Nodes count in bounded memory, with the
            space-saving algorithm.
    """

    key: bytes
    attempts: int
    conflicts: int
    error: int


class LockContention(Frozen):
    """Contention statistics for one lock.

    Attributes:
        name: The name of the lock.
        grants: The number of grants.
        waits: The number of grants that had to wait.
        abandoned: The number of waiters that left the queue without the lock.
        wait_ms: The waiting times of the grants that had to wait, in milliseconds.
        hold_ms: The holding times of former holders, in milliseconds.
        queue_length: The current number of waiters.
        overheld: The number of holders that exceeded their `max_hold`.
        holders: The current holders.
        blockers: A chain of owners that starts with the first waiter. Each owner is blocked by the
            next.
        error: The maximum overestimate caused by counting in bounded memory.
    """

    name: bytes
    grants: int
    waits: int
    abandoned: int
    wait_ms: Histogram
    hold_ms: Histogram
    queue_length: int
    overheld: int
    holders: tuple[LockPlace, ...]
    blockers: tuple[str, ...]
    error: int


class Contention(Frozen):
    """The most contended keys and locks, as counted by one node since its start.

    Attributes:
        node: The name of the node.
        keys: The keys with the most conflicts, in descending order.
        locks: The locks with waiters, many recently refused try-locks or an overdue holder, and
            then the locks with the longest total waiting time.
    """

    node: str
    keys: tuple[KeyContention, ...]
    locks: tuple[LockContention, ...]


class Leader(Frozen):
    """The leader of an election.

    Attributes:
        candidate: The name that the leader passed as `candidate`.
        token: The leader's fencing token, which is larger than the token of every earlier leader.
        revision: The store revision at which the leader announced itself.
    """

    candidate: str
    token: int
    revision: int


set_public_paths(
    LockPlace, LockDescription, Guard, Histogram, KeyContention, LockContention, Contention, Leader
)
