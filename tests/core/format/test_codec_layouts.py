"""The bytes of every command and result: what is on disk outlives the code.

A literal here may only ever be joined by another version's.
"""

from collections import Counter
from typing import get_args

import pytest

from kvraft.core.format.access_commands import (
    AddEtcdUser,
    AddLogin,
    AddToken,
    AddUser,
    Caller,
    CreateToken,
    EndLogin,
    Mode,
    Password,
    SetAccess,
)
from kvraft.core.format.commands import (
    Acquire,
    As,
    BareCommand,
    Bootstrap,
    Command,
    Configure,
    Delete,
    Fence,
    GuardPrefix,
    LockMode,
    Member,
    Operation,
    Peer,
    Put,
    Reason,
    Release,
    Removal,
    Replacement,
    Request,
    SessionOpen,
    SessionRequestId,
    SetInvariant,
    Txn,
    Upgrade,
)
from kvraft.core.format.conditions import All, AnyOf, Clause, Not, Operator, Target
from kvraft.core.format.declarations import DECLARATIONS
from kvraft.core.format.encoding import decode_command, encode_command
from kvraft.core.format.etcd_commands import (
    EtcdDelete,
    EtcdOperation,
    EtcdPut,
)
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
    ReattachResult,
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
from tests.support.nodes.samples import CLAUSE, CLAUSE_HEX, RIGHTS, Encoded, Q

ANY_LITERAL = (None, True, False, 1.5, "é", b"b")
ENTRY = KeyValue(b"k", b"v", 2, 3, 2, 0)
LIMITS = len(OF_ALL_VERSIONS)
OMITTED = KeyValue(b"k", b"", 2, 3, 2, 0, value_omitted=True)

ENTRY_HEX = "01006b" + "0100000076" + Q(2) + Q(3) + Q(2) + Q(0) + "00"
OMITTED_HEX = "01006b" + "00000000" + Q(2) + Q(3) + Q(2) + Q(0) + "01"


VARIANTS = [
    (
        Put(b"key", b"value", lease_id=5, return_previous=True),
        1,
        2,
        "09" + Q(5) + Q(0) + "03006b6579" + "76616c7565",  # options, lease, ttl, key, value
    ),
    (Upgrade(5, ("a", "b")), 25, 3, "0500" + "02" + "0161" + "0162"),
    (
        Configure(2, (Peer("a", "h:1", is_learner=True, since=7),)),
        29,
        4,
        Q(2) + "01" + "01" + Q(7) + "0161" + "03" + b"h:1".hex(),
    ),
    (
        Configure(2, (), (Replacement("a", "b", "h", is_forced=True),), (Removal("c", "d"),)),
        30,
        5,
        Q(2) + "00" + "01" + "01" + "0161" + "0162" + "0168" + "01" + "0163" + "0164" + "00",
    ),
    (SetInvariant(b"k", True, minimum=0, immutable=True), 13, 2, "0b" + Q(0) + Q(0) + "6b"),
    (
        Request(Delete(b"k"), CLAUSE, SessionRequestId(5, 6, 4)),
        17,
        2,
        "01" + Q(5) + Q(6) + Q(4) + CLAUSE_HEX + "00" + "03" + "006b",
    ),
    (
        Request(
            Txn(None, ()), fences=(Fence(b"x", 7),), release=Release(None, Fence(b"x", 7), True)
        ),
        59,
        9,
        "06" + "010078" + Q(7) + "00" + "00" + "01" + "010078" + Q(7) + "0c" + "00" + "0000" * 2,
    ),
    (
        Request(Delete(b"k"), fences=(Fence(b"x", 7), Fence(b"yy", 8))),
        17,
        2,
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
        17,
        2,
        "00" + "020200"  # nobody asks; all of two: not a clause with six operands, any of one
        "04" + "010807" + "01006a" + "02002f70" + "06000000"
        "00" + "02" + "01" + "04000000000000f83f" + "0502000000c3a9" + "060100000062"
        "030100" + CLAUSE_HEX + "00" + "03" + "006b",
    ),
    (
        Acquire(b"k", (b"x",), LockMode.COUNTED, 3, lease_id=5, max_hold_ms=7),
        20,
        2,
        "09" + "03" + Q(3) + Q(5) + Q(0) + Q(0) + Q(7) + "016b" + "00" + "0100" + "010078",
    ),
    (Release(key=b"k", end_lease=True), 23, 2, "05" + "016b"),
    (Release(key=b"k", unless_confirmed=True), 23, 2, "09" + "016b"),
    (GuardPrefix(b"p", per_key=True), 24, 2, "02" + "010070"),
    (GuardPrefix(b""), 24, 2, "00" + "0000"),
    (EtcdPut(b"k", b"v", 5, prev_kv=True), 31, 5, "04" + Q(5) + "01006b" + "0100000076"),
    (EtcdPut(b"k", b"", ignore_value=True), 31, 5, "01" + Q(0) + "01006b" + "00000000"),
    (EtcdDelete(b"a", b"b", prev_kv=True), 32, 5, "01" + "010061" + "010062"),
    (As(Caller("u", 2), SessionOpen(), True), 37, 5, "01" + Q(2) + "0175" + "0e020000000000"),
    (
        AddUser("u", ("r",), ("c",), Password(b"s", b"d")),
        38,
        5,
        "0175" + "010172" + "01010063" + "01" + "0173" + "0164",
    ),
    (AddToken("u", b"d", "l", 9), 41, 5, Q(9) + "0175" + "0164" + "016c"),
    (AddEtcdUser("u", Password(b"s", b"d")), 48, 6, "0175" + "01" + "0173" + "0164"),
    (CreateToken("u", b"d", "l", 5), 51, 6, Q(5) + "0175" + "0164" + "016c"),
    (AddLogin(b"d", 5), 53, 6, Q(5) + "0164"),
    (EndLogin(b"d"), 54, 6, "0164"),
    (
        Bootstrap(5, (Member("n", 7),), ApplyLimits(*range(LIMITS))),
        8,
        2,
        Q(5) + "01" + "016e" + Q(7) + "0200" + "".join(map(Q, range(LIMITS))),
    ),
    (SetAccess(Mode.ON, for_root=True), 46, 5, "0301"),
]
"""The wrappers, and the options and fields that the sample of a command does not use."""
COMMANDS = [*RIGHTS, *(Encoded(*each) for each in VARIANTS)]


@pytest.mark.parametrize("sample", COMMANDS, ids=lambda each: each.name)
def test_the_layout_of_a_command_stays(sample):
    raw, body = encode_command(sample.command), bytes.fromhex(sample.body)
    flags, size = 0, len(body).to_bytes(4, "little")
    assert raw == bytes([sample.number, sample.since, flags]) + size + body
    assert decode_command(raw) == sample.command


def test_every_command_has_one_sample():
    assert Counter(type(each.command) for each in RIGHTS) == Counter(get_args(BareCommand))
    assert {type(each.command) for each in COMMANDS} == set(get_args(Command))


def test_every_command_and_operation_is_declared_with_its_own_number():
    kinds = {*get_args(BareCommand), *get_args(Operation), *get_args(EtcdOperation)}
    numbers = {(DECLARATIONS[kind].number, kind) for kind in kinds}
    numbers |= {(each.number, type(each.command)) for each in COMMANDS}
    assert DECLARATIONS.keys() == kinds
    assert len(dict(numbers)) == len(numbers)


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
        (ReattachResult(ENTRY, ENTRY), "1f", 2 * ("01" + ENTRY_HEX)),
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


def test_every_result_has_a_literal_here():
    results = [result for result, *_ in test_the_layout_of_a_result_stays.pytestmark[0].args[1]]
    assert set(map(type, results)) == set(get_args(Result))
