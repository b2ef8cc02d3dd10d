"""Every error has etcd's code and text, and no status makes a client apply a write twice."""

import pytest

from kvraft.api.common.errors import STATUS, CallError, StatusCode
from kvraft.api.etcd.errors import translate, translate_stream, translate_write
from kvraft.core.format.commands import Outcome, Reason

pytestmark = pytest.mark.tier("slow")

READ, WRITE, STREAM = translate, translate_write, translate_stream

UNSERVED = "NO_QUORUM NOT_LEADER SHUTTING_DOWN"
TOO_MANY = " ".join(f"TOO_MANY_{each}" for each in ("GUARDS", "INVARIANTS", "LEASES", "LOCKS"))
MAYBE_APPLIED = "request timed out, possibly due to previous leader failure"
IN_ETCDS_WORDS = [
    ("TOO_LARGE", 3, "request is too large"),
    ("DUPLICATE_KEY", 3, "duplicate key given in txn request"),
    ("KEY_NOT_FOUND", 3, "key not found"),
    ("LEASE_NOT_FOUND", 5, "requested lease not found"),
    ("MEMBER_UNKNOWN", 5, "member not found"),
    ("FENCE_REQUIRED INVARIANT", 7, "permission denied"),
    ("NO_SPACE", 8, "mvcc: database space exceeded"),
    (f"OVERLOAD {TOO_MANY} TOO_MANY_SESSIONS TOO_MANY_WAITERS", 8, "too many requests"),
    ("LEASE_EXISTS", 9, "lease already exists"),
    ("MEMBER_SILENT", 9, "re-configuration failed due to not enough started members"),
    ("COMPACTED", 11, "mvcc: required revision has been compacted"),
    ("FUTURE", 11, "mvcc: required revision is a future revision"),
    ("TTL_OUT_OF_RANGE", 11, "too large lease TTL"),
    (UNSERVED, 14, "no leader"),
    ("DEADLINE", 14, "request timed out"),
    ("UNKNOWN_RESULT", 14, MAYBE_APPLIED),
    ("CORRUPT", 15, "corrupt cluster"),
    ("UNAUTHENTICATED", 16, "invalid auth token"),
    ("PERMISSION_DENIED", 7, "permission denied"),
    ("USER_EXISTS", 9, "user name already exists"),
    ("USER_NOT_FOUND", 9, "user name not found"),
    ("ROLE_EXISTS", 9, "role name already exists"),
    ("ROLE_NOT_FOUND", 9, "role name not found"),
    ("ROLE_NOT_GRANTED", 9, "role is not granted to the user"),
    ("PERMISSION_NOT_GRANTED", 9, "permission is not granted to the role"),
]
IN_OWN_WORDS = """
    ABANDONED ALREADY_HELD DEADLOCK INVALID KEY_REUSED LEASE_FULL LOCK_MODE LOCK_NOT_FOUND
    OTHER_CLUSTER SESSION_EXPIRED STALE_FENCE TOO_MANY_ENTRIES UPGRADE_PENDING WRONG_TYPE
    CREDENTIAL_EXISTS CREDENTIAL_NOT_FOUND LOCKOUT ACCESS_LIMIT QUOTA_EXCEEDED
"""


def reasons(names: str) -> list[Reason]:
    return [Reason(name) for name in names.split()]


def rejected(reason: Reason) -> CallError:
    return CallError(reason, Outcome.NOT_APPLIED, "the cause")


def test_every_reason_has_its_status():
    expected = {reason: (STATUS[reason], "kvraft: the cause") for reason in reasons(IN_OWN_WORDS)}
    for names, code, text in IN_ETCDS_WORDS:
        expected |= dict.fromkeys(reasons(names), (code, f"etcdserver: {text}"))
    assert {reason: READ(rejected(reason))[:2] for reason in Reason} == expected

    elsewhere = dict.fromkeys(reasons(UNSERVED), (14, "there is no connection available"))
    assert {reason: WRITE(rejected(reason))[:2] for reason in Reason} == expected | elsewhere

    resumed = dict.fromkeys(reasons(UNSERVED), (14, "etcdserver: server stopped"))
    resumed[Reason.OVERLOAD] = (14, "etcdserver: too many requests")
    assert {reason: STREAM(rejected(reason))[:2] for reason in Reason} == expected | resumed


@pytest.mark.parametrize("status_of", [READ, WRITE, STREAM], ids=["read", "write", "stream"])
def test_an_unknown_outcome_is_always_a_timeout_that_clients_do_not_repeat(status_of):
    for reason in Reason:
        unknown = status_of(CallError(reason, Outcome.UNKNOWN, "the cause"))
        assert unknown[:2] == (StatusCode.UNAVAILABLE, f"etcdserver: {MAYBE_APPLIED}")
