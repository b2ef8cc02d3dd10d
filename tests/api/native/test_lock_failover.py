"""Locks on three real nodes, by plain gRPC: failures of clients and nodes."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from uuid import uuid4

import grpc.aio
import pytest

from kvraft.v1 import (
    kv_pb2,
    kv_pb2_grpc,
    lease_pb2,
    lease_pb2_grpc,
    lock_pb2,
    lock_pb2_grpc,
)
from tests.harness.cluster import Cluster, Node
from tests.harness.waiting import eventually, own_time, until
from tests.support.nodes.grpc_wire import Failed, failing, failure_of

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

TIMEOUT_S = 40

GIVEN_UP_S = 1.0
"""`lock_grace_ms`: after it, the place of a stream that broke is given up."""
UNARY = {
    "kvraft.v1.KVService": [None],
    "kvraft.v1.ClusterService": [None],
    "kvraft.v1.LockService": ["Confirm", "Release", "CheckFence", "Describe"],
}
AGAIN = {
    "name": [
        {"service": service} | ({"method": method} if method else {})
        for service, methods in UNARY.items()
        for method in methods
    ],
    "retryPolicy": {
        "maxAttempts": 5,
        "initialBackoff": "0.2s",
        "maxBackoff": "2s",
        "backoffMultiplier": 2,
        "retryableStatusCodes": ["UNAVAILABLE"],
    },
}
"""Where the machine halts, nobody leads for a moment."""
OPTIONS = [("grpc.service_config", json.dumps({"methodConfig": [AGAIN]}))]


class Stubs:
    """Stubs of every node, and names that no other test has."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.channels = [
            grpc.aio.insecure_channel(node.endpoint, OPTIONS) for node in cluster.nodes
        ]
        self.locks = [lock_pb2_grpc.LockServiceStub(channel) for channel in self.channels]
        self.keys = [kv_pb2_grpc.KVServiceStub(channel) for channel in self.channels]
        self.name = uuid4().hex.encode()
        self.calls: list[grpc.aio.UnaryStreamCall] = []
        """Keeps Acquire calls open: gRPC cancels a call when it is garbage-collected."""

    async def describe(self, node: int = 0) -> lock_pb2.LockDescription:
        request = lock_pb2.LockServiceDescribeRequest(name=self.name)
        return (await self.locks[node].Describe(request)).lock

    async def release(self, key: bytes, node: int = 0) -> bool:
        identity = kv_pb2.Identity(idempotency_key=uuid4().bytes)  # the channel may resend it
        request = lock_pb2.ReleaseRequest(key=key, end_lease=True, identity=identity)
        return (await self.locks[node].Release(request)).released

    async def confirm(self, key: bytes, node: int = 0) -> bool:
        return (await self.locks[node].Confirm(lock_pb2.ConfirmRequest(key=key))).held


class Stream:
    """One Acquire at one node."""

    def __init__(self, stubs: Stubs, node: int, *names: bytes, key: bytes = b"", **fields) -> None:
        self.key = key or uuid4().bytes
        fields.setdefault("ttl_ms", 60_000)
        request = lock_pb2.AcquireRequest(key=self.key, names=names or (stubs.name,), **fields)
        self.call = stubs.locks[node].Acquire(request)
        stubs.calls.append(self.call)

    async def queued(self) -> lock_pb2.Queued:
        response = await self.call.read()
        assert response.HasField("queued"), response
        return response.queued

    async def granted(self) -> lock_pb2.Granted:
        """Read until it is."""
        while True:
            response = await self.call.read()
            assert response is not grpc.aio.EOF
            assert response.WhichOneof("standing") in ("queued", "granted"), response
            if response.HasField("granted"):
                return response.granted

    async def failed(self) -> Failed:
        try:
            while await self.call.read() is not grpc.aio.EOF:
                pass
        except grpc.aio.AioRpcError as error:
            return failure_of(error)
        raise AssertionError("it ended without an error")


class MissedMomentError(Exception):
    """The machine stopped the test for so long that it could not set up its scenario."""


def run_with_stubs(cluster: Cluster, part: Callable[[Stubs], Awaitable[None]]) -> None:
    """Run a test with stubs of every node. After a missed moment, start over with a new lock."""

    async def run() -> bool:
        stubs = Stubs(cluster)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await part(stubs)
        except MissedMomentError:
            return False
        finally:
            for channel in stubs.channels:
                await channel.close()
        return True

    until(lambda: asyncio.run(run()))


async def answered(call: Callable[[], Awaitable]):
    """Repeat a call while the cluster has no leader, and return its result."""

    async def attempt():
        try:
            return [await call()]
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNAVAILABLE:
                raise

    return (await eventually(attempt))[0]


def test_the_end_of_a_lease_passes_its_lock_on(module_cluster: Cluster) -> None:
    async def part(stubs: Stubs) -> None:
        begun = time.monotonic()
        holder = Stream(stubs, 0, ttl_ms=3_000)
        granted = await holder.granted()
        assert await stubs.confirm(holder.key)
        waiting = Stream(stubs, 1)
        await waiting.queued()
        since = own_time()
        later = await waiting.granted()
        assert time.monotonic() - begun >= 3
        assert own_time() - since < 8
        assert later.fences[0].token > granted.fences[0].token
        stale = kv_pb2.PutRequest(key=b"k" + stubs.name, fences=granted.fences)
        failed = await failing(stubs.keys[2].Put(stale))
        assert (failed.code, failed.info.reason) == (
            grpc.StatusCode.FAILED_PRECONDITION,
            "STALE_FENCE",
        )
        await stubs.keys[2].Put(kv_pb2.PutRequest(key=b"k" + stubs.name, fences=later.fences))
        for token, held in ((granted, False), (later, True)):
            request = lock_pb2.CheckFenceRequest(fence=token.fences[0])
            assert [(await each.CheckFence(request)).held for each in stubs.locks] == [held] * 3

    run_with_stubs(module_cluster, part)


@pytest.mark.tier("release")
def test_a_waiter_is_kept_for_longer_than_a_sign_of_life_lasts(
    module_cluster: Cluster,
) -> None:
    """Two of the three nodes forward it to the leader."""

    async def part(stubs: Stubs) -> None:
        holder = Stream(stubs, 0)
        await holder.granted()
        assert await stubs.confirm(holder.key)
        waiting = [Stream(stubs, node) for node in range(3)]
        places = {(await stream.queued()).place for stream in waiting}
        await asyncio.sleep(11)  # attach_ms and a little
        assert {each.place for each in (await stubs.describe()).waiters} == places

    run_with_stubs(module_cluster, part)


@pytest.mark.tier("release")
def test_an_unconfirmed_grant_is_taken_back(module_cluster: Cluster) -> None:
    async def part(stubs: Stubs) -> None:
        begun, since = time.monotonic(), own_time()
        holder = Stream(stubs, 0, will_confirm=True)
        await holder.granted()
        await Stream(stubs, 1).granted()
        assert time.monotonic() - begun > 8
        assert own_time() - since < 13
        response = await Stream(stubs, 2, key=holder.key).call.read()
        assert response.ended == lock_pb2.ACQUISITION_END_UNATTENDED

    run_with_stubs(module_cluster, part)


@pytest.mark.tier("release")
def test_a_cancelled_stream_leaves_no_waiter(module_cluster: Cluster) -> None:
    async def part(stubs: Stubs) -> None:
        leases = lease_pb2_grpc.LeaseServiceStub(stubs.channels[0])
        holder = Stream(stubs, 0)
        await holder.granted()
        assert await stubs.confirm(holder.key)
        for node in range(3):
            stream = Stream(stubs, node)
            lease_id = (await stream.queued()).lease_id
            begun = own_time()
            stream.call.cancel()

            async def is_gone() -> bool:
                return (await answered(stubs.describe)).waiter_count == 0

            await eventually(is_gone)
            assert own_time() - begun < 4
            failed = await failing(leases.Describe(lease_pb2.DescribeRequest(lease_id=lease_id)))
            assert failed.info.reason == "LEASE_NOT_FOUND"

    run_with_stubs(module_cluster, part)


def test_a_lock_request_survives_a_broken_connection(module_cluster: Cluster) -> None:
    async def part(stubs: Stubs) -> None:
        holder = Stream(stubs, 0)
        await holder.granted()
        first = Stream(stubs, 1)
        place = (await first.queued()).place
        behind = Stream(stubs, 0)
        await behind.queued()
        begun = time.monotonic()
        await stubs.channels[1].close()
        again = Stream(stubs, 2, key=first.key)
        kept = (await again.queued()).place == place
        if not kept and time.monotonic() - begun > GIVEN_UP_S:
            raise MissedMomentError
        assert kept
        await asyncio.sleep(2 * GIVEN_UP_S)
        assert await stubs.release(holder.key)
        assert (await again.granted()).place == place
        assert (await stubs.describe()).waiter_count == 1

    run_with_stubs(module_cluster, part)


@pytest.mark.parametrize("victim", [0, 1, 2])
def test_a_waiter_keeps_its_queue_position_when_its_node_is_killed(
    cluster: Cluster, victim: int
) -> None:
    """One of the three is the leader."""

    async def part(stubs: Stubs) -> None:
        others = [node for node in range(3) if node != victim]
        holder = Stream(stubs, others[0])
        await holder.granted()
        assert await stubs.confirm(holder.key, others[0])
        first = Stream(stubs, victim)
        place = (await first.queued()).place
        behind = Stream(stubs, others[1])
        await behind.queued()
        await asyncio.to_thread(cluster.nodes[victim].kill)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await first.call.read()
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        again = await reattached(stubs, others[1], first.key)
        assert again.place == place
        await answered(lambda: stubs.release(holder.key, others[0]))
        stream = Stream(stubs, others[1], key=first.key)
        assert (await stream.granted()).place == place
        assert (await stubs.describe(others[0])).waiter_count == 1

    run_with_stubs(cluster, part)


async def reattached(stubs: Stubs, node: int, key: bytes) -> lock_pb2.Queued:
    """Ask again with the same key until a node answers; nobody may wait for an election."""
    return await answered(lambda: Stream(stubs, node, key=key).queued())


@contextmanager
def stopped(nodes: list[Node]) -> Iterator[None]:
    for node in nodes:
        node.pause()
    try:
        yield
    finally:
        for node in nodes:
            node.resume()


@pytest.mark.tier("release")
def test_waiters_that_reconnect_to_a_stalled_leader_keep_their_queue_positions(
    cluster: Cluster,
) -> None:
    async def part(stubs: Stubs) -> None:
        leader = cluster.nodes.index(cluster.leader())
        follower, other = (node for node in range(3) if node != leader)
        holder = Stream(stubs, leader)
        await holder.granted()
        assert await stubs.confirm(holder.key, leader)
        waiting = [Stream(stubs, follower) for _ in range(5)]
        places = [(await each.queued()).place for each in waiting]
        begun = time.monotonic()
        for each in waiting:
            each.call.cancel()
        await asyncio.sleep(0.8 * GIVEN_UP_S)
        # The other follower stalls too, or it would help to replace the leader.
        with stopped([cluster[leader], cluster[other]]):
            if time.monotonic() - begun > GIVEN_UP_S:
                raise MissedMomentError
            again = asyncio.gather(*(reattached(stubs, leader, each.key) for each in waiting))
            await asyncio.sleep(0.4)  # after a longer stall, the leader can reject the releases
        assert [each.place for each in await again] == places
        await asyncio.sleep(2 * GIVEN_UP_S)
        assert {each.place for each in (await stubs.describe()).waiters} == {*places}

    run_with_stubs(cluster, part)


@pytest.mark.tier("release")
def test_a_node_without_a_leader_ends_its_streams_unknown(cluster: Cluster) -> None:
    async def part(stubs: Stubs) -> None:
        await Stream(stubs, 0).granted()
        waiting = Stream(stubs, 0)
        place = (await waiting.queued()).place
        with stopped(cluster.nodes[1:]):
            failed = await waiting.failed()
            assert failed.code is grpc.StatusCode.UNAVAILABLE
            assert failed.metadata["outcome"] == "UNKNOWN"
            refused = await Stream(stubs, 0).failed()
            assert (refused.info.reason, refused.metadata["outcome"]) == (
                "NO_QUORUM",
                "NOT_APPLIED",
            )
        assert (await reattached(stubs, 0, waiting.key)).place == place

    run_with_stubs(cluster, part)
