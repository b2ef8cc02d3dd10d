"""What may be asked about locks, fences and guards: each refusal names the limit and the actual."""

import re

import pytest

from kvraft.core.checks.validation import validate
from kvraft.core.format.commands import (
    Acquire,
    Attach,
    Confirm,
    Delete,
    Fence,
    GuardPrefix,
    KeyRequestId,
    LockMode,
    Put,
    Reason,
    Release,
    Request,
    Txn,
)
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.limits import RequestLimits

LIMITS = RequestLimits()
BIG = 1 << 63
SHARED, COUNTED = LockMode.SHARED, LockMode.COUNTED
FENCE = Fence(b"x", 7)
PUT = Put(b"k", b"v")
KEY = KeyRequestId(b"id")
NAMES = tuple(b"%03d" % number for number in range(65))
FENCES = tuple(Fence(name, 1) for name in NAMES)


def acquire(*names, key=b"k", mode=LockMode.EXCLUSIVE, capacity=1, **given):
    return Acquire(key, names or (b"x",), mode, capacity, **({"ttl_ms": 1_000} | given))


def when(operator, *operands, lock=b"x", pointer=""):
    return Request(PUT, Clause(lock, Target.FENCE, operator, operands, pointer))


@pytest.mark.parametrize(
    "command",
    [
        acquire(),
        acquire(*NAMES[:64], key=b"k" * 64, owner=b"o" * 64, wait_ms=0, max_hold_ms=1),
        acquire(b"x" * 512, wait_ms=BIG - 1, max_hold_ms=BIG - 1),
        acquire(mode=SHARED, ttl_ms=None, lease_id=5),
        acquire(mode=COUNTED, capacity=1_000),
        acquire(mode=COUNTED),
        Attach((1, BIG - 1)),
        Attach((7,) * 1_000),
        Confirm(b"k" * 64),
        Release(key=b"k", end_lease=True),
        Release(fence=FENCE),
        GuardPrefix(b"", lock=b"x"),
        GuardPrefix(b"p" * 2_048, per_key=True),
        GuardPrefix(b"p"),
        Request(PUT, fences=FENCES[:64]),
        Request(Release(b"k"), identity=KEY, fences=(FENCE,)),
        Request(GuardPrefix(b"p"), identity=KEY),
        Request(Txn(None, (PUT,)), fences=(FENCE,)),
        when(Operator.EQ, 7),
        when(Operator.NE, 7, lock=b"x" * 512),
    ],
)
def test_valid_requests_are_accepted(command):
    assert validate(command, LIMITS) is None


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (acquire(key=b""), "key: must be 1 to 64 bytes, got 0"),
        (acquire(key=b"k" * 65), "key: must be 1 to 64 bytes, got 65"),
        (Acquire(b"k", (), ttl_ms=9), "names: must be 1 to 64, got 0"),
        (acquire(*NAMES), "names: must be 1 to 64, got 65"),
        (acquire(b""), "names: must be 1 to 512 bytes, got 0"),
        (acquire(b"y", b"x"), "names: must be sorted, got 'x' after 'y'"),
        (acquire(b"x", b"x"), "names: must be distinct, got 'x' twice"),
        (acquire(b"x", b"y", mode=SHARED), "names: mode SHARED allows only one lock, got 2"),
        (acquire(b"x", b"y", mode=COUNTED), "names: mode COUNTED allows only one lock, got 2"),
        (acquire(capacity=2), "capacity: must be 1 unless the mode is COUNTED, got 2"),
        (acquire(mode=SHARED, capacity=0), "capacity: must be 1 unless the mode is COUNTED, got 0"),
        (acquire(mode=COUNTED, capacity=0), "capacity: must be 1 to 1000, got 0"),
        (acquire(mode=COUNTED, capacity=1_001), "capacity: must be 1 to 1000, got 1001"),
        (acquire(ttl_ms=None), "a lock request must set either lease_id or ttl_ms, got none"),
        (acquire(lease_id=5), "a lock request must set either lease_id or ttl_ms, got both"),
        (acquire(ttl_ms=None, lease_id=0), "lease_id: must be 1 to 9223372036854775807, got 0"),
        (acquire(ttl_ms=BIG), f"ttl_ms: must be an int64, got {BIG}"),
        (acquire(wait_ms=-1), "wait_ms: must be 0 or more, got -1"),
        (acquire(wait_ms=BIG), f"wait_ms: must be at most {BIG - 1}, got {BIG}"),
        (acquire(max_hold_ms=0), "max_hold_ms: must be 1 or more, got 0"),
        (acquire(max_hold_ms=BIG), f"max_hold_ms: must be at most {BIG - 1}, got {BIG}"),
        (Attach(()), "places: must be 1 to 1000, got 0"),
        (Attach((7,) * 1_001), "places: must be 1 to 1000, got 1001"),
        (Attach((1, 0)), "places: must be 1 or more, got 0"),
        (Attach((BIG,)), f"places: must be at most {BIG - 1}, got {BIG}"),
        (Confirm(b""), "key: must be 1 to 64 bytes, got 0"),
        (Release(), "a lock release must set either key or fence, got none"),
        (Release(b"k", FENCE), "a lock release must set either key or fence, got both"),
        (Release(b"k" * 65), "key: must be 1 to 64 bytes, got 65"),
        (Release(fence=Fence(b"x", 0)), "fence.token: must be 1 or more, got 0"),
        (Release(fence=Fence(b"", 1)), "fence.lock: must be 1 to 512 bytes, got 0"),
        (GuardPrefix(b"p", b"x", per_key=True), "a prefix guard cannot set both lock and per_key"),
        (GuardPrefix(b"p", b""), "guard.lock: must be 1 to 512 bytes, got 0"),
        (Request(PUT), "must have a condition, a request ID or fencing tokens"),
        (Request(PUT, fences=FENCES), "fences: must be 1 to 64, got 65"),
        (
            Request(PUT, fences=(FENCE, Fence(b"y", -1))),
            r"fences\[1\].token: must be 1 or more, got -1",
        ),
        (Request(PUT, fences=(FENCE, Fence(b"x", 8))), r"fences\[1\]: lock 'x' .* fences\[0\]"),
        (Request(PUT, fences=(Fence(b"", 1),)), r"fences\[0\].lock: must be 1 to 512 bytes, got 0"),
        (
            Request(Release(b"k"), Clause(b"a", Target.EXISTS, Operator.EQ, (True,))),
            "Release cannot be combined with a request condition",
        ),
        (
            Request(GuardPrefix(b"p"), Clause(b"a", Target.EXISTS, Operator.EQ, (True,))),
            "GuardPrefix cannot be combined with a request condition",
        ),
        (Request(Release(), identity=KEY), "a lock release must set either key or fence, got none"),
        (when(Operator.GT, 7), "the target FENCE cannot be compared by GT with an operand of type"),
        (when(Operator.IN, 7, 8), "the target FENCE cannot be compared by IN"),
        (
            when(Operator.EQ, True),
            "the target FENCE cannot be compared by EQ .* flag: the allowed types are integer",
        ),
        (
            when(Operator.EQ, b"7"),
            "the target FENCE cannot be compared by EQ .* raw: the allowed types are integer",
        ),
        (when(Operator.EQ, 7, 8), "EQ takes 1 operand, not 2"),
        (
            when(Operator.EQ, 7, pointer="/p"),
            "a comparison of FENCE does not accept a JSON pointer",
        ),
        (when(Operator.EQ, 7, lock=b""), "condition: clause 0: key: must be 1 to 512 bytes, got 0"),
        (
            when(Operator.EQ, BIG),
            "condition: clause 0: operand: must be an int64, got 9223372036854775808",
        ),
    ],
)
def test_invalid_requests_are_refused(command, words):
    refused = validate(command, LIMITS)
    assert refused.reason == Reason.INVALID
    assert re.search(words, refused.message), refused


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (acquire(b"a", b"x" * 513), "names: must be at most 512 bytes, got 513"),
        (acquire(owner=b"o" * 65), "owner: must be at most 64 bytes, got 65"),
        (GuardPrefix(b"p" * 2_049), "guard.prefix: must be at most 2048 bytes, got 2049"),
        (GuardPrefix(b"p", b"x" * 513), "guard.lock: must be at most 512 bytes, got 513"),
        (
            Request(PUT, fences=(Fence(b"x" * 513, 1),)),
            r"fences\[0\].lock: must be at most 512 bytes, got 513",
        ),
        (
            when(Operator.EQ, 7, lock=b"x" * 513),
            "condition: clause 0: key: must be at most 512 bytes, got 513",
        ),
    ],
)
def test_requests_that_are_too_large_are_refused(command, words):
    refused = validate(command, LIMITS)
    assert refused.reason == Reason.TOO_LARGE
    assert re.search(words, refused.message), refused


@pytest.mark.parametrize(
    ("command", "size"),
    [
        (acquire(b"x", b"yy", key=b"key", owner=b"o"), 7),
        (Attach((1, 2)), 16),
        (Confirm(b"key"), 3),
        (Release(b"key"), 3),
        (Release(fence=FENCE), 9),
        (GuardPrefix(b"pp", b"x"), 3),
        (Request(Delete(b"kk"), fences=(FENCE, Fence(b"yy", 1))), 21),
    ],
)
def test_the_bytes_of_a_request_are_limited(command, size):
    assert validate(command, RequestLimits(request_bytes=size)) is None
    refused = validate(command, RequestLimits(request_bytes=size - 1))
    assert refused.reason == Reason.TOO_LARGE
    assert refused.message == f"request: must be at most {size - 1} bytes, got {size}"
