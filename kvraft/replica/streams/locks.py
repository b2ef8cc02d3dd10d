"""Tracks the clients that wait for locks, and releases their requests if they disconnect."""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice, takewhile
from math import inf

from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.commands import (
    Acquire,
    Attach,
    Command,
    Outcome,
    Reason,
    Release,
    is_about_turn,
)
from kvraft.core.format.limits import RequestLimits
from kvraft.core.format.results import AcquireResult, LockRequestState, Refused
from kvraft.core.machine import EntryResult
from kvraft.core.view import StoreView
from kvraft.replica.access.credentials import (
    ANONYMOUS_PERMIT,
    Permit,
    Permits,
    UnixClock,
    all_of,
    no_clock,
)
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Deadlines, Done, RequestFailure
from kvraft.replica.streams.alarm import Alarm
from kvraft.replica.streams.watch_buffers import AT_ONCE
from kvraft.scheduling.reserve import Reserve
from kvraft.scheduling.scheduler import Job, Priority

# -- One stream
#
# A stream reports the current state of its lock request, and may skip intermediate states.


@dataclass(slots=True, eq=False)
class Waiter:
    """Tracks one client's lock request for the Acquire stream that reports the request's state."""

    _hub: LockHub
    command: Acquire
    _on_news: Callable[[], None]
    permit: Permit = ANONYMOUS_PERMIT
    is_tracked: bool = False
    """Whether the client's permission to lock is rechecked when access rights change."""
    _news: AcquireResult | None = None
    acquisition: AcquireResult | None = None
    """State of the lock request as this node knows it; None before the first response."""
    ended: Answer | RequestFailure | None = None
    """The error that closed the stream, such as a rejected lock request; None if there is none."""
    is_answered: bool = False
    index: int = 0
    """Log index of the Acquire command that this stream submitted; 0 if unknown."""
    revision: int = 0
    """The store's revision after this stream's Acquire command was applied."""
    asked_again: int = 0
    """Log index at which any client last repeated this lock request."""
    has_entered: bool = False
    """Whether the lock request was queued or granted during this stream. If not, the request may
    belong to an earlier stream of the same client, and must not be released.
    """
    deadline: float = 0.0
    """Time of the next check of the request's position in the lock's queue."""
    is_due: bool = False
    """Whether the stream is already scheduled to be woken."""
    is_finished: bool = False
    is_closed: bool = False

    @property
    def key(self) -> bytes:
        """The client-chosen key that identifies the lock request."""
        return self.command.key

    @property
    def is_queued(self) -> bool:
        """Whether the lock request is queued, as far as this node knows."""
        return self.acquisition is not None and self.acquisition.standing is LockRequestState.QUEUED

    def lives_by_its_lease(self, attach_ms: int) -> bool:
        """Return whether the lock request needs no keepalives other than its lease's renewals.

        This is true if the request has its own lease, and the lease's TTL does not exceed the
        request's keepalive timeout (`attach_ms`).
        """
        ttl_ms = self.command.ttl_ms
        return ttl_ms is not None and ttl_ms <= attach_ms

    @property
    def has_news(self) -> bool:
        return self._news is not None or (self.ended is not None and not self.is_closed)

    def take(self) -> AcquireResult | None:
        """Return the lock request's state if it has changed since the last call, else None."""
        news, self._news = self._news, None
        return news

    def learn(self, acquisition: AcquireResult) -> bool:
        """Store the lock request's latest state, and return whether the state has changed."""
        if acquisition == self.acquisition or self.ended is not None:
            return False
        self.acquisition = self._news = acquisition
        return True

    def wake(self) -> None:
        self.is_due = False
        if not self.is_closed:
            self._on_news()

    def end(self, why: Answer | RequestFailure) -> None:
        if self.ended is None:
            self.ended, self._news = why, None
            self.wake()

    def finish(self) -> None:
        """Mark the stream as finished, because the client may have received the final result."""
        self.is_finished = True

    def close(self) -> None:
        """Close the stream. If no final state was sent, the lock request counts as abandoned."""
        if not self.is_closed:
            self.is_closed = True
            self._hub.on_closed(self)


# -- Releasing the lock requests of broken streams
#
# A closed stream can mean that the client cancelled, or that it lost its connection and will retry.
# The node therefore waits for a grace period before it releases the client's lock request. It skips
# the release if the log shows that the client has retried or has confirmed holding the lock. If the
# release fails, the request eventually expires because it gets no more keepalives.
#
# The client's retry needs a working cluster. The grace period is therefore counted in probes that
# pass through the log, so it stands still while the leader stalls or this node lags.


Submit = Callable[[Command, float, Done], object]
PROBE = Attach(((1 << 63) - 1,))
"""A no-op command: a keepalive for a nonexistent lock request, which all versions ignore."""


class _Probes:
    """Sends no-op commands (probes) through the log, to check that the cluster commits entries.

    Probes are sent one at a time, with pauses in between.
    """

    def __init__(self, limits: ReplicaLimits, store: StoreView, submit: Submit) -> None:
        self._limits = limits
        self._store = store
        self._submit = submit
        self.applied = 0
        """Number of probes that this node has applied."""
        self.failed_after = -inf
        """The value of `applied` when a probe last failed."""
        self._next_at = 0.0
        self._awaited_index = inf

    def step(self, now: float) -> None:
        pause_s = self._limits.lock_probe_ms / 1000

        def done(outcome: Answer | RequestFailure) -> None:
            if isinstance(outcome, Answer):
                self._awaited_index = outcome.index
            else:
                self.failed_after, self._next_at = self.applied, now + pause_s

        if self._store.index >= self._awaited_index:
            self.applied += 1
            self._awaited_index, self._next_at = inf, now + pause_s
        elif now >= self._next_at:
            self._next_at = inf
            self._submit(PROBE, now + self._limits.lock_grace_ms / 1000, done)


@dataclass(slots=True, eq=False)
class _PendingRelease:
    command: Release
    index: int
    deadline: float
    """The time of the next release attempt, measured in applied probes (no-op log entries)."""
    give_up_at: float
    unauthorized: Permit | None
    """The client's credential, if the store never answered the lock request; otherwise None. The
    release is then sent as that client, because the client may not own the request.
    """


class PendingReleases:
    """Releases the lock requests of disconnected clients after a grace period."""

    def __init__(self, limits: ReplicaLimits, store: StoreView, submit: Submit) -> None:
        self._limits = limits
        self._store = store
        self._submit = submit
        self.by_key: dict[bytes, _PendingRelease] = {}
        """The pending releases, oldest first."""
        self._probes = _Probes(limits, store, submit)
        self._grace_probes = limits.lock_grace_ms // limits.lock_probe_ms + 2
        """The grace period, as a number of applied probes (no-op log entries). It includes two
        extra probes. The first probe can be applied at once, so it measures no time. The last probe
        adds one more pause, so that a client's retry that was stalled together with the previous
        probe is applied before the release.
        """
        self._deadlines: Deadlines[_PendingRelease] = Deadlines()

    def add(self, waiter: Waiter, now: float) -> None:
        """Schedule releasing a lock request whose client is gone.

        If a lease was created just for this request, the release also revokes that lease.
        """
        end_lease, of_turn = waiter.command.ttl_ms is not None, is_about_turn(waiter.command)
        command = Release(waiter.key, end_lease=end_lease, unless_confirmed=True, of_turn=of_turn)
        give_up_at = now + self._store.limits.attach_ms / 1000
        release_at = self._probes.applied + self._grace_probes
        unauthorized = waiter.permit if waiter.acquisition is None else None
        pending = _PendingRelease(command, waiter.index, release_at, give_up_at, unauthorized)
        self._drop(waiter.key)
        self.by_key[waiter.key] = pending
        self._deadlines.add(pending)

    def on_asked_again(self, key: bytes, index: int) -> None:
        """Cancel a pending release, because a client has repeated the lock request."""
        pending = self.by_key.get(key)
        if pending is not None and index > pending.index:
            self._drop(key)

    def step(self, now: float) -> None:
        """Release the lock requests whose grace period has passed."""
        for old in list(takewhile(lambda key: now >= self.by_key[key].give_up_at, self.by_key)):
            self._drop(old)
        probes = self._probes
        probes.step(now)
        if probes.applied < probes.failed_after + self._grace_probes:
            return  # the retries of clients may have failed too, so they get a new grace period
        for pending in self._deadlines.take_due(probes.applied):
            key = pending.command.key
            assert key is not None, "a pending release has a key"
            found = self._store.acquisition(key)
            if found is not None and found.standing is LockRequestState.ENDED:
                del self.by_key[key]
            else:
                self._release(key, pending)

    def clear(self) -> None:
        """Cancel all scheduled lock releases, as this node may have missed a client's retry."""
        for key in list(self.by_key):
            self._drop(key)

    def _release(self, key: bytes, pending: _PendingRelease) -> None:
        def done(outcome: Answer | RequestFailure) -> None:
            if self.by_key.get(key) is not pending:
                return
            if isinstance(outcome, Answer):
                del self.by_key[key]
            else:
                pending.deadline = self._probes.applied + self._grace_probes
                self._deadlines.add(pending)

        access, client = self._store.access, pending.unauthorized
        if client is None:
            self._submit(access.as_node(pending.command), pending.give_up_at, done)
        else:
            self._submit(client.credential.wrap(access, pending.command), pending.give_up_at, done)

    def _drop(self, key: bytes) -> None:
        pending = self.by_key.pop(key, None)
        if pending is not None:
            self._deadlines.discard(pending)


# -- All streams of one node
#
# `LockHub` wakes a client's stream whenever the state of its lock request changes. It also sends
# batched keepalives for the queued requests that need them. If this node can no longer track the
# requests, it closes the streams with an error. Clients then retry on another node, without losing
# their position in the lock's queue.


ATTACHED_PLACES = RequestLimits().attached_places
ATTACHES_A_LIMIT = 3
"""Number of keepalives sent per timeout period of a lock request. Losing one is harmless."""


class LockHub:
    """Tracks the lock requests of this node's clients, and notifies them of changes."""

    def __init__(
        self,
        alarm: Alarm,
        limits: ReplicaLimits,
        store: StoreView,
        submit: Submit,
        unix_ms: UnixClock = no_clock,
    ) -> None:
        self._alarm = alarm
        self._limits = limits
        self._store = store
        self._submit = submit
        self._waiters: dict[Waiter, str] = {}
        """The open streams, each with its client's connection."""
        self._reserve = Reserve()
        self._by_key: dict[bytes, list[Waiter]] = {}
        self._permits: Permits[Waiter] = Permits(unix_ms, self._revoke)
        self._checking = Job(alarm.scheduler, Priority.BULK, self._check_some)
        self._position_checks: Deadlines[Waiter] = Deadlines()
        self._to_wake: deque[Waiter] = deque()
        self._wakes_left = limits.lock_wakes
        self._pending = PendingReleases(limits, store, submit)
        self._attach_at = 0.0
        self._led_at = alarm.now()
        self._stopped: str | None = None

    def __len__(self) -> int:
        return len(self._waiters)

    @property
    def is_busy(self) -> bool:
        return bool(self._waiters or self._pending.by_key)

    def acquire(
        self,
        command: Acquire,
        deadline: float,
        on_news: Callable[[], None],
        permit: Permit = ANONYMOUS_PERMIT,
        submit: Submit | None = None,
    ) -> Waiter | RequestFailure:
        """Submit a lock request and track its state. `deadline` applies to the first response.

        By default, the request is submitted as the user of `permit`. If `submit` is given, it is
        called with the unwrapped command instead. The stream ends if the user loses the permission
        for the locks while the request is waiting.
        """
        failure = self._rejection(command)
        if failure is not None:
            return failure
        if not self._waiters:
            self._attach_at = self._alarm.now() + self._attach_period_s()
        waiter = Waiter(self, command, on_news, permit)
        self._waiters[waiter] = connection = self._alarm.scheduler.origin.connection
        self._reserve.add(connection, 1)
        self._by_key.setdefault(command.key, []).append(waiter)
        sent: Command = command
        if submit is None and permit.credential.proofs:
            sent = permit.credential.wrap(self._store.access, command)
        (submit or self._submit)(sent, deadline, lambda outcome: self._answered(waiter, outcome))
        return waiter

    def feed(self, applied: EntryResult) -> None:
        """Notify the streams whose lock requests changed. Call this after each log entry."""
        if not self._waiters and not self._pending.by_key:
            return
        store = self._store
        if applied.rights_changed:
            self._review_rights()
        for command in applied.commands:
            if isinstance(command, Acquire):
                self._on_asked(command.key, store.index)
        for change in applied.lock_changes:
            for waiter in self._by_key.get(change.key, ()):
                waiter.has_entered |= change.kind is not LockRequestState.ENDED
                self._refresh(waiter)
        for command in applied.commands:
            if isinstance(command, Acquire):
                self._forget_closed(self._by_key.get(command.key, ()))
        # Wake the streams at once, so that the next holder gets a released lock without delay.
        self._wake_some()

    def replaced(self) -> None:
        """Close all lock streams after a snapshot install, as they may have missed updates."""
        self._pending.clear()
        text = "this node lost track of the lock request while installing a snapshot"
        advice = "repeat the lock request with the same request key"
        self._end_all(RequestFailure(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text, advice=advice))

    def tick(self, now: float, *, is_led: bool) -> None:
        """Send due keepalives, releases and updates. `is_led` means that a leader is known."""
        self._wakes_left = self._limits.lock_wakes
        if is_led:
            self._led_at = now
        if self._pending.by_key:
            self._pending.step(now)
        if not self._waiters:
            self._to_wake.clear()
            return
        leaderless_ms = self._limits.watch_leaderless_ms
        if not is_led and (now - self._led_at) * 1000 >= leaderless_ms:
            text = f"this node has been without a leader for {leaderless_ms} ms"
            retry_ms = self._limits.retry_ms
            self._end_all(
                RequestFailure(Reason.NO_QUORUM, Outcome.UNKNOWN, text, retry_after_ms=retry_ms)
            )
            return
        if self._permits.expires_unix_ms:
            self._review_rights()
        self._check_positions(now)
        if now >= self._attach_at:
            self._attach(now)
        if self._to_wake:
            self._wake_some()

    def revoke_all(self, refused: Refused) -> None:
        """Close all lock streams, because no client may use this node any more."""
        self._end_all(RequestFailure(refused.reason, Outcome.UNKNOWN, refused.message))

    def stop(self, message: str, leader: str | None) -> None:
        """Close all lock streams at shutdown. Clients can resume their requests elsewhere."""
        self._stopped = message
        self._end_all(RequestFailure(Reason.SHUTTING_DOWN, Outcome.UNKNOWN, message, leader))

    # -- called by the streams

    def on_closed(self, waiter: Waiter) -> None:
        """Stop tracking a closed stream, unless its Acquire command is still pending."""
        is_over = waiter.is_finished or waiter.ended is not None
        if waiter.is_answered and (is_over or self._store.index >= waiter.index):
            self._forget(waiter)

    # -- internal methods

    def _rejection(self, command: Acquire) -> RequestFailure | None:
        if self._stopped is not None:
            return RequestFailure(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, self._stopped)
        limit = self._limits.lock_streams
        beyond = self._reserve.beyond(limit, self._alarm.scheduler.origin.connection)
        if len(self._waiters) >= limit + beyond and self._store.would_wait(command):
            text = f"too many lock requests are waiting on this node (limit {limit})"
            return RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=1000)
        return None

    def _answered(self, waiter: Waiter, outcome: Answer | RequestFailure) -> None:
        waiter.is_answered = True
        if isinstance(outcome, Answer):
            waiter.index, waiter.revision = outcome.index, outcome.revision
            result = outcome.result
            if isinstance(result, AcquireResult):
                self._learn_first(waiter, result)
            else:
                waiter.end(outcome)
        elif outcome.outcome is Outcome.NOT_APPLIED or not waiter.is_closed:
            waiter.end(outcome)
        self._forget_closed([waiter])

    def _learn_first(self, waiter: Waiter, result: AcquireResult) -> None:
        queued = result.standing is LockRequestState.QUEUED
        waiter.has_entered |= queued
        if self._store.index >= waiter.index:
            if queued:
                self._track(waiter)
            result = self._store.acquisition(waiter.key) or result
        if waiter.learn(result):
            waiter.wake()
        if waiter.is_queued:
            self._schedule(waiter, self._alarm.now())

    def _forget_closed(self, waiters: Iterable[Waiter]) -> None:
        for waiter in [each for each in waiters if each.is_closed]:
            self.on_closed(waiter)

    def _forget(self, waiter: Waiter) -> None:
        if waiter not in self._waiters:
            return
        self._reserve.add(self._waiters.pop(waiter), -1)
        self._position_checks.discard(waiter)
        if waiter.is_tracked:
            self._permits.discard(waiter)
        others = self._by_key[waiter.key]
        others.remove(waiter)
        if not others:
            del self._by_key[waiter.key]
        if self._is_abandoned(waiter):
            self._pending.add(waiter, self._alarm.now())

    def _is_abandoned(self, waiter: Waiter) -> bool:
        if waiter.is_finished or waiter.ended is not None:
            return False
        if waiter.acquisition is None:
            return True  # no result has arrived yet, but the request may have been applied
        is_over = waiter.acquisition.standing is LockRequestState.ENDED
        return waiter.has_entered and not is_over and waiter.asked_again <= waiter.index

    def _on_asked(self, key: bytes, index: int) -> None:
        self._pending.on_asked_again(key, index)
        for waiter in self._by_key.get(key, ()):
            waiter.asked_again = index

    def _refresh(self, waiter: Waiter) -> None:
        store = self._store
        if not waiter.index or store.index < waiter.index:
            return
        self._permits.check_now(waiter, store)
        if not waiter.is_tracked and waiter.is_queued:
            self._track(waiter)
        acquisition = store.acquisition(waiter.key)
        if acquisition is not None and waiter.learn(acquisition) and not waiter.is_due:
            waiter.is_due = True
            self._to_wake.append(waiter)

    def _track(self, waiter: Waiter) -> None:
        """Start rechecking a waiting client's permission to lock whenever access rights change.

        This node must already have applied the client's lock request.
        """
        command = waiter.command
        verbs = (Verb.READ, Verb.WRITE) if is_about_turn(command) else (Verb.LOCK,)
        requirement = all_of([Grant.of_key(verb, name) for name in command.names for verb in verbs])
        waiter.is_tracked = True
        self._permits.add(waiter, waiter.permit, requirement, self._store)

    def _review_rights(self) -> None:
        """Recheck a few streams now, and the others in slices. The delay is safe, because the store
        itself checks the rights before it grants a lock.
        """
        if self._permits.review(self._store, AT_ONCE):
            self._checking.wake()

    def _check_some(self) -> bool:
        for waiter in list(islice(self._permits.unchecked, AT_ONCE)):
            self._permits.check_now(waiter, self._store)
            if self._alarm.scheduler.should_yield():
                break
        return bool(self._permits.unchecked)

    def _revoke(self, waiter: Waiter, refused: Refused) -> None:
        """End the stream of a client that is no longer authorized, unless it holds the lock.

        The store never grants the waiting request of such a client.
        """
        found = self._store.acquisition(waiter.key)
        if found is None or found.standing is not LockRequestState.GRANTED:
            waiter.end(RequestFailure(refused.reason, Outcome.NOT_APPLIED, refused.message))

    def _check_positions(self, now: float) -> None:
        for waiter in self._position_checks.take_due(now):
            if waiter.is_queued:
                self._refresh(waiter)
                self._schedule(waiter, now)

    def _schedule(self, waiter: Waiter, now: float) -> None:
        limits = self._limits
        period_ms = max(limits.lock_position_ms, len(self._waiters) * limits.lock_pause_ms)
        waiter.deadline = now + period_ms / 1000
        self._position_checks.add(waiter)

    def _attach(self, now: float) -> None:
        period_s = self._attach_period_s()
        self._attach_at = now + period_s
        retry_at = now + min(period_s, self._limits.lock_retry_ms / 1000)

        def done(outcome: Answer | RequestFailure) -> None:
            if isinstance(outcome, RequestFailure):
                self._attach_at = min(self._attach_at, retry_at)

        longest_ms = self._store.limits.attach_ms
        standings = (
            waiter.acquisition
            for waiter in self._waiters
            if waiter.is_queued and not (waiter.ended or waiter.lives_by_its_lease(longest_ms))
        )
        places = sorted({each.place for each in standings if each is not None})
        for start in range(0, len(places), ATTACHED_PLACES):
            chunk = tuple(places[start : start + ATTACHED_PLACES])
            self._submit(Attach(chunk), self._attach_at, done)

    def _attach_period_s(self) -> float:
        return self._store.limits.attach_ms / ATTACHES_A_LIMIT / 1000

    def _end_all(self, why: RequestFailure) -> None:
        for waiter in list(self._waiters):
            waiter.end(why)
        self._forget_closed(self._waiters)

    def _wake_some(self) -> None:
        while self._to_wake and self._wakes_left:
            waiter = self._to_wake.popleft()
            if not waiter.is_closed:  # skip closed streams, of which there can be thousands
                self._wakes_left -= 1
                waiter.wake()
        if self._to_wake:
            self._alarm.wake()
