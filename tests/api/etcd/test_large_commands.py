"""Deletes and leases of more keys than one step may touch, through etcd's API."""

import grpc.aio
import pytest
import pytest_asyncio

from kvraft.core.format.commands import Limit, SetLimits
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdLeaseGrant, EtcdPut, EtcdTxn
from kvraft.core.format.limits import LARGE_EVENTS
from kvraft.etcd import kv_pb2, kv_pb2_grpc, lease_pb2, lease_pb2_grpc, watch_pb2_grpc
from kvraft.etcd.watch_pb2 import WatchRequest
from tests.support.nodes.etcd_calls import apply

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio, pytest.mark.timeout(60)]

KEYS = [b"k/%05d" % number for number in range(LARGE_EVENTS + 6_000)]
RANGE = {"key": b"k/", "range_end": b"k0"}
LEASE = 7


@pytest_asyncio.fixture
async def channel(etcd):
    async with grpc.aio.insecure_channel(
        etcd.address, [("grpc.max_receive_message_length", -1)]
    ) as channel:
        yield channel


async def fill(etcd, value=b"v") -> int:
    await apply(etcd, EtcdLeaseGrant(600_000, LEASE))
    for start in range(0, len(KEYS), 1_000):
        puts = tuple(EtcdPut(key, value, LEASE) for key in KEYS[start : start + 1_000])
        await apply(etcd, EtcdTxn((), puts))
    return etcd.node.store.revision


async def watch(channel, **fields):
    call = watch_pb2_grpc.WatchStub(channel).Watch()
    await call.write(WatchRequest(create_request=fields))
    assert (await call.read()).created
    return call


async def next_revision(call) -> list:
    responses = [await call.read()]
    while responses[-1].fragment:
        responses.append(await call.read())
    return [event for each in responses for event in each.events]


async def test_a_large_delete_returns_the_previous_values_and_keeps_the_past(etcd, channel):
    before, kv = await fill(etcd), kv_pb2_grpc.KVStub(channel)

    deleted = await kv.DeleteRange(kv_pb2.DeleteRangeRequest(**RANGE, prev_kv=True))

    assert (deleted.deleted, deleted.header.revision) == (len(KEYS), before + 1)
    assert [each.key for each in deleted.prev_kvs] == KEYS
    assert (await kv.Range(kv_pb2.RangeRequest(**RANGE, revision=before))).kvs == deleted.prev_kvs
    assert (await kv.Range(kv_pb2.RangeRequest(**RANGE))).count == 0


async def test_a_watch_resumes_before_a_large_revision(etcd, channel):
    start = await fill(etcd) + 1
    operations = (EtcdDelete(KEYS[100], b"k0"), EtcdPut(b"l", b""), EtcdDelete(b"k/", b"k0"))
    await apply(etcd, EtcdTxn((), operations))

    for filters, expected in (
        ([], [*KEYS[100:], b"l", *KEYS[:100]]),
        (["NOPUT"], KEYS[100:] + KEYS[:100]),
        (["NODELETE"], [b"l"]),
    ):
        call = await watch(channel, key=b"k", range_end=b"m", start_revision=start, filters=filters)
        assert [event.kv.key for event in await next_revision(call)] == expected
        call.cancel()


async def test_watches_get_a_revocation_that_exceeds_the_history(etcd, channel):
    await apply(etcd, SetLimits((Limit("history_bytes", 16 << 20),)))
    revision, leases = await fill(etcd, bytes(600)) + 1, lease_pb2_grpc.LeaseStub(channel)
    described = await leases.LeaseTimeToLive(lease_pb2.LeaseTimeToLiveRequest(ID=LEASE, keys=True))
    assert described.keys == KEYS
    whole = await watch(channel, **RANGE)
    fragments = await watch(channel, **RANGE, prev_kv=True, fragment=True)
    one = await watch(channel, key=KEYS[9])

    await leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=LEASE))
    await apply(etcd, EtcdPut(KEYS[9], b"again"))

    assert etcd.node.store.history.compacted_revision == revision
    for call, expected in ((whole, KEYS), (fragments, KEYS), (one, KEYS[9:10])):
        events = await next_revision(call)
        assert [(each.kv.key, each.kv.mod_revision) for each in events] == [
            (key, revision) for key in expected
        ]
        assert len(events[-1].prev_kv.value) == (600 if call is fragments else 0)
        assert [each.kv.value for each in await next_revision(call)] == [b"again"]
        call.cancel()
