"""A rejection by a changeable limit names the limit, and the command that changes it."""

import pytest

from kvraft_client import Client, NotApplied

USES = {
    "invariants": lambda kv, name: kv.set_invariant(name, minimum=0),
    "guards": lambda kv, name: kv.guard(name, lock="lock"),
    "ttl_leases": lambda kv, name: kv.put(name, "", ttl=60),
}


@pytest.mark.parametrize("limit", USES)
def test_the_error_points_to_the_limits_command(store, limit):
    with Client(store.endpoints) as kv:
        kv.set_limits({limit: 1})
        USES[limit](kv, "a")
        with pytest.raises(NotApplied, match=f"{limit}.*`kvraft limits`"):
            USES[limit](kv, "b")
