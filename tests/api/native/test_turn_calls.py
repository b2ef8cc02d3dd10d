"""Turns in the protocol: their grant, the write that ends them, and their listing."""

import pytest
from grpc import StatusCode

from kvraft.core.format.commands import ABSENT, Acquire, CompareAndSet, Put
from kvraft.core.format.turns import TURN_MS
from kvraft.replica.stats.contention import RIVAL_MS
from kvraft.v1 import kv_pb2, lock_pb2
from tests.support.core.locks import turn
from tests.support.core.states import alter, apply
from tests.support.nodes.grpc_wire import Wire, failing

pytestmark = pytest.mark.asyncio


def take(wire, key):
    request = lock_pb2.AcquireRequest(
        key=key, names=[b"k"], mode=lock_pb2.LOCK_MODE_TURN, wait_ms=5_000, reads=[b"k"]
    )
    return wire.lock.Acquire(request)


def create(wire, key=b"k", **fields):
    request = kv_pb2.CompareAndSetRequest(key=key, value=b"v", expect={"absent": True}, **fields)
    return wire.kv.CompareAndSet(request)


async def test_a_write_passes_the_turn_and_the_new_value_to_the_next_client(wire: Wire):
    wire.node.apply(turn("a"))
    stream = take(wire, b"b")
    assert (await stream.read()).HasField("queued")

    written = await create(wire, turn=b"a")

    granted = (await stream.read()).granted
    assert (written.released, written.header.revision) == (True, written.entry.mod_revision)
    assert (granted.results[0].entry.value, granted.attach_ms) == (b"v", TURN_MS)
    assert (list(granted.fences), granted.lease_id, granted.confirmed) == ([], 0, False)
    assert (wire.node.contention.grants, wire.node.contention.waits) == (0, 0)


async def test_a_write_after_its_turn_reports_its_own_revision(wire: Wire):
    written = await create(wire, turn=b"lapsed")
    assert (written.succeeded, written.header.revision) == (True, wire.node.store.revision)


async def test_a_write_without_a_turn_learns_that_the_key_has_turns(wire: Wire):
    wire.node.apply(turn("a"))
    responses = [await create(wire, key, turn=b"") for key in (b"k", b"k", b"other")]
    assert [(it.succeeded, it.turn_taken) for it in responses] == [
        (True, True),
        (False, True),
        (True, False),
    ]


async def test_a_node_before_the_upgrade_writes_without_ending_the_turn(wire: Wire):
    alter(wire.node.machine, version=10)
    written = await create(wire, turn=b"a")
    assert (written.succeeded, written.released) == (True, False)


async def test_a_write_cannot_end_both_a_lock_and_a_turn(wire: Wire):
    fields = {"fences": [{"lock": b"l", "token": 1}], "release": {"lock": b"l"}}
    failure = await failing(create(wire, turn=b"a", **fields))
    assert (failure.code, wire.node.submitted) == (StatusCode.INVALID_ARGUMENT, [])


async def test_a_grant_reports_a_writer_that_has_just_lost(wire: Wire):
    wire.node.apply(Put(b"k", b"v"))
    assert not (await take(wire, b"a").read()).granted.has_rival
    wire.node.apply(CompareAndSet(b"k", b"w", ABSENT))
    assert (await take(wire, b"a").read()).granted.has_rival
    apply(wire.node.machine, at=wire.node.store.cluster_time_ms + RIVAL_MS)
    assert not (await take(wire, b"a").read()).granted.has_rival


async def test_turns_are_listed_apart_from_locks_and_in_pages(wire: Wire):
    for command in (*map(turn, "abc", "kkl", strict=True), Acquire(b"d", (b"m",), ttl_ms=60_000)):
        wire.node.apply(command)
    requests = [{}, {"turns": True, "limit": 1}, {"turns": True, "after": b"k"}]
    pages = [await wire.lock.List(lock_pb2.LockServiceListRequest(**it)) for it in requests]
    assert [([it.name for it in page.locks], page.more) for page in pages] == [
        ([b"m"], False),
        ([b"k"], True),
        ([b"l"], False),
    ]
    (hot,) = pages[1].locks
    assert (hot.holders[0].mode, hot.waiter_count) == (lock_pb2.LOCK_MODE_TURN, 1)
