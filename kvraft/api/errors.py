"""Errors as gRPC sends them: a status, and exactly one ErrorInfo that tells the outcome.

The table below is the one in docs/guarantees.md. A refusal of the state machine is NOT_APPLIED; for
a lost call, the outcome is the one that the node reports.
"""

from collections.abc import Mapping
from typing import Any, Final, Never

import grpc
import grpc.aio
from google.protobuf.any_pb2 import Any as AnyMessage

from kvraft.core.commands import Outcome, Reason
from kvraft.core.results import Malformed, Refused
from kvraft.replica.outcomes import Denied
from kvraft.v1 import error_pb2

DOMAIN: Final = "kvraft"
DETAILS_KEY: Final = "grpc-status-details-bin"
ERROR_INFO_URL: Final = "type.googleapis.com/google.rpc.ErrorInfo"

_Code = grpc.StatusCode
STATUS: Final[Mapping[Reason, grpc.StatusCode]] = {
    Reason.INVALID: _Code.INVALID_ARGUMENT,
    Reason.TOO_LARGE: _Code.INVALID_ARGUMENT,
    Reason.TTL_OUT_OF_RANGE: _Code.INVALID_ARGUMENT,
    Reason.TOO_MANY_ENTRIES: _Code.INVALID_ARGUMENT,
    Reason.KEY_REUSED: _Code.INVALID_ARGUMENT,
    Reason.INVARIANT: _Code.FAILED_PRECONDITION,
    Reason.WRONG_TYPE: _Code.FAILED_PRECONDITION,
    Reason.STALE_FENCE: _Code.FAILED_PRECONDITION,
    Reason.FENCE_REQUIRED: _Code.FAILED_PRECONDITION,
    Reason.ALREADY_HELD: _Code.FAILED_PRECONDITION,
    Reason.LOCK_MODE: _Code.FAILED_PRECONDITION,
    Reason.UPGRADE_PENDING: _Code.FAILED_PRECONDITION,
    Reason.OTHER_CLUSTER: _Code.FAILED_PRECONDITION,
    Reason.SESSION_EXPIRED: _Code.FAILED_PRECONDITION,
    Reason.ABANDONED: _Code.FAILED_PRECONDITION,
    Reason.LEASE_NOT_FOUND: _Code.NOT_FOUND,
    Reason.MEMBER_UNKNOWN: _Code.NOT_FOUND,
    Reason.LOCK_NOT_FOUND: _Code.NOT_FOUND,
    Reason.DEADLOCK: _Code.ABORTED,
    Reason.LEASE_EXISTS: _Code.ALREADY_EXISTS,
    Reason.LEASE_FULL: _Code.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_LEASES: _Code.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_INVARIANTS: _Code.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_WAITERS: _Code.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_LOCKS: _Code.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_GUARDS: _Code.RESOURCE_EXHAUSTED,
    Reason.TOO_MANY_SESSIONS: _Code.RESOURCE_EXHAUSTED,
    Reason.NO_SPACE: _Code.RESOURCE_EXHAUSTED,
    Reason.OVERLOAD: _Code.RESOURCE_EXHAUSTED,
    Reason.NO_QUORUM: _Code.UNAVAILABLE,
    Reason.NOT_LEADER: _Code.UNAVAILABLE,
    Reason.MEMBER_SILENT: _Code.UNAVAILABLE,
    Reason.SHUTTING_DOWN: _Code.UNAVAILABLE,
    Reason.UNKNOWN_RESULT: _Code.UNAVAILABLE,
    Reason.DEADLINE: _Code.DEADLINE_EXCEEDED,
    Reason.COMPACTED: _Code.OUT_OF_RANGE,
    Reason.FUTURE: _Code.OUT_OF_RANGE,
    Reason.CORRUPT: _Code.DATA_LOSS,
}
MESSAGE_CHARACTERS: Final = 1_000
"""Longest message of an error, in characters. It is sent twice in the trailer, which gRPC limits to
8 KiB."""
RETRY_AFTER_MS: Final[Mapping[Reason, int]] = {
    Reason.OVERLOAD: 100,
    Reason.MEMBER_SILENT: 100,
    Reason.NO_SPACE: 1_000,
}
"""Pause before trying again if the node names none. A queue empties in a moment, and a leader
without disk space hands leadership over within seconds."""


class CallError(Exception):
    """The error that ends a call, with the content of its ErrorInfo."""

    def __init__(
        self,
        reason: Reason,
        outcome: Outcome,
        message: str,
        *,
        leader: str | None = None,
        retry_after_ms: int | None = None,
        limit: int | None = None,
        actual: int | None = None,
        more: Mapping[str, str] | None = None,
    ) -> None:
        """`more`: further metadata of the ErrorInfo."""
        super().__init__(message)
        self.reason = reason
        self.outcome = outcome
        self.message = message[:MESSAGE_CHARACTERS]
        self.leader = leader
        self.retry_after_ms = retry_after_ms
        self.limit = limit
        self.actual = actual
        self.more = more or {}

    def at(self, place: str) -> "CallError":
        """Return the same error for a place inside the request."""
        return CallError(
            self.reason,
            self.outcome,
            f"{place}: {self.message}",
            limit=self.limit,
            actual=self.actual,
        )


def denied_error(denied: Denied) -> CallError:
    """Return the error for a call that the node did not answer."""
    return CallError(
        denied.reason,
        denied.outcome,
        denied.message,
        leader=denied.leader,
        retry_after_ms=denied.retry_after_ms,
    )


def refused_error(refused: Refused, *, replayed: bool = False) -> CallError:
    """Return the error for a command that changed nothing.

    `replayed`: it was refused before, and the refusal is repeated. If the session has ended, its
    earlier mutations are unknown: this one may have been applied.
    """
    is_unknown = refused.reason is Reason.SESSION_EXPIRED
    outcome = Outcome.UNKNOWN if is_unknown else Outcome.NOT_APPLIED
    more = {"replayed": "true"} if replayed else None
    error = CallError(refused.reason, outcome, refused.message, more=more)
    if isinstance(refused, Malformed):
        error.limit, error.actual = refused.limit, refused.actual
    return error


def invalid(message: str) -> CallError:
    """Return the error for a request that says nothing that could be a command or a read."""
    return CallError(Reason.INVALID, Outcome.NOT_APPLIED, message)


def require(refused: Refused | None) -> None:
    """Raise the error of a refusal, if there is one."""
    if refused is not None:
        raise refused_error(refused)


def status_of(error: CallError, endpoints: Mapping[str, str]) -> error_pb2.ErrorStatus:
    """Return the content of the trailer: the status code and one ErrorInfo."""
    reason = error.reason
    if reason is Reason.DEADLINE and error.outcome is Outcome.UNKNOWN:
        # The deadline passed after proposing, which the status code still tells.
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
    info = error_pb2.ErrorInfo(reason=reason.value, domain=DOMAIN, metadata=metadata)
    packed = AnyMessage(type_url=ERROR_INFO_URL, value=info.SerializeToString())
    code: int = STATUS[error.reason].value[0]
    return error_pb2.ErrorStatus(code=code, message=error.message, details=[packed])


async def abort(
    context: grpc.aio.ServicerContext[Any, Any], error: CallError, endpoints: Mapping[str, str]
) -> Never:
    """End the call with the error's status; always raises."""
    details = status_of(error, endpoints).SerializeToString()
    await context.abort(STATUS[error.reason], error.message, ((DETAILS_KEY, details),))


def shutting_down(name: str, leader: str | None) -> CallError:
    """Return the error that ends a stopping node's streams, and names the leader to use."""
    text = f"{name} is shutting down"
    return CallError(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, text, leader=leader)
