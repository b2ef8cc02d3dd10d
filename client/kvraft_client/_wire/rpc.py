"""The gRPC methods that the client calls, and the pipeline that multiplexes calls on one stream."""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from math import inf
from typing import Any, Generic, NamedTuple, TypeVar

import grpc
from google.protobuf.message import Message

from kvraft.v1 import (
    access_pb2,
    backlog_pb2,
    cluster_pb2,
    error_pb2,
    kv_pb2,
    lease_pb2,
    lock_pb2,
    session_pb2,
    watch_pb2,
)
from kvraft_client._policy.retry import Effect

# -- Methods: path, message types, and whether a call may be repeated
# The client uses these method definitions instead of the generated gRPC stubs, which are untyped
# and do not say whether a method can be retried.


Request = TypeVar("Request", bound=Message)
Response = TypeVar("Response", bound=Message)


@dataclass(frozen=True, slots=True)
class Method(Generic[Request, Response]):
    """One gRPC method."""

    path: str
    request: type[Request]
    response: type[Response]
    effect: Effect
    requests_stream: bool = False
    responses_stream: bool = False
    field: str = ""
    """The protobuf field that carries this method's request when calls share one stream. Empty if
    the method needs its own gRPC call.
    """


WIRE_STEP = 1.04
"""Timeouts are rounded down to a power of this number, because gRPC may otherwise send the server a
slightly longer timeout than the client uses.
"""


def transmittable(timeout_s: float) -> float:
    """Round a timeout down to a value that gRPC transmits unchanged.

    The server's timeout must not be longer than the client's. Otherwise the client gives up before
    the server can report whether the request was applied.

    gRPC can lengthen a timeout in two ways. It rounds upward to three significant digits, and its
    header compression may reuse an earlier timeout that is up to 3 % longer. The values returned
    here avoid both, because they have at most three digits and are 4 % apart.
    """
    if timeout_s <= 0:
        return timeout_s
    step = math.floor(math.log(timeout_s, WIRE_STEP))
    on_grid_s = WIRE_STEP**step
    digits = 3 if on_grid_s < 1 else 2 - math.floor(math.log10(on_grid_s))
    unit = 10.0**-digits
    return max(math.floor(on_grid_s / unit) * unit, min(timeout_s, 0.001))


_KV = "/kvraft.v1.KVService/"
_LEASE = "/kvraft.v1.LeaseService/"
_LOCK = "/kvraft.v1.LockService/"
_CLUSTER = "/kvraft.v1.ClusterService/"
_SESSION = "/kvraft.v1.SessionService/"
_ACCESS = "/kvraft.v1.AccessService/"

PIPELINE = Method(
    _KV + "Pipeline",
    kv_pb2.PipelineRequest,
    kv_pb2.PipelineResponse,
    Effect.MUTATION,
    requests_stream=True,
    responses_stream=True,
)
GET = Method(_KV + "Get", kv_pb2.GetRequest, kv_pb2.GetResponse, Effect.READ, field="get")
LIST = Method(_KV + "List", kv_pb2.ListRequest, kv_pb2.ListResponse, Effect.READ, field="list")
PUT = Method(_KV + "Put", kv_pb2.PutRequest, kv_pb2.PutResponse, Effect.MUTATION, field="put")
DELETE = Method(
    _KV + "Delete", kv_pb2.DeleteRequest, kv_pb2.DeleteResponse, Effect.MUTATION, field="delete"
)
COMPARE_AND_SET = Method(
    _KV + "CompareAndSet",
    kv_pb2.CompareAndSetRequest,
    kv_pb2.CompareAndSetResponse,
    Effect.MUTATION,
    field="compare_and_set",
)
UPDATE = Method(
    _KV + "Update", kv_pb2.UpdateRequest, kv_pb2.UpdateResponse, Effect.MUTATION, field="update"
)
TXN = Method(_KV + "Txn", kv_pb2.TxnRequest, kv_pb2.TxnResponse, Effect.MUTATION, field="txn")
WATCH = Method(
    "/kvraft.v1.WatchService/Watch",
    watch_pb2.WatchRequest,
    watch_pb2.WatchResponse,
    Effect.READ,
    responses_stream=True,
)
HISTORY = Method(
    "/kvraft.v1.WatchService/History",
    watch_pb2.HistoryRequest,
    watch_pb2.HistoryResponse,
    Effect.READ,
)
LIST_DEAD_LETTERS = Method(
    "/kvraft.v1.BacklogService/ListDeadLetters",
    backlog_pb2.ListDeadLettersRequest,
    backlog_pb2.ListDeadLettersResponse,
    Effect.READ,
)

# Opening a session is retried like a read, because an extra session is harmless and expires.
OPEN_SESSION = Method(
    _SESSION + "Open", session_pb2.OpenRequest, session_pb2.OpenResponse, Effect.READ, field="open"
)
CLOSE_SESSION = Method(
    _SESSION + "Close",
    session_pb2.CloseRequest,
    session_pb2.CloseResponse,
    Effect.REPEATABLE,
    field="close",
)
RESOLVE = Method(
    _SESSION + "Resolve",
    session_pb2.ResolveRequest,
    session_pb2.ResolveResponse,
    Effect.REPEATABLE,
    field="resolve",
)

GRANT = Method(
    _LEASE + "Grant",
    lease_pb2.GrantRequest,
    lease_pb2.GrantResponse,
    Effect.MUTATION,
    field="grant",
)
KEEP_ALIVE = Method(
    _LEASE + "KeepAlive",
    lease_pb2.KeepAliveRequest,
    lease_pb2.KeepAliveResponse,
    Effect.REPEATABLE,
    requests_stream=True,
    responses_stream=True,
    field="keep_alive",
)
REVOKE = Method(
    _LEASE + "Revoke",
    lease_pb2.RevokeRequest,
    lease_pb2.RevokeResponse,
    Effect.MUTATION,
    field="revoke",
)
DESCRIBE = Method(
    _LEASE + "Describe", lease_pb2.DescribeRequest, lease_pb2.DescribeResponse, Effect.READ
)
LIST_LEASES = Method(
    _LEASE + "List",
    lease_pb2.LeaseServiceListRequest,
    lease_pb2.LeaseServiceListResponse,
    Effect.READ,
)

# A lock request carries a random ID, so the store recognises a retried acquire or release.
ACQUIRE = Method(
    _LOCK + "Acquire",
    lock_pb2.AcquireRequest,
    lock_pb2.AcquireResponse,
    Effect.IDENTIFIED,
    responses_stream=True,
    field="acquire",
)
CONFIRM = Method(
    _LOCK + "Confirm",
    lock_pb2.ConfirmRequest,
    lock_pb2.ConfirmResponse,
    Effect.REPEATABLE,
    field="confirm",
)
RELEASE = Method(
    _LOCK + "Release",
    lock_pb2.ReleaseRequest,
    lock_pb2.ReleaseResponse,
    Effect.REPEATABLE,
    field="release",
)
CHECK_FENCE = Method(
    _LOCK + "CheckFence",
    lock_pb2.CheckFenceRequest,
    lock_pb2.CheckFenceResponse,
    Effect.READ,
    field="check_fence",
)
DESCRIBE_LOCK = Method(
    _LOCK + "Describe",
    lock_pb2.LockServiceDescribeRequest,
    lock_pb2.LockServiceDescribeResponse,
    Effect.READ,
)
LIST_LOCKS = Method(
    _LOCK + "List",
    lock_pb2.LockServiceListRequest,
    lock_pb2.LockServiceListResponse,
    Effect.READ,
)

STATUS = Method(
    _CLUSTER + "Status", cluster_pb2.StatusRequest, cluster_pb2.StatusResponse, Effect.READ
)
MEMBERS = Method(
    _CLUSTER + "Members", cluster_pb2.MembersRequest, cluster_pb2.MembersResponse, Effect.READ
)
WATCH_MEMBERS = Method(
    _CLUSTER + "WatchMembers",
    cluster_pb2.WatchMembersRequest,
    cluster_pb2.WatchMembersResponse,
    Effect.READ,
    responses_stream=True,
)
# AddMembers is safe to retry, because adding the same member twice has no effect. It is still
# classified as a write, because an earlier attempt may have succeeded even if a retry is rejected.
ADD_MEMBERS = Method(
    _CLUSTER + "AddMembers",
    cluster_pb2.AddMembersRequest,
    cluster_pb2.AddMembersResponse,
    Effect.IDENTIFIED,
)
REMOVE_MEMBER = Method(
    _CLUSTER + "RemoveMember",
    cluster_pb2.RemoveMemberRequest,
    cluster_pb2.RemoveMemberResponse,
    Effect.MUTATION,
)
# ReplaceMember is safe to retry, for the same reason as AddMembers.
REPLACE_MEMBER = Method(
    _CLUSTER + "ReplaceMember",
    cluster_pb2.ReplaceMemberRequest,
    cluster_pb2.ReplaceMemberResponse,
    Effect.IDENTIFIED,
)
TRANSFER_LEADERSHIP = Method(
    _CLUSTER + "TransferLeadership",
    cluster_pb2.TransferLeadershipRequest,
    cluster_pb2.TransferLeadershipResponse,
    Effect.MUTATION,
)
BEGIN = Method(
    _CLUSTER + "Begin", cluster_pb2.BeginRequest, cluster_pb2.BeginResponse, Effect.MUTATION
)
CONFIRM_MOVE = Method(
    _CLUSTER + "ConfirmMove",
    cluster_pb2.ConfirmMoveRequest,
    cluster_pb2.ConfirmMoveResponse,
    Effect.MUTATION,
)
LIMITS = Method(
    _CLUSTER + "Limits", cluster_pb2.LimitsRequest, cluster_pb2.LimitsResponse, Effect.READ
)
SET_LIMITS = Method(
    _CLUSTER + "SetLimits",
    cluster_pb2.SetLimitsRequest,
    cluster_pb2.SetLimitsResponse,
    Effect.MUTATION,
)
RAISE_REVISION = Method(
    _CLUSTER + "RaiseRevision",
    cluster_pb2.RaiseRevisionRequest,
    cluster_pb2.RaiseRevisionResponse,
    Effect.REPEATABLE,
)
HOLD_UPGRADE = Method(
    _CLUSTER + "HoldUpgrade",
    cluster_pb2.HoldUpgradeRequest,
    cluster_pb2.HoldUpgradeResponse,
    Effect.MUTATION,
)
SNAPSHOT = Method(
    _CLUSTER + "Snapshot",
    cluster_pb2.SnapshotRequest,
    cluster_pb2.SnapshotResponse,
    Effect.READ,
    responses_stream=True,
)
STATE_HASH = Method(
    _CLUSTER + "StateHash",
    cluster_pb2.StateHashRequest,
    cluster_pb2.StateHashResponse,
    Effect.READ,
)
SET_INVARIANT = Method(
    _CLUSTER + "SetInvariant",
    cluster_pb2.SetInvariantRequest,
    cluster_pb2.SetInvariantResponse,
    Effect.MUTATION,
)
LIST_INVARIANTS = Method(
    _CLUSTER + "ListInvariants",
    cluster_pb2.ListInvariantsRequest,
    cluster_pb2.ListInvariantsResponse,
    Effect.READ,
)
GUARD_PREFIX = Method(
    _CLUSTER + "GuardPrefix",
    cluster_pb2.GuardPrefixRequest,
    cluster_pb2.GuardPrefixResponse,
    Effect.MUTATION,
)
LIST_GUARDS = Method(
    _CLUSTER + "ListGuards",
    cluster_pb2.ListGuardsRequest,
    cluster_pb2.ListGuardsResponse,
    Effect.READ,
)
CONTENTION = Method(
    _CLUSTER + "Contention",
    cluster_pb2.ContentionRequest,
    cluster_pb2.ContentionResponse,
    Effect.READ,
)

LOGIN = Method(_ACCESS + "Login", access_pb2.LoginRequest, access_pb2.LoginResponse, Effect.READ)
WHO_AM_I = Method(
    _ACCESS + "WhoAmI", access_pb2.WhoAmIRequest, access_pb2.WhoAmIResponse, Effect.READ
)
ADD_USER = Method(
    _ACCESS + "AddUser", access_pb2.AddUserRequest, access_pb2.AddUserResponse, Effect.MUTATION
)
UPDATE_USER = Method(
    _ACCESS + "UpdateUser",
    access_pb2.UpdateUserRequest,
    access_pb2.UpdateUserResponse,
    Effect.MUTATION,
)
SET_PASSWORD = Method(
    _ACCESS + "SetPassword",
    access_pb2.SetPasswordRequest,
    access_pb2.SetPasswordResponse,
    Effect.MUTATION,
)
REMOVE_USER = Method(
    _ACCESS + "RemoveUser",
    access_pb2.RemoveUserRequest,
    access_pb2.RemoveUserResponse,
    Effect.MUTATION,
)
LIST_USERS = Method(
    _ACCESS + "ListUsers", access_pb2.ListUsersRequest, access_pb2.ListUsersResponse, Effect.READ
)
SET_ROLE = Method(
    _ACCESS + "SetRole", access_pb2.SetRoleRequest, access_pb2.SetRoleResponse, Effect.MUTATION
)
UPDATE_ROLE = Method(
    _ACCESS + "UpdateRole",
    access_pb2.UpdateRoleRequest,
    access_pb2.UpdateRoleResponse,
    Effect.MUTATION,
)
REMOVE_ROLE = Method(
    _ACCESS + "RemoveRole",
    access_pb2.RemoveRoleRequest,
    access_pb2.RemoveRoleResponse,
    Effect.MUTATION,
)
LIST_ROLES = Method(
    _ACCESS + "ListRoles", access_pb2.ListRolesRequest, access_pb2.ListRolesResponse, Effect.READ
)
CREATE_TOKEN = Method(
    _ACCESS + "CreateToken",
    access_pb2.CreateTokenRequest,
    access_pb2.CreateTokenResponse,
    Effect.MUTATION,
)
REVOKE_TOKEN = Method(
    _ACCESS + "RevokeToken",
    access_pb2.RevokeTokenRequest,
    access_pb2.RevokeTokenResponse,
    Effect.MUTATION,
)
SET_ACCESS_MODE = Method(
    _ACCESS + "SetAccessMode",
    access_pb2.SetAccessModeRequest,
    access_pb2.SetAccessModeResponse,
    Effect.MUTATION,
)
ACCESS_STATUS = Method(
    _ACCESS + "AccessStatus",
    access_pb2.AccessStatusRequest,
    access_pb2.AccessStatusResponse,
    Effect.READ,
)
LIST_REFUSALS = Method(
    _ACCESS + "ListRefusals",
    access_pb2.ListRefusalsRequest,
    access_pb2.ListRefusalsResponse,
    Effect.READ,
)
CHECK_ACCESS = Method(
    _ACCESS + "CheckAccess",
    access_pb2.CheckAccessRequest,
    access_pb2.CheckAccessResponse,
    Effect.READ,
)
SET_QUOTA = Method(
    _ACCESS + "SetQuota", access_pb2.SetQuotaRequest, access_pb2.SetQuotaResponse, Effect.MUTATION
)
SET_LEASE_QUOTA = Method(
    _ACCESS + "SetLeaseQuota",
    access_pb2.SetLeaseQuotaRequest,
    access_pb2.SetLeaseQuotaResponse,
    Effect.MUTATION,
)
LIST_QUOTAS = Method(
    _ACCESS + "ListQuotas", access_pb2.ListQuotasRequest, access_pb2.ListQuotasResponse, Effect.READ
)


# -- The queued and in-flight calls of a pipeline
# These classes are not thread-safe. Calls that are queued while one message is being sent are
# batched into the next message. If the stream breaks, the calls already sent have an unknown
# outcome, whereas queued calls are safe to retry.


CALLS_MAX = 1_024
"""Maximum number of calls in flight on one stream. Further calls are queued in the client. The
limit is enough to fill four Raft log batches, and is a quarter of the server's limit.
"""
BYTES_MAX = 4 << 20
"""Maximum total size of the requests in flight. A single larger request is sent alone."""
BATCH_CALLS = 256
"""Maximum number of calls in one message on the shared stream. This fills one batch of the Raft
log. The server accepts four times as many calls.
"""
BATCH_BYTES = 1 << 20
"""Maximum size of one message on the shared stream, which is a quarter of gRPC's limit. A request
that is larger than this is sent in its own message.
"""


class PipelinedCall:
    """One call on a gRPC stream that is shared by many calls. The `settle` callback receives each
    response, or an error.
    """

    __slots__ = ("call_id", "deadline", "field", "goes_on", "request", "settle", "size")

    def __init__(
        self, field: str, request: Any, size: int, deadline: float, settle: Callable[[Any], None]
    ) -> None:
        self.call_id = 0
        self.field = field
        """The name of the protobuf field that carries this call's request and response on the
        shared stream.
        """
        self.request = request
        self.size = size
        """Size of the request in bytes."""
        self.deadline = deadline
        self.settle: Callable[[Any], None] | None = settle
        """The callback for responses. None once the caller has stopped waiting."""
        self.goes_on = False
        """Whether more responses will follow."""


class Broken(NamedTuple):
    """The calls that were pending when a pipeline stream broke."""

    unsent: list[PipelinedCall]
    """Calls that were never sent, and are safe to retry."""
    sent: list[PipelinedCall]
    """Calls that were sent, and may have been applied."""


class Window:
    """Tracks the queued and in-flight calls that share one gRPC stream."""

    def __init__(self) -> None:
        self._next_id = 1
        self._waiting: dict[int, PipelinedCall] = {}
        self._out: dict[int, PipelinedCall] = {}
        self._out_bytes = 0
        self._followed: dict[int, PipelinedCall] = {}
        """Streaming calls that have received a response and expect more."""
        self.answered_any = False
        """Whether any response has arrived on this stream. If so, the server supports
        multiplexing.
        """

    def enter(self, call: PipelinedCall) -> bool:
        """Queue a call. Return True if the queue was empty, in which case the sender must be
        woken.
        """
        call_id = call.call_id = self._next_id
        self._next_id = call_id + 1
        first = not self._waiting
        self._waiting[call_id] = call
        return first

    @property
    def can_send(self) -> bool:
        """Whether a call is queued, and the limits on calls and bytes in flight allow sending
        it.
        """
        return bool(self._waiting) and self._has_room()

    @property
    def is_idle(self) -> bool:
        """Whether no call is waiting for its first response."""
        return not (self._waiting or self._out)

    @property
    def is_in_use(self) -> bool:
        """Whether any caller is still waiting for a response on this stream."""
        return bool(self._followed) or any(self._waited_for())

    def take(self) -> list[PipelinedCall]:
        """Return the queued calls that fit into the next outgoing message, and mark them as
        sent.
        """
        batch: list[PipelinedCall] = []
        size = 0
        waiting, out = self._waiting, self._out
        for call in islice(waiting.values(), max(0, min(BATCH_CALLS, CALLS_MAX - len(out)))):
            if (out and self._out_bytes >= BYTES_MAX) or (batch and size + call.size > BATCH_BYTES):
                break
            out[call.call_id] = call
            self._out_bytes += call.size
            size += call.size
            batch.append(call)
        for call in batch:
            del waiting[call.call_id]
        return batch

    def answered(self, call_id: int, *, more: bool = False) -> PipelinedCall | None:
        """Record a response, and return the call that it belongs to, or None if the call is
        unknown.

        Pass `more=True` if the server will send further responses for the same call.
        """
        self.answered_any = True
        call = self._out.pop(call_id, None)
        if call is not None:
            self._out_bytes -= call.size
        elif self._followed:
            call = self._followed.pop(call_id, None)
        if more and call is not None and call.settle is not None:
            self._followed[call_id] = call
        return call

    def leave(self, call: PipelinedCall) -> bool:
        """Record that a caller has stopped waiting, and return whether its call was sent.

        A call that was sent still counts toward the in-flight limit until its response arrives,
        because the server is still processing the call.
        """
        call.settle = None
        self._followed.pop(call.call_id, None)
        if self._waiting.pop(call.call_id, None) is not None:
            return False
        call.request = None
        return True

    def late(self, now: float) -> list[PipelinedCall]:
        """Return the calls that are past their deadline and still have a waiting caller."""
        return [call for call in self._waited_for() if call.deadline <= now]

    @property
    def next_deadline(self) -> float:
        """The earliest deadline among the pending calls, or infinity if no call is pending."""
        return min((call.deadline for call in self._waited_for()), default=inf)

    def _waited_for(self) -> Iterator[PipelinedCall]:
        for calls in (self._waiting, self._out):
            yield from (call for call in calls.values() if call.settle is not None)

    def broken(self) -> Broken:
        """Remove and return all calls, because the stream has ended."""
        unsent = [call for call in self._waiting.values() if call.settle is not None]
        out = (*self._out.values(), *self._followed.values())
        sent = [call for call in out if call.settle is not None]
        self._waiting, self._out, self._out_bytes, self._followed = {}, {}, 0, {}
        return Broken(unsent, sent)

    def _has_room(self) -> bool:
        if not self._out:
            return True
        return len(self._out) < CALLS_MAX and self._out_bytes < BYTES_MAX


# -- Pipeline messages, and errors of calls in a pipeline


DETAILS_KEY = "grpc-status-details-bin"
_CODES: dict[int, grpc.StatusCode] = {code.value[0]: code for code in grpc.StatusCode}


class CallFailed(grpc.RpcError):
    """The error of a call on the shared stream. It has the same interface as the error of an
    ordinary gRPC call.
    """

    def __init__(
        self,
        code: grpc.StatusCode,
        details: str,
        trailer: Sequence[tuple[str, str | bytes]] = (),
        *,
        sent: bool = True,
    ) -> None:
        """Create the error. `sent` says whether the request may have left this process."""
        super().__init__(details)
        self.sent = sent
        self._code, self._details, self._trailer = code, details, tuple(trailer)

    def code(self) -> grpc.StatusCode:
        return self._code

    def details(self) -> str:
        return self._details

    def trailing_metadata(self) -> Any:
        """Return the trailing metadata, which contains the store's error details."""
        return self._trailer


class NoPipeline(Exception):  # noqa: N818 - a signal to fall back, not an error
    """The server cannot multiplex calls on one stream. The request was not processed, and must be
    sent as a separate gRPC call.
    """


def request_of(batch: Sequence[PipelinedCall], now: float) -> kv_pb2.PipelineRequest:
    """Combine a batch of calls into one message for the shared stream."""
    message = kv_pb2.PipelineRequest()
    add = message.calls.add
    for call in batch:
        left_ms = int((call.deadline - now) * 1_000)
        made = add(id=call.call_id, timeout_ms=left_ms if left_ms > 0 else 1)
        # Use CopyFrom, because MergeFrom would serialize and parse the request again.
        getattr(made, call.field).CopyFrom(call.request)
    return message


def settle_all(window: Window, message: kv_pb2.PipelineResponse) -> None:
    """Deliver each response in a pipeline message to its caller."""
    for reply in message.replies:
        more = reply.more
        call = window.answered(reply.id, more=more)
        if call is None or call.settle is None:
            continue
        call.goes_on = more
        field = call.field
        if reply.HasField(field):
            call.settle(getattr(reply, field))
        else:
            call.settle(_no_answer(field, reply))


def _no_answer(field: str, reply: kv_pb2.PipelineReply) -> CallFailed:
    kind = reply.WhichOneof("reply")
    if kind == "error":
        return _failed(reply.error)
    return CallFailed(
        grpc.StatusCode.INTERNAL, f"a {field} request received an unexpected {kind} response"
    )


def _failed(status: error_pb2.ErrorStatus) -> CallFailed:
    code = _CODES.get(status.code, grpc.StatusCode.UNKNOWN)
    trailer = ((DETAILS_KEY, status.SerializeToString()),)
    return CallFailed(code, status.message, trailer)


def late(*, sent: bool) -> CallFailed:
    """Return the error for a call that timed out."""
    text = "no response in time" if sent else "the deadline passed before the call was sent"
    return CallFailed(grpc.StatusCode.DEADLINE_EXCEEDED, text, sent=sent)


def settle_broken(window: Window, error: CallFailed) -> None:
    """Fail all pending calls after their shared gRPC stream has closed."""
    broken: Broken = window.broken()
    if error.code() is grpc.StatusCode.UNIMPLEMENTED and not window.answered_any:
        for call in (*broken.sent, *broken.unsent):
            assert call.settle is not None, "a pending call must have a waiting caller"
            call.settle(NoPipeline())
        return
    unsent = CallFailed(error.code(), error.details(), error.trailing_metadata(), sent=False)
    for calls, told in ((broken.sent, error), (broken.unsent, unsent)):
        for call in calls:
            assert call.settle is not None, "a pending call must have a waiting caller"
            call.settle(told)


def ended(error: Any) -> CallFailed:
    """Return the error for the calls of a closed stream. `error` is None if the stream closed
    normally.
    """
    if error is None:
        return CallFailed(grpc.StatusCode.UNAVAILABLE, "the node closed the pipeline stream")
    return CallFailed(
        error.code(), error.details() or str(error.code()), error.trailing_metadata() or ()
    )
