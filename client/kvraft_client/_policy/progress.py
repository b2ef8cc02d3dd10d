"""Client-side state machines for leases, lock requests, watches, contended keys and transactions.
This module does no I/O.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum

from kvraft_client._policy.retry import RetrySettings
from kvraft_client.actions import Action, delete
from kvraft_client.conditions import All, Condition, count, exists, mod_revision
from kvraft_client.errors import InvalidRequest
from kvraft_client.operations import Operation
from kvraft_client.values import Entry, Unmet, revision_of

# -- Lease validity by the client's clock
# The store starts a TTL when it applies a grant or keepalive. The client starts the TTL earlier,
# when it sent that request, and also subtracts a margin for clock drift. The client therefore
# always considers a lease lost before the store expires it.


MARGIN_SHARE = 0.05
"""The client treats a lease as expired early by this fraction of its TTL. The margin is well above
the supported clock drift of 1 %.
"""
MARGIN_MIN_S = 0.05
"""Minimum safety margin on a lease's TTL, to cover scheduling delays on a loaded machine."""
RENEWED_TOGETHER = 256
"""Maximum number of leases renewed in one message. This equals the number of commands that the
server writes to its Raft log in one batch.
"""
RENEWALS_PER_TTL = 3
"""A lease is renewed after each third of its TTL, as in etcd's clients, which leaves time for
retries.
"""
MISSED_SHARE = 0.5
"""If no renewal has been acknowledged for this fraction of the TTL, the lease's state changes from
SAFE to JEOPARDY.
"""
RETRY_SHARE = 1 / 20
"""Delay before retrying a failed renewal, as a fraction of the TTL. Capped at RETRY_MAX_S."""
RETRY_MAX_S = 0.5


class LeaseState(StrEnum):
    """The state of a lease according to the client's clock.

    A lease is SAFE while it is renewed on time, in JEOPARDY while a renewal is overdue, and LOST
    once it has expired or was revoked. A successful renewal returns the lease from JEOPARDY to
    SAFE, but LOST is final.
    """

    SAFE = "SAFE"
    """The lease was renewed on time."""
    JEOPARDY = "JEOPARDY"
    """A renewal is overdue, but the lease is still valid."""
    LOST = "LOST"
    """The lease has expired, was revoked, or is not granted yet."""


class LeaseClock:
    """Tracks the validity of one lease. All times are in seconds, on a clock that keeps running
    while the machine is suspended.
    """

    def __init__(self, ttl_s: float, sent_at: float) -> None:
        """Start tracking a newly granted lease. `sent_at` is the time at which the grant request
        was sent.
        """
        self._renewed(sent_at, ttl_s)
        self._lost = False
        self._retry_at: float | None = None

    @property
    def renewed_at(self) -> float:
        """The time at which the last acknowledged renewal was sent."""
        return self._renewed_at

    @property
    def attempt_s(self) -> float:
        """The timeout of one renewal attempt, short enough that a dead endpoint leaves time to try
        other endpoints.
        """
        return self._ttl_s / 6

    def state(self, now: float) -> LeaseState:
        """Return the lease's state at `now`. LOST is final."""
        if self._lost or now >= self.deadline:
            self._lost = True
            return LeaseState.LOST
        if now - self._renewed_at >= self._ttl_s * MISSED_SHARE:
            return LeaseState.JEOPARDY
        return LeaseState.SAFE

    def remaining_s(self, now: float) -> float:
        """Return the seconds until the lease's deadline, or 0 if the lease is lost."""
        return 0.0 if self.state(now) is LeaseState.LOST else self.deadline - now

    def next_renewal(self) -> float:
        """Return the time of the next renewal, which is never later than the deadline."""
        due = self._renewed_at + self._ttl_s / RENEWALS_PER_TTL
        return min(self.deadline, due if self._retry_at is None else self._retry_at)

    def renewed(self, sent_at: float, ttl_s: float, now: float) -> None:
        """Extend the lease after the store has acknowledged a renewal sent at `sent_at`. Does
        nothing if the lease is already lost.
        """
        if self.state(now) is LeaseState.LOST:
            return
        if sent_at > self._renewed_at:
            self._renewed(sent_at, ttl_s)
        self._retry_at = None

    def _renewed(self, sent_at: float, ttl_s: float) -> None:
        self._renewed_at, self._ttl_s = sent_at, ttl_s
        self.deadline = sent_at + ttl_s - max(MARGIN_SHARE * ttl_s, MARGIN_MIN_S)
        """The time at which the lease becomes LOST unless another renewal is acknowledged."""

    def renewal_failed(self, begun: float) -> None:
        """Schedule a retry of the failed renewal that started at `begun`.

        The delay counts from that start. A renewal that has timed out because this process stalled
        is therefore repeated at once, while the lease can still be saved.
        """
        self._retry_at = begun + min(RETRY_MAX_S, self._ttl_s * RETRY_SHARE)

    def renewal_refused(self, now: float) -> None:
        """After the store has denied a renewal, schedule the next attempt at the regular interval.
        A quick retry is useless, because only an administrator can restore the client's access.
        """
        self._retry_at = now + self._ttl_s / RENEWALS_PER_TTL

    def ended(self) -> None:
        """Record that the lease was revoked or has expired in the store."""
        self._lost = True


# -- Lock acquisitions, from the first request to the release
# Each lock request carries a random ID, so a retry on any node refers to the same request.
#
# The store drops a lock request in three cases: its lease expires, its stream to the node breaks,
# or no keepalive arrives during an outage. The client then starts over with a new ID, at the end of
# the lock's queue.


ATTACH_S = 10.0
"""Seconds within which the client must confirm that it has received a lock, or the store releases
the lock. This default applies if the store does not send its own value.
"""
RELEASE_GIVE_UP_S = 60.0
"""Seconds for which a lock release is retried in the background. After that, the client lets the
lock's lease expire.
"""


class Phase(StrEnum):
    """The state of a lock request. LOST and RELEASED are final."""

    ASKING = "ASKING"
    """The client is sending the request, or waiting for the first response."""
    QUEUED = "QUEUED"
    """The request waits in the lock's queue."""
    GRANTED = "GRANTED"
    """The store has granted the lock, and has not yet learned that the client received it."""
    CONFIRMED = "CONFIRMED"
    """The store has granted the lock, and knows that the client received it."""
    LOST = "LOST"
    """The client held the lock, and has lost it."""
    RELEASED = "RELEASED"
    """The client has released the lock or withdrawn the request."""


class Ending(StrEnum):
    """The reason why the store removed a queued or granted lock request."""

    RELEASED = "RELEASED"
    TIMED_OUT = "TIMED_OUT"
    UNATTENDED = "UNATTENDED"
    LEASE_EXPIRED = "LEASE_EXPIRED"
    LEASE_REVOKED = "LEASE_REVOKED"


@dataclass(frozen=True, slots=True)
class Queued:
    """The lock request is queued behind `position` other requests."""

    place: int
    position: int
    holders: tuple[int, ...]
    """The fencing tokens of the first few holders that block this request."""
    lease_id: int


@dataclass(frozen=True, slots=True)
class Granted:
    """The lock request is granted, with one fencing token for each lock name."""

    place: int
    fences: tuple[tuple[bytes, int], ...]
    lease_id: int
    attach_s: float = ATTACH_S
    """The store releases the lock unless the client confirms within this many seconds that it has
    received the lock.
    """


LockRequestState = Queued | Granted | Ending
"""The state of a lock request, as reported by the store."""


class Step(Enum):
    """The client's next action for a lock request."""

    FOLLOW = "follow"
    """The request is queued, so wait for the next update."""
    HOLD = "hold"
    """The lock is held."""
    ASK_AGAIN = "ask again"
    """The store dropped the lock request, so the client must send a new request with a new ID."""
    TIMED_OUT = "timed out"
    """The lock was not granted within the caller's `wait` time."""
    LEASE_OVER = "lease over"
    """The lock's lease has expired or was revoked."""


class Acquisition:
    """The state of one lock acquisition. All times are in seconds, on a clock that keeps running
    while the machine is suspended.
    """

    def __init__(
        self, now: float, *, wait_s: float | None, patience_s: float, own_ttl_s: float | None
    ) -> None:
        """Start acquiring a lock.

        Args:
            now: The current time.
            wait_s: The maximum time in the lock's queue.
            patience_s: The extra time allowed for the store's response.
            own_ttl_s: The TTL of the lease created for this lock, or None if the application
                supplied the lease.
        """
        self.phase = Phase.ASKING
        self._wait_until = None if wait_s is None else now + wait_s
        self._is_try = wait_s == 0
        self._patience_s = patience_s
        self._own_ttl_s = own_ttl_s
        self._attach_s = ATTACH_S
        self._was_queued = False
        self._known_at = now
        self._begun = now

    def wait_ms(self, now: float) -> int | None:
        """Return the milliseconds for which the lock request may still wait in the store's queue,
        or None for no limit.
        """
        if self._wait_until is None:
            return None
        return max(0, round((self._wait_until - now) * 1_000))

    def limit_s(self, now: float) -> float | None:
        """Return the seconds until the client gives up on the lock, or None for no limit.

        The store enforces the caller's `wait` time. The client's limit is somewhat longer, so that
        the store's timeout response can arrive first.
        """
        asked_until = self._begun + self._patience_s
        if self._wait_until is None:
            return asked_until - now if self.phase is Phase.ASKING else None
        if self.phase is Phase.ASKING:
            return max(self._wait_until, asked_until) - now
        return self._wait_until + self._patience_s - now

    def may_ask_again(self, now: float) -> bool:
        """Return whether enough wait time remains to send a new lock request."""
        if self._wait_until is None:
            return True
        return now < self._wait_until + (self._patience_s if self._is_try else 0.0)

    def asks_again(self, now: float) -> None:
        """Record that the client sends a lock request again, with a new time limit."""
        self.phase = Phase.ASKING
        self._begun = now

    def answered(self, standing: LockRequestState, now: float) -> Step:
        """Handle a response to the lock request, and return the next action."""
        if isinstance(standing, Queued):
            self.phase, self._was_queued = Phase.QUEUED, True
            return Step.FOLLOW
        if isinstance(standing, Granted):
            self.phase, self._known_at = Phase.GRANTED, now
            self._attach_s = standing.attach_s
            return Step.HOLD
        if standing is Ending.TIMED_OUT:
            return Step.TIMED_OUT
        if standing is Ending.LEASE_REVOKED:
            return Step.LEASE_OVER
        if standing is Ending.LEASE_EXPIRED and self._own_ttl_s is None:
            return Step.LEASE_OVER
        return Step.ASK_AGAIN

    def outlasts_outage(self, now: float) -> bool:
        """Return whether to repeat a call that has failed in an outage.

        A request without a limit waits through outages once it has been queued. A request with a
        limit can have time left, because one call is retried for at most five minutes. However, a
        call that failed at once is not repeated, because retries are then disabled.
        """
        if self._wait_until is None:
            return self._was_queued and self.phase is not Phase.ASKING
        return self._begun + self._patience_s < now < self._wait_until - self._patience_s

    @property
    def needs_confirm(self) -> bool:
        """Whether the client must confirm the grant before it hands the lock to the program.

        Renewing the lock's own lease also confirms the grant. If that lease's TTL is within the
        confirmation deadline, the store therefore cannot cancel the grant before the lease ends.
        """
        return self._own_ttl_s is None or self._own_ttl_s > self._attach_s

    def confirm_limit_s(self, now: float) -> float:
        """Return the timeout of the call that confirms a grant."""
        left_s = 0.0 if self._wait_until is None else self._wait_until - now
        return max(left_s, self._patience_s)

    def renewed(self, renewed_at: float | None) -> None:
        """Record that the store has acknowledged a renewal of the lease created for this lock.
        `renewed_at` is the renewal's send time.
        """
        # The store treats a lease renewal after the grant as confirmation that the client has
        # received the lock.
        if renewed_at is not None and renewed_at > self._known_at:
            self.confirmed()

    def confirmed(self) -> None:
        """Record that the store has accepted the client's confirmation that it received the
        lock.
        """
        if self.phase is Phase.GRANTED:
            self.phase = Phase.CONFIRMED

    def lost(self) -> bool:
        """Record that the lock was lost. Return whether it was held until now."""
        was_held = self.is_held
        if was_held:
            self.phase = Phase.LOST
        return was_held

    def released(self) -> bool:
        """Record that the lock was released. Return whether it was held until now."""
        was_held = self.is_held
        if self.phase is not Phase.LOST:
            self.phase = Phase.RELEASED
        return was_held

    @property
    def is_held(self) -> bool:
        """Whether the lock is held according to the latest information from the store."""
        return self.phase in (Phase.GRANTED, Phase.CONFIRMED)


class ReleaseBackoff:
    """The retry schedule for a lock release that the store has not acknowledged."""

    FIRST_S, MAX_S = 0.1, 2.0

    def __init__(self, now: float) -> None:
        """Start the retry schedule. `now` is the time at which the release first failed."""
        self._until = now + RELEASE_GIVE_UP_S
        self._tries = 0

    def pause_s(self, now: float, uniform: float) -> float | None:
        """Return the seconds until the next attempt, with jitter. Return None when the client
        should let the lease expire instead.
        """
        if now >= self._until:
            return None
        bound = min(self.MAX_S, self.FIRST_S * 2.0 ** min(self._tries, 10))
        self._tries += 1
        return bound * (0.5 + uniform / 2)


# -- Watches: where to resume, and which events were delivered already
# The store sends changes in revision order, and reports the last revision that it has sent
# completely. After a broken stream, the watch resumes at the next revision, without gaps or
# duplicates.


LOCK_WAIT_RETRY = RetrySettings(max_s=2.0, awaits_settings=True)
"""Retry settings for the stream of a waiting lock request."""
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
        repeated = sum(revision <= known for revision in revisions)
        sent = sum(revision == self._part for revision in revisions)
        if self._part > known:
            repeated += min(sent, max(0, self._had - self._sent))
            self._sent += sent
            self._had = max(self._had, self._sent)
        self.through = max(known, through)
        last = revisions[-1] if revisions else 0
        if last > self.through and last != self._part:
            self._part = last
            self._had = self._sent = sum(revision == last for revision in revisions)
        return repeated


# -- Concurrent `modify` calls on one key race, or queue if conflicts are frequent. Not thread-safe.
# Without contention, independent compare-and-set attempts are fastest. On a hot key, nearly all of
# them fail (98 % with 64 callers, measured on etcd), so the callers in one client form a queue.
#
# Queued writes are pipelined: each caller computes its value from the previous caller's value,
# without waiting for that write to be acknowledged. Every write is still a compare-and-set, so it
# fails safely if the previous write failed.
#
# As in TCP, the limit on writes in flight grows with each success and is halved after a conflict.


WEIGHT = 0.25
"""Weight of the latest attempt in the moving average of the conflict rate, which covers about four
attempts.
"""
QUEUE_RATE = 0.4
"""Conflict rate above which this client's `modify` calls on a key queue up instead of competing.

Queueing continues until the key has no callers left. A falling conflict rate does not stop it,
because queueing itself lowers that rate.
"""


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
        self._epoch = 0
        self._queue: deque[Waiter] = deque()
        self._holder: Waiter | None = None

    def attempted(self, *, conflict: bool) -> None:
        """Update the moving average of the key's conflict rate. If the rate is too high, make
        further `modify` calls on the key queue up.
        """
        self.rate += WEIGHT * (conflict - self.rate)
        self.queueing = self.queueing or self.rate > QUEUE_RATE

    def enter(self, place: Waiter) -> None:
        """Add a caller to the queue, and wake the caller immediately if it may proceed."""
        if self._holder is None and not self._under_way:
            self.tail_known = False  # Other clients may have written while this one was idle.
        self._queue.append(place)
        self._advance()

    def leave(self, place: Waiter) -> None:
        """Remove a caller from the queue, and wake the next caller."""
        if self._holder is place:
            self._holder = self._on_drained = None
        elif place in self._queue:
            self._queue.remove(place)
        self._advance()

    def when_drained(self, wake: Callable[[], None]) -> None:
        """Call `wake` as soon as no write is in flight. The caller must have the turn."""
        self._on_drained = wake
        self._advance()

    def observe(self, entry: Entry | None, calls: int) -> None:
        """Record the entry in a response. `calls` had started when its request was sent."""
        self.observed, self._observed_calls = entry, calls

    def is_tail_observed(self, call: int) -> bool:
        """Return whether `observed` proves that the key held `tail` after a call had started."""
        value = None if self.observed is None else self.observed.value
        return self.tail_known and call <= self._observed_calls and value == self.tail

    def sends(self, value: bytes) -> int:
        """Record that a write of `value` is being sent, and return the current epoch, a number that
        the writes that build on each other share. If the write fails, the caller must pass that
        epoch to `failed`.
        """
        self.tail, self.tail_known = value, True
        self._under_way += 1
        return self._epoch

    def succeeded(self) -> None:
        """Record a successful write, and allow one more concurrent write, up to the maximum."""
        self.window = min(self._window_max, self.window + 1)
        self._ended()

    def failed(self, epoch: int, *, known: bool, value: bytes | None = None) -> None:
        """Record a failed write, and halve the limit on writes in flight.

        Writes that build on each other share an `epoch` and fail together, so the limit is halved
        only once per epoch. If `known` is true, `value` is the key's actual value.
        """
        if epoch == self._epoch:
            self._epoch += 1
            self.tail, self.tail_known = value, known
            self.window = max(1, self.window // 2)
        self._ended()

    def _ended(self) -> None:
        self._under_way -= 1
        self._advance()

    def _advance(self) -> None:
        if self._on_drained is not None and not self._under_way:
            self._on_drained()
        if self._holder is None and self._queue and self._under_way < self.window:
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


# -- Optimistic transactions: the read set and the buffered writes
# The commit checks that the data that the transaction read is unchanged:
# - A key must have the same mod_revision, or must still be absent.
# - A prefix must have the same number of keys, and each of those keys must be unchanged.
# Reads see the transaction's own writes.


COMPARED_MAX = 256
"""The maximum number of comparisons that the store allows in one condition."""


class ReadSet:
    """The reads and buffered writes of one optimistic transaction."""

    def __init__(self) -> None:
        self.keys: dict[bytes, Entry | None] = {}
        self.prefixes: dict[bytes, tuple[Entry, ...]] = {}
        self.values: dict[bytes, bytes | None] = {}
        """The values that the transaction has written, by key. None marks a deleted key."""
        self.operations: dict[bytes, Operation] = {}
        self.actions: dict[bytes, list[Action | str]] = {}

    def write(self, key: bytes, operation: Operation, value: bytes | None) -> None:
        """Buffer a put, or a delete if `value` is None, replacing earlier operations on the key."""
        if operation.message.put.keep_lease and self._has_replaced(key):
            # The lease to keep is that of the replaced put. A delete leaves no lease.
            put, earlier = operation.message.put, self.operations[key].message.put
            put.CopyFrom(earlier)
            put.key, put.value = key, value or b""
        self.actions.pop(key, None)
        self.operations[key] = operation
        self.values[key] = value

    def _has_replaced(self, key: bytes) -> bool:
        """Return whether the transaction's last change to a key is a put or a delete."""
        return key in self.values or self.actions.get(key, [])[-1:] == [delete()]

    def update(self, key: bytes, actions: Sequence[Action | str]) -> list[Action | str]:
        """Return the update actions that are already buffered for a key, followed by the new
        actions.
        """
        if key in self.values:
            raise InvalidRequest(
                f"cannot update {key!r}: it was put or deleted earlier in this transaction. "
                "Compute the change yourself, and put its final value instead"
            )
        return self.actions.setdefault(key, []) + list(actions)

    def seen(self, key: bytes) -> Entry | None:
        """Return the entry of a key that the transaction has read or written, including buffered
        writes.
        """
        if key in self.actions:
            raise InvalidRequest(
                f"cannot read {key!r}: it was updated in this transaction, so its value is unknown "
                "until the commit"
            )
        entry = self.keys.get(key)
        if key not in self.values:
            return entry
        value = self.values[key]
        if value is None:
            return None
        if entry is None:
            return Entry(key, value, 0, 0, 0)
        return Entry(
            key, value, entry.version, entry.mod_revision, entry.create_revision, entry.lease_id
        )

    def knows(self, key: bytes) -> bool:
        """Whether the transaction has already read or written a key, so that reading the key needs
        no request.
        """
        return key in self.keys or key in self.operations

    def listed(self, prefix: bytes) -> list[Entry]:
        """Return the entries under a prefix that the transaction has read, including buffered
        writes.
        """
        read = self.prefixes[prefix]
        self.keys.update({entry.key: entry for entry in read})
        mine = {key for key in self.operations if key.startswith(prefix)}
        seen = (self.seen(key) for key in sorted(mine | {entry.key for entry in read}))
        return [entry for entry in seen if entry is not None]

    def condition(self) -> Condition | None:
        """Return the condition that verifies all reads at the commit, or None if nothing was
        read.
        """
        clauses: list[Condition] = []
        for key, entry in self.keys.items():
            clauses.append(
                ~exists(key) if entry is None else mod_revision(key) == entry.mod_revision
            )
        clauses.extend(count(prefix) == len(read) for prefix, read in self.prefixes.items())
        if len(clauses) > COMPARED_MAX:
            raise InvalidRequest(
                f"the transaction is too large: it read {len(clauses)} keys and prefixes, but the "
                f"commit can check at most {COMPARED_MAX} for conflicts"
            )
        return All(tuple(clauses)) if clauses else None

    def changed(self, unmet: Unmet) -> list[bytes]:
        """Return the keys or prefixes that caused a transaction conflict.

        Normally these are the keys that changed after they were read. If none changed, a new key
        must have caused the conflict, so all prefixes that were read are returned. If the store's
        response has no details, everything that was read is returned.
        """
        if unmet.entries_omitted:
            return [*self.keys, *self.prefixes]
        keys = []
        for key, entry in self.keys.items():
            if revision_of(unmet.entry(key)) != revision_of(entry):
                keys.append(key)
        return keys or list(self.prefixes)
