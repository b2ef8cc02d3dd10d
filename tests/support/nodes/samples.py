"""A typical request for every gRPC method, and a sample of every command, with their rights.

The tests of the codec, of the rights, of the audit log and of the frontends all read this table.
It repeats the commands' declarations on purpose, so that a test notices a changed declaration.
Never change an encoding of a released command. The recorded responses follow this order.
"""

from struct import pack
from typing import NamedTuple

from kvraft.core.format.access_commands import (
    AddEtcdUser,
    AddLogin,
    AddToken,
    AddUser,
    ChangeRole,
    ChangeUser,
    CreateToken,
    DeleteRole,
    DeleteUser,
    EndLogin,
    Grant,
    GrantEtcdRole,
    Mode,
    RevokeEtcdRole,
    RevokeToken,
    SetAccess,
    SetLeaseQuota,
    SetQuota,
    SetRole,
    Verb,
)
from kvraft.core.format.commands import (
    Acquire,
    Action,
    ActionKind,
    Attach,
    Bootstrap,
    BootstrapRestored,
    Command,
    CompareAndSet,
    Configure,
    Confirm,
    Delete,
    DeleteRange,
    DetachingUpdate,
    Expect,
    Fence,
    Get,
    GetRange,
    GuardPrefix,
    HashMarker,
    KeyRequestId,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Limit,
    Member,
    MemberDisk,
    NameCluster,
    Peer,
    Put,
    RaiseRevision,
    Release,
    RenewLeases,
    Resolve,
    SessionClose,
    SessionOpen,
    SetDefaults,
    SetInvariant,
    SetLimits,
    Txn,
    Update,
    Upgrade,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.etcd_commands import (
    Compact,
    Compare,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.format.import_commands import ImportedKey, ImportKeys
from kvraft.core.format.limits import OF_ALL_VERSIONS, ApplyLimits


class Encoded(NamedTuple):
    """A command with its type byte, its first cluster version, and its body in hexadecimal."""

    command: Command
    number: int
    since: int
    body: str

    @property
    def name(self):
        return type(self.command).__name__


class Sample(NamedTuple):
    """A row of `SERVICES`. The request and the commands all need `right`, and nothing more."""

    right: str
    request: object
    """The fields of the request, or a function that returns them for a number."""
    commands: tuple[Encoded, ...]
    """Valid commands of the types that the method proposes. Each type appears in only one row."""


Q = "{:02x}00000000000000".format  # a small int64
LIMITS_HEX = "".join(pack("<q", getattr(ApplyLimits(), name)).hex() for name in OF_ALL_VERSIONS)
DIGEST, DIGEST_HEX = bytes(32), "20" + "00" * 32
CLAUSE = Clause(b"k", Target.NUMBER, Operator.GT, (500,))
CLAUSE_HEX = "010705" + "01006b" + "0000" + "01000000" + "03f401000000000000"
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
        "Put": ("write", KEY, Encoded(Put(b"k", b"v"), 1, 2, "00" + Q(0) + Q(0) + "01006b" + "76")),
        "Delete": (
            "write",
            KEY,
            Encoded(Delete(b"k"), 3, 2, "006b"),
            Encoded(DeleteRange(b"a", b"b"), 4, 2, "01" + "010061" + "62"),
        ),
        "CompareAndSet": (
            "read+write",
            {**KEY, "expect": {"absent": True}},
            Encoded(
                CompareAndSet(b"k", b"v", Expect(version=3, value=b"o")),
                2,
                2,
                "00" + Q(0) + Q(0) + "01006b" + "06" + Q(3) + Q(0) + Q(0) + "010000006f" + "76",
            ),
        ),
        "Update": (
            "read+write",
            {**KEY, "actions": [{"set": b"1"}]},
            Encoded(
                Update(
                    b"k",
                    (Action(ActionKind.ADD, -75), Action(ActionKind.JSON_SET, b"1", "/p")),
                    ttl_ms=9,
                ),
                11,
                2,
                "02" + Q(0) + Q(9) + "01006b" + "0200"  # two actions: kind, pointer, operand
                "03" + "0000" + "03b5ffffffffffffff" + "08" + "02002f70" + "060100000031",
            ),
            Encoded(DetachingUpdate(b"k", ()), 28, 4, "00" + Q(0) + Q(0) + "01006b" + "0000"),
        ),
        "Txn": (
            "read+write",
            {"then": [{"get": KEY}, {"put": KEY}]},
            Encoded(
                Txn(
                    CLAUSE,
                    (Get(b"g"), Put(b"p", b"")),
                    (GetRange(b"a", b"b", 7, keys_only=True), Txn(None, (Delete(b"d"),))),
                ),
                12,
                2,
                CLAUSE_HEX + "0200"  # then: two operations, each type, length, body
                "12" + "01000000" + "67"
                "01" + "14000000" + "00" + Q(0) + Q(0) + "010070" + "0200"  # otherwise: two
                "13" + "0d000000" + "03" + Q(7) + "010061" + "62"
                "0c" + "0c000000" + "00" + "0100" + "03" + "02000000" + "0064" + "0000",
            ),
        ),
    },
    "kvraft.v1.LeaseService": {
        "Grant": ("user", {"ttl_ms": 600_000}, Encoded(LeaseGrant(9, 5), 5, 2, "01" + Q(5) + Q(9))),
        "KeepAlive": ("user", {"lease_id": 999_999}, Encoded(LeaseKeepAlive(5), 6, 2, Q(5))),
        "Revoke": ("user", {"lease_id": 999_999}, Encoded(LeaseRevoke(5), 7, 2, Q(5))),
        "Describe": ("user", {"lease_id": 999_999}),
        "List": ("user", {}),
    },
    "kvraft.v1.LockService": {
        "Acquire": (
            "lock",
            acquisition,
            Encoded(
                Acquire(b"k", (b"x", b"yy"), ttl_ms=9, owner=b"o", wait_ms=0),
                20,
                2,  # options, mode, five numbers, key, owner, names
                "06" + "01" + Q(1) + Q(0) + Q(9) + Q(0) + Q(0) + "016b" + "016f" + "0200"
                "010078" + "02007979",
            ),
        ),
        "Confirm": ("user", {"key": b"k" * 16}, Encoded(Confirm(b"k"), 22, 2, "6b")),
        "Release": (
            "lock",
            FENCE,
            Encoded(Release(fence=Fence(b"x", 7)), 23, 2, "02" + "010078" + Q(7)),
        ),
        "CheckFence": ("lock or see", FENCE),
        "Describe": ("lock or see", {"name": b"app/l"}),
        "List": ("user", {}),
    },
    "kvraft.v1.SessionService": {
        "Open": ("user", {}, Encoded(SessionOpen(), 14, 2, "")),
        "Close": ("user", {"session_id": 999_999}, Encoded(SessionClose(5), 15, 2, Q(5))),
        "Resolve": (
            "user",
            {"identity": {"idempotency_key": b"k" * 16}},
            Encoded(Resolve(KeyRequestId(b"id")), 16, 2, "02" + "026964"),
        ),
    },
    "kvraft.v1.WatchService": {"Watch": ("read", {"prefix": b"app/"}), "History": ("read", RANGES)},
    "kvraft.v1.BacklogService": {"ListRuns ListDeadLetters": ("read", RANGES)},
    "kvraft.v1.ClusterService": {
        "Status Members WatchMembers Limits Contention ListGuards ListInvariants": ("user", {}),
        "AddMembers RemoveMember ReplaceMember": (
            "operate",
            {},
            Encoded(
                Configure(1, (Peer("A"), Peer("B"), Peer("C"))),
                29,
                4,
                Q(1) + "03" + "".join(f"00{Q(0)}01{name}00" for name in ("41", "42", "43")),
            ),
        ),
        "Begin ConfirmMove TransferLeadership HoldUpgrade": ("operate", {}),
        "StateHash": ("operate", {}, Encoded(HashMarker(3), 10, 2, Q(3))),
        "RaiseRevision": ("operate", {"revision": 1}, Encoded(RaiseRevision(9), 55, 6, Q(9))),
        "Snapshot ReadLog": ("backup", {}),
        "SetLimits": (
            "admin",
            {"limits": {"leases": 30_000}},
            Encoded(SetLimits((Limit("leases", 5),)), 26, 3, "01" + "06" + b"leases".hex() + Q(5)),
        ),
        "SetInvariant": (
            "admin",
            {"invariant": {"key": b"x"}},
            Encoded(
                SetInvariant(b"k", is_prefix=False, immutable=True),
                13,
                2,
                "08" + Q(0) + Q(0) + "6b",
            ),
        ),
        "GuardPrefix": (
            "admin",
            {"guard": {"prefix": b"x"}},
            Encoded(GuardPrefix(b"p", lock=b"x"), 24, 2, "01" + "010070" + "78"),
        ),
    },
    "kvraft.v1.AccessService": {
        "Login": ("public", {"user": "no-such", "password": "wrong"}),
        "WhoAmI": ("no wrong credential", {}),
        "Logout": ("user", {}, Encoded(EndLogin(DIGEST), 54, 6, DIGEST_HEX)),
        "AddUser": (
            "admin",
            {"name": "admin"},
            Encoded(AddUser("u"), 38, 5, "0175" + "00" + "00" + "00"),
        ),
        "UpdateUser": (
            "admin",
            NO_SUCH,
            Encoded(
                ChangeUser("u", False, ("g",), ("r",), ("a",), ("c",), None, True),
                39,
                5,
                "0175" + "0100" + "010167" + "010172" + "01010061" + "01010063" + "00" + "01",
            ),
        ),
        "RemoveUser": ("admin", NO_SUCH, Encoded(DeleteUser("u"), 40, 5, "0175")),
        "UpdateRole": (
            "admin",
            NO_SUCH,
            Encoded(
                ChangeRole("r", (), (Grant(Verb.WRITE, b"a", b"b"),)),
                44,
                5,
                "0172" + "0000" + "0100" + "0102" + "010061" + "010062",
            ),
        ),
        "RemoveRole": ("admin", NO_SUCH, Encoded(DeleteRole("r"), 45, 5, "0172")),
        "SetPassword": ("admin", {"user": "no-such"}),
        "CreateToken": (
            "admin",
            {"user": "no-such"},
            Encoded(CreateToken("u", DIGEST), 51, 6, Q(0) + "0175" + DIGEST_HEX + "00"),
            Encoded(AddToken("u", DIGEST), 41, 5, Q(0) + "0175" + DIGEST_HEX + "00"),
        ),
        "SetLeaseQuota": (
            "admin",
            {"user": "no-such"},
            Encoded(SetLeaseQuota("u", 5), 52, 6, "01" + Q(5) + "0175"),
        ),
        "SetRole": (
            "admin",
            {"name": "spare"},
            Encoded(
                SetRole("r", (Grant(Verb.ADMIN),), True), 43, 5, "01" + "0172" + "0100" + "00060000"
            ),
        ),
        "RevokeToken": ("admin", {"token_id": 999_999}, Encoded(RevokeToken(3), 42, 5, Q(3))),
        "SetAccessMode": (
            "admin",
            {"mode": "ACCESS_MODE_ON"},
            Encoded(SetAccess(Mode.OFF), 46, 5, "0100"),
        ),
        "CheckAccess": ("admin", {"user": "admin", "right": {"verb": "VERB_ADMIN"}}),
        "SetQuota": (
            "admin",
            {"quota": {"prefix": b"x"}},
            Encoded(SetQuota(b"p", None, 5), 47, 5, "02" + Q(0) + Q(5) + "010070"),
        ),
        "ListUsers ListRoles AccessStatus ListRefusals ListQuotas": ("admin", {}),
    },
    "etcdserverpb.KV": {
        "Range RangeStream": ("read", ETCD_PREFIX),
        "Put": (
            "write",
            KEY,
            Encoded(EtcdPut(b"k", b"v"), 31, 5, "00" + Q(0) + "01006b" + "0100000076"),
        ),
        "DeleteRange": ("write", KEY, Encoded(EtcdDelete(b"k"), 32, 5, "00" + "01006b" + "0000")),
        "Txn": (
            "read+write",
            {"compare": [KEY], "success": [{"request_put": KEY}]},
            Encoded(
                EtcdTxn(
                    (Compare(b"a", Target.VERSION, Operator.GT, 7, b"b"),),
                    (EtcdRange(b"k", b"", 9),),
                    (EtcdTxn((), (EtcdDelete(b"k"),)),),
                ),
                33,
                5,
                "".join(
                    [
                        "0100" + "0100" + "0100",  # the lengths of the three lists
                        "02" + "05" + "010061" + "010062" + "03" + Q(7),
                        "24" + Q(9) + "01006b" + "0000",
                        "21" + "0000" + "0100" + "0000" + "20" + "00" + "01006b" + "0000",
                    ]
                ),
            ),
        ),
        "Compact": ("operate", {"revision": 999_999}, Encoded(Compact(7), 35, 5, Q(7))),
    },
    "etcdserverpb.Watch": {"Watch": ("read", {"create_request": ETCD_PREFIX})},
    "etcdserverpb.Lease": {
        "LeaseGrant": (
            "user",
            {"TTL": 600},
            Encoded(EtcdLeaseGrant(7, 5), 34, 5, "01" + Q(5) + Q(7)),
        ),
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
        "UserAdd": (
            "admin",
            {"name": "admin", "options": {"no_password": True}},
            Encoded(AddEtcdUser("u"), 48, 6, "0175" + "00"),
        ),
        "UserGet UserDelete UserChangePassword": ("admin", NO_SUCH),
        "UserGrantRole": (
            "admin",
            {"user": "no-such", "role": "reader"},
            Encoded(GrantEtcdRole("u", "r"), 49, 6, "0175" + "0172"),
        ),
        "UserRevokeRole": (
            "admin",
            {**NO_SUCH, "role": "reader"},
            Encoded(RevokeEtcdRole("u", "r"), 50, 6, "0175" + "0172"),
        ),
        "RoleAdd": ("admin", {"name": "reader"}),
        "RoleGet RoleDelete": ("admin", {"role": "no-such"}),
        "RoleGrantPermission": ("admin", {**NO_SUCH, "perm": KEY}),
        "RoleRevokePermission": ("admin", {"role": "no-such", **KEY}),
    },
    "kvraft.etcd.Migration": {
        "ImportKeys": (
            "admin",
            {},
            Encoded(
                ImportKeys(1, (ImportedKey(b"k", b"v", 2, 3, 4, 5, 6),)),
                58,
                7,
                Q(1) + "0100" + Q(2) + Q(3) + Q(4) + Q(5) + Q(6) + "01006b" + "0100000076",
            ),
        ),
        "RenewLeases": (
            "user",
            {"leases": [999_999]},
            Encoded(RenewLeases((7, 9)), 57, 6, "0200" + Q(7) + Q(9)),
        ),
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
WITHOUT_METHOD = {
    "user": [Encoded(AddLogin(DIGEST), 53, 6, Q(0) + DIGEST_HEX)],
    "operate": [Encoded(Upgrade(3), 25, 3, "0300")],
    "node": [
        Encoded(Bootstrap(5, (), ApplyLimits()), 8, 2, Q(5) + "00" + LIMITS_HEX),
        Encoded(MemberDisk(Member("n", 7)), 9, 2, "016e" + Q(7) + "0200"),
        Encoded(Attach((7, 8)), 21, 2, "02000000" + Q(7) + Q(8)),
        Encoded(NameCluster("shop"), 27, 4, "04" + b"shop".hex()),
        Encoded(
            BootstrapRestored(5, (), ApplyLimits(), 9), 60, 10, Q(5) + "00" + LIMITS_HEX + Q(9)
        ),
        Encoded(SetDefaults(1 << 25), 56, 6, "0000000200000000"),
    ],
}
"""The commands that nodes propose on their own or after a login, by the right that they need."""

METHODS = {
    f"/{service}/{name}": Sample(right, request, tuple(commands))
    for service, rows in SERVICES.items()
    for names, (right, request, *commands) in rows.items()
    for name in names.split()
}
RIGHTS = {each: row.right for row in METHODS.values() for each in row.commands}
RIGHTS |= {each: right for right, commands in WITHOUT_METHOD.items() for each in commands}
"""The sample of each type of command, and the right that it needs."""


def sample(path, number):
    """Return the fields of a method's request. Requests with different numbers share no lock."""
    fields = METHODS[path].request
    return fields(number) if callable(fields) else fields
