"""The method table of kvraft's own API. `MethodSpec` explains the columns."""

from functools import partial
from typing import Any

from google.protobuf.descriptor import MethodDescriptor

from kvraft.api.common.requirements import (
    ADMIN,
    ANY_USER,
    BACKUP,
    OPERATE,
    PER_REQUEST,
    PUBLIC,
    START,
)
from kvraft.api.execution.methods import (
    READ,
    STREAM,
    TASK,
    WRITE,
    MessageLimits,
    MethodSpec,
    descriptors,
    path_of,
)
from kvraft.api.native.access import AccessService
from kvraft.api.native.archiving import Archiving
from kvraft.api.native.backlog import BacklogService
from kvraft.api.native.backups import Backups
from kvraft.api.native.cluster import ClusterService
from kvraft.api.native.heartbeats import HEARTBEATS_KEY
from kvraft.api.native.keys import KeyValueService
from kvraft.api.native.leases import LeaseService
from kvraft.api.native.locks import LockService
from kvraft.api.native.pipeline import Pipelines
from kvraft.api.native.sessions import SessionService
from kvraft.api.native.watches import WatchService
from kvraft.core.format.commands import (
    CompareAndSet,
    Confirm,
    Delete,
    LeaseGrant,
    LeaseRevoke,
    Put,
    Release,
    Txn,
    Update,
)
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


def native_methods(
    sizes: MessageLimits,
    *,
    keys: KeyValueService,
    pipelines: Pipelines,
    leases: LeaseService,
    locks: LockService,
    sessions: SessionService,
    cluster: ClusterService,
    backups: Backups,
    archiving: Archiving,
    watches: WatchService,
    access: AccessService,
    backlog: BacklogService,
) -> list[MethodSpec]:
    """Return the rows, with the functions of one node's services."""

    def row(method: MethodDescriptor, *columns: Any, ends: bool = False, **more: Any) -> MethodSpec:
        """Build a row of the method table. HTTP serves a unary method at its gRPC path. With
        `ends`, which marks a stream that ends by itself after a single request, HTTP also serves
        the stream, and returns its last message.
        """
        paths = (path_of(method),) if ends or not method.server_streaming else ()
        return MethodSpec(method, *columns, sizes=sizes, http_paths=paths, **more)

    rare, write = partial(row, is_rare=True), partial(row, writes=True)
    beating = partial(row, metadata_keys=(HEARTBEATS_KEY,))
    kv, lease, lock = descriptors(kv_pb2), descriptors(lease_pb2), descriptors(lock_pb2)
    session, admin = descriptors(session_pb2), descriptors(cluster_pb2)
    watch, auth, runs = descriptors(watch_pb2), descriptors(access_pb2), descriptors(backlog_pb2)
    return [
        row(kv["Get"], keys.get, READ, PER_REQUEST),
        row(kv["List"], keys.list, READ, PER_REQUEST),
        row(kv["Put"], keys.put, WRITE, PER_REQUEST, command=Put),
        row(kv["Delete"], keys.delete, WRITE, PER_REQUEST, command=Delete),
        row(kv["CompareAndSet"], keys.compare_and_set, WRITE, PER_REQUEST, command=CompareAndSet),
        row(kv["Update"], keys.update, WRITE, PER_REQUEST, command=Update),
        row(kv["Txn"], keys.txn, WRITE, PER_REQUEST, command=Txn),
        beating(kv["Pipeline"], pipelines.serve, STREAM, PER_REQUEST),
        row(lease["Grant"], leases.grant, WRITE, PER_REQUEST, command=LeaseGrant),
        write(lease["KeepAlive"], leases.KeepAlive, STREAM, PER_REQUEST,
            ends=True, pipelined=leases.keep_alive, renews=True),
        row(lease["Revoke"], leases.revoke, WRITE, PER_REQUEST, command=LeaseRevoke),
        row(lease["Describe"], leases.describe, READ, PER_REQUEST),
        row(lease["List"], leases.list, READ, PER_REQUEST),
        beating(lock["Acquire"], locks.Acquire, STREAM, PER_REQUEST,
            writes=True, ends=True, pipelined=locks.acquire),
        row(lock["Confirm"], locks.confirm, WRITE, PER_REQUEST, command=Confirm),
        row(lock["Release"], locks.release, WRITE, PER_REQUEST, command=Release),
        row(lock["CheckFence"], locks.check_fence, READ, PER_REQUEST),
        row(lock["Describe"], locks.describe, READ, PER_REQUEST),
        row(lock["List"], locks.list, READ, PER_REQUEST),
        row(session["Open"], sessions.open, WRITE, PER_REQUEST),
        row(session["Close"], sessions.close, WRITE, PER_REQUEST),
        row(session["Resolve"], sessions.resolve, WRITE, PER_REQUEST),
        row(admin["Status"], cluster.Status, TASK, ANY_USER, is_polled=True),
        row(admin["Members"], cluster.Members, TASK, ANY_USER, is_polled=True),
        row(admin["WatchMembers"], cluster.WatchMembers, STREAM, ANY_USER),
        write(admin["AddMembers"], cluster.AddMembers, TASK, OPERATE),
        write(admin["RemoveMember"], cluster.RemoveMember, TASK, OPERATE),
        write(admin["ReplaceMember"], cluster.ReplaceMember, TASK, OPERATE),
        write(admin["TransferLeadership"], cluster.TransferLeadership, TASK, OPERATE),
        row(admin["Snapshot"], backups.send, STREAM, BACKUP),
        rare(admin["ReadLog"], archiving.read_log, TASK, BACKUP, is_polled=True),
        row(admin["StateHash"], cluster.StateHash, TASK, OPERATE),
        row(admin["SetInvariant"], cluster.SetInvariant, TASK, PER_REQUEST),
        row(admin["ListInvariants"], cluster.ListInvariants, TASK, ANY_USER),
        row(admin["GuardPrefix"], cluster.GuardPrefix, TASK, PER_REQUEST),
        row(admin["ListGuards"], cluster.ListGuards, TASK, ANY_USER),
        row(admin["Contention"], cluster.Contention, TASK, ANY_USER),
        write(admin["Begin"], cluster.Begin, TASK, START),
        write(admin["ConfirmMove"], cluster.ConfirmMove, TASK, START),
        row(admin["Limits"], cluster.Limits, TASK, ANY_USER),
        write(admin["SetLimits"], cluster.SetLimits, TASK, PER_REQUEST),
        write(admin["HoldUpgrade"], cluster.HoldUpgrade, TASK, OPERATE),
        write(admin["RaiseRevision"], cluster.RaiseRevision, TASK, PER_REQUEST),
        beating(watch["Watch"], watches.Watch, STREAM, PER_REQUEST, encode=bytes),
        rare(watch["History"], watches.History, TASK, PER_REQUEST),
        rare(auth["Login"], access.Login, TASK, PUBLIC),
        rare(auth["Logout"], access.Logout, TASK, ANY_USER, writes=True),
        rare(auth["WhoAmI"], access.WhoAmI, TASK, PUBLIC, is_polled=True),
        rare(auth["AddUser"], access.add_user, WRITE, PER_REQUEST),
        rare(auth["UpdateUser"], access.UpdateUser, TASK, PER_REQUEST),
        rare(auth["SetPassword"], access.SetPassword, TASK, ADMIN, writes=True),
        rare(auth["RemoveUser"], access.RemoveUser, TASK, PER_REQUEST),
        rare(auth["ListUsers"], access.list_users, READ, PER_REQUEST),
        rare(auth["SetRole"], access.SetRole, TASK, PER_REQUEST),
        rare(auth["UpdateRole"], access.UpdateRole, TASK, PER_REQUEST),
        rare(auth["RemoveRole"], access.RemoveRole, TASK, PER_REQUEST),
        rare(auth["ListRoles"], access.list_roles, READ, PER_REQUEST),
        rare(auth["CreateToken"], access.create_token, WRITE, PER_REQUEST),
        rare(auth["RevokeToken"], access.RevokeToken, TASK, PER_REQUEST),
        rare(auth["SetAccessMode"], access.SetAccessMode, TASK, ADMIN),
        rare(auth["AccessStatus"], access.AccessStatus, TASK, ADMIN),
        rare(auth["ListRefusals"], access.ListRefusals, TASK, ADMIN),
        rare(auth["CheckAccess"], access.check_access, READ, PER_REQUEST),
        rare(auth["SetQuota"], access.set_quota, WRITE, PER_REQUEST),
        rare(auth["ListQuotas"], access.list_quotas, READ, PER_REQUEST),
        rare(auth["SetLeaseQuota"], access.set_lease_quota, WRITE, PER_REQUEST),
        rare(runs["ListRuns"], backlog.ListRuns, TASK, PER_REQUEST),
        rare(runs["ListDeadLetters"], backlog.ListDeadLetters, TASK, PER_REQUEST),
    ]  # fmt: skip
