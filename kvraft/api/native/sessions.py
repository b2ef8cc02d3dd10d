"""SessionService: client sessions, and queries for the final outcome of a mutation."""

from kvraft.api.common.errors import invalid, refused_error
from kvraft.api.common.requests import identity_of
from kvraft.api.execution.calls import Calls
from kvraft.api.execution.executor import CommandCall
from kvraft.api.native.keys import (
    fill_cas,
    fill_delete,
    fill_txn,
    fill_unmet,
    fill_update,
    fill_written,
)
from kvraft.core.format.commands import Resolve, SessionClose, SessionOpen
from kvraft.core.format.results import (
    AccessResult,
    CasResult,
    DeleteResult,
    EtcdResult,
    GuardResult,
    InvariantResult,
    LeaseResult,
    PutResult,
    Refused,
    ReleaseResult,
    Resolved,
    Result,
    RevokeResult,
    SessionResult,
    TxnResult,
    Unmet,
    UpdateResult,
)
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.v1 import session_pb2


class SessionService:
    def __init__(self, calls: Calls) -> None:
        self.calls = calls

    def open(self, request: session_pb2.OpenRequest) -> CommandCall[session_pb2.OpenResponse]:
        del request
        return CommandCall(SessionOpen(), self._write_open)

    def close(self, request: session_pb2.CloseRequest) -> CommandCall[session_pb2.CloseResponse]:
        return CommandCall(SessionClose(request.session_id), self._write_close)

    def resolve(
        self, request: session_pb2.ResolveRequest
    ) -> CommandCall[session_pb2.ResolveResponse]:
        """Return whether a write was applied. If it was not, ensure that it never will be."""
        if not request.HasField("identity"):
            raise invalid("the request must set the field `identity` (the write's request ID)")
        return CommandCall(Resolve(identity_of(request.identity)), self._write_resolve)

    def _write_open(
        self, response: session_pb2.OpenResponse, answer: Answer | RequestFailure
    ) -> None:
        result = self.calls.result_of(response.header, answer, SessionResult)
        limits = self.calls.gateway.apply_limits
        response.session_id = result.session_id
        response.idle_ms = limits.session_idle_ms
        response.window = limits.session_window

    def _write_close(
        self, response: session_pb2.CloseResponse, answer: Answer | RequestFailure
    ) -> None:
        self.calls.result_of(response.header, answer, SessionResult)

    def _write_resolve(
        self, response: session_pb2.ResolveResponse, answer: Answer | RequestFailure
    ) -> None:
        resolved = self.calls.result_of(response.header, answer, Resolved)
        if resolved.result is not None:
            response.answered = True
            response.revision = resolved.revision
            response.reply_omitted = resolved.omitted
            fill_reply(response, resolved.result, self.calls.limits.reply_bytes)


def fill_reply(  # noqa: C901, PLR0912 - one case for each result
    response: session_pb2.ResolveResponse, result: Result, reply_bytes: int
) -> None:
    """Copy the stored result of an earlier write into the response to an outcome query."""
    match result:
        case PutResult():
            fill_written(response.put, result, reply_bytes)
        case DeleteResult():
            response.delete.SetInParent()
            fill_delete(response.delete, result)
        case CasResult():
            response.compare_and_set.SetInParent()
            fill_cas(response.compare_and_set, result)
        case UpdateResult():
            response.update.SetInParent()
            fill_update(response.update, result, reply_bytes)
        case TxnResult():
            fill_txn(response.txn, result, reply_bytes)
        case Unmet():
            fill_unmet(response.unmet, result)
        case LeaseResult():
            response.grant.lease_id, response.grant.ttl_ms = result.lease_id, result.ttl_ms
        case RevokeResult():
            response.revoke.SetInParent()
            response.revoke.deleted = result.deleted
        case InvariantResult():
            response.invariant.SetInParent()
        case ReleaseResult():
            response.release.SetInParent()
            response.release.released = result.released
        case GuardResult():
            response.guard.SetInParent()
        case (
            EtcdResult() | AccessResult()
        ):  # this API has no message for it, and reports only the revision
            pass
        case Refused():
            response.refused.reason = result.reason
            response.refused.message = refused_error(result).message
        case _:
            raise AssertionError(f"unexpected type of stored write result: {result!r}")
