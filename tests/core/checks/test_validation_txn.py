"""Which updates, transactions, identities and invariants are refused before they are proposed."""

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.commands import (
    Action,
    ActionKind,
    Delete,
    DeleteRange,
    DetachingUpdate,
    Get,
    GetRange,
    KeyRequestId,
    LeaseGrant,
    NameCluster,
    Put,
    Reason,
    Request,
    Resolve,
    SessionClose,
    SessionOpen,
    SessionRequestId,
    SetDefaults,
    SetInvariant,
    Txn,
    Update,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.limits import RequestLimits

LIMITS = RequestLimits(
    key_bytes=4,
    value_bytes=100,
    request_bytes=200,
    page_entries=5,
    txn_operations=4,
    actions=3,
    pointer_bytes=8,
    lease_id_max=99,
)
INT64_MAX = (1 << 63) - 1
PUT = Put(b"k", b"v")


def action(kind, operand=None, pointer=""):
    return Action(ActionKind[kind], operand, pointer)


def update(*actions, **fields):
    return Update(b"k", actions, **fields)


def txn(*then, orelse=(), condition=None):
    return Txn(condition, then, tuple(orelse))


def of_value(value):
    return Clause(b"k", Target.VALUE, Operator.EQ, (value,))


ADD = action("ADD", 1)
ACCEPTED = [
    update(ADD, action("MIN", -INT64_MAX - 1), action("MAX", INT64_MAX)),
    update(action("SET", b""), action("APPEND", b""), action("SET_IF_ABSENT", b"v" * 100)),
    update(action("DELETE")),
    update(action("JSON_SET", b" [1, {}] ", "")),
    update(
        action("JSON_ADD", 1, "/a"), action("JSON_ADD", 1.5, ""), action("JSON_REMOVE", None, "/")
    ),
    update(ADD, lease_id=99),
    update(ADD, ttl_ms=1_000),
    DetachingUpdate(b"k", (ADD,)),
    DetachingUpdate(b"k", ()),
    txn(DetachingUpdate(b"k", ())),
    NameCluster("shop"),
    SetDefaults(1),
    txn(),
    txn(PUT, Get(b"k"), orelse=[PUT]),
    txn(GetRange(b"", None, 5), GetRange(b"a", b"b", 1, True)),
    txn(Put(b"a", b""), DeleteRange(b"b", b"c"), Put(b"c", b"")),
    txn(DeleteRange(b"b", None), Put(b"a", b""), DeleteRange(b"c", b"d")),
    txn(txn(PUT, orelse=[PUT]), orelse=[PUT]),
    txn(txn(PUT, orelse=[DeleteRange(b"k", b"l")]), Put(b"j", b"")),
    txn(PUT, condition=of_value(b"v" * 100)),
    SetInvariant(b"k", False, -INT64_MAX - 1, INT64_MAX, True),
    SetInvariant(b"", True, 5, 5),
    SetInvariant(b"k", False),
    SessionOpen(),
    SessionClose(INT64_MAX),
    Resolve(KeyRequestId(b"x" * 128)),
    Resolve(SessionRequestId(1, 7, 7)),
    Request(PUT, identity=SessionRequestId(1, 7, 1)),
    Request(txn(PUT), identity=KeyRequestId(b"x")),
    Request(LeaseGrant(1_000), identity=KeyRequestId(b"x")),
    Request(update(ADD), of_value(b"1"), KeyRequestId(b"x")),
]

REFUSED = [
    (Update(b"", (ADD,)), "INVALID", "key: must be 1 to 4 bytes, got 0"),
    (Update(b"kkkkk", (ADD,)), "TOO_LARGE", "key: must be at most 4 bytes, got 5"),
    (update(), "INVALID", "actions: must be 1 to 3, got 0"),
    (update(*[ADD] * 4), "INVALID", "actions: must be 1 to 3, got 4"),
    (DetachingUpdate(b"k", (ADD,) * 4), "INVALID", "actions: must be 1 to 3, got 4"),
    (
        DetachingUpdate(b"k", (ADD,), ttl_ms=5),
        "INVALID",
        "detach: not together with lease_id or ttl_ms",
    ),
    (
        update(ADD, action("ADD", 1.0)),
        "INVALID",
        "actions[1].add: the operand must be of type int, not float",
    ),
    (update(action("ADD", True)), "INVALID", "the operand must be of type int, not bool"),
    (update(action("ADD")), "INVALID", "the operand must be of type int, not NoneType"),
    (
        update(action("ADD", 1 << 63)),
        "INVALID",
        "actions[0].add: operand: must be an int64, got 9223372036854775808",
    ),
    (update(action("SET", 5)), "INVALID", "of type bytes, not int"),
    (update(action("DELETE", b"")), "INVALID", "of type NoneType, not bytes"),
    (update(action("JSON_ADD", b"1", "/a")), "INVALID", "of type int or float or Exact, not bytes"),
    (update(action("JSON_ADD", float("inf"), "/a")), "INVALID", "not finite"),
    (
        update(action("JSON_ADD", 1 << 63, "/a")),
        "INVALID",
        "actions[0].json_add: operand: must be an int64, got 9223372036854775808",
    ),
    (
        update(action("APPEND", b"v" * 101)),
        "TOO_LARGE",
        "actions[0].append: operand: must be at most 100 bytes, got 101",
    ),
    (
        update(action("JSON_SET", b"{", "/a")),
        "INVALID",
        "actions[0].json_set: the operand is not valid JSON, or has over 64 nesting levels",
    ),
    (
        update(action("JSON_SET", b"[" * 100, "/a")),
        "INVALID",
        "the operand is not valid JSON, or has over",
    ),
    (update(action("JSON_SET", b"NaN", "/a")), "INVALID", "the operand is not valid JSON"),
    (update(action("JSON_SET", b"1", "a")), "INVALID", "must be empty or begin with '/'"),
    (
        update(action("JSON_ADD", 1, "/" * 9)),
        "TOO_LARGE",
        "actions[0].json_add: pointer: must be at most 8 bytes, got 9",
    ),
    (update(action("JSON_REMOVE")), "INVALID", "use the DELETE action"),
    (update(action("SET", b"", "/a")), "INVALID", "only JSON actions take a JSON pointer"),
    (update(ADD, lease_id=1, ttl_ms=1_000), "INVALID", "at most one of lease_id and ttl_ms"),
    (update(ADD, lease_id=100), "INVALID", "lease_id: must be 1 to 99, got 100"),
    (update(ADD, ttl_ms=1 << 63), "INVALID", "ttl_ms: must be an int64, got 9223372036854775808"),
    (
        update(*[action("SET", b"v" * 67)] * 3),
        "TOO_LARGE",
        "request: must be at most 200 bytes, got 202",
    ),
    (
        update(action("SET", b"v" * 100), action("JSON_ADD", 1, "/a"), action("SET", b"v" * 90)),
        "TOO_LARGE",
        "request: must be at most 200 bytes, got 201",
    ),
    (txn(PUT, Put(b"", b"")), "INVALID", "then[1]: key: must be 1 to 4 bytes, got 0"),
    (txn(orelse=[Get(b"")]), "INVALID", "otherwise[0]: key: must be 1 to 4 bytes, got 0"),
    (
        txn(txn(update(ADD, action("ADD")))),
        "INVALID",
        "then[0].then[0]: actions[1].add: the operand must be of type int, not NoneType",
    ),
    (txn(Put(b"k", b"", 1, 1)), "INVALID", "then[0]: at most one of"),
    (
        txn(DeleteRange(b"b", b"a")),
        "INVALID",
        "then[0]: range: start must not be after end, got 'b' and 'a'",
    ),
    (
        txn(GetRange(b"b", b"a", 1)),
        "INVALID",
        "then[0]: range: start must not be after end, got 'b' and 'a'",
    ),
    (txn(GetRange(b"", None, 0)), "INVALID", "then[0]: limit: must be 1 to 5, got 0"),
    (txn(GetRange(b"", None, 6)), "INVALID", "then[0]: limit: must be 1 to 5, got 6"),
    (
        txn(*[Get(b"k")] * 5),
        "INVALID",
        "then: at most 4 operations in all are allowed, got 5 or more",
    ),
    (
        txn(*[Get(b"k")] * 2, orelse=[Get(b"k")] * 3),
        "INVALID",
        "otherwise: at most 4 operations in all are allowed, got 5 or more",
    ),
    (
        txn(txn(*[Get(b"k")] * 2, orelse=[Get(b"k")] * 2)),
        "INVALID",
        "then[0].otherwise: at most 4 operations in all are allowed, got 5 or more",
    ),
    (txn(txn(txn())), "INVALID", "then[0].then[0]: transactions can be nested only one level deep"),
    (txn(PUT, PUT), "INVALID", "then[1]: the key 'k' is written twice"),
    (
        txn(orelse=[update(ADD), Delete(b"k")]),
        "INVALID",
        "otherwise[1]: the key 'k' is written twice",
    ),
    (txn(DeleteRange(b"k", b"l"), PUT), "INVALID", "then[1]: the key 'k' is written twice"),
    (txn(DeleteRange(b"a", None), PUT), "INVALID", "written twice"),
    (txn(PUT, DeleteRange(b"", None)), "INVALID", "then[1]: the key 'k' is written twice"),
    (txn(PUT, txn(orelse=[PUT])), "INVALID", "then[1].otherwise[0]: the key 'k' is written twice"),
    (txn(txn(PUT), PUT), "INVALID", "then[1]: the key 'k' is written twice"),
    (txn(txn(orelse=[PUT]), PUT), "INVALID", "then[1]: the key 'k' is written twice"),
    (
        txn(txn(PUT), txn(orelse=[PUT])),
        "INVALID",
        "then[1].otherwise[0]: the key 'k' is written twice",
    ),
    (txn(txn(DeleteRange(b"k", None)), PUT), "INVALID", "then[1]: the key 'k' is written twice"),
    (
        txn(Put(b"a", b"v" * 100), Put(b"b", b"v" * 99)),
        "TOO_LARGE",
        "request: must be at most 200 bytes, got 201",
    ),
    (
        txn(Put(b"a", b"v" * 99), condition=of_value(b"v" * 100)),
        "TOO_LARGE",
        "request: must be at most 200 bytes, got 201",
    ),
    (
        Request(Put(b"a", b"v" * 99), of_value(b"v" * 100)),
        "TOO_LARGE",
        "request: must be at most 200 bytes, got 201",
    ),
    (SetInvariant(b"", False), "INVALID", "invariant.key: must be 1 to 4 bytes, got 0"),
    (SetInvariant(b"kkkkk", True), "TOO_LARGE", "invariant.key: must be at most 4 bytes, got 5"),
    (
        SetInvariant(b"k", False, 1 << 63),
        "INVALID",
        "invariant.min: must be an int64, got 9223372036854775808",
    ),
    (
        SetInvariant(b"k", False, None, 1 << 63),
        "INVALID",
        "invariant.max: must be an int64, got 9223372036854775808",
    ),
    (
        SetInvariant(b"k", False, 6, 5),
        "INVALID",
        "invariant: min must not be above max, got 6 and 5",
    ),
    (SessionClose(0), "INVALID", "session_id: must be 1 or more, got 0"),
    (
        Resolve(KeyRequestId(b"")),
        "INVALID",
        "identity.idempotency_key: must be 1 to 128 bytes, got 0",
    ),
    (
        Resolve(KeyRequestId(b"x" * 129)),
        "INVALID",
        "identity.idempotency_key: must be 1 to 128 bytes, got 129",
    ),
    (
        Resolve(SessionRequestId(0, 1, 1)),
        "INVALID",
        "identity.session.session_id: must be 1 or more, got 0",
    ),
    (
        Resolve(SessionRequestId(1, 0, 0)),
        "INVALID",
        "identity.session.sequence: must be 1 or more, got 0",
    ),
    (
        Resolve(SessionRequestId(1, 1 << 63, 1)),
        "INVALID",
        "identity.session.sequence: must be at most 9223372036854775807, got 9223372036854775808",
    ),
    (
        Resolve(SessionRequestId(1, 5, 6)),
        "INVALID",
        "first_unacked (6) must not exceed the sequence number (5)",
    ),
    (
        Resolve(SessionRequestId(1, 5, 0)),
        "INVALID",
        "identity.session.first_unacked: must be 1 or more, got 0",
    ),
    (
        Request(PUT, identity=KeyRequestId(b"")),
        "INVALID",
        "identity.idempotency_key: must be 1 to 128 bytes, got 0",
    ),
    (
        Request(Put(b"", b""), identity=KeyRequestId(b"x")),
        "INVALID",
        "key: must be 1 to 4 bytes, got 0",
    ),
    (Request(PUT), "INVALID", "must have a condition, a request ID or fencing tokens"),
]


@pytest.mark.parametrize("command", ACCEPTED, ids=repr)
def test_accepted(command):
    assert validate(command, LIMITS) is None


@pytest.mark.parametrize(
    ("command", "reason", "words"), REFUSED, ids=[case[2][:50] for case in REFUSED]
)
def test_refused(command, reason, words):
    refused = validate(command, LIMITS)
    assert refused is not None
    assert refused.reason is Reason(reason)
    assert words in refused.message


def test_256_operations_of_the_default_limits_are_accepted():
    puts = tuple(Put(b"%d" % number, b"v") for number in range(256))
    assert validate(Txn(None, puts), RequestLimits()) is None
    assert validate(Txn(None, puts, puts), RequestLimits()) is not None


def test_a_long_key_does_not_fill_the_message():
    put = Put(b"\0" * 2_048, b"")
    refused = validate(txn(put, put), RequestLimits())
    assert refused is not None
    assert len(refused.message) < 400
