"""The gRPC methods: their paths, message types, and whether a call may be repeated.

The client uses these method definitions instead of the generated gRPC stubs, which are untyped
and do not say whether a method can be retried.
"""

import math
from dataclasses import dataclass
from typing import Generic, TypeVar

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
from kvraft_client._policy.retry import Effect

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
