"""Describes a failed attempt: its reason, its outcome, and whether a retry is safe."""

from dataclasses import dataclass
from enum import Enum, Flag, StrEnum, auto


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


class Trait(Flag):
    """What the reason of a failure says about the call and about the node."""

    NONE = 0
    RETRYABLE = auto()
    """A retry may succeed."""
    ELSEWHERE = auto()
    """Another endpoint may succeed, so the retry needs no backoff."""
    REDIRECTS = auto()
    """The node does not lead, and may have named the leader."""
    UNAVAILABLE = auto()
    """The node serves no calls for now. A load balancer may have a healthier node."""
    MEMBERS = auto()
    """The cluster's members may have changed."""
    UNDECIDED = auto()
    """The failure does not show whether the node can serve other calls."""
    FOREIGN = auto()
    """The node will never serve this call."""
    SETTLED = auto()
    """The mutation was never applied, not even by an earlier attempt."""


_MOVED = Trait.RETRYABLE | Trait.ELSEWHERE | Trait.REDIRECTS
_TRAITS: dict[str | None, Trait] = {
    None: Trait.ELSEWHERE | Trait.UNAVAILABLE | Trait.MEMBERS,
    "NO_QUORUM": _MOVED | Trait.UNAVAILABLE | Trait.MEMBERS,
    "SHUTTING_DOWN": _MOVED | Trait.UNAVAILABLE | Trait.MEMBERS,
    "NOT_LEADER": _MOVED | Trait.MEMBERS,
    "CORRUPT": _MOVED,
    OTHER_CLUSTER: _MOVED | Trait.MEMBERS | Trait.FOREIGN,
    OLDER_NODE: Trait.RETRYABLE | Trait.ELSEWHERE | Trait.FOREIGN,
    "OVERLOAD": Trait.RETRYABLE,
    "DEADLINE": Trait.RETRYABLE | Trait.UNDECIDED,
    "UNKNOWN_RESULT": Trait.RETRYABLE | Trait.UNDECIDED,
    "TOO_LARGE": Trait.SETTLED,
    "TTL_OUT_OF_RANGE": Trait.SETTLED,
    "TOO_MANY_ENTRIES": Trait.SETTLED,
    "LEASE_NOT_FOUND": Trait.SETTLED,
    "LEASE_EXISTS": Trait.SETTLED,
    "LEASE_FULL": Trait.SETTLED,
    "TOO_MANY_LEASES": Trait.SETTLED,
    "INVARIANT": Trait.SETTLED,
    "WRONG_TYPE": Trait.SETTLED,
    "TOO_MANY_INVARIANTS": Trait.SETTLED,
    "MEMBER_UNKNOWN": Trait.SETTLED,
    "KEY_REUSED": Trait.SETTLED,
    "ABANDONED": Trait.SETTLED,
    "STALE_FENCE": Trait.SETTLED,
    "FENCE_REQUIRED": Trait.SETTLED,
    "DEADLOCK": Trait.SETTLED,
    "ALREADY_HELD": Trait.SETTLED,
    "LOCK_MODE": Trait.SETTLED,
    "LOCK_NOT_FOUND": Trait.SETTLED,
    "TOO_MANY_WAITERS": Trait.SETTLED,
    "TOO_MANY_LOCKS": Trait.SETTLED,
    "TOO_MANY_GUARDS": Trait.SETTLED,
    "USER_EXISTS": Trait.SETTLED,
    "USER_NOT_FOUND": Trait.SETTLED,
    "ROLE_EXISTS": Trait.SETTLED,
    "ROLE_NOT_FOUND": Trait.SETTLED,
    "ROLE_NOT_GRANTED": Trait.SETTLED,
    "PERMISSION_NOT_GRANTED": Trait.SETTLED,
    "CREDENTIAL_EXISTS": Trait.SETTLED,
    "CREDENTIAL_NOT_FOUND": Trait.SETTLED,
    "LOCKOUT": Trait.SETTLED,
    "ACCESS_LIMIT": Trait.SETTLED,
    "QUOTA_EXCEEDED": Trait.SETTLED,
}
"""One row for each reason; None stands for a gRPC or network error. FUTURE is not retryable,
because the node has already asked the leader for the latest revision.
"""
_RETRYABLE_CODES = frozenset(
    {"UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "UNKNOWN", "ABORTED", "DATA_LOSS"}
)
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
    is_excused: bool = False
    """Whether the client itself has used up the attempt's time. The failure then says nothing about
    the node.
    """

    def has(self, trait: Trait) -> bool:
        """Return whether the failure's reason has a trait."""
        return trait in _TRAITS.get("DEADLINE" if self.is_excused else self.reason, Trait.NONE)

    @property
    def is_node_unavailable(self) -> bool:
        """Whether the node did not respond, or cannot serve calls for now."""
        return self.has(Trait.UNAVAILABLE)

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
        return failure.has(Trait.RETRYABLE) or failure.retry_after_ms is not None
    return failure.code in _RETRYABLE_CODES
