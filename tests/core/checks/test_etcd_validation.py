"""The validation and the encoding of the commands of etcd's API."""

from functools import reduce

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.commands import Fence, Reason, Request
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.encoding import decode_command, encode_command
from kvraft.core.format.etcd_commands import (
    Compact,
    Compare,
    EtcdDelete,
    EtcdLeaseGrant,
    EtcdPut,
    EtcdRange,
    EtcdTxn,
)
from kvraft.core.format.layouts import INT64_MAX, CodecError
from kvraft.core.format.limits import ETCD_TXN_DEPTH, RequestLimits

LIMITS = RequestLimits()
LONGEST, LARGEST = b"k" * 2_048, bytes(3 << 19)
A, B = EtcdPut(b"a", b""), EtcdPut(b"b", b"")
EQ, VERSION, VALUE = Operator.EQ, Target.VERSION, Target.VALUE
MANY = [b"%03d" % number for number in range(128)]


def then(*operations):
    return EtcdTxn((), operations)


def either(success, failure):
    return EtcdTxn((), (success,), (failure,))


def when(*fields):
    return EtcdTxn((Compare(*fields),), ())


def nested(levels):
    return reduce(lambda inner, _: then(inner), range(levels), A)


VALID = {
    "the largest put": Request(EtcdPut(LONGEST, LARGEST, -1), fences=(Fence(b"l", 1),)),
    "the longest bounds": EtcdDelete(LONGEST + b"\0", LONGEST + b"\1"),
    "a reversed range": then(EtcdDelete(b"z", b"a"), B, EtcdRange(b"z", b"a", -1)),
    "overlapping deletes": then(EtcdDelete(b"a"), EtcdDelete(b"a"), EtcdDelete(b"a", b"\0")),
    "a put beside a deleted range": then(EtcdDelete(b"a", b"b"), B),
    "one key in both branches": then(B, either(A, A)),
    "a put or a delete": then(B, either(A, EtcdDelete(b"a"))),
    "the most levels": nested(ETCD_TXN_DEPTH),
    "full lists": EtcdTxn(
        tuple(Compare(key, VALUE, EQ, b"v") for key in MANY),
        tuple(EtcdPut(key, b"v", prev_kv=True) for key in MANY),
        tuple(EtcdDelete(key, prev_kv=True) for key in MANY),
    ),
    "64 times 64": then(*[then(*[EtcdPut(a + b, b"") for a in MANY[:64]]) for b in MANY[:64]]),
    "a number": when(b"k", VERSION, EQ, -1, b"l"),
    "the largest lease ID": EtcdLeaseGrant(1, INT64_MAX),
    "any revision": Compact(-5),
}
REFUSED = {
    Reason.INVALID: [
        EtcdPut(b"", b""),
        EtcdPut(b"k", b"v", ignore_value=True),
        EtcdPut(b"k", b"", 1, ignore_lease=True),
        EtcdPut(b"k", b"", INT64_MAX + 1),
        EtcdDelete(b"", b"\0"),
        then(EtcdRange(b"")),
        then(EtcdRange(b"k", b"", INT64_MAX + 1)),
        when(b"", VERSION, EQ, 0),
        when(b"k", Target.NUMBER, EQ, 0),
        when(b"k", VERSION, Operator.LE, 0),
        when(b"k", VERSION, EQ, b"0"),
        when(b"k", VERSION, EQ, INT64_MAX + 1),
        when(b"k", VALUE, EQ, 0),
        EtcdLeaseGrant(1, 0),
        EtcdLeaseGrant(1, -1),
        Compact(INT64_MAX + 1),
        Request(A, Clause(b"k", VERSION, EQ, (1,))),
    ],
    Reason.TOO_LARGE: [
        EtcdPut(LONGEST + b"k", b""),
        EtcdPut(b"k", LARGEST + b"v"),
        EtcdDelete(LONGEST + b"k"),
        EtcdDelete(b"k", LONGEST + b"kk"),
        either(EtcdPut(b"k", LARGEST), when(b"k", VALUE, EQ, LARGEST)),
    ],
    Reason.TOO_MANY_ENTRIES: [
        nested(ETCD_TXN_DEPTH + 1),
        then(*[then(*[EtcdRange(b"k")] * 100)] * 50),
    ],
    Reason.DUPLICATE_KEY: [
        then(A, B, A),
        EtcdTxn((), (), (A, EtcdDelete(b"a"))),
        then(EtcdDelete(b"\0", b"\0"), B),
        then(then(A, A)),
        then(either(B, A), then(A)),
        then(either(A, EtcdDelete(b"a", b"c")), then(B)),
    ],
}


@pytest.mark.parametrize("name", VALID)
def test_a_valid_command_is_accepted_and_survives_its_encoding(name):
    assert validate(VALID[name], LIMITS) is None
    assert decode_command(encode_command(VALID[name])) == VALID[name]


@pytest.mark.parametrize("reason", REFUSED)
def test_an_invalid_command_is_refused_with_its_reason(reason):
    reasons = [getattr(validate(each, LIMITS), "reason", None) for each in REFUSED[reason]]
    assert reasons == [reason] * len(reasons)


def test_the_codec_limits_the_depth():
    with pytest.raises(CodecError, match="more than 32 levels"):
        encode_command(nested(ETCD_TXN_DEPTH + 1))
    body = bytes.fromhex("000001000000" + "21") * 5_000
    with pytest.raises(CodecError, match="more than 32 levels"):
        decode_command(bytes.fromhex("210500") + len(body).to_bytes(4, "little") + body)


def test_a_transaction_with_another_kind_of_operation_is_not_decoded():
    with pytest.raises(CodecError, match="type 35 is not allowed in a transaction"):
        decode_command(bytes.fromhex("210500" + "0f000000" + "000001000000" + "23") + bytes(8))
