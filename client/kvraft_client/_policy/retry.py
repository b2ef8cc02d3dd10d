"""Decides whether, when and at which endpoint to retry a failed call."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, StrEnum

from kvraft_client._policy.redial import Redials
from kvraft_client._policy.silence import Doubt, Pace

# -- Failures and their outcomes


class Outcome(StrEnum):
    """Whether a call that raised an error may have taken effect.

    Attributes:
        NOT_APPLIED: The call changed nothing.
        UNKNOWN: The call may have been applied, or may still be applied.
    """

    NOT_APPLIED = "NOT_APPLIED"
    UNKNOWN = "UNKNOWN"


class Effect(Enum):
    """The kind of side effect that a method has, which determines whether it can be retried."""

    READ = "read"
    """The method changes nothing."""
    REPEATABLE = "repeatable"
    """The method is idempotent, like a keepalive."""
    MUTATION = "mutation"
    """A mutation without a request ID. It is never retried if it may have been applied."""
    IDENTIFIED = "identified"
    """A mutation with a request ID. The store applies it at most once, so it can be retried."""


OTHER_CLUSTER = "OTHER_CLUSTER"
"""The failure reason for an endpoint that belongs to a different cluster."""
OLDER_NODE = "OLDER_NODE"
"""The failure reason for a node whose kvraft version does not support the method."""


@dataclass(frozen=True, slots=True)
class Failure:
    """The details of one failed attempt."""

    code: str
    """The name of the gRPC status code."""
    message: str
    endpoint: str
    sent: bool
    """Whether the request may have been sent. False if the attempt failed earlier, for example
    during the endpoint's health check.
    """
    reason: str | None = None
    """Taken from the structured details of the store's error. None for a gRPC or network error,
    which has no such details.
    """
    outcome: Outcome | None = None
    """Taken from the structured details of the store's error. None for a gRPC or network error,
    which has no such details.
    """
    leader: str | None = None
    """The leader's name, if the store sent it."""
    retry_after_ms: int | None = None
    limit: str | None = None
    actual: str | None = None
    oldest_revision: int | None = None
    """The oldest revision that the store still keeps. Set only if the reason is COMPACTED."""
    replayed: bool = False
    """Whether this is the stored error of an earlier request with the same request ID."""

    @property
    def is_node_unavailable(self) -> bool:
        """Whether the node did not respond, or cannot serve calls for now."""
        return self.reason in _UNFIT_NODE

    @property
    def is_denied(self) -> bool:
        """Whether the caller's credential is missing or wrong, or lacks a right."""
        return self.is_unauthenticated or "PERMISSION_DENIED" in (self.reason, self.code)

    @property
    def is_unauthenticated(self) -> bool:
        """Whether the caller's credential is missing or wrong."""
        # Closing a channel replaces the code of a finished call, but keeps the store's details.
        return "UNAUTHENTICATED" in (self.reason, self.code)

    @property
    def is_refusal(self) -> bool:
        """Whether nothing was listening at the endpoint."""
        return _REFUSED in self.message

    @property
    def is_misconfigured(self) -> bool:
        """Whether the connection failed because of wrong TLS or port settings."""
        return not self.sent and any(each in self.message for each in _MISFITS)

    @property
    def is_tls_alert(self) -> bool:
        """Whether the node ended the TLS handshake, as it does to refuse a client certificate."""
        return not self.sent and any(each in self.message for each in _TLS_ALERTS)

    def outcome_of(self, effect: Effect) -> Outcome:
        """Return the outcome of this attempt, for a method with the given effect.

        Only the store's error details can prove that a sent mutation was not applied. Without those
        details, the outcome is UNKNOWN.
        """
        if effect is Effect.READ or not self.sent:
            return Outcome.NOT_APPLIED
        return self.outcome or Outcome.UNKNOWN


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

    def take(self, now: float) -> float:
        """Reserve a token for a retry, and return the seconds to wait until that token is
        available.
        """
        if self._at is not None and now > self._at:
            self._tokens = min(self._burst, self._tokens + (now - self._at) * self._per_second)
        self._at = now if self._at is None else max(self._at, now)
        self._tokens -= 1
        return max(0.0, -self._tokens / self._per_second)


# -- Endpoint selection
# The client learns each node's name from response headers, and the leader's name from Status and
# NOT_LEADER responses. Unless discovery is enabled, the client connects only to configured
# addresses, because an advertised address may be unreachable or may bypass a proxy.


COOL_DOWN_FIRST_S = 0.2
"""Initial time for which an unreachable endpoint is skipped. An election takes about this long."""
COOL_DOWN_MAX_S = 5.0
"""Maximum time for which an unreachable endpoint is skipped. The time doubles with each failure."""
REASK_S = 0.1
"""While the leader is unknown, the minimum interval between status requests that ask the same
endpoint for the leader.
"""


@dataclass(slots=True)
class _EndpointState:
    """The node name, cluster ID and recent failures of one endpoint."""

    name: str | None = None
    term: int = 0
    """The Raft term in the endpoint's latest response."""
    pace: Pace = field(default_factory=Pace)
    failures: int = 0
    failed_at: float = float("-inf")
    """The time of the latest failure. It counts only while `failures` is not 0."""
    avoid_until: float = 0.0
    asked_at: float = float("-inf")
    heard_at: float = float("-inf")
    cluster_id: int = 0
    """The cluster ID that the endpoint last reported, or 0 if it has reported none."""
    has_left: bool = False
    """Whether the endpoint used to belong to the client's cluster, and now reports a different
    cluster.
    """
    redials: Redials = field(default_factory=Redials)


class Endpoints:
    """Tracks the health, node name and cluster of each endpoint, and chooses the endpoint for each
    attempt.
    """

    def __init__(self, addresses: Sequence[str], quiet_s: float) -> None:
        """Start with the first address as the preferred endpoint.

        After `quiet_s` idle seconds, an endpoint gets a health check before the next mutation.
        Without the check, a mutation sent to a dead endpoint would have an unknown outcome.
        """
        if not addresses:
            raise ValueError("at least one endpoint is needed")
        self._known = {address: _EndpointState() for address in addresses}
        """The state of each endpoint. Addresses that are no longer in use stay here, because calls
        to them may still be in progress.
        """
        self.addresses = tuple(self._known)
        """The endpoints in use. These are the configured endpoints, unless endpoint discovery has
        replaced them.
        """
        self._quiet_s = quiet_s
        self._current = addresses[0]
        self._term = 0
        self.cluster_id = 0
        """The ID of the client's cluster, or 0 if not known yet."""
        self.leader: str | None = None
        """Name of the leader, as last reported."""
        self._leads_at = ""
        """The leader's advertised client address. Only a hint, because this client may reach the
        same node at a different address.
        """

    def names(self) -> dict[str, str | None]:
        """Return the endpoints in use, each with its node's name, or None if the name is
        unknown.
        """
        return {address: self._known[address].name for address in self.addresses}

    def use(self, names: Mapping[str, str | None]) -> None:
        """Replace the endpoints in use. `names` maps each address to its node's name, or to None if
        the name is unknown.

        Everything known about a removed endpoint is forgotten. If another cluster later reuses the
        address, the client then cannot mistake that cluster for a restored copy of its own.
        """
        for address in self._known.keys() - names.keys():
            self._known[address] = _EndpointState()
        for address, name in names.items():
            known = self._known.setdefault(address, _EndpointState())
            if name not in (None, known.name):
                self._known[address] = _EndpointState(name, cluster_id=self.cluster_id)
        self.addresses = tuple(names)
        if self._current not in names:
            self._current = self.addresses[0]

    def patience(self, jitter: float) -> float:
        """Return a random factor between 1 and 2 for the timeout of the client's first connection.
        `jitter` is a random number in [0, 1).

        When many clients start together, the node responds slowly. With equal timeouts, they would
        all fail over at the same moment.
        """
        is_new = all(each.name is None for each in self._known.values())
        return 1 + jitter if is_new else 1.0

    def choose(self, now: float, tried: Collection[str] = ()) -> str | None:
        """Return the best endpoint that is not in `tried`, or None if all endpoints were tried."""
        current = self._known[self._current]
        leads = current.name is not None and current.name == self.leader
        if leads and not tried and now >= current.avoid_until:
            return self._current  # Fast path: the current endpoint is the leader.
        candidates = [address for address in self.addresses if address not in tried]
        if not candidates:
            return None
        return min(candidates, key=lambda address: self._rank(address, now))

    def _rank(self, address: str, now: float) -> tuple[bool, bool, int, float, bool]:
        """After its cool-down, a failed endpoint still comes last, unless it probably leads."""
        known = self._known[address]
        is_strange = known.cluster_id not in (0, self.cluster_id)
        is_avoided = now < known.avoid_until
        failed_at = known.failed_at if known.failures else float("-inf")
        is_other = address != self._current
        return (is_strange, is_avoided, self._distance(address), failed_at, is_other)

    def _distance(self, address: str) -> int:
        """Rank an endpoint by how likely it is to be the leader, from 0 (certain) to 3 (a known
        follower).
        """
        name = self._known[address].name
        if self.leader is None or name == self.leader:
            return 0
        if name is not None:
            return 3
        return 1 if address == self._leads_at else 2

    def wants_probe(self, address: str, now: float, *, ready: bool, mutation: bool) -> bool:
        """Whether to check the endpoint with a status request before sending the actual request."""
        known = self._known[address]
        if not ready or known.name is None:
            return True
        if mutation and now - known.heard_at > self._quiet_s:
            return True
        if now >= known.redials.due_at or (known.failures and known.redials.is_suspect):
            return True
        return self.leader is None and now - known.asked_at > REASK_S

    def redials(self, address: str) -> Redials:
        """Return the schedule of new connections to an endpoint."""
        return self._known[address].redials

    def probing(self, address: str, now: float) -> None:
        """Record that a status request was sent to an endpoint, so that concurrent calls do not
        send another.
        """
        self._known[address].asked_at = now

    def answered(self, address: str, node: str, term: int, now: float) -> None:
        """Update an endpoint's state from a response header. A newer term invalidates the known
        leader.
        """
        known = self._known[address]
        known.failures = 0
        known.avoid_until = 0.0
        known.heard_at, known.term = now, term
        self._current = address
        if node:
            known.name = node
        if term > self._term:
            self._term = term
            self.leader = None
            for each in self._known.values():
                each.asked_at = float("-inf")

    def observed(self, address: str, node: str, term: int, now: float) -> None:
        """Like `answered`, for a background request, which must not attract the client's calls."""
        current = self._current
        self.answered(address, node, term, now)
        self._current = current

    def pace(self, address: str) -> Pace:
        """Return the record of an endpoint's response times."""
        return self._known[address].pace

    def check_at(self, address: str, quiet_s: float) -> float:
        """Return when to ask an endpoint for its status, if it may be quiet for `quiet_s`."""
        known = self._known[address]
        return known.pace.due_at(known.heard_at, quiet_s)

    def expect_crowd(self, now: float) -> None:
        """Postpone the checks for silence, because all clients return together after an outage."""
        for each in self._known.values():
            each.pace.spare(now)

    def heard_at(self, address: str) -> float:
        """Return the time of an endpoint's latest response, or -inf if it has failed since."""
        return self._known[address].heard_at

    def doubt(self, address: str, now: float) -> Doubt | None:
        """Return a new check of an endpoint. Return None if the name of its node is unknown,
        because other nodes can then say nothing about it.
        """
        known = self._known.get(address)
        if known is None or known.name is None:
            return None
        return Doubt(known.name, known.term, known.pace.due_s(now), now)

    def witnesses(self, busy: Collection[str]) -> list[str]:
        """Return the endpoints to ask about a silent node. The leader alone knows enough."""
        free = [address for address in self.addresses if address not in busy]
        return [it for it in free if self.leader and self._known[it].name == self.leader] or free

    def left(self, address: str, now: float) -> None:
        """Skip an endpoint for the longest cool-down, because there is evidence against it."""
        self.failed(address, now, 0.0)
        known = self._known[address]
        known.avoid_until = now + COOL_DOWN_MAX_S
        known.redials.suspect(now, len(self.addresses))

    def heard(self, address: str, now: float) -> None:
        """Record that the node at an endpoint responded, even if with an error."""
        self._known[address].heard_at = now

    def is_of(self, address: str, cluster_id: int) -> bool:
        """Record an endpoint's cluster ID, and return whether the client may use the endpoint.

        An endpoint with a different cluster ID is normally misconfigured, and is not used. The
        exception is a restored or recreated cluster: once the endpoints that switched to the new ID
        outnumber those that still have the old ID, the client adopts the new ID.
        """
        known = self._known[address]
        if cluster_id == 0 or known.cluster_id == cluster_id == self.cluster_id:
            return True  # A node that does not know its cluster ID yet reports 0.
        if self.cluster_id == 0:
            if address not in self.addresses:
                return False  # A late response from the cluster that preceded a redirection.
            self.cluster_id = cluster_id
        known.has_left = cluster_id != self.cluster_id and (
            known.has_left or known.cluster_id == self.cluster_id
        )
        known.cluster_id = cluster_id
        if cluster_id == self.cluster_id:
            return True
        every = self._known.values()
        left = sum(each.cluster_id == self.cluster_id for each in every)
        gone = sum(each.has_left and each.cluster_id == cluster_id for each in every)
        if 0 < left >= gone:
            return False
        self.cluster_id = cluster_id
        for each in every:
            each.has_left = False
        # Raft terms start again in the new cluster, so forget the old term and leader.
        self._term, self.leader = 0, None
        return True

    def strangers(self) -> str:
        """Return a message that names the endpoints of other clusters, or "" if there are none."""
        every = self._known.items()
        own = [address for address, each in every if each.cluster_id == self.cluster_id]
        others = [address for address, each in every if each.cluster_id not in (0, self.cluster_id)]
        if not own or not others:
            return ""
        verb = "is" if len(others) == 1 else "are"
        return f"{', '.join(others)} {verb} in a different cluster than {own[0]}"

    def successor(self, addresses: Sequence[str]) -> "Endpoints":
        """Return a tracker for another cluster's endpoints. It accepts reports about this tracker's
        addresses too, because calls to them may still be in progress.
        """
        tracker = Endpoints([*addresses, *self._known], self._quiet_s)
        tracker.use(dict.fromkeys(addresses))
        return tracker

    def recall(self, other: "Endpoints") -> None:
        """Copy the endpoints in use and their cluster IDs from another instance."""
        self.cluster_id = other.cluster_id
        self.use(dict.fromkeys(other.addresses))
        for address in self.addresses:
            self._known[address].cluster_id = other._known[address].cluster_id  # noqa: SLF001 - same class

    def leader_is(self, name: str | None, term: int, endpoint: str = "") -> None:
        """Record the leader that a node has reported. Reports from older terms are ignored.

        `endpoint` is the leader's advertised address. The client prefers that address if it cannot
        identify the leader among its endpoints by name.
        """
        if term >= self._term and name is not None:
            self.leader, self._leads_at = name, endpoint

    def refused(self, address: str, leader: str | None) -> None:
        """Handle NOT_LEADER or NO_QUORUM from an endpoint. `leader` is the node's hint about the
        current leader.
        """
        if leader is not None and leader != self._known[address].name:
            self.leader = leader
        elif self._known[address].name == self.leader:
            self.leader = None

    def failed(self, address: str, now: float, jitter: float) -> None:
        """Skip an endpoint for a while, because it was unreachable or timed out.

        If one broken connection makes several calls fail, only one failure is counted. `jitter`, a
        random number in [0, 1), keeps clients from all returning to the endpoint at once.
        """
        known = self._known[address]
        if now >= known.avoid_until:
            known.failures += 1
            pause = min(COOL_DOWN_MAX_S, COOL_DOWN_FIRST_S * 2.0 ** min(known.failures - 1, 10))
            known.avoid_until = now + pause * (0.5 + jitter / 2)
        known.heard_at, known.failed_at = float("-inf"), now
        if known.name == self.leader:
            self.leader = None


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


_RETRYABLE = frozenset(
    {
        "NO_QUORUM",
        "NOT_LEADER",
        "SHUTTING_DOWN",
        "OVERLOAD",
        "DEADLINE",
        "UNKNOWN_RESULT",
        "CORRUPT",
        OTHER_CLUSTER,
        OLDER_NODE,
    }
)
"""The failure reasons that a retry may resolve. FUTURE (the requested revision does not exist yet)
is not among them, because the node has already asked the leader for the latest revision.
"""
_RETRYABLE_CODES = frozenset(
    {"UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "UNKNOWN", "ABORTED", "DATA_LOSS"}
)
_SETTLED = frozenset(
    {
        "TOO_LARGE",
        "TTL_OUT_OF_RANGE",
        "TOO_MANY_ENTRIES",
        "LEASE_NOT_FOUND",
        "LEASE_EXISTS",
        "LEASE_FULL",
        "TOO_MANY_LEASES",
        "INVARIANT",
        "WRONG_TYPE",
        "TOO_MANY_INVARIANTS",
        "MEMBER_UNKNOWN",
        "KEY_REUSED",
        "ABANDONED",
        "STALE_FENCE",
        "FENCE_REQUIRED",
        "DEADLOCK",
        "ALREADY_HELD",
        "LOCK_MODE",
        "LOCK_NOT_FOUND",
        "TOO_MANY_WAITERS",
        "TOO_MANY_LOCKS",
        "TOO_MANY_GUARDS",
        "USER_EXISTS",
        "USER_NOT_FOUND",
        "ROLE_EXISTS",
        "ROLE_NOT_FOUND",
        "ROLE_NOT_GRANTED",
        "PERMISSION_NOT_GRANTED",
        "CREDENTIAL_EXISTS",
        "CREDENTIAL_NOT_FOUND",
        "LOCKOUT",
        "ACCESS_LIMIT",
        "QUOTA_EXCEEDED",
    }
)
"""Rejection reasons that prove that the mutation was never applied, not even by an earlier attempt.
With any other reason, an earlier attempt may have been applied.
"""
_ROUNDS_SILENT = 9
"""Number of retries with backoff when a member does not respond and may still be starting. The
retries take about one second in total.
"""
_MISFITS = (
    "CERTIFICATE_VERIFY_FAILED",
    "Hostname Verification",
    "WRONG_VERSION_NUMBER",
    "HTTP status 404",
)
"""Phrases in gRPC errors that indicate wrong TLS or port settings. The client retries these errors
for only about a second, in case certificates are being replaced.
"""
_TLS_ALERTS = ("TSI_DATA_CORRUPTED", "_ALERT_")
"""Phrases with which gRPC reports a TLS alert from the node."""
_REFUSED = "Connection refused"
"""The phrase in a gRPC error when nothing is listening at an endpoint."""
_ROUNDS_NO_SPACE = 2
"""Number of retries after a NO_SPACE error. If the leader's disk is full, another node soon takes
over, so a retry can succeed. The number is small because no retry helps if the store has reached
its size limit.
"""
_ROUNDS: dict[str | None, int] = {
    "MEMBER_SILENT": _ROUNDS_SILENT,
    "NO_SPACE": _ROUNDS_NO_SPACE,
}
_ELSEWHERE = frozenset({"NO_QUORUM", "NOT_LEADER", "SHUTTING_DOWN", "CORRUPT", OTHER_CLUSTER})
_UNFIT_NODE = frozenset({None, "NO_QUORUM", "SHUTTING_DOWN"})
"""The failure reasons after which a new connection to the same address may help, because a load
balancer may route that connection to a healthy node.
"""


def may_retry(failure: Failure, effect: Effect) -> bool:
    """Return whether a retry is both safe and likely to help."""
    if effect is Effect.MUTATION and failure.outcome_of(effect) is Outcome.UNKNOWN:
        return False
    if failure.is_denied:
        return False
    if not failure.sent:
        return True
    if failure.reason is not None:
        # The store sets `retry_after_ms` only on errors that may go away by themselves, and not,
        # for example, when the store is full.
        return failure.reason in _RETRYABLE or failure.retry_after_ms is not None
    return failure.code in _RETRYABLE_CODES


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

    def login_limit(self, now: float) -> float:
        """Return the timeout of a login."""
        return min(self._connect_limit(now), self._settings.login_s)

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
        return self._limit_s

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
        self._learn(failure, endpoints, now, random)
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
            wait = max(wait, self._shared.take(now))
        self._all_unfit &= failure.reason in (OLDER_NODE, OTHER_CLUSTER)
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
        return unknown or (before and failure.reason not in _SETTLED)

    def _goes_elsewhere(self, failure: Failure) -> bool:
        """Return whether to try another endpoint immediately, without backoff."""
        if failure.reason == "OVERLOAD":
            return self._settings.leaves_full_nodes
        return failure.reason in (None, OLDER_NODE) or failure.reason in _ELSEWHERE

    def _back_off(self, failure: Failure, random: Callable[[], float]) -> float:
        bound = min(self._settings.max_s, self._settings.first_s * 2.0 ** min(self._waits, 10))
        self._waits += 1
        self._tried.clear()
        wait = bound * random()
        return max(wait, (failure.retry_after_ms or 0) / 1_000)

    def _learn(
        self, failure: Failure, endpoints: Endpoints, now: float, random: Callable[[], float]
    ) -> None:
        if failure.code == "DEADLINE_EXCEEDED":
            self._patience_s = 2 * self._limit_s
        if failure.is_node_unavailable:
            endpoints.redials(failure.endpoint).suspect(now, len(endpoints.addresses))
        if failure.reason is None:
            endpoints.failed(failure.endpoint, now, random())
            return
        endpoints.heard(failure.endpoint, now)
        if failure.reason in _ELSEWHERE:
            endpoints.refused(failure.endpoint, failure.leader)
