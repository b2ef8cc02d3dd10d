"""The entries in a lock's grant, and the release that a write carries."""

import time
from copy import copy
from dataclasses import replace

import pytest
from grpc import StatusCode

from kvraft.core.format.commands import Acquire, Entry, Put, Release
from kvraft.core.format.etcd_commands import EtcdDelete
from kvraft.replica.outcomes import Answer
from kvraft.v1 import kv_pb2, lock_pb2
from tests.support.core.states import alter, apply, upgraded
from tests.support.nodes.grpc_wire import Wire, failing

pytestmark = pytest.mark.asyncio

HOLDER = Acquire(b"holder", (b"l",), ttl_ms=60_000)
LAST = {"fences": [{"lock": b"l", "token": 1}], "release": {"lock": b"l", "end_lease": True}}
COMMITS = {
    "Txn": kv_pb2.TxnRequest(then=[{"put": {"key": b"k"}}], **LAST),
    "CompareAndSet": kv_pb2.CompareAndSetRequest(key=b"k", expect={"absent": True}, **LAST),
}
both_commits = pytest.mark.parametrize("method", COMMITS)


def acquire(wire, *reads):
    request = lock_pb2.AcquireRequest(
        key=b"mine", names=[b"l"], ttl_ms=60_000, reads=reads, will_confirm=True
    )
    return wire.lock.Acquire(request)


def values(response):
    assert response.HasField("granted"), response
    return [it.entry.value if it.HasField("entry") else None for it in response.granted.results]


async def test_a_waiter_gets_the_entries_at_the_revision_of_its_grant(wire: Wire):
    wire.node.apply(HOLDER)
    wire.node.apply(Put(b"k", b"old"))
    stream = acquire(wire, b"absent", b"k")
    assert (await stream.read()).HasField("queued")
    wire.node.apply(Put(b"k", b"new"))
    revision = wire.node.apply(Release(b"holder")).revision

    response = await stream.read()

    assert (values(response), response.header.revision) == ([None, b"new"], revision)


async def test_a_repeated_request_gets_current_entries(wire: Wire):
    assert values(await acquire(wire, b"k").read()) == [None]
    wire.node.apply(Put(b"k", b"new"))
    assert values(await acquire(wire, b"k").read()) == [b"new"]


async def test_a_follower_that_has_not_applied_the_request_gives_no_entries(wire: Wire):
    leader = upgraded()
    granted = apply(leader, Acquire(b"mine", (b"l",), ttl_ms=60_000))
    own = wire.node.store
    wire.node.script.append(Answer(granted, own.revision, own.index + 1))
    assert values(await acquire(wire, b"k").read()) == []


async def test_a_grant_during_a_large_delete_shows_the_keys_before_that_delete(wire: Wire):
    node, keys = wire.node, [b"k/%d" % number for number in range(6)]
    apply(node.machine, HOLDER, *(Put(key, b"v") for key in keys))
    alter(node.machine, limits=replace(node.store.limits, touched_entries=2))
    stream = acquire(wire, *keys)
    revision = (await stream.read()).header.revision
    entry = Entry(None, (Release(b"holder"), EtcdDelete(b"k/", b"k0")))
    steps = node.machine.apply(node.store.index + 1, entry).steps
    while len(node.machine._keyspace) == len(keys):
        next(steps)
    node.clock = lambda: time.monotonic() + 60  # the node reports the waiter's position
    node.tick()

    response = await stream.read()

    assert (values(response), response.header.revision) == ([b"v"] * len(keys), revision + 1)


@pytest.mark.parametrize(("excess", "count"), [(0, 2), (1, 0)])
async def test_entries_beyond_the_size_limit_are_left_out(wire: Wire, limits, excess, count):
    for key in (b"a", b"b"):
        wire.node.apply(Put(key, bytes(limits.grant_bytes // 2 - 1 + excess)))
    assert len(values(await acquire(wire, b"a", b"b").read())) == count


@pytest.mark.parametrize(
    "reads",
    [[b"k"] * 65, [b""], [b"k" * 2_049], [b"k" * 1_700] * 5],
    ids=["many", "empty", "long", "long together"],
)
async def test_invalid_reads_are_refused_before_the_lock_is_requested(wire: Wire, reads):
    failure = await failing(acquire(wire, *reads).read())
    assert (failure.code, wire.node.submitted) == (StatusCode.INVALID_ARGUMENT, [])


@both_commits
async def test_the_response_says_whether_the_lock_was_released(wire: Wire, method):
    wire.node.apply(HOLDER)

    response = await getattr(wire.kv, method)(COMMITS[method])

    assert (response.succeeded, response.released) == (True, True)
    assert not wire.node.store.locks.holds(b"l", 1)
    assert response.header.revision == wire.node.store.keys.entry(b"k").mod_revision


async def test_a_mismatch_is_not_reported_as_released(wire: Wire):
    wire.node.apply(HOLDER)
    revision = wire.node.apply(Put(b"k", b"")).revision
    response = await wire.kv.CompareAndSet(COMMITS["CompareAndSet"])
    assert (response.succeeded, response.released) == (False, False)
    assert response.header.revision == revision


@both_commits
@pytest.mark.parametrize("fences", [[], [{"lock": b"other", "token": 1}]])
async def test_a_release_needs_the_fence_of_its_lock(wire: Wire, method, fences):
    request = copy(COMMITS[method])
    request.ClearField("fences")
    request.MergeFrom(type(request)(fences=fences))
    assert (await failing(getattr(wire.kv, method)(request))).code is StatusCode.INVALID_ARGUMENT
