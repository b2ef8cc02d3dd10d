"""API errors. Each has a gRPC status code, a reason, and an outcome (NOT_APPLIED or UNKNOWN).

A command that the state machine rejects has the outcome NOT_APPLIED. If a command has no result,
for example after a timeout, the outcome depends on whether the command may have been proposed.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from google.protobuf.any_pb2 import Any as AnyMessage

from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.results import Malformed, Refused
from kvraft.replica.outcomes import RequestFailure
from kvraft.v1 import error_pb2

DOMAIN: Final = "kvraft"
ERROR_INFO_URL: Final = "type.googleapis.com/google.rpc.ErrorInfo"


class StatusCode(IntEnum):
    """The values of `google.rpc.Code` that errors use."""

    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


STATUS: Final[Mapping[Reason, StatusCode]] = {
    Reason.INVALID: StatusCode.INVALID_ARGUMENT,
    Reason.TOO_LARGE: StatusCode.INVALID_ARGUMENT,
    Reason.TTL_OUT_OF_RANGE: StatusCode.INVALID_ARGUMENT,
    Reason.TOO_MANY_ENTRIES: StatusCode.INVALID_ARGUMENT,
    Reason.DUPLICATE_KEY: StatusCode.INVALID_ARGUMENT,
    Reason.KEY_REUSED: StatusCode.INVALID_ARGUMENT,
    Reason.INVARIANT: StatusCode.FAILED_PRECONDITION,
    Reason.WRONG_TYPE: StatusCode.FAILED_PRECONDITION,
    Reason.STALE_FENCE: StatusCode.FAILED_PRECONDITION,
    Reason.FENCE_REQUIRED: StatusCode.FAILED_PRECONDITION,
    Reason.ALREADY_HELD: StatusCode.FAILED_PRECONDITION,
    Reason.LOCK_MODE: StatusCode.FAILED_PRECONDITION,
    Reason.UPGRADE_PENDING: StatusCode.FAILED_PRECONDITION,
    Reason.OTHER_CLUSTER: StatusCode.FAILED_PRECONDITION,
    Reason.SESSION_EXPIRED: StatusCode.FAILED_PRECONDITION,
    Reason.ABANDONED: StatusCode.FAILED_PRECONDITION,
    Reason.KEY_NOT_FOUND: StatusCode.NOT_FOUND,
    Reason.LEASE_NOT_FOUND: StatusCode.NOT_FOUND,
    Reason.MEMBER_UNKNOWN: StatusCode.NOT_FOUND,
    Reason.LOCK_NOT_FOUND: StatusCode.NOT_FOUND,
    Reason.DEADLOCK: StatusCode.ABORTED,
    Reason.LEASE_EXISTS: StatusCode.ALREADY_EXISTS,
    Reason.LEASE_FULL: StatusCode.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_LEASES: StatusCode.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_INVARIANTS: StatusCode.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_WAITERS: StatusCode.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_LOCKS: StatusCode.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_GUARDS: StatusCode.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_SESSIONS: StatusCode.RESOURCE_EXHAUSTED,
    Reason.UNAUTHENTICATED: StatusCode.UNAUTHENTICATED,
    Reason.PERMISSION_DENIED: StatusCode.PERMISSION_DENIED,
    Reason.USER_EXISTS: StatusCode.ALREADY_EXISTS,
    Reason.USER_NOT_FOUND: StatusCode.NOT_FOUND,
    Reason.ROLE_EXISTS: StatusCode.ALREADY_EXISTS,
    Reason.ROLE_NOT_FOUND: StatusCode.NOT_FOUND,
    Reason.ROLE_NOT_GRANTED: StatusCode.FAILED_PRECONDITION,
    Reason.PERMISSION_NOT_GRANTED: StatusCode.FAILED_PRECONDITION,
    Reason.CREDENTIAL_EXISTS: StatusCode.ALREADY_EXISTS,
    Reason.CREDENTIAL_NOT_FOUND: StatusCode.NOT_FOUND,
    Reason.LOCKOUT: StatusCode.FAILED_PRECONDITION,
    Reason.ACCESS_LIMIT: StatusCode.RESOURCE_EXHAUSTED,
    Reason.QUOTA_EXCEEDED: StatusCode.RESOURCE_EXHAUSTED,
    Reason.NO_SPACE: StatusCode.RESOURCE_EXHAUSTED,
    Reason.OVERLOAD: StatusCode.RESOURCE_EXHAUSTED,
    Reason.NO_QUORUM: StatusCode.UNAVAILABLE,
    Reason.NOT_LEADER: StatusCode.UNAVAILABLE,
    Reason.MEMBER_SILENT: StatusCode.UNAVAILABLE,
    Reason.SHUTTING_DOWN: StatusCode.UNAVAILABLE,
    Reason.UNKNOWN_RESULT: StatusCode.UNAVAILABLE,
    Reason.DEADLINE: StatusCode.DEADLINE_EXCEEDED,
    Reason.COMPACTED: StatusCode.OUT_OF_RANGE,
    Reason.FUTURE: StatusCode.OUT_OF_RANGE,
    Reason.CORRUPT: StatusCode.DATA_LOSS,
}
MESSAGE_CHARACTERS: Final = 1_000
"""Maximum length of an error message. The gRPC trailer contains the message twice, and is limited
to 8 KiB.
"""
RETRY_AFTER_MS: Final[Mapping[Reason, int]] = {
    Reason.OVERLOAD: 100,
    Reason.MEMBER_SILENT: 100,
    Reason.NO_SPACE: 1_000,
}
"""Default retry delay for each error reason. The delays are short because an overloaded queue
drains quickly, and a leader with a full disk transfers leadership within seconds.
"""

_RAISE_LIMIT: Final = "or raise the limit with `kvraft limits`"
_SEE_LIMITS: Final = "or raise the limit if `kvraft limits` lists it"
"""Advice for a reason that stands for several limits, of which some are fixed."""
EXPLANATIONS: Final[Mapping[Reason, tuple[str, str]]] = {
    Reason.ABANDONED: ("an outcome query has cancelled this write", "use a new request ID"),
    Reason.DEADLOCK: ("waiting would cause a deadlock", "acquire locks in a fixed order"),
    Reason.KEY_REUSED: ("a different request had the same ID", "use one ID for each request"),
    Reason.LEASE_FULL: ("the lease cannot take another key", "use another lease"),
    Reason.OVERLOAD: ("", f"retry later, {_SEE_LIMITS}"),
    Reason.SESSION_EXPIRED: ("the session or its stored result no longer exists", ""),
    Reason.TOO_MANY_GUARDS: ("", f"remove a guard, {_SEE_LIMITS}"),
    Reason.TOO_MANY_INVARIANTS: ("", f"remove an invariant, {_SEE_LIMITS}"),
    Reason.TOO_MANY_LEASES: ("too many leases", f"use fewer leases and TTLs, {_RAISE_LIMIT}"),
    Reason.TOO_MANY_SESSIONS: ("too many sessions", f"close unused clients, {_RAISE_LIMIT}"),
    Reason.TOO_MANY_WAITERS: ("the lock's queue is full", f"retry later, {_RAISE_LIMIT}"),
    Reason.TTL_OUT_OF_RANGE: ("", "use a TTL in this range"),
}
"""Summaries and advice that are sent to clients in front of some state machine errors. Those errors
cannot be reworded, because their text is stored in the replicated state.
"""


class Status(NamedTuple):
    """The code and the text with which gRPC, or etcd's JSON gateway, reports an error."""

    code: StatusCode
    message: str
    has_details: bool = False
    """Whether the client also gets kvraft's reason and outcome."""
    trailer: Sequence[tuple[str, bytes]] = ()
    """The gRPC metadata with those details, which the frontend adds."""


class CallError(Exception):
    """The error with which a call fails, including the fields of its ErrorInfo."""

    def __init__(
        self,
        reason: Reason,
        outcome: Outcome,
        fact: str,
        *,
        advice: str = "",
        leader: str | None = None,
        retry_after_ms: int | None = None,
        limit: int | None = None,
        actual: int | None = None,
        more: Mapping[str, str] | None = None,
        status: Status | None = None,
    ) -> None:
        """`status` replaces the usual translation of the reason."""
        super().__init__(fact)
        self.reason = reason
        self.outcome = outcome
        self.fact, self.advice = fact, advice
        self.leader = leader
        self.retry_after_ms = retry_after_ms
        self.limit = limit
        self.actual = actual
        self.more = more or {}
        self.status = status

    @property
    def message(self) -> str:
        """The text for the client. A long description is truncated so that the advice fits."""
        advice = f"; {self.advice}" if self.advice else ""
        return self.fact[: MESSAGE_CHARACTERS - len(advice)] + advice

    def at(self, path: str) -> CallError:
        """Return a copy of the error whose message starts with the path of the invalid field."""
        fact, limit, actual = f"{path}: {self.fact}", self.limit, self.actual
        return CallError(
            self.reason, self.outcome, fact, advice=self.advice, limit=limit, actual=actual
        )


def translate(error: CallError) -> Status:
    """Return the status with which kvraft's own API reports an error."""
    return error.status or Status(STATUS[error.reason], error.message, has_details=True)


def status_error(status: Status, reason: Reason = Reason.INVALID) -> CallError:
    """Return a rejection whose code and text are prescribed by etcd's API or by gRPC."""
    return CallError(reason, Outcome.NOT_APPLIED, status.message, status=status)


def failure_error(failure: RequestFailure) -> CallError:
    """Return the error for a request that the replica rejected or could not complete."""
    return CallError(
        failure.reason,
        failure.outcome,
        failure.message,
        advice=failure.advice,
        leader=failure.leader,
        retry_after_ms=failure.retry_after_ms,
        more=failure.more,
    )


def refused_error(refused: Refused, *, replayed: bool = False) -> CallError:
    """Return the error for a command that the state machine rejected.

    `replayed` means that this is a retry, which got the first attempt's stored rejection. If the
    session has expired, the outcome is UNKNOWN, because an earlier attempt may have been applied.
    """
    is_unknown = refused.reason is Reason.SESSION_EXPIRED
    outcome = Outcome.UNKNOWN if is_unknown else Outcome.NOT_APPLIED
    more = {"replayed": "true"} if replayed else None
    summary, advice = EXPLANATIONS.get(refused.reason, ("", ""))
    fact = f"{summary} ({refused.message})" if summary else refused.message
    limit, actual = (
        (refused.limit, refused.actual) if isinstance(refused, Malformed) else (None, None)
    )
    return CallError(
        refused.reason, outcome, fact, advice=advice, limit=limit, actual=actual, more=more
    )


def invalid(message: str) -> CallError:
    return CallError(Reason.INVALID, Outcome.NOT_APPLIED, message)


def require(refused: Refused | None) -> None:
    """Raise CallError if a validation function has returned a rejection."""
    if refused is not None:
        raise refused_error(refused)


def details_of(error: CallError, endpoints: Mapping[str, str]) -> tuple[Reason, dict[str, str]]:
    """Return the reason and the metadata that every frontend sends with an error."""
    reason = error.reason
    if reason is Reason.DEADLINE and error.outcome is Outcome.UNKNOWN:
        # The command timed out but may still be applied. The gRPC status stays DEADLINE_EXCEEDED.
        reason = Reason.UNKNOWN_RESULT
    metadata = {"outcome": error.outcome.value, **error.more}
    if error.leader is not None:
        metadata["leader"] = error.leader
        if error.leader in endpoints:
            metadata["leader_endpoint"] = endpoints[error.leader]
    retry_after_ms = error.retry_after_ms
    if retry_after_ms is None:
        retry_after_ms = RETRY_AFTER_MS.get(reason)
    for name, number in (
        ("retry_after_ms", retry_after_ms or None),
        ("limit", error.limit),
        ("actual", error.actual),
    ):
        if number is not None:
            metadata[name] = str(number)
    return reason, metadata


def status_of(
    error: CallError, endpoints: Mapping[str, str], status: Status | None = None
) -> error_pb2.ErrorStatus:
    """Return an error as a protobuf message, for a pipeline reply or a gRPC trailer."""
    reason, metadata = details_of(error, endpoints)
    code, message, *_ = status or translate(error)
    if error.message not in message:  # another protocol's text hides the cause
        metadata["message"] = error.message
    info = error_pb2.ErrorInfo(reason=reason.value, domain=DOMAIN, metadata=metadata)
    packed = AnyMessage(type_url=ERROR_INFO_URL, value=info.SerializeToString())
    return error_pb2.ErrorStatus(code=code, message=message, details=[packed])
