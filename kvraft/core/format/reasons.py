"""The reasons and outcomes of errors."""

from enum import StrEnum


class Outcome(StrEnum):
    """Whether a mutation that returned an error may have been applied."""

    NOT_APPLIED = "NOT_APPLIED"
    UNKNOWN = "UNKNOWN"


class Reason(StrEnum):
    """Machine-readable error reasons, sent in the `reason` field of gRPC's ErrorInfo."""

    # The request itself is invalid.
    INVALID = "INVALID"
    TOO_LARGE = "TOO_LARGE"
    TTL_OUT_OF_RANGE = "TTL_OUT_OF_RANGE"
    TOO_MANY_ENTRIES = "TOO_MANY_ENTRIES"
    DUPLICATE_KEY = "DUPLICATE_KEY"
    """A transaction of etcd's API could write a key twice."""
    # Errors that depend on the store's current state.
    KEY_NOT_FOUND = "KEY_NOT_FOUND"
    """A put of etcd's API set `ignore_value` or `ignore_lease`, but the key does not exist."""
    LEASE_NOT_FOUND = "LEASE_NOT_FOUND"
    LEASE_EXISTS = "LEASE_EXISTS"
    LEASE_FULL = "LEASE_FULL"
    TOO_MANY_LEASES = "TOO_MANY_LEASES"
    MEMBER_UNKNOWN = "MEMBER_UNKNOWN"
    NO_SPACE = "NO_SPACE"
    OVERLOAD = "OVERLOAD"
    INVARIANT = "INVARIANT"
    WRONG_TYPE = "WRONG_TYPE"
    TOO_MANY_INVARIANTS = "TOO_MANY_INVARIANTS"
    STALE_FENCE = "STALE_FENCE"
    FENCE_REQUIRED = "FENCE_REQUIRED"
    DEADLOCK = "DEADLOCK"
    ALREADY_HELD = "ALREADY_HELD"
    UPGRADE_PENDING = "UPGRADE_PENDING"
    """The request needs a feature that some members' versions do not support."""
    LOCK_MODE = "LOCK_MODE"
    """The lock is in use in another mode, or with another capacity."""
    TOO_MANY_WAITERS = "TOO_MANY_WAITERS"
    TOO_MANY_LOCKS = "TOO_MANY_LOCKS"
    TOO_MANY_GUARDS = "TOO_MANY_GUARDS"
    LOCK_NOT_FOUND = "LOCK_NOT_FOUND"
    # Errors of sessions and idempotency keys.
    KEY_REUSED = "KEY_REUSED"
    TOO_MANY_SESSIONS = "TOO_MANY_SESSIONS"
    SESSION_EXPIRED = "SESSION_EXPIRED"
    ABANDONED = "ABANDONED"
    # Errors of access control and quotas.
    UNAUTHENTICATED = "UNAUTHENTICATED"
    PERMISSION_DENIED = "PERMISSION_DENIED"
    USER_EXISTS = "USER_EXISTS"
    USER_NOT_FOUND = "USER_NOT_FOUND"
    ROLE_EXISTS = "ROLE_EXISTS"
    ROLE_NOT_FOUND = "ROLE_NOT_FOUND"
    ROLE_NOT_GRANTED = "ROLE_NOT_GRANTED"
    PERMISSION_NOT_GRANTED = "PERMISSION_NOT_GRANTED"
    CREDENTIAL_EXISTS = "CREDENTIAL_EXISTS"
    CREDENTIAL_NOT_FOUND = "CREDENTIAL_NOT_FOUND"
    LOCKOUT = "LOCKOUT"
    """The change would lock out the caller, or leave the cluster without an administrator."""
    ACCESS_LIMIT = "ACCESS_LIMIT"
    """There would be too many users, roles, grants, credentials or quotas."""
    QUOTA_EXCEEDED = "QUOTA_EXCEEDED"
    # The cluster cannot serve the request, or does not know the request's outcome.
    OTHER_CLUSTER = "OTHER_CLUSTER"
    """The request is addressed to a different cluster."""
    NO_QUORUM = "NO_QUORUM"
    NOT_LEADER = "NOT_LEADER"
    MEMBER_SILENT = "MEMBER_SILENT"
    """Leadership cannot be transferred to an unreachable node."""
    DEADLINE = "DEADLINE"
    UNKNOWN_RESULT = "UNKNOWN_RESULT"
    SHUTTING_DOWN = "SHUTTING_DOWN"
    # Errors of reads at a given revision.
    COMPACTED = "COMPACTED"
    FUTURE = "FUTURE"
    # Errors of the node itself.
    CORRUPT = "CORRUPT"
