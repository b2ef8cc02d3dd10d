"""Errors of the encodings; a property test checks that they are reversible."""

from math import inf, nan
from struct import pack

import pytest

from kvraft.core.format.commands import (
    Acquire,
    Action,
    ActionKind,
    CompareAndSet,
    Configure,
    Delete,
    Entry,
    Expect,
    Fence,
    Get,
    GetRange,
    GuardPrefix,
    HashMarker,
    KeyRequestId,
    LeaseGrant,
    Member,
    MemberDisk,
    Peer,
    Put,
    Reason,
    Release,
    Request,
    Resolve,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import Clause, Not, Operator, Target
from kvraft.core.format.encoding import (
    ENTRY_VERSION,
    assemble_entry,
    decode_command,
    decode_entry,
    encode_command,
    encode_entry,
    members_in,
)
from kvraft.core.format.layouts import INT64, CodecError, UnknownCommandError, layout
from kvraft.core.format.results import (
    AcquireResult,
    AttachResult,
    GetResult,
    KeyValue,
    LockRequestState,
    MarkerResult,
    MemberResult,
    PutResult,
    Refused,
    ReleaseResult,
    Replayed,
    Resolved,
    TxnResult,
    decode_result,
    encode_result,
)
from kvraft.core.format.versions import FIRST_VERSION, NEWEST_VERSION

ENTRY = KeyValue(b"k", b"v", 2, 3, 2, 0)
CLAUSE = Clause(b"k", Target.NUMBER, Operator.GT, (500,))
ADD = (Action(ActionKind.ADD, 1),)
TXN = Txn(None, ())


def changed(raw, offset, byte):
    return raw[:offset] + bytes([byte]) + raw[offset + 1 :]


def asked(condition):
    return encode_command(Request(Delete(b"k"), condition))


def frame(kind, body):
    return bytes([kind, FIRST_VERSION, 0]) + len(body).to_bytes(4, "little") + body


def levels(count):
    condition = CLAUSE
    for _ in range(count):
        condition = Not(condition)
    return condition


ACQUIRE = encode_command(Acquire(b"k", (b"x",), ttl_ms=9))
PAGE = encode_command(Txn(None, (GetRange(b"a", b"b", 5),)))
GRANTED = encode_result(AcquireResult(3, LockRequestState.GRANTED, 5, (Fence(b"x", 7),)))
DEEP = frame(17, b"\0" + b"\4" * 1_000_000)
EMPTY = bytes(5)  # the body of a transaction of nothing
INNER = b"\0\1\0\x0c\5\0\0\0" + EMPTY + b"\0\0"
NESTED = frame(12, b"\0\1\0\x0c\x0f\0\0\0" + INNER + b"\0\0")
NOT_A_NUMBER = asked(Clause(b"k", Target.JSON, Operator.EQ, (1.0,))).replace(
    pack("<d", 1.0), pack("<d", nan)
)


def test_the_layout_of_an_entry_stays():
    version, *rest = encode_entry(Entry(7, (Delete(b"k"),)))
    assert version == ENTRY_VERSION
    stamp, command = "0700000000000000", "030200" + "02000000" + "006b"
    assert bytes(rest).hex() == "01" + stamp + "01000000" + command


def test_an_entry_is_assembled_of_encoded_commands():
    commands = (Put(b"a", b"1"), HashMarker(3))
    frames = [encode_command(command) for command in commands]
    assert assemble_entry(9, frames) == encode_entry(Entry(9, commands))


def test_changes_of_members_can_be_read_from_an_entry():
    commands = (HashMarker(3), MemberDisk(Member("n", 7)))
    peers = (Peer("n", "h:1"),)

    def read(*given):
        return members_in(memoryview(encode_entry(Entry(1, given))))

    assert read(*commands) == ({"n": 7}, ())
    assert read(Configure(1, peers)) == ({}, peers)
    assert read(commands[0]) is None


@pytest.mark.parametrize(
    ("offset", "byte", "needed"),
    [
        (0, 99, f"type 99, version 2, flags 0x00.: it needs version {NEWEST_VERSION + 1}"),
        (1, 99, "version 99, flags 0x00.: it needs version 99"),
        (2, 4, f"flags 0x04.: it needs version {NEWEST_VERSION + 1}"),
    ],
)
def test_an_unknown_command_names_the_version_it_needs(offset, byte, needed):
    raw = changed(encode_command(Put(b"k", b"v")), offset, byte)
    with pytest.raises(UnknownCommandError, match=needed) as refused:
        decode_command(raw)
    assert f"this node supports at most {NEWEST_VERSION}" in str(refused.value)


@pytest.mark.parametrize(
    ("offset", "byte", "needed"),
    [
        (0, 99, "entry .version 99, .* needs version 99"),
        (1, 8, f"flags 0x08.: it needs version {ENTRY_VERSION + 1}"),
    ],
)
def test_an_unknown_entry_names_the_version_it_needs(offset, byte, needed):
    with pytest.raises(UnknownCommandError, match=needed):
        decode_entry(changed(encode_entry(Entry(1, ())), offset, byte))


@pytest.mark.parametrize(
    ("raw", "words"),
    [
        (changed(encode_command(Delete(b"k")), 1, 1), "type 3 has version 1"),
        (changed(encode_command(Delete(b"k")), 7, 2), "delete: 2 is not a valid flag"),
        (encode_command(Delete(b"k")) + b"!", "1 unexpected bytes after the end"),
        (encode_command(Delete(b"k"))[:-1], "cut off .2 bytes expected, 1 left"),
        (b"\x01\x01", "command: data is cut off .7 bytes expected, 2 left"),
        (changed(encode_command(HashMarker(1)), 3, 7), "hash_marker: data is cut off .8 bytes"),
        (
            changed(encode_command(HashMarker(1)), 3, 9) + b"!",
            "hash_marker: found 1 unexpected bytes after the end",
        ),
        (
            changed(encode_command(Put(b"k", b"")), 24, 9),
            "put: data is cut off .9 bytes expected, 1 left",
        ),
        (changed(encode_command(Put(b"k", b"")), 7, 16), "put: unknown options 0x10"),
        (
            changed(encode_command(CompareAndSet(b"k", b"", Expect())), 7, 8),
            "compare_and_set: unknown options 0x08",
        ),
        (
            changed(encode_command(Put(b"k", b"", ttl_ms=5)), 7, 0),
            "put: 5 is given for an absent number",
        ),
        (
            changed(encode_command(CompareAndSet(b"", b"", Expect())), 26, 32),
            "compare_and_set: unknown options 0x20",
        ),
        (
            changed(encode_command(MemberDisk(Member("é", 1))), 8, 0xFF),
            r"member_disk: b'\\xff\\xa9' is not UTF-8",
        ),
        (changed(asked(CLAUSE), 9, 99), "request: 99 is not a valid Target"),
        (changed(asked(CLAUSE), 10, 99), "request: 99 is not a valid Operator"),
        (changed(asked(CLAUSE), 20, 8), "request: type 8 is not a valid literal"),
        (changed(asked(CLAUSE), 8, 5), "request: unknown condition 5"),
        (changed(asked(CLAUSE), 7, 3), "request: type 3 is not a valid request ID"),
        (
            changed(encode_command(Request(Delete(b"k"))), 10, 17),
            "request: type 17 is not a mutation",
        ),
        (
            changed(encode_command(Resolve(KeyRequestId(b""))), 7, 0),
            "resolve: type 0 is not a valid request ID",
        ),
        (changed(encode_command(SetInvariant(b"k", False)), 7, 16), "unknown options 0x10"),
        (
            changed(encode_command(Update(b"k", ADD)), 29, 99),
            "update: 99 is not a valid ActionKind",
        ),
        (
            changed(encode_command(Update(b"k", ADD)), 32, 2),
            "update: type 2 is not a valid action operand",
        ),
        (changed(encode_command(Txn(None, (Get(b"k"),))), 10, 2), "txn: type 2 is not allowed"),
        (changed(PAGE, 15, 64), "txn: unknown options 0x40"),
        (changed(ACQUIRE, 7, 16), "acquire: unknown options 0x10"),
        (changed(ACQUIRE, 7, 1), "acquire: 9 is given for an absent number, which must be 0"),
        (changed(ACQUIRE, 8, 5), "acquire: 5 is not a valid LockMode"),
        (changed(encode_command(Release(b"k")), 7, 32), "release: unknown options 0x20"),
        (encode_command(Release(b"k"))[:-1], "release: data is cut off|command: data is cut off"),
        (changed(encode_command(GuardPrefix(b"p")), 7, 4), "guard_prefix: unknown options 0x04"),
        (frame(24, b"\0\1\0px"), "guard_prefix: found 1 unexpected bytes after the end"),
        (frame(21, b"\xff\xff\xff\xff"), "attach: data is cut off"),
        (NOT_A_NUMBER, "nan is not a valid JSON number"),
        (DEEP, "request: a condition of more than 64 levels"),
        (NESTED, "txn: type 12 is not allowed at this position"),
    ],
)
def test_a_malformed_command_is_refused(raw, words):
    with pytest.raises(CodecError, match=words):
        decode_command(raw)


@pytest.mark.parametrize(
    ("raw", "words"),
    [
        (
            changed(encode_entry(Entry(None, ())), 0, ENTRY_VERSION - 1),
            "new cluster with --restore",
        ),
        (changed(encode_entry(Entry(7, ())), 1, 0), "timestamp 7 but no timestamp flag"),
        (changed(encode_entry(Entry(None, ())), 1, 2), "flags 0x02 do not match"),
        (encode_entry(Entry(7, ())) + b"!", "1 unexpected bytes after the end"),
        (
            changed(encode_entry(Entry(7, ())), 13, 0xFF),
            "command: data is cut off|entry: data is cut off",
        ),
    ],
)
def test_a_malformed_entry_is_refused(raw, words):
    with pytest.raises(CodecError, match=words):
        decode_entry(raw)


@pytest.mark.parametrize(
    ("command", "name"),
    [
        (Put(b"k" * 65_536, b""), "Put"),
        (LeaseGrant(1 << 63), "LeaseGrant"),
        (MemberDisk(Member("\ud800", 1)), "MemberDisk"),
        (MemberDisk(Member("n", 1, command_version=-1)), "MemberDisk"),
        (Resolve(KeyRequestId(b"k" * 256)), "Resolve"),
        (Txn(Clause(b"k", Target.JSON, Operator.EQ, ("\ud800",)), ()), "Txn"),
    ],
)
def test_a_command_that_does_not_fit_is_refused(command, name):
    with pytest.raises(CodecError, match=f"cannot encode the {name} command"):
        encode_command(command)


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (Txn(levels(65), ()), "a condition nested over 64 levels deep"),
        (Request(Delete(b"k"), levels(10_000)), "a condition nested over 64 levels deep"),
        (Txn(None, (Txn(None, (TXN,)),)), "Txn is not allowed at this position"),
        (Txn(Clause(b"k", Target.JSON, Operator.EQ, (inf,)), ()), "inf is not a valid JSON number"),
        (Update(b"k", (Action(ActionKind.ADD, True),)), "bool is not a valid action operand"),
    ],
)
def test_a_command_that_could_not_be_decoded_is_not_encoded(command, words):
    with pytest.raises(CodecError, match=words):
        encode_command(command)


def test_a_condition_of_as_many_levels_as_can_be_read_returns():
    command = Request(Delete(b"k"), levels(64))
    assert decode_command(encode_command(command)) == command


@pytest.mark.parametrize(
    ("result", "words"),
    [
        (Replayed(Replayed(MarkerResult(1, 2), 1), 1), "Replayed cannot be a stored result"),
        (Replayed(AttachResult(1), 1), "AttachResult cannot be a stored result"),
        (
            Resolved(AcquireResult(1, LockRequestState.QUEUED)),
            "AcquireResult cannot be a stored result",
        ),
        (
            TxnResult(None, (TxnResult(None, (TxnResult(None, ()),)),)),
            "TxnResult is not allowed at this position",
        ),
    ],
)
def test_a_result_that_could_not_be_decoded_is_not_encoded(result, words):
    with pytest.raises(CodecError, match=words):
        encode_result(result)


@pytest.mark.parametrize(
    ("raw", "words"),
    [
        (b"", "result: data is cut off"),
        (changed(encode_result(MarkerResult(1, 2)), 0, 99), "result type 99 version 2 is unknown"),
        (changed(encode_result(MarkerResult(1, 2)), 1, 3), "result type 7 version 3 is unknown"),
        (encode_result(MarkerResult(1, 2)) + b"!", "1 unexpected bytes after the end"),
        (encode_result(PutResult(ENTRY))[:-1] + b"\2", "2 is not a valid flag"),
        (changed(encode_result(Refused(Reason.INVALID, "")), 3, 88), "unknown reason 'XNVALID'"),
        (changed(encode_result(MemberResult(1, "n", 2)), 19, 0xFF), "is not UTF-8"),
        (changed(encode_result(PutResult(ENTRY)), 42, 2), "2 is not a valid flag"),
        (
            changed(encode_result(Replayed(MarkerResult(1, 2), 3)), 11, 14),
            "type 14 cannot be a stored result",
        ),
        (b"\x0f\2" + bytes(10), "type 0 cannot be a stored result"),
        (changed(GRANTED, 2, 4), "4 is not a valid LockRequestState"),
        (changed(GRANTED, 3, 6), "6 is not a valid Ending"),
        (changed(encode_result(ReleaseResult(True)), 2, 2), "2 is not a valid flag"),
        (
            changed(encode_result(Replayed(MarkerResult(1, 2), 3)), 11, 18),
            "type 18 cannot be a stored result",
        ),
        (
            changed(encode_result(TxnResult(None, (GetResult(None),))), 5, 3),
            "type 3 is not allowed",
        ),
        (b"\x0a\2" + b"\0\1\0\x0a" * 100_000, "type 10 is not allowed at this position"),
    ],
)
def test_a_malformed_result_is_refused(raw, words):
    with pytest.raises(CodecError, match=words):
        decode_result(raw)


def test_a_layout_without_one_of_the_fields_is_refused():
    with pytest.raises(AssertionError, match="Fence has the fields"):
        layout(Fence, token=INT64)


@pytest.mark.parametrize("encode", [encode_command, encode_result])
def test_a_value_of_no_known_type_is_a_bug_and_raises(encode):
    with pytest.raises(AssertionError):
        encode("put")


def test_a_result_that_does_not_fit_is_refused():
    with pytest.raises(CodecError, match="cannot encode the result MarkerResult"):
        encode_result(MarkerResult(1 << 63, 0))
