"""What is refused before it is proposed: the answer names the limit and the actual size."""

import re
from dataclasses import replace

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.commands import (
    Bootstrap,
    CompareAndSet,
    Delete,
    DeleteRange,
    Expect,
    HashMarker,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Limit,
    Member,
    MemberDisk,
    Put,
    Reason,
    SetLimits,
    Upgrade,
)
from kvraft.core.format.encoding import decode_command, encode_command
from kvraft.core.format.limits import ApplyLimits, RequestLimits
from kvraft.core.format.versions import NEWEST_VERSION

LIMITS = RequestLimits(key_bytes=4, value_bytes=8, request_bytes=14, lease_id_max=99)
INT64_MAX = (1 << 63) - 1
EMPTY = Expect()
ABSENT = Expect(absent=True)
MEMBERS = (Member("n1", 1), Member("n2", 2))

ACCEPTED = [
    Put(b"kkkk", b"vvvvvvvv"),
    Put(b"k", b"v", lease_id=1),
    Put(b"k", b"", ttl_ms=1_000),
    Put(b"k", b"v", keep_lease=True),
    CompareAndSet(b"k", b"v", ABSENT),
    CompareAndSet(b"k", b"v", Expect(value=b"")),
    CompareAndSet(b"k", b"v", Expect(version=1, mod_revision=INT64_MAX, create_revision=0)),
    Delete(b"k"),
    DeleteRange(b"", None),
    DeleteRange(b"a", b"b"),
    DeleteRange(b"a", b"a"),
    LeaseGrant(1_000),
    LeaseGrant(1_000, lease_id=99),
    LeaseKeepAlive(1),
    LeaseRevoke(99),
    Bootstrap(INT64_MAX, MEMBERS, ApplyLimits()),
    MemberDisk(Member("n" * 255, INT64_MAX)),
    HashMarker(-5),
    Upgrade(NEWEST_VERSION),
    SetLimits((Limit("leases", 1), Limit("guards", 0))),
]

REFUSED = [
    (Put(b"", b"v"), "INVALID", "key: must be 1 to 4 bytes, got 0"),
    (Put(b"kkkkk", b""), "TOO_LARGE", "key: must be at most 4 bytes, got 5"),
    (Put(b"k", b"v" * 9), "TOO_LARGE", "value: must be at most 8 bytes, got 9"),
    (Put(b"k", b"", 1, 1_000), "INVALID", "at most one of lease_id, ttl_ms and keep_lease"),
    (Put(b"k", b"", 1, keep_lease=True), "INVALID", "at most one of"),
    (Put(b"k", b"", lease_id=0), "INVALID", "lease_id: must be 1 to 99, got 0"),
    (Put(b"k", b"", lease_id=100), "INVALID", "lease_id: must be 1 to 99, got 100"),
    (
        Put(b"k", b"", ttl_ms=1 << 63),
        "INVALID",
        "ttl_ms: must be an int64, got 9223372036854775808",
    ),
    (
        CompareAndSet(b"k", b"", EMPTY),
        "INVALID",
        "expect: at least one of absent, value, version, mod_revision, create_revision must be se",
    ),
    (
        CompareAndSet(b"k", b"", replace(ABSENT, version=1)),
        "INVALID",
        "expect: absent cannot be combined with other fields",
    ),
    (CompareAndSet(b"", b"", ABSENT), "INVALID", "key: must be 1 to 4 bytes, got 0"),
    (
        CompareAndSet(b"k", b"", Expect(value=b"v" * 9)),
        "TOO_LARGE",
        "expect.value: must be at most 8 bytes, got 9",
    ),
    (
        CompareAndSet(b"kkkk", b"v" * 8, Expect(value=b"vvv")),
        "TOO_LARGE",
        "request: must be at most 14 bytes, got 15",
    ),
    (
        CompareAndSet(b"k", b"", Expect(version=1 << 63)),
        "INVALID",
        "expect.version: must be an int64, got 9223372036854775808",
    ),
    (
        CompareAndSet(b"k", b"", Expect(mod_revision=1 << 63)),
        "INVALID",
        "expect.mod_revision: must be an int64, got 9223372036854775808",
    ),
    (CompareAndSet(b"k", b"", Expect(create_revision=1 << 63)), "INVALID", "create_revision"),
    (Delete(b""), "INVALID", "key: must be 1 to 4 bytes, got 0"),
    (DeleteRange(b"b", b"a"), "INVALID", "range: start must not be after end, got 'b' and 'a'"),
    (DeleteRange(b"kkkkk", None), "TOO_LARGE", "range.start: must be at most 4 bytes, got 5"),
    (DeleteRange(b"", b"kkkkkk"), "TOO_LARGE", "range.end: must be at most 5 bytes, got 6"),
    (LeaseGrant(1 << 63), "INVALID", "ttl_ms: must be an int64, got 9223372036854775808"),
    (LeaseGrant(1_000, lease_id=-1), "INVALID", "lease_id: must be 1 to 99, got -1"),
    (LeaseKeepAlive(0), "INVALID", "lease_id: must be 1 to 99, got 0"),
    (LeaseRevoke(100), "INVALID", "lease_id: must be 1 to 99, got 100"),
    (Bootstrap(0, MEMBERS, ApplyLimits()), "INVALID", "cluster_id must be a positive int64, got 0"),
    (
        Bootstrap(1 << 63, MEMBERS, ApplyLimits()),
        "INVALID",
        "cluster_id must be a positive int64, got 9223372036854775808",
    ),
    (Bootstrap(1, (), ApplyLimits()), "INVALID", r"distinct names: \[\]"),
    (Bootstrap(1, MEMBERS * 2, ApplyLimits()), "INVALID", "distinct names"),
    (
        Bootstrap(1, tuple(Member(f"n{i}", 1) for i in range(256)), ApplyLimits()),
        "INVALID",
        "distinct names",
    ),
    (
        Bootstrap(1, MEMBERS, ApplyLimits(leases=0)),
        "INVALID",
        "every limit must be a positive int64",
    ),
    (
        Bootstrap(1, (Member("", 1),), ApplyLimits()),
        "INVALID",
        "the name '' must be 1 to 255 bytes",
    ),
    (MemberDisk(Member("é" * 128, 1)), "INVALID", "must be 1 to 255 bytes"),
    (MemberDisk(Member("\ud800", 1)), "INVALID", "must be 1 to 255 bytes of UTF-8"),
    (MemberDisk(Member("n\ud800", 1)), "INVALID", "must be 1 to 255 bytes of UTF-8"),
    (MemberDisk(Member("n1", 1 << 63)), "INVALID", "disk_id"),
    (MemberDisk(Member("n1", 1, command_version=65_536)), "INVALID", "command_version"),
    (HashMarker(1 << 63), "INVALID", "nonce"),
    (Upgrade(0), "INVALID", f"version: must be 1 to {NEWEST_VERSION}, got 0"),
    (SetLimits(()), "INVALID", "limits: must be 1 to 255, got 0"),
    (SetLimits((Limit("leases", 1),) * 2), "INVALID", "limits: each limit may be given only once"),
    (SetLimits((Limit("", 1),)), "INVALID", "limits.name: must be 1 to 255 bytes, got 0"),
    (SetLimits((Limit("leases", 1 << 63),)), "INVALID", "leases: must be an int64"),
]


@pytest.mark.parametrize("command", ACCEPTED, ids=repr)
def test_accepted(command):
    assert validate(command, LIMITS) is None


@pytest.mark.parametrize(("command", "reason", "words"), REFUSED)
def test_refused_with_the_reason_and_the_size(command, reason, words):
    refused = validate(command, LIMITS)
    assert refused is not None
    assert refused.reason is Reason(reason)
    assert re.search(words, refused.message)


def test_a_command_of_no_known_type_is_a_bug_and_raises():
    with pytest.raises(AssertionError):
        validate("put", LIMITS)


@pytest.mark.parametrize("command", ACCEPTED, ids=repr)
def test_accepted_commands_can_be_encoded(command):
    assert decode_command(encode_command(command)) == command


def test_each_key_has_a_range_of_its_own():
    """Also the longest: a watch of it that begins with what is there lists this range."""
    assert validate(DeleteRange(b"kkkk", b"kkkk\0"), LIMITS) is None
