"""When a node freezes its objects, and that frozen calls and connections can still be freed."""

import asyncio
import gc
from collections import Counter
from contextlib import contextmanager

import pytest

from kvraft.core.machine import StateMachine
from kvraft.etcd import lease_pb2 as etcd_lease_pb2
from kvraft.etcd import watch_pb2 as etcd_watch_pb2
from kvraft.node.garbage import GROWTH_BLOCKS, SurvivorFreezer
from kvraft.v1 import kv_pb2, lease_pb2, watch_pb2
from tests.harness.tiers import sampled
from tests.harness.waiting import eventually
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import serving

pytestmark = pytest.mark.tier("slow")


def test_survivors_are_frozen_whenever_the_heap_has_grown():
    heap, frozen_at = [1_000], []
    freezer = SurvivorFreezer(lambda: heap[0], lambda: frozen_at.append(heap[0]))
    large = 100 * GROWTH_BLOCKS
    for heap[0] in 2_000, 1_000 + GROWTH_BLOCKS, large, 1_000, large, large * 1.03, large * 1.2:
        for generation in range(3):
            freezer("start", {"generation": generation})
            freezer("stop", {"generation": generation})

    assert frozen_at == [1_000 + GROWTH_BLOCKS, large, large, large * 1.2]


@contextmanager
def cycles():
    """Yield a counter that, after the block, names our objects that only a collection can free."""
    found = Counter()
    while gc.collect():  # the garbage of earlier tests has finalizers, which delay its collection
        pass
    gc.disable()
    try:
        yield found
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        kinds = map(type, gc.garbage)
        found.update(each.__name__ for each in kinds if each.__module__.startswith("kvraft."))
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()


def test_a_state_machine_is_no_reference_cycle():
    with cycles() as found:
        StateMachine()
    assert not found


def pipelined(**call):
    return kv_pb2.PipelineRequest(calls=[kv_pb2.PipelineCall(id=n, **call) for n in range(5)])


LIST = kv_pb2.ListRequest(prefix=b"l")
CREATE = etcd_watch_pb2.WatchCreateRequest(key=b"large", start_revision=1)
CALLS = {
    "get": ("KVService/Get", kv_pb2.GetRequest(key=b"large")),
    "list": ("KVService/List", LIST),
    "failed list": ("KVService/List", kv_pb2.ListRequest()),
    "pipelined gets": ("KVService/Pipeline", pipelined(get=kv_pb2.GetRequest(key=b"large"))),
    "pipelined lists": ("KVService/Pipeline", pipelined(list=LIST)),
    "failed pipelined lists": ("KVService/Pipeline", pipelined(list=kv_pb2.ListRequest())),
    "failed pipeline": ("KVService/Pipeline", kv_pb2.PipelineRequest()),
    "watch": ("WatchService/Watch", watch_pb2.WatchRequest(key=b"large", start_revision=1)),
    "keepalive": ("LeaseService/KeepAlive", lease_pb2.KeepAliveRequest(lease_id=1)),
    "members": ("ClusterService/WatchMembers", b""),
    "etcd watch": ("/etcdserverpb.Watch/Watch", etcd_watch_pb2.WatchRequest(create_request=CREATE)),
    "etcd keepalive": (
        "/etcdserverpb.Lease/LeaseKeepAlive",
        etcd_lease_pb2.LeaseKeepAliveRequest(ID=1),
    ),
}


@pytest.mark.parametrize("window", [0, h2.HUGE], ids=["unread", "read"])
@pytest.mark.parametrize("name", sampled(CALLS, "get", "pipelined lists", "watch", "etcd watch"))
@pytest.mark.asyncio
async def test_a_call_whose_client_disconnects_leaves_no_reference_cycle(name, window):
    method, request = CALLS[name]
    async with serving() as served:
        served.put(b"large")
        with cycles() as found:
            client = await served.connect(h2.opening(window))
            client.send(h2.headers(1, method), h2.data(1, h2.message(request)))
            for _ in range(10):
                await client.round_trip()
            await served.disconnect_all()
            await eventually(lambda: len(asyncio.all_tasks()) == 1)
        assert not found


@pytest.mark.parametrize("target", [b"/v1/kv/large", b"/v1/watch?key=large"])
@pytest.mark.asyncio
async def test_an_http_client_that_disconnects_leaves_no_reference_cycle(target):
    async with serving() as served:
        served.put(b"large")
        host, _, port = served.server.address.rpartition(":")
        with cycles() as found:
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(b"GET %s HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n" % target)
            assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
            writer.transport.abort()
            await served.disconnect_all()
            await eventually(lambda: len(asyncio.all_tasks()) == 1)
        assert not found
