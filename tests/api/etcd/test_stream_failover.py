"""etcd's watches, keepalives and lock requests on real nodes that lose their leader."""

import asyncio
import signal
import time

import grpc.aio
import pytest

from kvraft.api.execution.gateway import FRESH_STATE_WAIT_S
from kvraft.etcd import (
    kv_pb2,
    kv_pb2_grpc,
    lease_pb2,
    lease_pb2_grpc,
    lock_pb2,
    lock_pb2_grpc,
    watch_pb2,
    watch_pb2_grpc,
)
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S
from tests.support.nodes.etcd_calls import failure

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.asyncio,
    pytest.mark.timeout(180),
    pytest.mark.usefixtures("forked_nodes"),
]

HAS_LEADER = (("hasleader", "true"),)


@pytest.fixture
def machines(tmp_path):
    with Cluster(tmp_path, options=["--etcd-progress-ms", "100"]) as cluster:
        yield cluster.start()


def leader_and_followers(machines):
    leader = machines.leader()
    return leader, [it for it in machines if it is not leader]


async def watch(channel, metadata=(), **fields):
    call = watch_pb2_grpc.WatchStub(channel).Watch(metadata=metadata)
    await call.write(watch_pb2.WatchRequest(create_request=fields))
    assert (await call.read()).created
    return call


async def test_the_watches_of_a_follower_reflect_the_writes_that_it_has_answered(machines):
    _, (follower, _) = leader_and_followers(machines)
    async with grpc.aio.insecure_channel(follower.endpoint) as channel:
        keys, stream = kv_pb2_grpc.KVStub(channel), await watch(channel, key=b"idle")

        async def put(key):
            return (await keys.Put(kv_pb2.PutRequest(key=key), timeout=LIMIT_S)).header.revision

        async def ask(**request):
            await stream.write(watch_pb2.WatchRequest(**request))
            return await stream.read()

        for number in range(20):
            key = b"%d" % number
            before = await put(key)
            assert (await ask(create_request={"key": key})).header.revision == before
            after = await put(key)
            assert [each.kv.mod_revision for each in (await stream.read()).events] == [after]

            started = time.monotonic()
            unwatched = await put(b"unwatched")
            reported = (await ask(progress_request={})).header.revision
            # The node waits only briefly for the write, and then reports what it has applied.
            is_prompt = time.monotonic() - started < FRESH_STATE_WAIT_S / 2
            assert reported in ({unwatched} if is_prompt else {after, unwatched})

            await keys.Compact(kv_pb2.CompactionRequest(revision=unwatched), timeout=LIMIT_S)
            assert (await ask(create_request={"key": key, "start_revision": after})).created
            assert (await stream.read()).compact_revision == unwatched


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
async def test_streams_and_waiters_of_a_surviving_node_outlast_a_failover(machines, fault):
    leader, (survivor, _) = leader_and_followers(machines)
    async with grpc.aio.insecure_channel(survivor.endpoint) as channel:
        keys, leases = kv_pb2_grpc.KVStub(channel), lease_pb2_grpc.LeaseStub(channel)
        locks = lock_pb2_grpc.LockStub(channel)
        for lease_id in (1, 2):
            await leases.LeaseGrant(
                lease_pb2.LeaseGrantRequest(TTL=600, ID=lease_id), timeout=LIMIT_S
            )
        held = await locks.Lock(lock_pb2.LockRequest(name=b"lock", lease=1), timeout=LIMIT_S)
        queued = await watch(channel, key=b"lock/2")
        waiter = locks.Lock(lock_pb2.LockRequest(name=b"lock", lease=2), metadata=HAS_LEADER)
        await queued.read()
        watching = await watch(channel, HAS_LEADER, key=b"n")
        renewing = leases.LeaseKeepAlive(metadata=HAS_LEADER)

        async def renew() -> int:
            await renewing.write(lease_pb2.LeaseKeepAliveRequest(ID=2))
            return (await renewing.read()).TTL

        values = [b"%d" % number for number in range(20)]
        for value in values:
            put = kv_pb2.PutRequest(key=b"n", value=value)
            both = asyncio.gather(renew(), keys.Put(put, timeout=LIMIT_S))
            if value == b"10":
                leader.send_signal(fault)
            assert (await both)[0] == 600
        seen = []
        while len(seen) < len(values):
            seen += [event.kv.value for event in (await watching.read()).events]
        assert (seen, waiter.done()) == (values, False)
        await locks.Unlock(lock_pb2.UnlockRequest(key=held.key), timeout=LIMIT_S)
        assert (await waiter).key == b"lock/2"


async def test_without_a_quorum_only_watches_that_require_a_leader_end(machines):
    survivor, *others = machines
    async with grpc.aio.insecure_channel(survivor.endpoint) as channel:
        reporting = await watch(channel, key=b"key", progress_notify=True)
        assert not (await reporting.read()).events
        plain, strict = [await watch(channel, each, key=b"key") for each in ((), HAS_LEADER)]
        for other in others:
            other.kill()
        assert await failure(strict.read()) == ("UNAVAILABLE", "etcdserver: no leader")
        others[0].start()
        with survivor.client() as kv:
            await asyncio.to_thread(kv.put, "key", "back")
        assert (await plain.read()).events[0].kv.value == b"back"
        survivor.send_signal(signal.SIGTERM)
        assert await failure(plain.read()) == ("UNAVAILABLE", "etcdserver: server stopped")
