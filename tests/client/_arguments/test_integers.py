"""Integers beyond int64 are refused with a name."""

import pytest

from kvraft_client import Client, InvalidRequest, operations

HUGE = 2**70


@pytest.mark.parametrize(
    ("call", "named"),
    [
        (lambda kv: kv.get("k", revision=HUGE), "revision"),
        (lambda kv: kv.get("k", consistency="serializable", min_revision=HUGE), "min_revision"),
        (lambda kv: list(kv.list("k", revision=-HUGE)), "revision"),
        (lambda kv: kv.watch("k", start_revision=HUGE), "start_revision"),
        (lambda kv: kv.cas("k", "v", expect_revision=HUGE), "expect_revision"),
        (lambda kv: kv.cas("k", "v", expect_version=HUGE), "expect_version"),
        (lambda kv: kv.put("k", "v", lease=HUGE), "lease"),
        (lambda kv: kv.put("k", "v", fence=("a", HUGE)), "token"),
        (lambda kv: kv.leases.grant(lease_id=HUGE, ttl=5.0), "lease_id"),
        (lambda kv: kv.leases.keep_alive(HUGE), "lease_id"),
        (lambda kv: kv.leases.revoke(HUGE), "lease_id"),
        (lambda kv: kv.leases.describe(HUGE), "lease_id"),
        (lambda kv: kv.lock("a", lease=HUGE).acquire(), "lease"),
        (lambda kv: kv.lock("a", capacity=HUGE), "capacity"),
        (lambda kv: kv.check_fence("a", HUGE), "token"),
        (lambda kv: kv.set_invariant("k", minimum=-HUGE), "minimum"),
        (lambda kv: kv.set_invariant("k", maximum=HUGE), "maximum"),
        (lambda kv: list(kv.list("k", page_size=2**31)), "page_size"),
        (lambda kv: operations.list("k", limit=2**31), "limit"),
    ],
)
def test_a_number_beyond_int64_is_refused_before_anything_is_asked(start, call, named):
    node = start()
    with Client(node.endpoint) as kv, pytest.raises(InvalidRequest, match=rf"\b{named}\b"):
        call(kv)
    assert node.calls == []


@pytest.mark.parametrize("given", ["1", 1.5, True])
def test_a_value_that_is_no_integer_is_named(store, given):
    with Client(store.endpoints) as kv, pytest.raises(TypeError, match="revision must be an int"):
        kv.get("k", revision=given)


def test_the_smallest_and_largest_int64_are_sent(start):
    node = start()
    with Client(node.endpoint) as kv:
        kv.watch("k", start_revision=2**63 - 1)
        with pytest.raises(InvalidRequest):  # from the node
            kv.get("k", consistency="serializable", min_revision=-(2**63))
    assert [each.min_revision for each in node.named("Get")] == [-(2**63)]
