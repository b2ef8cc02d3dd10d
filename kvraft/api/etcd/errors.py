"""Translates errors to etcd's status codes and texts, which etcd clients compare exactly.

The status also decides whether a write is applied twice. etcd's Go client sends a write again after
DEADLINE_EXCEEDED, CANCELLED or `NO_CONNECTION`. The first two are therefore never used, and the
third only for a write that has not been applied and never will be.
"""

from collections.abc import Mapping
from typing import Final

from kvraft.api.common.errors import STATUS, CallError, Status, StatusCode, status_error
from kvraft.core.format.commands import Outcome, Reason


def etcd_status(code: StatusCode, text: str) -> Status:
    """Return one of etcd's own errors. It carries no error details, because Go's `errors.Is` would
    include them in its comparison.
    """
    return Status(code, f"etcdserver: {text}")


def _detailed(code: StatusCode, text: str) -> Status:
    """Return an etcd error with kvraft's error details attached, because etcd's text does not
    reveal the cause.
    """
    return etcd_status(code, text)._replace(has_details=True)


def unimplemented(why: str) -> CallError:
    """Return the error for a part of etcd's API that kvraft does not offer."""
    return status_error(Status(StatusCode.UNIMPLEMENTED, f"kvraft: {why}"))


TIMED_OUT: Final = etcd_status(StatusCode.UNAVAILABLE, "request timed out")
MAYBE_APPLIED: Final = etcd_status(
    StatusCode.UNAVAILABLE, "request timed out, possibly due to previous leader failure"
)
NO_LEADER: Final = etcd_status(StatusCode.UNAVAILABLE, "no leader")
STOPPED: Final = etcd_status(StatusCode.UNAVAILABLE, "server stopped")
NO_CONNECTION: Final = Status(
    StatusCode.UNAVAILABLE, "there is no connection available", has_details=True
)
_FAILED: Final = StatusCode.FAILED_PRECONDITION
NO_USER: Final = etcd_status(_FAILED, "user name not found")
NO_ROLE: Final = etcd_status(_FAILED, "role name not found")
NO_USER_NAME: Final = etcd_status(StatusCode.INVALID_ARGUMENT, "user name is empty")
BAD_MANAGEMENT: Final = etcd_status(StatusCode.INVALID_ARGUMENT, "invalid auth management")
_TOO_MANY: Final = _detailed(StatusCode.RESOURCE_EXHAUSTED, "too many requests")
_DENIED: Final = _detailed(StatusCode.PERMISSION_DENIED, "permission denied")
_UNSERVED: Final = (Reason.NO_QUORUM, Reason.NOT_LEADER, Reason.SHUTTING_DOWN)

_BY_REASON: Final[Mapping[Reason, Status]] = {
    Reason.TOO_LARGE: _detailed(StatusCode.INVALID_ARGUMENT, "request is too large"),
    Reason.DUPLICATE_KEY: etcd_status(
        StatusCode.INVALID_ARGUMENT, "duplicate key given in txn request"
    ),
    Reason.KEY_NOT_FOUND: etcd_status(StatusCode.INVALID_ARGUMENT, "key not found"),
    Reason.COMPACTED: etcd_status(
        StatusCode.OUT_OF_RANGE, "mvcc: required revision has been compacted"
    ),
    Reason.FUTURE: etcd_status(
        StatusCode.OUT_OF_RANGE, "mvcc: required revision is a future revision"
    ),
    Reason.TTL_OUT_OF_RANGE: _detailed(StatusCode.OUT_OF_RANGE, "too large lease TTL"),
    Reason.LEASE_NOT_FOUND: etcd_status(StatusCode.NOT_FOUND, "requested lease not found"),
    Reason.LEASE_EXISTS: etcd_status(StatusCode.FAILED_PRECONDITION, "lease already exists"),
    Reason.NO_SPACE: _detailed(StatusCode.RESOURCE_EXHAUSTED, "mvcc: database space exceeded"),
    Reason.OVERLOAD: _TOO_MANY,
    Reason.TOO_MANY_GUARDS: _TOO_MANY,
    Reason.TOO_MANY_INVARIANTS: _TOO_MANY,
    Reason.TOO_MANY_LEASES: _TOO_MANY,
    Reason.TOO_MANY_LOCKS: _TOO_MANY,
    Reason.TOO_MANY_SESSIONS: _TOO_MANY,
    Reason.TOO_MANY_WAITERS: _TOO_MANY,
    Reason.FENCE_REQUIRED: _DENIED,
    Reason.INVARIANT: _DENIED,
    Reason.UNAUTHENTICATED: etcd_status(StatusCode.UNAUTHENTICATED, "invalid auth token"),
    Reason.PERMISSION_DENIED: _DENIED._replace(has_details=False),
    Reason.USER_EXISTS: etcd_status(_FAILED, "user name already exists"),
    Reason.USER_NOT_FOUND: NO_USER,
    Reason.ROLE_EXISTS: etcd_status(_FAILED, "role name already exists"),
    Reason.ROLE_NOT_FOUND: NO_ROLE,
    Reason.ROLE_NOT_GRANTED: etcd_status(_FAILED, "role is not granted to the user"),
    Reason.PERMISSION_NOT_GRANTED: etcd_status(_FAILED, "permission is not granted to the role"),
    Reason.MEMBER_UNKNOWN: etcd_status(StatusCode.NOT_FOUND, "member not found"),
    Reason.MEMBER_SILENT: _detailed(
        StatusCode.FAILED_PRECONDITION, "re-configuration failed due to not enough started members"
    ),
    Reason.CORRUPT: _detailed(StatusCode.DATA_LOSS, "corrupt cluster"),
    Reason.DEADLINE: TIMED_OUT,
    Reason.UNKNOWN_RESULT: MAYBE_APPLIED,
    **dict.fromkeys(_UNSERVED, NO_LEADER),
}
"""The etcd status for each error reason that has an equivalent in etcd. Other reasons keep kvraft's
code and text.
"""
_WITHOUT_TOKEN: Final = {"none": NO_USER_NAME, "certificate": _DENIED}
"""The status for an UNAUTHENTICATED request without a token, by its kind of credential. etcd
clients respond to `NO_USER_NAME` by logging in.
"""
_OF_WRITES: Final = {**_BY_REASON, **dict.fromkeys(_UNSERVED, NO_CONNECTION)}
_OF_STREAMS: Final = {
    **_BY_REASON,
    **dict.fromkeys(_UNSERVED, STOPPED),
    Reason.OVERLOAD: _TOO_MANY._replace(code=StatusCode.UNAVAILABLE),
}
"""The statuses for errors on streams. Clients resume a watch after UNAVAILABLE, but close it after
`NO_LEADER` or any other code.
"""
_NO_SNAPSHOT: Final = Status(
    _FAILED,
    "kvraft: no snapshot was taken, because this node cannot reach a quorum and may lack "
    "acknowledged writes; ask another node, or save a survivor's data with `kvraft snapshot save "
    "--serializable`",
    has_details=True,
)
"""Its code is not UNAVAILABLE, which etcdctl retries without a limit."""
_OF_SNAPSHOTS: Final = {**_OF_STREAMS, Reason.NO_QUORUM: _NO_SNAPSHOT}


def translate(error: CallError, table: Mapping[Reason, Status] = _BY_REASON) -> Status:
    """Return the status with which the etcd API reports an error."""
    if error.status is not None:
        return error.status
    if error.outcome is Outcome.UNKNOWN:
        return MAYBE_APPLIED._replace(has_details=error.limit is not None)
    if error.reason is Reason.UNAUTHENTICATED and error.more.get("credential") in _WITHOUT_TOKEN:
        return _WITHOUT_TOKEN[error.more["credential"]]
    own = f"kvraft: {error.message}"
    return table.get(error.reason) or Status(STATUS[error.reason], own, has_details=True)


def translate_write(error: CallError) -> Status:
    """Like `translate`, for a method that submits one command, but may return `NO_CONNECTION`,
    after which clients resend the write. That is safe because any error after the command was
    applied has the outcome UNKNOWN.
    """
    return translate(error, _OF_WRITES)


def translate_stream(error: CallError) -> Status:
    return translate(error, _OF_STREAMS)


def translate_snapshot(error: CallError) -> Status:
    return translate(error, _OF_SNAPSHOTS)
