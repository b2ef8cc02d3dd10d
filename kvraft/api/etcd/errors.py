"""Errors in etcd's words. etcd clients tell errors apart by their exact code and text."""

from typing import Final

from kvraft.api.errors import STATUS, CallError, StatusCode, Wording
from kvraft.core.commands import Outcome, Reason


def etcd_wording(code: StatusCode, text: str) -> Wording:
    """Return one of etcd's own errors. It has no details, which Go's `errors.Is` would compare."""
    return Wording(code, f"etcdserver: {text}", has_details=False)


class EtcdError(CallError):
    """A rejection for which the handler has chosen the code and the text."""

    def __init__(self, wording: Wording, reason: Reason = Reason.INVALID) -> None:
        super().__init__(reason, Outcome.NOT_APPLIED, wording.message)
        self.wording = wording


def unimplemented(why: str) -> EtcdError:
    """Return the error for a part of etcd's API that kvraft does not offer."""
    return EtcdError(Wording(StatusCode.UNIMPLEMENTED, f"kvraft: {why}", has_details=False))


TIMED_OUT: Final = etcd_wording(StatusCode.UNAVAILABLE, "request timed out")
_BY_REASON: Final = {
    Reason.DEADLINE: TIMED_OUT,
    Reason.COMPACTED: etcd_wording(
        StatusCode.OUT_OF_RANGE, "mvcc: required revision has been compacted"
    ),
    Reason.FUTURE: etcd_wording(
        StatusCode.OUT_OF_RANGE, "mvcc: required revision is a future revision"
    ),
    Reason.LEASE_NOT_FOUND: etcd_wording(StatusCode.NOT_FOUND, "requested lease not found"),
    Reason.LEASE_EXISTS: etcd_wording(StatusCode.FAILED_PRECONDITION, "lease already exists"),
}


def wording_of(error: CallError) -> Wording:
    """Return the code and the text with which the etcd API reports an error."""
    if isinstance(error, EtcdError):
        return error.wording
    if error.outcome is Outcome.UNKNOWN:
        return TIMED_OUT
    return _BY_REASON.get(error.reason) or Wording(STATUS[error.reason], error.message)
