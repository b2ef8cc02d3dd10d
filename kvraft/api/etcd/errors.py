"""Errors in etcd's words. etcd clients tell errors apart by their exact code and text.

The wording also decides whether a write is applied twice. Go's client sends a write again after
DEADLINE_EXCEEDED, CANCELLED or `NO_CONNECTION`. So the first two are never used, and the third only
for a write that has not been applied and never will be.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from kvraft.api.common.errors import STATUS, CallError, StatusCode, Wording
from kvraft.core.commands import Outcome, Reason


def etcd_wording(code: StatusCode, text: str) -> Wording:
    """Return one of etcd's own errors. It has no details, which Go's `errors.Is` would compare."""
    return Wording(code, f"etcdserver: {text}", has_details=False)


def _detailed(code: StatusCode, text: str) -> Wording:
    """Return one of etcd's errors whose text hides the cause, so that the details must name it."""
    return etcd_wording(code, text)._replace(has_details=True)


class EtcdError(CallError):
    """A rejection for which the handler has chosen the code and the text."""

    def __init__(self, wording: Wording, reason: Reason = Reason.INVALID) -> None:
        super().__init__(reason, Outcome.NOT_APPLIED, wording.message)
        self.wording = wording


def unimplemented(why: str) -> EtcdError:
    """Return the error for a part of etcd's API that kvraft does not offer."""
    return EtcdError(Wording(StatusCode.UNIMPLEMENTED, f"kvraft: {why}", has_details=False))


TIMED_OUT: Final = etcd_wording(StatusCode.UNAVAILABLE, "request timed out")
MAYBE_APPLIED: Final = etcd_wording(
    StatusCode.UNAVAILABLE, "request timed out, possibly due to previous leader failure"
)
NO_LEADER: Final = etcd_wording(StatusCode.UNAVAILABLE, "no leader")
STOPPED: Final = etcd_wording(StatusCode.UNAVAILABLE, "server stopped")
NO_CONNECTION: Final = Wording(StatusCode.UNAVAILABLE, "there is no connection available")
_FAILED: Final = StatusCode.FAILED_PRECONDITION
NO_USER: Final = etcd_wording(_FAILED, "user name not found")
NO_ROLE: Final = etcd_wording(_FAILED, "role name not found")
NO_USER_NAME: Final = etcd_wording(StatusCode.INVALID_ARGUMENT, "user name is empty")
BAD_MANAGEMENT: Final = etcd_wording(StatusCode.INVALID_ARGUMENT, "invalid auth management")
_TOO_MANY: Final = _detailed(StatusCode.RESOURCE_EXHAUSTED, "too many requests")
_DENIED: Final = _detailed(StatusCode.PERMISSION_DENIED, "permission denied")
_UNSERVED: Final = (Reason.NO_QUORUM, Reason.NOT_LEADER, Reason.SHUTTING_DOWN)

_BY_REASON: Final[Mapping[Reason, Wording]] = {
    Reason.TOO_LARGE: _detailed(StatusCode.INVALID_ARGUMENT, "request is too large"),
    Reason.DUPLICATE_KEY: etcd_wording(
        StatusCode.INVALID_ARGUMENT, "duplicate key given in txn request"
    ),
    Reason.KEY_NOT_FOUND: etcd_wording(StatusCode.INVALID_ARGUMENT, "key not found"),
    Reason.COMPACTED: etcd_wording(
        StatusCode.OUT_OF_RANGE, "mvcc: required revision has been compacted"
    ),
    Reason.FUTURE: etcd_wording(
        StatusCode.OUT_OF_RANGE, "mvcc: required revision is a future revision"
    ),
    Reason.TTL_OUT_OF_RANGE: _detailed(StatusCode.OUT_OF_RANGE, "too large lease TTL"),
    Reason.LEASE_NOT_FOUND: etcd_wording(StatusCode.NOT_FOUND, "requested lease not found"),
    Reason.LEASE_EXISTS: etcd_wording(StatusCode.FAILED_PRECONDITION, "lease already exists"),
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
    Reason.UNAUTHENTICATED: etcd_wording(StatusCode.UNAUTHENTICATED, "invalid auth token"),
    Reason.PERMISSION_DENIED: _DENIED._replace(has_details=False),
    Reason.USER_EXISTS: etcd_wording(_FAILED, "user name already exists"),
    Reason.USER_NOT_FOUND: NO_USER,
    Reason.ROLE_EXISTS: etcd_wording(_FAILED, "role name already exists"),
    Reason.ROLE_NOT_FOUND: NO_ROLE,
    Reason.ROLE_NOT_GRANTED: etcd_wording(_FAILED, "role is not granted to the user"),
    Reason.PERMISSION_NOT_GRANTED: etcd_wording(_FAILED, "permission is not granted to the role"),
    Reason.MEMBER_UNKNOWN: etcd_wording(StatusCode.NOT_FOUND, "member not found"),
    Reason.MEMBER_SILENT: _detailed(
        StatusCode.FAILED_PRECONDITION, "re-configuration failed due to not enough started members"
    ),
    Reason.CORRUPT: _detailed(StatusCode.DATA_LOSS, "corrupt cluster"),
    Reason.DEADLINE: TIMED_OUT,
    Reason.UNKNOWN_RESULT: MAYBE_APPLIED,
    **dict.fromkeys(_UNSERVED, NO_LEADER),
}
"""The reasons that etcd has words for. The others keep kvraft's code and text."""
_WITHOUT_TOKEN: Final = {"none": NO_USER_NAME, "certificate": _DENIED}
"""The wording of UNAUTHENTICATED by the kind of credential. Clients log in after the first."""
_OF_WRITES: Final = {**_BY_REASON, **dict.fromkeys(_UNSERVED, NO_CONNECTION)}
_OF_STREAMS: Final = {
    **_BY_REASON,
    **dict.fromkeys(_UNSERVED, STOPPED),
    Reason.OVERLOAD: _TOO_MANY._replace(code=StatusCode.UNAVAILABLE),
}
"""Clients resume a watch after UNAVAILABLE, but close it after `NO_LEADER` or any other code."""
_WRITES: Final = frozenset(
    {"KV/Put", "KV/DeleteRange", "KV/Txn", "KV/Compact", "Lease/LeaseGrant", "Lease/LeaseRevoke"}
)
"""The methods that submit one command. After it was applied, their errors must be UNKNOWN."""


def wording_of(error: CallError, table: Mapping[Reason, Wording] = _BY_REASON) -> Wording:
    """Return the code and the text with which the etcd API reports an error."""
    if isinstance(error, EtcdError):
        return error.wording
    if error.outcome is Outcome.UNKNOWN:
        return MAYBE_APPLIED
    if error.reason is Reason.UNAUTHENTICATED and error.more.get("credential") in _WITHOUT_TOKEN:
        return _WITHOUT_TOKEN[error.more["credential"]]
    return table.get(error.reason) or Wording(STATUS[error.reason], f"kvraft: {error.message}")


def wording_for(method: str, *, is_stream: bool) -> Callable[[CallError], Wording]:
    """Return the function that words the errors of a method, which is named like "KV/Put"."""
    if is_stream:
        return partial(wording_of, table=_OF_STREAMS)
    return partial(wording_of, table=_OF_WRITES) if method in _WRITES else wording_of
