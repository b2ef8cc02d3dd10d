"""The method table of the etcd API. `MethodSpec` explains the columns."""

from collections.abc import Callable
from typing import Any, Final

from google.protobuf.descriptor import MethodDescriptor

from kvraft.api.common.context import FENCE_KEY
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requirements import (
    ADMIN,
    ANY_USER,
    BACKUP,
    OPERATE,
    PER_REQUEST,
    PUBLIC,
    Unchecked,
)
from kvraft.api.etcd.auth import AuthService
from kvraft.api.etcd.cluster import ClusterService
from kvraft.api.etcd.elections import ElectionService
from kvraft.api.etcd.errors import translate, translate_snapshot, translate_stream, translate_write
from kvraft.api.etcd.gateway import HAS_LEADER_KEY
from kvraft.api.etcd.keys import KeyValueService
from kvraft.api.etcd.leases import LeaseService
from kvraft.api.etcd.locks import LockService
from kvraft.api.etcd.maintenance import MaintenanceService
from kvraft.api.etcd.migration import MigrationService
from kvraft.api.etcd.watches import WatchService
from kvraft.api.execution.methods import (
    LARGEST_MESSAGE_BYTES,
    READ,
    STREAM,
    TASK,
    WRITE,
    Kind,
    MessageLimits,
    MethodSpec,
    descriptors,
)
from kvraft.core.format.commands import LeaseRevoke
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdLeaseGrant, EtcdPut, EtcdTxn
from kvraft.etcd import (
    auth_pb2,
    cluster_pb2,
    election_pb2,
    kv_pb2,
    lease_pb2,
    lock_pb2,
    maintenance_pb2,
    migration_pb2,
    watch_pb2,
)
from kvraft.replica.access.credentials import Requirement

HTTP_PREFIXES: Final = ("/v3/", "/v3beta/")
"""The JSON gateway serves each path of a row under both prefixes."""


def etcd_methods(
    limits: ServiceLimits,
    *,
    keys: KeyValueService,
    watches: WatchService,
    leases: LeaseService,
    locks: LockService,
    elections: ElectionService,
    cluster: ClusterService,
    maintenance: MaintenanceService,
    access: AuthService,
    migration: MigrationService,
) -> list[MethodSpec]:
    """Return the rows, with the functions of one node's services."""
    # The functions limit the size of their responses themselves.
    sizes = MessageLimits(limits.etcd_message_bytes, LARGEST_MESSAGE_BYTES, "grpc: received")

    def row(
        method: MethodDescriptor,
        function: Callable[..., Any],
        kind: Kind,
        right: Requirement | Unchecked,
        *paths: str,
        **more: Any,
    ) -> MethodSpec:
        by_kind = {WRITE: translate_write, STREAM: translate_stream}
        more.setdefault("translate", by_kind.get(kind, translate))
        return MethodSpec(
            method,
            function,
            kind,
            right,
            sizes=sizes,
            http_paths=tuple(prefix + path for prefix in HTTP_PREFIXES for path in paths),
            metadata_keys=(HAS_LEADER_KEY, FENCE_KEY),
            is_etcd=True,
            **more,
        )

    def change(method: MethodDescriptor, function: Callable[..., Any], path: str) -> MethodSpec:
        """Return the row of an account change, which clients may resend like a put, because its
        only write is its last step. etcdctl sets no deadline, and so relies on resending.
        """
        return row(method, function, TASK, ADMIN, path, translate=translate_write)

    kv, watch, lease = descriptors(kv_pb2), descriptors(watch_pb2), descriptors(lease_pb2)
    lock, election, auth = descriptors(lock_pb2), descriptors(election_pb2), descriptors(auth_pb2)
    members, admin = descriptors(cluster_pb2), descriptors(maintenance_pb2)
    moving = descriptors(migration_pb2)
    return [
        row(kv["Range"], keys.range, READ, PER_REQUEST, "kv/range", takes_fences=True),
        row(kv["RangeStream"], keys.RangeStream, STREAM, PER_REQUEST),
        row(kv["Put"], keys.put, WRITE, PER_REQUEST, "kv/put", takes_fences=True, command=EtcdPut),
        row(kv["DeleteRange"], keys.delete_range, WRITE, PER_REQUEST,
            "kv/deleterange", takes_fences=True, command=EtcdDelete),
        row(kv["Txn"], keys.txn, WRITE, PER_REQUEST, "kv/txn", takes_fences=True, command=EtcdTxn),
        row(kv["Compact"], keys.compact, WRITE, PER_REQUEST, "kv/compaction"),
        row(watch["Watch"], watches.Watch, STREAM, PER_REQUEST, "watch", encode=bytes),
        row(lease["LeaseGrant"], leases.grant, WRITE, PER_REQUEST, "lease/grant",
            command=EtcdLeaseGrant),
        row(lease["LeaseRevoke"], leases.revoke, WRITE, PER_REQUEST,
            "lease/revoke", "kv/lease/revoke", command=LeaseRevoke),
        row(lease["LeaseKeepAlive"], leases.LeaseKeepAlive, STREAM, PER_REQUEST,
            "lease/keepalive", renews=True),
        row(lease["LeaseTimeToLive"], leases.time_to_live, READ, PER_REQUEST,
            "lease/timetolive", "kv/lease/timetolive"),
        row(lease["LeaseLeases"], leases.leases, READ, PER_REQUEST,
            "lease/leases", "kv/lease/leases"),
        row(lock["Lock"], locks.Lock, TASK, PER_REQUEST, "lock/lock", waits=True),
        row(lock["Unlock"], locks.Unlock, TASK, PER_REQUEST, "lock/unlock"),
        row(election["Campaign"], elections.Campaign, TASK, PER_REQUEST,
            "election/campaign", waits=True),
        row(election["Proclaim"], elections.Proclaim, TASK, PER_REQUEST, "election/proclaim"),
        row(election["Leader"], elections.Leader, TASK, PER_REQUEST, "election/leader"),
        row(election["Observe"], elections.Observe, STREAM, PER_REQUEST, "election/observe"),
        row(election["Resign"], elections.Resign, TASK, PER_REQUEST, "election/resign"),
        row(members["MemberAdd"], cluster.MemberAdd, TASK, OPERATE, "cluster/member/add"),
        row(members["MemberRemove"], cluster.MemberRemove, TASK, OPERATE, "cluster/member/remove"),
        row(members["MemberUpdate"], cluster.MemberUpdate, TASK, OPERATE, "cluster/member/update"),
        row(members["MemberList"], cluster.MemberList, TASK, ANY_USER, "cluster/member/list"),
        row(members["MemberPromote"], cluster.MemberPromote, TASK, OPERATE,
            "cluster/member/promote"),
        row(admin["Alarm"], maintenance.Alarm, TASK, ANY_USER, "maintenance/alarm"),
        row(admin["Status"], maintenance.Status, TASK, ANY_USER, "maintenance/status"),
        row(admin["Defragment"], maintenance.Defragment, TASK, OPERATE, "maintenance/defragment"),
        row(admin["Hash"], maintenance.Hash, TASK, OPERATE, "maintenance/hash"),
        row(admin["HashKV"], maintenance.HashKV, TASK, OPERATE, "maintenance/hashkv"),
        row(admin["Snapshot"], maintenance.Snapshot, STREAM, BACKUP, "maintenance/snapshot",
            translate=translate_snapshot),
        row(admin["MoveLeader"], maintenance.MoveLeader, TASK, OPERATE,
            "maintenance/transfer-leadership"),
        row(admin["Downgrade"], maintenance.Downgrade, TASK, OPERATE, "maintenance/downgrade"),
        change(auth["AuthEnable"], access.AuthEnable, "auth/enable"),
        change(auth["AuthDisable"], access.AuthDisable, "auth/disable"),
        row(auth["AuthStatus"], access.AuthStatus, TASK, PUBLIC, "auth/status"),
        row(auth["Authenticate"], access.Authenticate, TASK, PUBLIC, "auth/authenticate"),
        change(auth["UserAdd"], access.UserAdd, "auth/user/add"),
        row(auth["UserGet"], access.UserGet, TASK, PER_REQUEST, "auth/user/get"),
        row(auth["UserList"], access.UserList, TASK, ADMIN, "auth/user/list"),
        change(auth["UserDelete"], access.UserDelete, "auth/user/delete"),
        change(auth["UserChangePassword"], access.UserChangePassword, "auth/user/changepw"),
        change(auth["UserGrantRole"], access.UserGrantRole, "auth/user/grant"),
        change(auth["UserRevokeRole"], access.UserRevokeRole, "auth/user/revoke"),
        change(auth["RoleAdd"], access.RoleAdd, "auth/role/add"),
        row(auth["RoleGet"], access.RoleGet, TASK, PER_REQUEST, "auth/role/get"),
        row(auth["RoleList"], access.RoleList, TASK, ADMIN, "auth/role/list"),
        change(auth["RoleDelete"], access.RoleDelete, "auth/role/delete"),
        change(auth["RoleGrantPermission"], access.RoleGrantPermission, "auth/role/grant"),
        change(auth["RoleRevokePermission"], access.RoleRevokePermission, "auth/role/revoke"),
        row(moving["ImportKeys"], migration.import_keys, WRITE, PER_REQUEST, takes_fences=True),
        row(moving["RenewLeases"], migration.renew_leases, WRITE, PER_REQUEST),
    ]  # fmt: skip
