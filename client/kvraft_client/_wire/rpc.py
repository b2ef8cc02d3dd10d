"""The gRPC methods: their paths, message types, and whether a call may be repeated.

The client uses these method definitions instead of the generated gRPC stubs, which are untyped
and do not say whether a method can be retried.
"""

import math
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import Message

from kvraft.v1 import (
    access_pb2,
    backlog_pb2,
    cluster_pb2,
    kv_pb2,
    lease_pb2,
    lock_pb2,
    session_pb2,
    watch_pb2,
)
from kvraft_client._policy.failures import Effect


@dataclass(frozen=True, slots=True, eq=False)
class Method[Request: Message, Response: Message]:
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


class _Service:
    """Defines the methods of one gRPC service. By default, `XRequest` belongs to the method `X`."""

    def __init__(self, name: str) -> None:
        self._prefix = f"/kvraft.v1.{name}Service/"

    def __call__[Request: Message, Response: Message](
        self,
        request: type[Request],
        response: type[Response],
        effect: Effect,
        name: str = "",
        **options: Any,
    ) -> Method[Request, Response]:
        path = self._prefix + (name or request.__name__.removesuffix("Request"))
        return Method(path, request, response, effect, **options)


_kv = _Service("KV")
_watch = _Service("Watch")
_backlog = _Service("Backlog")
_session = _Service("Session")
_lease = _Service("Lease")
_lock = _Service("Lock")
_cluster = _Service("Cluster")
_access = _Service("Access")

PIPELINE = _kv(
    kv_pb2.PipelineRequest,
    kv_pb2.PipelineResponse,
    Effect.MUTATION,
    requests_stream=True,
    responses_stream=True,
)
GET = _kv(kv_pb2.GetRequest, kv_pb2.GetResponse, Effect.READ, field="get")
LIST = _kv(kv_pb2.ListRequest, kv_pb2.ListResponse, Effect.READ, field="list")
PUT = _kv(kv_pb2.PutRequest, kv_pb2.PutResponse, Effect.MUTATION, field="put")
DELETE = _kv(kv_pb2.DeleteRequest, kv_pb2.DeleteResponse, Effect.MUTATION, field="delete")
COMPARE_AND_SET = _kv(
    kv_pb2.CompareAndSetRequest,
    kv_pb2.CompareAndSetResponse,
    Effect.MUTATION,
    field="compare_and_set",
)
UPDATE = _kv(kv_pb2.UpdateRequest, kv_pb2.UpdateResponse, Effect.MUTATION, field="update")
TXN = _kv(kv_pb2.TxnRequest, kv_pb2.TxnResponse, Effect.MUTATION, field="txn")
WATCH = _watch(watch_pb2.WatchRequest, watch_pb2.WatchResponse, Effect.READ, responses_stream=True)
HISTORY = _watch(watch_pb2.HistoryRequest, watch_pb2.HistoryResponse, Effect.READ)
LIST_RUNS = _backlog(backlog_pb2.ListRunsRequest, backlog_pb2.ListRunsResponse, Effect.READ)
LIST_DEAD_LETTERS = _backlog(
    backlog_pb2.ListDeadLettersRequest, backlog_pb2.ListDeadLettersResponse, Effect.READ
)

# Opening a session is retried like a read, because an extra session is harmless and expires.
OPEN_SESSION = _session(
    session_pb2.OpenRequest, session_pb2.OpenResponse, Effect.READ, field="open"
)
CLOSE_SESSION = _session(
    session_pb2.CloseRequest, session_pb2.CloseResponse, Effect.REPEATABLE, field="close"
)
RESOLVE = _session(
    session_pb2.ResolveRequest, session_pb2.ResolveResponse, Effect.REPEATABLE, field="resolve"
)

GRANT = _lease(lease_pb2.GrantRequest, lease_pb2.GrantResponse, Effect.MUTATION, field="grant")
KEEP_ALIVE = _lease(
    lease_pb2.KeepAliveRequest,
    lease_pb2.KeepAliveResponse,
    Effect.REPEATABLE,
    requests_stream=True,
    responses_stream=True,
    field="keep_alive",
)
REVOKE = _lease(lease_pb2.RevokeRequest, lease_pb2.RevokeResponse, Effect.MUTATION, field="revoke")
DESCRIBE = _lease(lease_pb2.DescribeRequest, lease_pb2.DescribeResponse, Effect.READ)
LIST_LEASES = _lease(
    lease_pb2.LeaseServiceListRequest, lease_pb2.LeaseServiceListResponse, Effect.READ, name="List"
)

# A lock request carries a random ID, so the store recognises a retried acquire or release.
ACQUIRE = _lock(
    lock_pb2.AcquireRequest,
    lock_pb2.AcquireResponse,
    Effect.IDENTIFIED,
    responses_stream=True,
    field="acquire",
)
CONFIRM = _lock(
    lock_pb2.ConfirmRequest, lock_pb2.ConfirmResponse, Effect.REPEATABLE, field="confirm"
)
RELEASE = _lock(
    lock_pb2.ReleaseRequest, lock_pb2.ReleaseResponse, Effect.REPEATABLE, field="release"
)
CHECK_FENCE = _lock(
    lock_pb2.CheckFenceRequest, lock_pb2.CheckFenceResponse, Effect.READ, field="check_fence"
)
DESCRIBE_LOCK = _lock(
    lock_pb2.LockServiceDescribeRequest,
    lock_pb2.LockServiceDescribeResponse,
    Effect.READ,
    name="Describe",
)
LIST_LOCKS = _lock(
    lock_pb2.LockServiceListRequest, lock_pb2.LockServiceListResponse, Effect.READ, name="List"
)

STATUS = _cluster(cluster_pb2.StatusRequest, cluster_pb2.StatusResponse, Effect.READ)
MEMBERS = _cluster(cluster_pb2.MembersRequest, cluster_pb2.MembersResponse, Effect.READ)
WATCH_MEMBERS = _cluster(
    cluster_pb2.WatchMembersRequest,
    cluster_pb2.WatchMembersResponse,
    Effect.READ,
    responses_stream=True,
)
# AddMembers is safe to retry, because adding the same member twice has no effect. It is still
# classified as a write, because an earlier attempt may have succeeded even if a retry is rejected.
ADD_MEMBERS = _cluster(
    cluster_pb2.AddMembersRequest, cluster_pb2.AddMembersResponse, Effect.IDENTIFIED
)
REMOVE_MEMBER = _cluster(
    cluster_pb2.RemoveMemberRequest, cluster_pb2.RemoveMemberResponse, Effect.MUTATION
)
# ReplaceMember is safe to retry, for the same reason as AddMembers.
REPLACE_MEMBER = _cluster(
    cluster_pb2.ReplaceMemberRequest, cluster_pb2.ReplaceMemberResponse, Effect.IDENTIFIED
)
TRANSFER_LEADERSHIP = _cluster(
    cluster_pb2.TransferLeadershipRequest, cluster_pb2.TransferLeadershipResponse, Effect.MUTATION
)
BEGIN = _cluster(cluster_pb2.BeginRequest, cluster_pb2.BeginResponse, Effect.MUTATION)
CONFIRM_MOVE = _cluster(
    cluster_pb2.ConfirmMoveRequest, cluster_pb2.ConfirmMoveResponse, Effect.MUTATION
)
LIMITS = _cluster(cluster_pb2.LimitsRequest, cluster_pb2.LimitsResponse, Effect.READ)
SET_LIMITS = _cluster(cluster_pb2.SetLimitsRequest, cluster_pb2.SetLimitsResponse, Effect.MUTATION)
RAISE_REVISION = _cluster(
    cluster_pb2.RaiseRevisionRequest, cluster_pb2.RaiseRevisionResponse, Effect.REPEATABLE
)
HOLD_UPGRADE = _cluster(
    cluster_pb2.HoldUpgradeRequest, cluster_pb2.HoldUpgradeResponse, Effect.MUTATION
)
SNAPSHOT = _cluster(
    cluster_pb2.SnapshotRequest, cluster_pb2.SnapshotResponse, Effect.READ, responses_stream=True
)
READ_LOG = _cluster(cluster_pb2.ReadLogRequest, cluster_pb2.ReadLogResponse, Effect.READ)
STATE_HASH = _cluster(cluster_pb2.StateHashRequest, cluster_pb2.StateHashResponse, Effect.READ)
SET_INVARIANT = _cluster(
    cluster_pb2.SetInvariantRequest, cluster_pb2.SetInvariantResponse, Effect.MUTATION
)
LIST_INVARIANTS = _cluster(
    cluster_pb2.ListInvariantsRequest, cluster_pb2.ListInvariantsResponse, Effect.READ
)
GUARD_PREFIX = _cluster(
    cluster_pb2.GuardPrefixRequest, cluster_pb2.GuardPrefixResponse, Effect.MUTATION
)
LIST_GUARDS = _cluster(cluster_pb2.ListGuardsRequest, cluster_pb2.ListGuardsResponse, Effect.READ)
CONTENTION = _cluster(cluster_pb2.ContentionRequest, cluster_pb2.ContentionResponse, Effect.READ)

LOGIN = _access(access_pb2.LoginRequest, access_pb2.LoginResponse, Effect.READ)
WHO_AM_I = _access(access_pb2.WhoAmIRequest, access_pb2.WhoAmIResponse, Effect.READ)
ADD_USER = _access(access_pb2.AddUserRequest, access_pb2.AddUserResponse, Effect.MUTATION)
UPDATE_USER = _access(access_pb2.UpdateUserRequest, access_pb2.UpdateUserResponse, Effect.MUTATION)
SET_PASSWORD = _access(
    access_pb2.SetPasswordRequest, access_pb2.SetPasswordResponse, Effect.MUTATION
)
REMOVE_USER = _access(access_pb2.RemoveUserRequest, access_pb2.RemoveUserResponse, Effect.MUTATION)
LIST_USERS = _access(access_pb2.ListUsersRequest, access_pb2.ListUsersResponse, Effect.READ)
SET_ROLE = _access(access_pb2.SetRoleRequest, access_pb2.SetRoleResponse, Effect.MUTATION)
UPDATE_ROLE = _access(access_pb2.UpdateRoleRequest, access_pb2.UpdateRoleResponse, Effect.MUTATION)
REMOVE_ROLE = _access(access_pb2.RemoveRoleRequest, access_pb2.RemoveRoleResponse, Effect.MUTATION)
LIST_ROLES = _access(access_pb2.ListRolesRequest, access_pb2.ListRolesResponse, Effect.READ)
CREATE_TOKEN = _access(
    access_pb2.CreateTokenRequest, access_pb2.CreateTokenResponse, Effect.MUTATION
)
REVOKE_TOKEN = _access(
    access_pb2.RevokeTokenRequest, access_pb2.RevokeTokenResponse, Effect.MUTATION
)
SET_ACCESS_MODE = _access(
    access_pb2.SetAccessModeRequest, access_pb2.SetAccessModeResponse, Effect.MUTATION
)
ACCESS_STATUS = _access(
    access_pb2.AccessStatusRequest, access_pb2.AccessStatusResponse, Effect.READ
)
LIST_REFUSALS = _access(
    access_pb2.ListRefusalsRequest, access_pb2.ListRefusalsResponse, Effect.READ
)
CHECK_ACCESS = _access(access_pb2.CheckAccessRequest, access_pb2.CheckAccessResponse, Effect.READ)
SET_QUOTA = _access(access_pb2.SetQuotaRequest, access_pb2.SetQuotaResponse, Effect.MUTATION)
SET_LEASE_QUOTA = _access(
    access_pb2.SetLeaseQuotaRequest, access_pb2.SetLeaseQuotaResponse, Effect.MUTATION
)
LIST_QUOTAS = _access(access_pb2.ListQuotasRequest, access_pb2.ListQuotasResponse, Effect.READ)
