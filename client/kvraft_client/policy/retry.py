"""When and where to try again: decided by the outcome first, then by time and budget."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum

# -- Failures, and what they say about the effect of a call


class Outcome(StrEnum):
    """What an error says about the effect of the call that raised it."""

    NOT_APPLIED = "NOT_APPLIED"
    UNKNOWN = "UNKNOWN"


class Effect(Enum):
    """What a method does, as far as retries matter."""

    READ = "read"
    """Changes nothing."""
    REPEATABLE = "repeatable"
    """Changes something, but twice has the same effect as once (a keepalive)."""
    MUTATION = "mutation"
    """Must not be applied twice; without an identity it is never repeated once it may have been
    sent.
    """
    IDENTIFIED = "identified"
    """A mutation with an identity: the store applies it at most once, however often it arrives."""


OTHER_CLUSTER = "OTHER_CLUSTER"
"""Reason of a failure: the endpoint belongs to another cluster, as it says or the client found."""
OLDER_NODE = "OLDER_NODE"
"""Reason of a failure: the node runs an older kvraft, which does not know the method."""


@dataclass(frozen=True, slots=True)
class Failure:
    """Why one attempt failed."""

    code: str
    """The name of the gRPC status code."""
    message: str
    endpoint: str
    sent: bool
    """Whether the request may have left this process (a probe before it does not count)."""
    reason: str | None = None
    """From ErrorInfo; None: the error is not from the store itself."""
    outcome: Outcome | None = None
    """From ErrorInfo; None: the error is not from the store itself."""
    leader: str | None = None
    """The leader's name, if the store sent it."""
    retry_after_ms: int | None = None
    limit: str | None = None
    actual: str | None = None
    oldest_revision: int | None = None
    """With reason COMPACTED: the oldest revision still kept."""
    replayed: bool = False
    """Whether this is the stored answer to an earlier request with the same identity."""

    def outcome_of(self, effect: Effect) -> Outcome:
        """Return what this failure means for a call with that effect.

        Only the store's own details say whether a mutation was applied. A gRPC error without them
        means UNKNOWN, unless nothing was sent.
        """
        if effect is Effect.READ or not self.sent:
            return Outcome.NOT_APPLIED
        return self.outcome or Outcome.UNKNOWN


# -- The retry budget that all calls of one client share, so that an outage does not cause a flood


OWN_TRIES = 8
"""Retries of each call that the budget does not count, unless the store is overloaded: enough for
an election. Back-off spreads them over a second.
"""
BURST = 500
"""Retries beyond those that may start at once: eight each for 64 callers."""
PER_SECOND = 200.0
"""Retries beyond those per second. Further ones wait; they do not fail."""


class RetryBudget:
    """A token bucket that delays: each retry takes a token, and waits until there is one."""

    def __init__(self, burst: float = BURST, per_second: float = PER_SECOND) -> None:
        """Begin with a full bucket."""
        self._burst, self._per_second = burst, per_second
        self._tokens = burst
        self._at: float | None = None

    def take(self, now: float) -> float:
        """Take a token; return the seconds until it is available."""
        if self._at is not None and now > self._at:
            self._tokens = min(self._burst, self._tokens + (now - self._at) * self._per_second)
        self._at = now if self._at is None else max(self._at, now)
        self._tokens -= 1
        return max(0.0, -self._tokens / self._per_second)


# -- Which endpoint to ask next
#
# A node's name is learnt from each answer (`header.node`), the leader's from Status and NOT_LEADER.
# The client connects only to configured addresses, unless it is told to discover others: an address
# that the store advertises may be unreachable from here, or bypass a proxy.


COOL_DOWN_FIRST_S = 0.2
"""How long an unreachable endpoint is skipped at first: about one election."""
COOL_DOWN_MAX_S = 5.0
"""Upper bound of that time, which doubles: a healed endpoint is found within seconds."""
REASK_S = 0.1
"""How often to ask an endpoint who leads while nobody knows."""


@dataclass(slots=True)
class _Known:
    """What is known about one endpoint."""

    name: str | None = None
    failures: int = 0
    avoid_until: float = 0.0
    asked_at: float = float("-inf")
    heard_at: float = float("-inf")
    cluster_id: int = 0
    """The cluster that the endpoint last reported; 0: none yet."""
    has_left: bool = False
    """Whether it belonged to the client's cluster before, and belongs to another one now."""


class Endpoints:
    """One client's endpoints, and what answers have taught about them."""

    def __init__(self, addresses: Sequence[str], quiet_s: float) -> None:
        """Start with nothing known; the first address is asked first.

        An endpoint that was silent for `quiet_s` seconds is probed before a mutation. That costs a
        round trip, but turns what would be UNKNOWN into a retry elsewhere.
        """
        if not addresses:
            raise ValueError("at least one endpoint is needed")
        self._known = {address: _Known() for address in addresses}
        """Also has addresses that are no longer used: calls may still be under way there."""
        self.addresses = tuple(self._known)
        """The endpoints in use: those that were configured, in their order, until `use`."""
        self._quiet_s = quiet_s
        self._current = addresses[0]
        self._term = 0
        self.cluster_id = 0
        """The cluster that the client works with; 0: not known yet."""
        self.leader: str | None = None
        """Name of the leader, as last reported."""
        self._leads_at = ""
        """The leader's address for clients, as the store reports it. Only a hint: here the same
        node may have another address.
        """

    def names(self) -> dict[str, str | None]:
        """Return the endpoints in use, each with its node's name; None: not known."""
        return {address: self._known[address].name for address in self.addresses}

    def use(self, names: Mapping[str, str | None]) -> None:
        """Use these endpoints from now on; those with a name have answered for this cluster.

        What was known of the others is forgotten: if another cluster gets their addresses, that is
        no sign that this one was restored.
        """
        for address in self._known.keys() - names.keys():
            self._known[address] = _Known()
        for address, name in names.items():
            known = self._known.setdefault(address, _Known())
            if name not in (None, known.name):
                self._known[address] = _Known(name, cluster_id=self.cluster_id)
        self.addresses = tuple(names)
        if self._current not in names:
            self._current = self.addresses[0]

    def patience(self, jitter: float) -> float:
        """Return by how much to extend the time limit for connecting; `jitter` is in [0, 1).

        When a thousand clients start together, a node is slow. They must not all switch to the next
        one at the same moment.
        """
        is_new = all(each.name is None for each in self._known.values())
        return 1 + jitter if is_new else 1.0

    def choose(self, now: float, tried: Collection[str] = ()) -> str | None:
        """Return the endpoint to try next, except those in `tried`; None: no other is left."""
        current = self._known[self._current]
        leads = current.name is not None and current.name == self.leader
        if leads and not tried and now >= current.avoid_until:
            return self._current  # the best choice already
        candidates = [address for address in self.addresses if address not in tried]
        if not candidates:
            return None
        return min(candidates, key=lambda address: self._rank(address, now))

    def _rank(self, address: str, now: float) -> tuple[bool, bool, int, bool]:
        known = self._known[address]
        is_strange = known.cluster_id not in (0, self.cluster_id)
        is_avoided = now < known.avoid_until
        return (is_strange, is_avoided, self._distance(address), address != self._current)

    def _distance(self, address: str) -> int:
        """Rank an endpoint: 0 is the leader, 1 probably, 2 possibly, 3 surely not."""
        name = self._known[address].name
        if self.leader is None or name == self.leader:
            return 0
        if name is not None:
            return 3
        return 1 if address == self._leads_at else 2

    def wants_probe(self, address: str, now: float, *, ready: bool, mutation: bool) -> bool:
        """Whether to probe the endpoint before sending the request."""
        known = self._known[address]
        if not ready or known.name is None:
            return True
        if mutation and now - known.heard_at > self._quiet_s:
            return True
        return self.leader is None and now - known.asked_at > REASK_S

    def probing(self, address: str, now: float) -> None:
        """Note that a probe is on its way, so that concurrent calls do not send another."""
        self._known[address].asked_at = now

    def answered(self, address: str, node: str, term: int, now: float) -> None:
        """Learn from the header of an answer. A newer term means that the leader is unknown."""
        known = self._known[address]
        known.failures = 0
        known.avoid_until = 0.0
        known.heard_at = now
        self._current = address
        if node:
            known.name = node
        if term > self._term:
            self._term = term
            self.leader = None
            for each in self._known.values():
                each.asked_at = float("-inf")

    def heard(self, address: str, now: float) -> None:
        """Note that the store itself answered, even if it refused."""
        self._known[address].heard_at = now

    def is_of(self, address: str, cluster_id: int) -> bool:
        """Learn which cluster an endpoint belongs to; False: not the client's, so do not use it.

        A single endpoint of another cluster is a configuration mistake. The client switches to that
        cluster only if more of its endpoints have moved there than remain in the old one: then the
        cluster was restored or recreated.
        """
        known = self._known[address]
        if cluster_id == 0 or known.cluster_id == cluster_id == self.cluster_id:
            return True  # 0: the node does not know yet
        if self.cluster_id == 0:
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
        self._term, self.leader = 0, None  # terms start again in the new cluster
        return True

    def strangers(self) -> str:
        """Describe the endpoints that belong to another cluster; empty: none."""
        every = self._known.items()
        own = [address for address, each in every if each.cluster_id == self.cluster_id]
        others = [address for address, each in every if each.cluster_id not in (0, self.cluster_id)]
        if not own or not others:
            return ""
        verb = "is" if len(others) == 1 else "are"
        return f"{', '.join(others)} {verb} of another cluster than {own[0]}"

    def recall(self, other: "Endpoints") -> None:
        """Copy which endpoints another instance uses, and what it knows about clusters."""
        self.cluster_id = other.cluster_id
        self.use(dict.fromkeys(other.addresses))
        for address in self.addresses:
            self._known[address].cluster_id = other._known[address].cluster_id  # noqa: SLF001 - its own kind

    def leader_is(self, name: str | None, term: int, endpoint: str = "") -> None:
        """Learn the leader from a node's status at that term; an older term is ignored.

        If the leader's name matches no known endpoint, `endpoint` is asked first.
        """
        if term >= self._term and name is not None:
            self.leader, self._leads_at = name, endpoint

    def refused(self, address: str, leader: str | None) -> None:
        """Learn from NOT_LEADER or NO_QUORUM: the node does not lead, but `leader` may."""
        if leader is not None and leader != self._known[address].name:
            self.leader = leader
        elif self._known[address].name == self.leader:
            self.leader = None

    def failed(self, address: str, now: float, jitter: float) -> None:
        """Skip an endpoint for a while: it was unreachable or silent.

        `jitter` is a random number in [0, 1), so that clients do not return all at once. All calls
        that one broken connection ended count as one failure.
        """
        known = self._known[address]
        if now >= known.avoid_until:
            known.failures += 1
            pause = min(COOL_DOWN_MAX_S, COOL_DOWN_FIRST_S * 2.0 ** min(known.failures - 1, 10))
            known.avoid_until = now + pause * (0.5 + jitter / 2)
        known.heard_at = float("-inf")
        if known.name == self.leader:
            self.leader = None


# -- Whether to retry, and when
#
# Back-off with full jitter (Brooker 2015, "Exponential Backoff And Jitter", AWS Architecture Blog):
# the wait is uniform in [0, bound], and the bound doubles.


@dataclass(frozen=True, slots=True)
class RetrySettings:
    """The limits of retries, in seconds."""

    first_s: float = 0.02
    """Upper bound of the first wait: one or two round trips."""
    max_s: float = 0.2
    """Upper bound of later waits: below the duration of an election, so that its end is noticed."""
    probe_s: float = 1.0
    """Time limit for connecting to an endpoint and its answer to a probe."""
    attempt_s: float = 1.5
    """Time limit of one attempt that may be repeated. A node without a quorum answers within 1.1 s,
    so waiting longer for a silent one is useless.
    """
    reserve_s: float = 0.1
    """A refused mutation is not sent again with less time left than this, or than a tenth of its
    timeout: a definite refusal is worth more than an answer that may come too late.
    """
    rounds_free: int = 16
    rounds_per_s: float = 10.0
    """Waits allowed per call: 16, and this many for each second of its timeout. With full jitter
    alone, an unlucky caller could ask hundreds of times a second.
    """
    awaits_settings: bool = False
    """Whether to go on although no endpoint can be reached with the present TLS settings: a watch
    outlives a certificate that has expired and is renewed.
    """
    resend_s: float = 300.0
    """How long after the first attempt an identity may still be sent: half the time for which the
    store remembers an idempotency key. A later copy could be applied a second time.
    """

    def attempt_limit(self, effect: Effect, left_s: float) -> float:
        """Return the time limit of an attempt, given the seconds left.

        A mutation without an identity gets them all: once it is sent, giving up early only makes
        the outcome UNKNOWN.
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
"""Does not contain FUTURE: the node checked with the leader, so no other node is further ahead."""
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
    }
)
"""Refusals that hold for every copy of a request with the same identity. Any other refusal is about
one copy, and leaves the outcome of earlier ones open.
"""
_ROUNDS_SILENT = 9
"""Waits for a cluster with a silent member, about a second: it may just be starting."""
_MISFITS = (
    "CERTIFICATE_VERIFY_FAILED",
    "Hostname Verification",
    "WRONG_VERSION_NUMBER",
    "HTTP status 404",
)
"""gRPC's words for connections that only other settings can make. It tries for about a second, as
with a silent member: the files may just be replaced.
"""
_REFUSED = "Connection refused"
"""gRPC's words where nobody listens."""
_ROUNDS_NO_SPACE = 2
"""Waits for a leader with a full disk, which hands over within seconds. A full store stays full
until somebody deletes data.
"""
_ROUNDS: dict[str | None, int] = {
    "MEMBER_SILENT": _ROUNDS_SILENT,
    "NO_SPACE": _ROUNDS_NO_SPACE,
}
_ELSEWHERE = frozenset({"NO_QUORUM", "NOT_LEADER", "SHUTTING_DOWN", "CORRUPT", OTHER_CLUSTER})


def may_retry(failure: Failure, effect: Effect) -> bool:
    """Whether it is safe, and may help, to send the request again."""
    if effect is Effect.MUTATION and failure.outcome_of(effect) is Outcome.UNKNOWN:
        return False
    if not failure.sent:
        return True
    if failure.reason is not None:
        # Only the store knows whether waiting helps: a full store needs somebody to delete data.
        return failure.reason in _RETRYABLE or failure.retry_after_ms is not None
    return failure.code in _RETRYABLE_CODES


class Attempts:
    """The attempts of one call, from the first endpoint to the answer or the last error."""

    def __init__(
        self,
        effect: Effect,
        now: float,
        timeout_s: float,
        settings: RetrySettings,
        *,
        shared: RetryBudget | None = None,
    ) -> None:
        """Begin a call that must end by `now + timeout_s`; `shared` paces its retries."""
        self.effect = effect
        self._is_mutation = effect in (Effect.MUTATION, Effect.IDENTIFIED)
        self.deadline = now + timeout_s
        self.last: Failure | None = None
        """The failure to report; the store's own error takes precedence over a connection's."""
        self._unreached: dict[str, Failure] = {}
        """Why endpoints could not be reached, the last time they were tried."""
        self._maybe_applied = False
        self._settings = settings
        self._reserve_s = min(settings.reserve_s, timeout_s / 10)
        self._tried: list[str] = []
        self._failures = 0
        self._all_misfits = not settings.awaits_settings
        """Whether no endpoint that was asked so far fits the settings."""
        self._all_unfit = True
        """Whether all endpoints so far are of another cluster, or know nothing of the method."""
        self._waits = 0
        self._budget = settings.rounds_free + int(settings.rounds_per_s * timeout_s)
        self._shared = shared
        self.maybe_applied_at: float | None = None
        """When the first attempt with an unknown outcome was sent."""
        self._first_sent_at: float | None = None
        self._sent_at = now
        self._limit_s = self._patience_s = 0.0
        """Limits of the last attempt. If it was given up, the request may be large and the link
        slow, so the next one gets longer.
        """

    @property
    def outcome(self) -> Outcome:
        """The outcome of the whole call: UNKNOWN if any attempt may have been applied."""
        return Outcome.UNKNOWN if self._maybe_applied else Outcome.NOT_APPLIED

    def endpoint(self, endpoints: Endpoints, now: float) -> str:
        """Return the endpoint to ask now, one that was not asked in this round."""
        chosen = endpoints.choose(now, self._tried)
        if chosen is None:
            self._tried.clear()
            chosen = endpoints.choose(now)
        if chosen is None:  # cannot happen: there is at least one endpoint
            raise AssertionError("no endpoint")
        return chosen

    def probe_limit(self, now: float, patience: float = 1.0) -> float:
        """Return the time limit for connecting to the endpoint.

        It is extended by `patience` if that leaves as much time for the others.
        """
        left_s, usual_s = max(0.0, self.deadline - now), self._settings.probe_s
        return min(left_s, max(usual_s, min(left_s / 2, usual_s * patience)))

    def limit(self, now: float) -> float:
        """Return the time limit of the attempt.

        0: too little time is left, or it is too late to repeat the request.
        """
        left = max(0.0, self.deadline - now)
        self._sent_at = now
        if self._is_mutation and self.last is not None and left < self._reserve_s:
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
        """Whether the store may have forgotten the identity by the time a copy arrives."""
        first = self._first_sent_at
        return first is not None and now - first > self._settings.resend_s

    def failed(
        self, failure: Failure, endpoints: Endpoints, now: float, random: Callable[[], float]
    ) -> float | None:
        """Handle a failed attempt; return the seconds to wait before the next, None: give up."""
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
        reserve_s = self._reserve_s if self._is_mutation else 0.0
        self._all_unfit &= failure.reason in (OLDER_NODE, OTHER_CLUSTER)
        is_over = self._waits > self._rounds(failure) or (self._all_unfit and wait > 0.0)
        if is_over or now + wait + reserve_s >= self.deadline:
            return None
        if self._is_too_late(now + wait):
            return None
        return wait

    def _to_report(self, failure: Failure) -> Failure:
        """Return the failure that tells most; that nobody listens at one endpoint tells least."""
        if failure.reason is not None:
            return failure
        if self.last is not None and self.last.reason is not None:
            return self.last
        if failure.sent:
            return failure
        self._unreached.pop(failure.endpoint, None)
        self._unreached[failure.endpoint] = failure  # the latest comes last
        telling = [each for each in self._unreached.values() if _REFUSED not in each.message]
        return telling[-1] if telling else failure

    def _rounds(self, failure: Failure) -> int:
        """Return after how many waits to give up."""
        self._all_misfits &= not failure.sent and any(each in failure.message for each in _MISFITS)
        return _ROUNDS_SILENT if self._all_misfits else _ROUNDS.get(failure.reason, self._budget)

    def _stays_unknown(self, failure: Failure, *, before: bool) -> bool:
        """Whether the outcome is unknown after a final refusal; `before`: whether it was before
        that.
        """
        unknown = failure.outcome_of(self.effect) is Outcome.UNKNOWN
        if self.effect is not Effect.IDENTIFIED:
            # If a request may be repeated, its refusal also covers the earlier attempts.
            return unknown
        if failure.reason == "SESSION_EXPIRED":
            # If no earlier copy can have arrived, nothing was applied.
            return before
        return unknown or (before and failure.reason not in _SETTLED)

    def _goes_elsewhere(self, failure: Failure) -> bool:
        """Whether another endpoint may succeed at once where this one failed."""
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
        if failure.reason is None:
            endpoints.failed(failure.endpoint, now, random())
            return
        endpoints.heard(failure.endpoint, now)
        if failure.reason in _ELSEWHERE:
            endpoints.refused(failure.endpoint, failure.leader)


CONFLICT_FIRST_S = 0.002
"""Upper bound of the first pause after a conflict: about one write by the other side."""
CONFLICT_MAX_S = 0.25
"""Upper bound of the pause after repeated conflicts."""


def conflict_pause(conflicts: int, uniform: float) -> float:
    """Return the seconds to wait after this many earlier conflicts, with full jitter."""
    return min(CONFLICT_MAX_S, CONFLICT_FIRST_S * 2.0 ** min(conflicts, 10)) * uniform
