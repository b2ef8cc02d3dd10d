"""The bytes of every command and result: what is on disk outlives the code.

A literal here may only ever be joined by another version's.
"""

from typing import get_args

import pytest

from kvraft.core.format.access_commands import (
    AddEtcdUser,
    AddLogin,
    AddToken,
    AddUser,
    Caller,
    ChangeRole,
    ChangeUser,
    CreateToken,
    DeleteRole,
    DeleteUser,
    EndLogin,
    Grant,
    GrantEtcdRole,
    Mode,
    Password,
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
    As,
    Attach,
    Bootstrap,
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
    LockMode,
    Member,
    MemberDisk,
    NameCluster,
    Peer,
    Put,
    RaiseRevision,
    Reason,
    Release,
    Removal,
    RenewLeases,
    Replacement,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    SetDefaults,
    SetInvariant,
    SetLimits,
    Txn,
    Update,
    Upgrade,
    decode_command,
    encode_command,
)
from kvraft.core.format.conditions import All, AnyOf, Clause, Not, Operator, Target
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
from kvraft.core.format.results import (
    AccessResult,
    AcquireResult,
    AttachResult,
    CasResult,
    DeleteResult,
    Ending,
    EtcdResult,
    GetResult,
    GuardResult,
    InvariantResult,
    KeyValue,
    LeaseResult,
    LimitsResult,
    LockRequestState,
    MarkerResult,
    MemberResult,
    NameResult,
    Page,
    PutResult,
    Refused,
    ReleaseResult,
    RemovalResult,
    RenewalResult,
    Replayed,
    Resolved,
    Result,
    RevisionResult,
    RevokeResult,
    SessionResult,
    TokenResult,
    TxnResult,
    Unmet,
    UpdateResult,
    UpgradeResult,
    decode_result,
    encode_result,
)

CLAUSE = Clause(b"k", Target.NUMBER, Operator.GT, (500,))
ANY_LITERAL = (None, True, False, 1.5, "é", b"b")
ENTRY = KeyValue(b"k", b"v", 2, 3, 2, 0)
LIMITS = len(OF_ALL_VERSIONS)
OMITTED = KeyValue(b"k", b"", 2, 3, 2, 0, value_omitted=True)

Q = "{:02x}00000000000000".format  # a small int64
ENTRY_HEX = "01006b" + "0100000076" + Q(2) + Q(3) + Q(2) + Q(0) + "00"
OMITTED_HEX = "01006b" + "00000000" + Q(2) + Q(3) + Q(2) + Q(0) + "01"
CLAUSE_HEX = "010705" + "01006b" + "0000" + "01000000" + "03f401000000000000"


@pytest.mark.parametrize(
    ("command", "kind", "body"),
    [
        (
            Put(b"key", b"value", lease_id=5, return_previous=True),
            "01",
            "09" + Q(5) + Q(0) + "03006b6579" + "76616c7565",  # options, lease, ttl, key, value
        ),
        (
            CompareAndSet(b"k", b"v", Expect(version=3, value=b"o")),
            "02",
            "00" + Q(0) + Q(0) + "01006b" + "06" + Q(3) + Q(0) + Q(0) + "010000006f" + "76",
        ),
        (Delete(b"k"), "03", "006b"),
        (DeleteRange(b"a", b"b"), "04", "01" + "010061" + "62"),
        (LeaseGrant(9, 5), "05", "01" + Q(5) + Q(9)),
        (LeaseKeepAlive(5), "06", Q(5)),
        (RenewLeases((7, 9)), "39", "0200" + Q(7) + Q(9)),
        (LeaseRevoke(5), "07", Q(5)),
        (
            Bootstrap(5, (Member("n", 7),), ApplyLimits(*range(LIMITS))),
            "08",
            Q(5) + "01" + "016e" + Q(7) + "0200" + "".join(map(Q, range(LIMITS))),
        ),
        (MemberDisk(Member("n", 7)), "09", "016e" + Q(7) + "0200"),
        (HashMarker(3), "0a", Q(3)),
        (Upgrade(3), "19", "0300"),
        (Upgrade(5, ("a", "b")), "19", "0500" + "02" + "0161" + "0162"),
        (SetLimits((Limit("leases", 5),)), "1a", "01" + "06" + b"leases".hex() + Q(5)),
        (RaiseRevision(9), "37", Q(9)),
        (
            ImportKeys(1, (ImportedKey(b"k", b"v", 2, 3, 4, 5, 6),)),
            "3a",
            Q(1) + "0100" + Q(2) + Q(3) + Q(4) + Q(5) + Q(6) + "01006b" + "0100000076",
        ),
        (SetDefaults(1 << 25), "38", "0000000200000000"),
        (NameCluster("shop"), "1b", "04" + b"shop".hex()),
        (
            Configure(2, (Peer("a", "h:1", is_learner=True, since=7),)),
            "1d",
            Q(2) + "01" + "01" + Q(7) + "0161" + "03" + b"h:1".hex(),
        ),
        (
            Configure(2, (), (Replacement("a", "b", "h", is_forced=True),), (Removal("c", "d"),)),
            "1e",
            Q(2) + "00" + "01" + "01" + "0161" + "0162" + "0168" + "01" + "0163" + "0164" + "00",
        ),
        (DetachingUpdate(b"k", ()), "1c", "00" + Q(0) + Q(0) + "01006b" + "0000"),
        (
            Update(
                b"k",
                (Action(ActionKind.ADD, -75), Action(ActionKind.JSON_SET, b"1", "/p")),
                ttl_ms=9,
            ),
            "0b",
            "02" + Q(0) + Q(9) + "01006b" + "0200"  # two actions: kind, pointer, operand
            "03" + "0000" + "03b5ffffffffffffff" + "08" + "02002f70" + "060100000031",
        ),
        (
            Txn(
                CLAUSE,
                (Get(b"g"), Put(b"p", b"")),
                (GetRange(b"a", b"b", 7, keys_only=True), Txn(None, (Delete(b"d"),))),
            ),
            "0c",
            CLAUSE_HEX + "0200"  # then: two operations, each type, length, body
            "12" + "01000000" + "67"
            "01" + "14000000" + "00" + Q(0) + Q(0) + "010070" + "0200"  # otherwise: two
            "13" + "0d000000" + "03" + Q(7) + "010061" + "62"
            "0c" + "0c000000" + "00" + "0100" + "03" + "02000000" + "0064" + "0000",
        ),
        (SetInvariant(b"k", True, minimum=0, immutable=True), "0d", "0b" + Q(0) + Q(0) + "6b"),
        (SessionOpen(), "0e", ""),
        (SessionClose(5), "0f", Q(5)),
        (Resolve(KeyRequestId(b"id")), "10", "02" + "026964"),
        (
            Request(Delete(b"k"), CLAUSE, SessionRequestId(5, 6, 4)),
            "11",
            "01" + Q(5) + Q(6) + Q(4) + CLAUSE_HEX + "00" + "03" + "006b",
        ),
        (
            Request(Delete(b"k"), fences=(Fence(b"x", 7), Fence(b"yy", 8))),
            "11",
            "00" + "00" + "02" + "010078" + Q(7) + "02007979" + Q(8) + "03" + "006b",
        ),
        (
            Request(
                Delete(b"k"),
                All(
                    (
                        Not(Clause(b"j", Target.JSON, Operator.IN, ANY_LITERAL, "/p")),
                        AnyOf((CLAUSE,)),
                    )
                ),
            ),
            "11",
            "00" + "020200"  # nobody asks; all of two: not a clause with six operands, any of one
            "04" + "010807" + "01006a" + "02002f70" + "06000000"
            "00" + "02" + "01" + "04000000000000f83f" + "0502000000c3a9" + "060100000062"
            "030100" + CLAUSE_HEX + "00" + "03" + "006b",
        ),
        (
            Acquire(b"k", (b"x", b"yy"), ttl_ms=9, owner=b"o", wait_ms=0),
            "14",  # options, mode, five numbers, key, owner, names
            "06" + "01" + Q(1) + Q(0) + Q(9) + Q(0) + Q(0) + "016b" + "016f" + "0200"
            "010078" + "02007979",
        ),
        (
            Acquire(b"k", (b"x",), LockMode.COUNTED, 3, lease_id=5, max_hold_ms=7),
            "14",
            "09" + "03" + Q(3) + Q(5) + Q(0) + Q(0) + Q(7) + "016b" + "00" + "0100" + "010078",
        ),
        (Attach((7, 8)), "15", "02000000" + Q(7) + Q(8)),
        (Confirm(b"k"), "16", "6b"),
        (Release(key=b"k", end_lease=True), "17", "05" + "016b"),
        (Release(key=b"k", unless_confirmed=True), "17", "09" + "016b"),
        (Release(fence=Fence(b"x", 7)), "17", "02" + "010078" + Q(7)),
        (GuardPrefix(b"p", lock=b"x"), "18", "01" + "010070" + "78"),
        (GuardPrefix(b"p", per_key=True), "18", "02" + "010070"),
        (GuardPrefix(b""), "18", "00" + "0000"),
        (EtcdPut(b"k", b"v", 5, prev_kv=True), "1f", "04" + Q(5) + "01006b" + "0100000076"),
        (EtcdPut(b"k", b"", ignore_value=True), "1f", "01" + Q(0) + "01006b" + "00000000"),
        (EtcdDelete(b"a", b"b", prev_kv=True), "20", "01" + "010061" + "010062"),
        (
            EtcdTxn(
                (Compare(b"a", Target.VERSION, Operator.GT, 7, b"b"),),
                (EtcdRange(b"k", b"", 9),),
                (EtcdTxn((), (EtcdDelete(b"k"),)),),
            ),
            "21",
            "".join(
                [
                    "0100" + "0100" + "0100",  # the lengths of the three lists
                    "02" + "05" + "010061" + "010062" + "03" + Q(7),
                    "24" + Q(9) + "01006b" + "0000",
                    "21" + "0000" + "0100" + "0000" + "20" + "00" + "01006b" + "0000",
                ]
            ),
        ),
        (EtcdLeaseGrant(7, 5), "22", "01" + Q(5) + Q(7)),
        (Compact(7), "23", Q(7)),
        (As(Caller("u", 2), SessionOpen(), True), "25", "01" + Q(2) + "0175" + "0e020000000000"),
        (
            AddUser("u", ("r",), ("c",), Password(b"s", b"d")),
            "26",
            "0175" + "010172" + "01010063" + "01" + "0173" + "0164",
        ),
        (
            ChangeUser("u", False, ("g",), ("r",), ("a",), ("c",), None, True),
            "27",
            "0175" + "0100" + "010167" + "010172" + "01010061" + "01010063" + "00" + "01",
        ),
        (DeleteUser("u"), "28", "0175"),
        (AddToken("u", b"d", "l", 9), "29", Q(9) + "0175" + "0164" + "016c"),
        (RevokeToken(3), "2a", Q(3)),
        (SetRole("r", (Grant(Verb.ADMIN),), True), "2b", "01" + "0172" + "0100" + "00060000"),
        (
            ChangeRole("r", (), (Grant(Verb.WRITE, b"a", b"b"),)),
            "2c",
            "0172" + "0000" + "0100" + "0102" + "010061" + "010062",
        ),
        (DeleteRole("r"), "2d", "0172"),
        (SetAccess(Mode.ON, for_root=True), "2e", "0301"),
        (SetQuota(b"p", None, 5), "2f", "02" + Q(0) + Q(5) + "010070"),
        (AddEtcdUser("u", Password(b"s", b"d")), "30", "0175" + "01" + "0173" + "0164"),
        (GrantEtcdRole("u", "r"), "31", "0175" + "0172"),
        (RevokeEtcdRole("u", "r"), "32", "0175" + "0172"),
        (CreateToken("u", b"d", "l", 5), "33", Q(5) + "0175" + "0164" + "016c"),
        (SetLeaseQuota("u", 5), "34", "01" + Q(5) + "0175"),
        (AddLogin(b"d", 5), "35", Q(5) + "0164"),
        (EndLogin(b"d"), "36", "0164"),
    ],
)
def test_the_layout_of_a_command_stays(command, kind, body):
    raw = encode_command(command)
    size = (len(body) // 2).to_bytes(4, "little").hex()
    since = {"19": "03", "1a": "03", "1b": "04", "1c": "04", "1d": "04", "3a": "07"}
    version = since.get(kind, "06" if kind >= "30" else "05" if kind >= "1e" else "02")
    assert raw.hex() == kind + version + "00" + size + body  # type, version, flags, length
    assert decode_command(raw) == command


@pytest.mark.parametrize(
    ("result", "kind", "body"),
    [
        (PutResult(ENTRY, OMITTED), "01", ENTRY_HEX + "01" + OMITTED_HEX),
        (DeleteResult(2), "02", Q(2) + "00"),
        (CasResult(True, ENTRY), "03", "01" + "01" + ENTRY_HEX),
        (LeaseResult(5, 6, 7), "04", Q(5) + Q(6) + Q(7)),
        (RenewalResult((7, 0)), "1e", "0200" + Q(7) + Q(0)),
        (RevokeResult(5, 2), "05", Q(5) + Q(2)),
        (MemberResult(1, "n", 2), "06", Q(1) + Q(2) + "016e"),
        (MarkerResult(3, 4), "07", Q(3) + Q(4)),
        (AccessResult(3, 4), "1a", Q(3) + Q(4)),
        (TokenResult(3, 4, 5), "1b", Q(3) + Q(4) + Q(5)),
        (RemovalResult(3, 0, 2, (7,)), "1c", Q(3) + Q(0) + Q(2) + "01" + Q(7)),
        (UpgradeResult(3), "16", Q(3)),
        (LimitsResult(ApplyLimits(*range(LIMITS))), "17", "".join(map(Q, range(LIMITS)))),
        (EtcdResult(7, 2, (1, 2)), "19", Q(7) + "02000000" + "0200" + "01000000" + "02000000"),
        (RevisionResult(9), "1d", Q(9)),
        (NameResult("shop"), "18", "04" + b"shop".hex()),
        (Refused(Reason.INVALID, "no"), "08", "07494e56414c4944" + "020000006e6f"),
        (UpdateResult(ENTRY, None), "09", "01" + ENTRY_HEX + "00"),
        (
            TxnResult(
                Unmet(1, (0, 2), (ENTRY,)),
                (GetResult(None), Page((ENTRY,), True), TxnResult(None, (DeleteResult(1),))),
            ),
            "0a",
            "01"
            "01000000"
            "02000000"
            "00000000"
            "02000000"
            "01000000"
            + ENTRY_HEX
            # three results, each type and body
            + "0300"
            + "1000"
            + "1101"
            + "01000000"
            + ENTRY_HEX
            + "0a00"
            + "010002"
            + Q(1)
            + "00",
        ),
        (Unmet(1, (0,), ()), "0b", "01000000" + "01000000" + "00000000" + "00000000"),
        (InvariantResult(b"k", True), "0c", "01" + "01006b"),
        (SessionResult(5), "0d", Q(5)),
        (Resolved(None), "0e", Q(0) + "00" + "00"),
        (Resolved(SessionResult(5), 7, True), "0e", Q(7) + "01" + "0d" + Q(5)),
        (Replayed(DeleteResult(1), 7), "0f", Q(7) + "00" + "02" + Q(1) + "00"),
        (Replayed(DeleteResult(1), 7, True), "0f", Q(7) + "01" + "02" + Q(1) + "00"),
        (
            AcquireResult(3, LockRequestState.GRANTED, 5, (Fence(b"x", 7),)),
            "12",  # standing, ending, three numbers, fences, holders
            "02" + "00" + Q(3) + Q(5) + Q(0) + "01" + "010078" + Q(7) + "00",
        ),
        (
            AcquireResult(3, LockRequestState.QUEUED, 5, position=2, holders=(7, 8)),
            "12",
            "01" + "00" + Q(3) + Q(5) + Q(2) + "00" + "02" + Q(7) + Q(8),
        ),
        (
            AcquireResult(3, LockRequestState.ENDED, ending=Ending.UNATTENDED),
            "12",
            "03" + "03" + Q(3) + Q(0) + Q(0) + "00" + "00",
        ),
        (ReleaseResult(True), "13", "01"),
        (AttachResult(2), "14", Q(2)),
        (GuardResult(b"p"), "15", "010070"),
        (Replayed(ReleaseResult(True), 7), "0f", Q(7) + "00" + "13" + "01"),
        (Replayed(CasResult(True, ENTRY), 7), "0f", Q(7) + "00" + "03" + "0101" + ENTRY_HEX),
    ],
)
def test_the_layout_of_a_result_stays(result, kind, body):
    raw = encode_result(result)
    assert raw.hex() == kind + "02" + body  # type, version
    assert decode_result(raw) == result


@pytest.mark.parametrize(
    ("test", "kinds"),
    [(test_the_layout_of_a_command_stays, Command), (test_the_layout_of_a_result_stays, Result)],
)
def test_every_kind_has_a_literal_here(test, kinds):
    values = [value for value, *_ in test.pytestmark[0].args[1]]
    assert set(map(type, values)) == set(get_args(kinds))
