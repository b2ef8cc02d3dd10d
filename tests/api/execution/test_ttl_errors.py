"""A rejected TTL gets only advice that helps."""

import pytest

from kvraft_client import Client, InvalidRequest, operations
from kvraft_client.testing import MemoryStore

pytestmark = pytest.mark.tier("slow")

DAY_S = 86_400
CALLS = {
    "put": lambda kv, ttl: kv.put("k", "v", ttl=ttl),
    "cas": lambda kv, ttl: kv.cas("k", "v", expect_absent=True, ttl=ttl),
    "update": lambda kv, ttl: kv.update("k", "value += 1", ttl=ttl),
    "txn": lambda kv, ttl: kv.txn(
        then=[operations.put("a", "v", ttl=5), operations.put("k", "v", ttl=ttl)]
    ),
    "lease": lambda kv, ttl: kv.leases.grant(ttl),
    "lock": lambda kv, ttl: kv.lock("k", ttl=ttl).acquire(),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(
    ("ttl", "shown", "can_be_allowed"),
    [(0.5, "0.5s", False), (30 * DAY_S, "30d", True), (90 * DAY_S, "90d", False)],
)
def test_a_higher_limit_is_advised_only_if_it_would_allow_the_ttl(call, ttl, shown, can_be_allowed):
    with (
        MemoryStore() as store,
        Client(store.endpoints) as kv,
        pytest.raises(InvalidRequest, match=shown) as refused,
    ):
        CALLS[call](kv, ttl)

    assert refused.value.reason == "TTL_OUT_OF_RANGE"
    assert ("kvraft limits" in str(refused.value)) == can_be_allowed
    assert (f"ttl_max_ms={shown}`" in str(refused.value)) == can_be_allowed
