"""A typical request for every gRPC method, and the right that the request needs."""

KEY, ETCD_PREFIX = {"key": b"app/k"}, {"key": b"app/", "range_end": b"app0"}
RANGES = {"ranges": [{"start": b"app/", "end": b"app0"}]}
FENCE = {"fence": {"lock": b"app/l", "token": 1}}
LEADER = {"leader": {"name": b"app/e", "key": b"app/e/1", "rev": 1, "lease": 1}}
NO_SUCH = {"name": "no-such"}


def acquisition(number):
    name = b"app/%016d" % number
    return {"key": name, "names": [name], "ttl_ms": 600_000}


def queue(number):
    return {"name": b"app/%d" % number}


SERVICES = {
    "kvraft.v1.KVService": {
        "Get": ("read", KEY),
        "List": ("read", {"prefix": b"app/"}),
        "Put": ("write", KEY),
        "Delete": ("write", KEY),
        "CompareAndSet": ("read+write", {**KEY, "expect": {"absent": True}}),
        "Update": ("read+write", {**KEY, "actions": [{"set": b"1"}]}),
        "Txn": ("read+write", {"then": [{"get": KEY}, {"put": KEY}]}),
    },
    "kvraft.v1.LeaseService": {
        "Grant": ("user", {"ttl_ms": 600_000}),
        "KeepAlive Revoke Describe": ("user", {"lease_id": 999_999}),
        "List": ("user", {}),
    },
    "kvraft.v1.LockService": {
        "Acquire": ("lock", acquisition),
        "Confirm": ("user", {"key": b"k" * 16}),
        "Release": ("lock", FENCE),
        "CheckFence": ("lock or see", FENCE),
        "Describe": ("lock or see", {"name": b"app/l"}),
        "List": ("user", {}),
    },
    "kvraft.v1.SessionService": {
        "Open": ("user", {}),
        "Close": ("user", {"session_id": 999_999}),
        "Resolve": ("user", {"identity": {"idempotency_key": b"k" * 16}}),
    },
    "kvraft.v1.WatchService": {"Watch": ("read", {"prefix": b"app/"}), "History": ("read", RANGES)},
    "kvraft.v1.BacklogService": {"ListRuns ListDeadLetters": ("read", RANGES)},
    "kvraft.v1.ClusterService": {
        "Status Members WatchMembers Limits Contention ListGuards ListInvariants": ("user", {}),
        "AddMembers RemoveMember ReplaceMember Begin ConfirmMove": ("operate", {}),
        "TransferLeadership HoldUpgrade StateHash": ("operate", {}),
        "RaiseRevision": ("operate", {"revision": 1}),
        "Snapshot": ("backup", {}),
        "SetLimits": ("admin", {"limits": {"leases": 30_000}}),
        "SetInvariant": ("admin", {"invariant": {"key": b"x"}}),
        "GuardPrefix": ("admin", {"guard": {"prefix": b"x"}}),
    },
    "kvraft.v1.AccessService": {
        "Login": ("public", {"user": "no-such", "password": "wrong"}),
        "WhoAmI": ("no wrong credential", {}),
        "Logout": ("user", {}),
        "AddUser": ("admin", {"name": "admin"}),
        "UpdateUser RemoveUser UpdateRole RemoveRole": ("admin", NO_SUCH),
        "SetPassword CreateToken SetLeaseQuota": ("admin", {"user": "no-such"}),
        "SetRole": ("admin", {"name": "spare"}),
        "RevokeToken": ("admin", {"token_id": 999_999}),
        "SetAccessMode": ("admin", {"mode": "ACCESS_MODE_ON"}),
        "CheckAccess": ("admin", {"user": "admin", "right": {"verb": "VERB_ADMIN"}}),
        "SetQuota": ("admin", {"quota": {"prefix": b"x"}}),
        "ListUsers ListRoles AccessStatus ListRefusals ListQuotas": ("admin", {}),
    },
    "etcdserverpb.KV": {
        "Range RangeStream": ("read", ETCD_PREFIX),
        "Put DeleteRange": ("write", KEY),
        "Txn": ("read+write", {"compare": [KEY], "success": [{"request_put": KEY}]}),
        "Compact": ("operate", {"revision": 999_999}),
    },
    "etcdserverpb.Watch": {"Watch": ("read", {"create_request": ETCD_PREFIX})},
    "etcdserverpb.Lease": {
        "LeaseGrant": ("user", {"TTL": 600}),
        "LeaseRevoke LeaseKeepAlive LeaseTimeToLive": ("user", {"ID": 999_999}),
        "LeaseLeases": ("user", {}),
    },
    "etcdserverpb.Cluster": {
        "MemberList": ("user", {}),
        "MemberAdd MemberRemove MemberUpdate MemberPromote": ("operate", {}),
    },
    "etcdserverpb.Maintenance": {
        "Status Alarm": ("user", {}),
        "Defragment Hash HashKV MoveLeader Downgrade": ("operate", {}),
        "Snapshot": ("backup", {}),
    },
    "etcdserverpb.Auth": {
        "Authenticate AuthStatus": ("public", {}),
        "AuthEnable AuthDisable UserList RoleList": ("admin", {}),
        "UserAdd": ("admin", {"name": "admin", "options": {"no_password": True}}),
        "UserGet UserDelete UserChangePassword": ("admin", NO_SUCH),
        "UserGrantRole": ("admin", {"user": "no-such", "role": "reader"}),
        "UserRevokeRole": ("admin", {**NO_SUCH, "role": "reader"}),
        "RoleAdd": ("admin", {"name": "reader"}),
        "RoleGet RoleDelete": ("admin", {"role": "no-such"}),
        "RoleGrantPermission": ("admin", {**NO_SUCH, "perm": KEY}),
        "RoleRevokePermission": ("admin", {"role": "no-such", **KEY}),
    },
    "kvraft.etcd.Migration": {
        "ImportKeys": ("admin", {}),
        "RenewLeases": ("user", {"leases": [999_999]}),
    },
    "v3lockpb.Lock": {"Lock": ("read+write", queue), "Unlock": ("write", KEY)},
    "v3electionpb.Election": {
        "Campaign": ("read+write", queue),
        "Proclaim Resign": ("read+write", LEADER),
        "Leader Observe": ("read", {"name": b"app/e"}),
    },
    "grpc.health.v1.Health": {"Check Watch List": ("public", {})},
    "grpc.reflection.v1alpha.ServerReflection": {
        "ServerReflectionInfo": ("user", {"list_services": ""})
    },
}
METHODS = {
    f"/{service}/{name}": row
    for service, rows in SERVICES.items()
    for names, row in rows.items()
    for name in names.split()
}


def sample(path, number):
    """Return the fields of a method's request. Requests with different numbers share no lock."""
    _, fields = METHODS[path]
    return fields(number) if callable(fields) else fields
