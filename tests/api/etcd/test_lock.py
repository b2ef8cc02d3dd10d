"""etcd's Lock and Election services: a fair queue of keys that failed waiters leave."""

import asyncio
from functools import partial

import pytest

from kvraft.core.format.commands import LeaseRevoke
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdLeaseGrant, EtcdPut
from kvraft.etcd import election_pb2, election_pb2_grpc, lock_pb2, lock_pb2_grpc
from tests.harness.waiting import eventually
from tests.support.nodes.etcd_calls import apply, failure
from tests.support.nodes.grpc_wire import FRONTENDS
from tests.support.steady_calls import most_overtaken

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio, pytest.mark.timeout(60)]

NOT_LEADER = ("UNKNOWN", "election: not leader")


class Queue:
    """The lock or election `q`, and the leases 10 to 13."""

    def __init__(self, etcd) -> None:
        self.etcd = etcd
        self.locks = lock_pb2_grpc.LockStub(etcd.channel)
        self.elections = election_pb2_grpc.ElectionStub(etcd.channel)

    @classmethod
    async def of(cls, etcd) -> Queue:
        for lease_id in range(10, 14):
            await apply(etcd, EtcdLeaseGrant(600_000, lease_id))
        return cls(etcd)

    def lock(self, lease: int, **options):
        return self.locks.Lock(lock_pb2.LockRequest(name=b"q", lease=lease), **options)

    def unlock(self, key: bytes):
        return self.locks.Unlock(lock_pb2.UnlockRequest(key=key))

    def campaign(self, lease: int, value: bytes):
        request = election_pb2.CampaignRequest(name=b"q", lease=lease, value=value)
        return self.elections.Campaign(request)

    def proclaim(self, leader, value: bytes):
        return self.elections.Proclaim(election_pb2.ProclaimRequest(leader=leader, value=value))

    def resign(self, leader):
        return self.elections.Resign(election_pb2.ResignRequest(leader=leader))

    def leader(self):
        return self.elections.Leader(election_pb2.LeaderRequest(name=b"q"))

    def keys(self) -> list[bytes]:
        page = self.etcd.node.store.keys.page(b"", None, limit=99, max_bytes=9999)
        return [each.key for each in page.entries]

    async def waiting(self, count: int) -> None:
        """Wait until so many calls watch their own key and that of their predecessor."""
        await eventually(lambda: len(self.etcd.node.watches) == 2 * count)

    async def settled(self) -> None:
        """Wait until the failed calls have left the queue."""
        await eventually(
            lambda: all(t.get_coro().__name__ != "_leave" for t in asyncio.all_tasks())
        )


async def test_waiters_get_the_lock_in_order_behind_a_key_of_the_go_client(etcd):
    queue, calls = await Queue.of(etcd), []
    await apply(etcd, EtcdPut(b"q/d", b"", 13))
    for lease in (12, 10, 11):
        calls.append(queue.lock(lease))
        await queue.waiting(len(calls))
    held = b"q/d"
    for expected in (b"q/c", b"q/a", b"q/b"):
        assert not any(call.done() for call in calls)
        released = await queue.unlock(held)
        granted = await calls.pop(0)
        assert (granted.key, granted.header.revision) == (expected, released.header.revision)
        held = granted.key
    assert (await queue.lock(11)).key == held
    assert (queue.keys(), len(etcd.node.watches)) == ([held], 0)


@pytest.mark.parametrize("is_election", [False, True])
async def test_steady_contenders_overtake_no_waiter(etcd, is_election):
    """Each holder queues again at once. The calls skip gRPC, whose timing varies."""
    queue, context = await Queue.of(etcd), etcd.services.gateway.context("test", None, None)

    def call(method, request):
        return etcd.services.etcd.methods[method].handler(request, context)

    async def lock(lease):
        held = await call("/v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"q", lease=lease))
        await call("/v3lockpb.Lock/Unlock", lock_pb2.UnlockRequest(key=held.key))

    async def lead(lease):
        request = election_pb2.CampaignRequest(name=b"q", lease=lease)
        won = await call("/v3electionpb.Election/Campaign", request)
        await call("/v3electionpb.Election/Resign", election_pb2.ResignRequest(leader=won.leader))

    contenders = [partial(lead if is_election else lock, lease) for lease in range(10, 14)]
    assert await most_overtaken(contenders, 20) == len(contenders) - 1
    assert queue.keys() == []


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_cancelled_waiter_leaves_without_letting_the_next_one_in(etcd):
    queue = await Queue.of(etcd)
    await queue.lock(10)
    second = queue.lock(11)
    await queue.waiting(1)
    third = queue.lock(12)
    await queue.waiting(2)
    second.cancel()
    await eventually(lambda: queue.keys() == [b"q/a", b"q/c"])
    assert (await failure(queue.lock(13, timeout=0.1)))[0] == "DEADLINE_EXCEEDED"
    await eventually(lambda: queue.keys() == [b"q/a", b"q/c"])
    assert not third.done()
    await queue.unlock(b"q/a")
    assert (await third).key == b"q/c"


@pytest.mark.parametrize("is_held", [False, True])
async def test_a_call_cancelled_during_its_write_removes_only_a_key_that_it_created(etcd, is_held):
    queue = await Queue.of(etcd)
    if is_held:
        await queue.lock(10)
    revision, handler = (
        etcd.node.store.revision,
        etcd.services.etcd.methods["/v3lockpb.Lock/Lock"],
    )
    context = etcd.services.gateway.context("test", None, None)
    call = asyncio.create_task(handler.handler(lock_pb2.LockRequest(name=b"q", lease=10), context))
    await asyncio.sleep(0)
    call.cancel()
    await eventually(lambda: etcd.node.store.revision > revision)
    await queue.settled()
    assert queue.keys() == [b"q/a"] * is_held


async def test_a_cancelled_call_leaves_the_key_to_its_retry(etcd):
    queue = await Queue.of(etcd)
    await queue.lock(10)
    first = queue.lock(11)
    await queue.waiting(1)
    retry = queue.lock(11)
    await queue.waiting(2)
    first.cancel()
    await queue.waiting(1)
    await queue.settled()
    await queue.unlock(b"q/a")
    assert [(await retry).key] == queue.keys() == [b"q/b"]


async def test_a_waiter_fails_as_soon_as_its_lease_ends(etcd):
    queue = await Queue.of(etcd)
    await queue.lock(10)
    locking, campaigning = queue.lock(11), queue.campaign(12, b"")
    await queue.waiting(2)
    for lease_id in (11, 12):
        await apply(etcd, LeaseRevoke(lease_id))
    assert await failure(locking) == ("UNKNOWN", "mutex: session is expired")
    assert await failure(campaigning) == NOT_LEADER
    assert await failure(queue.lock(11)) == ("UNKNOWN", "etcdserver: requested lease not found")


async def test_waiting_for_a_lock_is_not_a_slow_request(etcd):
    queue = await Queue.of(etcd)
    await queue.lock(10)
    waiter = queue.lock(11)
    await queue.waiting(1)
    etcd.node.environment.advance(10)
    await apply(etcd, LeaseRevoke(10))
    await waiter
    assert "etcd.Lock/Lock" not in [each.method for each in etcd.services.traffic.slow.last]


async def test_a_lock_without_a_lease_gets_one_of_a_minute(etcd):
    key = (await Queue(etcd).lock(0)).key
    lease = etcd.node.store.describe_lease(int(key.removeprefix(b"q/"), 16))
    assert (lease.ttl_ms, lease.keys) == (60_000, (key,))


async def test_a_shutdown_fails_waiters_and_observers(etcd):
    queue = await Queue.of(etcd)
    await queue.lock(10)
    waiter = queue.lock(11)
    await queue.waiting(1)
    observer = queue.elections.Observe(election_pb2.LeaderRequest(name=b"q"))
    await observer.read()
    etcd.services.stop()
    for call in (waiter, observer.read()):
        assert await failure(call) == ("UNAVAILABLE", "etcdserver: server stopped")


async def test_only_the_leader_proclaims_and_resigns(etcd):
    queue = await Queue.of(etcd)
    assert await failure(queue.leader()) == ("UNKNOWN", "election: no leader")
    ann = (await queue.campaign(11, b"ann")).leader
    assert ann == election_pb2.LeaderKey(name=b"q", key=b"q/b", rev=2, lease=11)
    campaign = queue.campaign(10, b"bob")
    await queue.waiting(1)
    await queue.proclaim(ann, b"anna")
    found = (await queue.leader()).kv
    assert (found.key, found.value, found.lease) == (b"q/b", b"anna", 11)
    assert (await queue.campaign(11, b"annie")).leader == ann
    assert (await queue.leader()).kv.value == b"annie"
    await queue.resign(ann)
    assert (await campaign).leader.rev == 3
    again = queue.campaign(11, b"ann")
    await queue.waiting(1)
    assert await failure(queue.proclaim(ann, b"stale")) == NOT_LEADER
    await queue.resign(ann)
    assert (queue.keys(), again.done()) == ([b"q/a", b"q/b"], False)
    for call in (queue.resign(None), queue.proclaim(None, b"")):
        assert await failure(call) == ("UNKNOWN", '"leader" field must be provided')


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_an_observer_sees_each_leader_and_value_but_no_waiter(etcd):
    queue = await Queue.of(etcd)
    observer = queue.elections.Observe(election_pb2.LeaderRequest(name=b"q"))
    await eventually(lambda: etcd.node.watches)
    for command, expected in (
        (EtcdPut(b"q/b", b"ann", 11), b"ann"),
        (EtcdPut(b"q/a", b"bob", 10), None),
        (EtcdPut(b"q/b", b"anna", 11), b"anna"),
        (EtcdDelete(b"q/b"), b"bob"),
        (EtcdPut(b"q/c", b"cy", 12), None),
        (EtcdDelete(b"q/c"), None),
        (EtcdPut(b"q/a", b"", 10), b""),
        (LeaseRevoke(10), None),
        (EtcdPut(b"q/b", b"ann", 11), b"ann"),
    ):
        revision = (await apply(etcd, command)).revision
        if expected is not None:
            seen = await observer.read()
            assert (seen.kv.value, seen.header.revision) == (expected, revision)
    observer.cancel()
    await eventually(lambda: not etcd.node.watches)
