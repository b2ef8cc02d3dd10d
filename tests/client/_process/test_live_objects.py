"""Locks, leases and other live objects refuse pickling, and say what to pass instead."""

import asyncio
import copy
import pickle
import re

import pytest

from kvraft_client import AsyncClient, Client

pytestmark = pytest.mark.filterwarnings("ignore:.*was never acquired")

LIVE_OBJECTS = {
    "lock.fence": lambda kv: kv.lock("job"),
    "lease.id": lambda kv: kv.lease(ttl=5),
    "watch.revision + 1": lambda kv: kv.watch("k"),
    "election.fences": lambda kv: kv.election("scheduler"),
    "job.fences": lambda kv: kv.once("report", key="1"),
    "announcement.key": lambda kv: kv.announce("workers/7", "up", ttl=5),
    "the values that it has read": lambda kv: kv.transaction(),
}


def assert_refused(live, advice):
    message = f"cannot pickle .*'{type(live).__name__}'.* Pass {re.escape(advice)} instead"
    for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
        with pytest.raises(TypeError, match=message):
            pickle.dumps({"argument": live}, protocol)
    with pytest.raises(TypeError, match=message):
        copy.deepcopy(live)
    assert vars(copy.copy(live)) == vars(live)


@pytest.mark.parametrize("advice", LIVE_OBJECTS)
def test_the_error_says_what_to_pass_instead(store, advice):
    with Client(store.endpoints) as kv:
        assert_refused(LIVE_OBJECTS[advice](kv), advice)

    async def with_async_client():
        async with AsyncClient(store.endpoints) as kv:
            assert_refused(LIVE_OBJECTS[advice](kv), advice)

    asyncio.run(with_async_client())


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_client_cannot_be_pickled(store, kind):
    assert_refused(kind(store.endpoints), "the endpoints")


def test_a_pickled_fence_and_lease_id_work_with_another_client(store):
    with Client(store.endpoints) as kv, Client(store.endpoints) as other:
        with kv.lock("job") as lock:
            fence, lease_id = pickle.loads(pickle.dumps((lock.fence, lock.lease.id)))
            other.put("k", "v", fence=fence, lease=lease_id)
            assert kv.get("k").value == b"v"
        assert kv.get("k") is None
