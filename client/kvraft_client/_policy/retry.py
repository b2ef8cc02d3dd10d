"""Decides whether and when to retry a failed call."""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from kvraft_client._policy.endpoints import Endpoints
from kvraft_client._policy.failures import Effect, Failure, Outcome, Trait, may_retry

# -- The retry budget that all calls of one client share, which prevents retry storms


OWN_TRIES = 8
"""Number of retries per call that bypass the client's retry rate limit, unless the store is
overloaded. These retries take about a second, which is enough for a leader election.
"""
BURST = 500
"""Number of retries that the client-wide rate limit allows in a burst, enough for 64 callers to
retry eight times each.
"""
PER_SECOND = 200.0
"""Sustained number of retries per second that one client allows. Further retries are delayed rather
than rejected.
"""


class RetryBudget:
    """A token bucket that limits the rate of retries. Each retry takes a token, and waits if no
    token is available.
    """

    def __init__(self, burst: float = BURST, per_second: float = PER_SECOND) -> None:
        self._burst, self._per_second = burst, per_second
        self._tokens = burst
        self._at: float | None = None

    def take(self, now: float, deadline: float = inf) -> float:
        """Return the seconds to wait for a retry's token, and reserve it unless the wait would
        reach the call's `deadline`. Tokens for calls that give up would delay all later retries.
        """
        if self._at is not None and now > self._at:
            self._tokens = min(self._burst, self._tokens + (now - self._at) * self._per_second)
        self._at = now if self._at is None else max(self._at, now)
        wait_s = max(0.0, (1 - self._tokens) / self._per_second)
        if now + wait_s < deadline:
            self._tokens -= 1
        return wait_s


# -- Whether to retry, and when
# Retries use exponential backoff with full jitter (Brooker 2015, "Exponential Backoff And Jitter",
# AWS Architecture Blog). Each delay is chosen uniformly between 0 and a bound, and the bound
# doubles after each delay.


@dataclass(frozen=True, slots=True)
class RetrySettings:
    """The timeouts and backoff limits for retries. Times are in seconds."""

    first_s: float = 0.02
    """Upper bound of the first backoff, about one or two round trips."""
    max_s: float = 0.2
    """Upper bound of later backoffs. Shorter than an election, so that a new leader is found
    quickly.
    """
    probe_s: float = 1.0
    """Timeout for connecting to an endpoint and receiving its response to a status request."""
    attempt_s: float = 1.5
    """Timeout of one retryable attempt. Even a node without a quorum responds within 1.1 s, so
    waiting much longer is useless.
    """
    login_s: float = 3.0
    """Timeout of one login, which includes hashing the password."""
    reserve_s: float = 0.1
    """Minimum time that a call must have left for a mutation to be sent or retried. Capped at a
    tenth of the call's timeout.

    With less time, the attempt would probably time out, and leave the mutation's outcome unknown.
    """
    rounds_free: int = 16
    rounds_per_s: float = 10.0
    """Number of backoffs that a call may make per second of its timeout, in addition to
    `rounds_free`. The limit keeps short random delays from causing hundreds of retries per second.
    """
    awaits_settings: bool = False
    """Whether to keep retrying when all endpoints fail TLS verification. This lets a watch survive
    until an expired certificate is replaced.
    """
    leaves_full_nodes: bool = False
    """Whether to try another endpoint immediately after an OVERLOAD error. Suits requests for which
    the error concerns only the node that reports it.
    """
    resend_s: float = 300.0
    """Seconds after the first attempt during which a mutation may be retried. The store remembers
    an idempotency key for twice this long, so a retry can never apply the mutation twice.
    """

    def reserve(self, timeout_s: float) -> float:
        """Return the seconds that a call with this timeout must have left to send a mutation."""
        return min(self.reserve_s, timeout_s / 10)

    def attempt_limit(self, effect: Effect, left_s: float) -> float:
        """Return the timeout of an attempt, given the call's remaining seconds.

        A mutation without a request ID gets all the remaining time, because it cannot be retried
        after a timeout.
        """
        if effect is Effect.MUTATION or left_s < self.attempt_s:
            return left_s
        return self.attempt_s


_ROUNDS_SILENT = 9
"""Number of retries with backoff when a member does not respond and may still be starting. The
retries take about one second in total.
"""
_ROUNDS_NO_SPACE = 2
"""Number of retries after a NO_SPACE error. If the leader's disk is full, another node soon takes
over, so a retry can succeed. The number is small because no retry helps if the store has reached
its size limit.
"""
_ROUNDS: dict[str | None, int] = {
    "MEMBER_SILENT": _ROUNDS_SILENT,
    "NO_SPACE": _ROUNDS_NO_SPACE,
}
STALL_S = 0.1
"""A client that notices a timeout this late has stalled, and may have missed the response."""


class Attempts:
    """The retry state of one call, from its first attempt to its response or final error."""

    def __init__(
        self,
        effect: Effect,
        now: float,
        timeout_s: float,
        settings: RetrySettings,
        *,
        shared: RetryBudget | None = None,
    ) -> None:
        """Start a call with the deadline `now + timeout_s`. `shared` is the rate limit for retries
        that all calls of the client share.
        """
        self.effect = effect
        self._is_mutation = effect in (Effect.MUTATION, Effect.IDENTIFIED)
        self.begun_at, self.deadline = now, now + timeout_s
        self.last: Failure | None = None
        """The failure to report. An error from the store takes precedence over a connection
        error.
        """
        self.interrupt: Callable[[], None] | None = None
        """Called before each wait for an endpoint. It ends the call by raising an exception."""
        self.has_fresh_token = False
        """Whether the client has logged in or read its token file again for this call."""
        self.token_checked_at = now
        """The time as of which this call's access token is known to be current. If the client has
        logged in since then, a retry will carry a newer token.
        """
        self.has_queued = self._has_stalled = False
        """`has_queued` says whether the call has waited for the call limit."""
        self.due_at = inf
        """The time at which the request in flight times out, which may be a probe or a login."""
        self._unreached: dict[str, Failure] = {}
        """The latest connection failure of each unreachable endpoint."""
        self._maybe_applied = False
        self._settings = settings
        self._reserve_s = settings.reserve(timeout_s)
        self._tried: list[str] = []
        self._has_others = False
        """Whether any endpoint is untried, apart from the one that was chosen last."""
        self._failures = 0
        self._all_misfits = not settings.awaits_settings
        """Whether every attempt so far failed because of wrong TLS or port settings."""
        self._all_unfit = True
        """Whether every attempt so far reached a different cluster or a node that is too old for
        the method.
        """
        self._waits = 0
        self._budget = settings.rounds_free + int(settings.rounds_per_s * timeout_s)
        self._shared = shared
        self.maybe_applied_at: float | None = None
        """The send time of the first attempt with an unknown outcome."""
        self._first_sent_at: float | None = None
        self._sent_at = now
        self._limit_s = self._patience_s = 0.0
        """`_limit_s` is the timeout of the last attempt, and `_patience_s` is the minimum timeout
        of the next. An attempt that times out doubles the timeout, to allow for slow links.
        """

    @property
    def outcome(self) -> Outcome:
        """The outcome of the whole call: UNKNOWN if any attempt may have been applied."""
        return Outcome.UNKNOWN if self._maybe_applied else Outcome.NOT_APPLIED

    @property
    def unreached(self) -> list[str]:
        """The endpoints to which this call has failed to connect."""
        return list(self._unreached)

    @property
    def is_futile(self) -> bool:
        """Whether a failed call would also have failed with more time: the request or the client's
        certificate was refused, or no endpoint fits the client's settings.
        """
        last = self.last
        if last is None:
            return False
        is_refused = not may_retry(last, Effect.READ) or last.is_tls_alert
        return is_refused or (self._failures > 0 and (self._all_misfits or self._all_unfit))

    @property
    def retry_deadline(self) -> float:
        """The time after which no retry may start."""
        return self.deadline - self._reserve_s if self._is_mutation else self.deadline

    def endpoint(self, endpoints: Endpoints, now: float) -> str:
        """Return the endpoint for the next attempt. Each endpoint is tried once before any is tried
        again.
        """
        chosen = endpoints.choose(now, self._tried)
        if chosen is None:
            self._tried.clear()
            chosen = endpoints.choose(now)
        if chosen is None:  # Cannot happen, because there is always at least one endpoint.
            raise AssertionError("no endpoint")
        self._has_others = len(endpoints.addresses) > len(self._tried) + 1
        return chosen

    def probe_limit(self, now: float, patience: float = 1.0) -> float:
        """Return the timeout of an endpoint's health check.

        The factor `patience` can lengthen the default timeout, up to half of the call's remaining
        time.
        """
        left_s, usual_s = max(0.0, self.deadline - now), self._settings.probe_s
        return min(self._connect_limit(now), max(usual_s, min(left_s / 2, usual_s * patience)))

    def request_limit(self, now: float, wanted_s: float) -> float:
        """Return the timeout of a login, or of a probe over a slow link."""
        return min(self._connect_limit(now), wanted_s)

    def _connect_limit(self, now: float) -> float:
        """Return the time for reaching one endpoint, which leaves half for the untried ones."""
        left_s = max(0.0, self.deadline - now)
        return left_s / 2 if self._has_others else left_s

    def limit(self, now: float) -> float:
        """Return the timeout of the next attempt, or 0 if it is too late to send the request."""
        left = max(0.0, self.deadline - now)
        self._sent_at = now
        if self._is_mutation and left < self._reserve_s:
            return 0.0
        if self.effect is Effect.IDENTIFIED:
            if self._first_sent_at is None:
                self._first_sent_at = now
            if self._is_too_late(now):
                return 0.0
        least_s = self._settings.attempt_limit(self.effect, left)
        self._limit_s = min(left, max(least_s, self._patience_s))
        self.due_at = now + self._limit_s
        return self._limit_s

    def excuses(self, failure: Failure, now: float) -> bool:
        """Return whether the client has caused the timeout of an attempt: either the wait for
        the call limit has left too little time, or the client has stalled.

        Only one stall of a call counts, so that a client that is always late leaves a dead node.
        """
        late_s, self.due_at = now - self.due_at, inf
        if failure.code != "DEADLINE_EXCEEDED" or failure.reason is not None:
            return False
        if late_s > STALL_S and not self._has_stalled:
            self._has_stalled = True
            return True
        return self.has_queued and 0 < self._limit_s < self._settings.attempt_s

    def _is_too_late(self, now: float) -> bool:
        """Return whether the store might have forgotten the request ID by the time that a retry
        arrives.
        """
        first = self._first_sent_at
        return first is not None and now - first > self._settings.resend_s

    def failed(
        self, failure: Failure, endpoints: Endpoints, now: float, random: Callable[[], float]
    ) -> float | None:
        """Handle a failed attempt. Return the seconds to wait before the next attempt, or None to
        give up.
        """
        if failure.code == "DEADLINE_EXCEEDED" and not failure.is_excused:
            self._patience_s = 2 * self._limit_s
        before = self._maybe_applied
        if failure.outcome_of(self.effect) is Outcome.UNKNOWN:
            self._maybe_applied = True
            if self.maybe_applied_at is None:
                self.maybe_applied_at = self._sent_at
        self.last = self._to_report(failure)
        if not may_retry(failure, self.effect):
            self.last = failure
            self._maybe_applied = self._stays_unknown(failure, before=before)
            return None
        if failure.endpoint not in self._tried:
            self._tried.append(failure.endpoint)
        if self._goes_elsewhere(failure) and len(self._tried) < len(endpoints.addresses):
            wait = 0.0
        else:
            wait = self._back_off(failure, random)
        self._failures += 1
        if self._shared is not None and (
            self._failures > OWN_TRIES or failure.reason == "OVERLOAD"
        ):
            wait = max(wait, self._shared.take(now, self.retry_deadline))
        self._all_unfit &= failure.has(Trait.FOREIGN)
        is_over = self._waits > self._rounds(failure) or (self._all_unfit and wait > 0.0)
        if is_over or now + wait >= self.retry_deadline:
            return None
        if self._is_too_late(now + wait):
            return None
        return wait

    def _to_report(self, failure: Failure) -> Failure:
        """Return the most informative failure so far. "Connection refused" is the least
        informative.
        """
        if failure.reason is not None:
            return failure
        if self.last is not None and self.last.reason is not None:
            return self.last
        if failure.sent:
            return failure
        self._unreached.pop(failure.endpoint, None)
        # After the `pop` above, this adds the endpoint at the end, so the dict stays ordered by
        # time of failure.
        self._unreached[failure.endpoint] = failure
        telling = [each for each in self._unreached.values() if not each.is_refusal]
        return telling[-1] if telling else failure

    def _rounds(self, failure: Failure) -> int:
        """Return the maximum number of backoffs for this kind of failure."""
        self._all_misfits &= failure.is_misconfigured
        return _ROUNDS_SILENT if self._all_misfits else _ROUNDS.get(failure.reason, self._budget)

    def _stays_unknown(self, failure: Failure, *, before: bool) -> bool:
        """Return whether a call that failed with a non-retryable error may still have been applied.
        `before` is true if an earlier attempt had an unknown outcome.
        """
        unknown = failure.outcome_of(self.effect) is Outcome.UNKNOWN
        if self.effect is not Effect.IDENTIFIED:
            # Without a request ID, only the last attempt determines the call's outcome.
            return unknown
        if failure.reason == "SESSION_EXPIRED":
            # The store rejected this attempt, so only an earlier attempt can have been applied.
            return before
        return unknown or (before and not failure.has(Trait.SETTLED))

    def _goes_elsewhere(self, failure: Failure) -> bool:
        """Return whether to try another endpoint immediately, without backoff."""
        if failure.reason == "OVERLOAD":
            return self._settings.leaves_full_nodes
        return failure.has(Trait.ELSEWHERE)

    def _back_off(self, failure: Failure, random: Callable[[], float]) -> float:
        bound = min(self._settings.max_s, self._settings.first_s * 2.0 ** min(self._waits, 10))
        self._waits += 1
        self._tried.clear()
        wait = bound * random()
        return max(wait, (failure.retry_after_ms or 0) / 1_000)
