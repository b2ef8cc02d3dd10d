"""Back-pressure, and the memory budget that all connections share."""

import asyncio
import gc
import tracemalloc
import weakref
from contextlib import contextmanager
from itertools import pairwise

import pytest
from google.protobuf.empty_pb2 import Empty

from kvraft.api.common.buffers import SMALL_BYTES, BufferBudget
from kvraft.core.format.commands import LeaseGrant, Put
from kvraft.frontends.http.metrics import METRICS, NodeSample
from kvraft.v1 import kv_pb2, lease_pb2, watch_pb2
from kvraft_client import AsyncClient
from tests.harness.waiting import eventually
from tests.support.net import raw_http2 as h2
from tests.support.nodes.frontend_node import MEGABYTE, serving

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

GET = kv_pb2.GetRequest(key=b"k")
WATCH = watch_pb2.WatchRequest(key=b"k")
BUDGET = 4 << 20
PUT = h2.message(kv_pb2.PutRequest(key=b"written", value=bytes(500_000)))


def unfinished(stream):
    return h2.headers(stream, "KVService/Put") + h2.data(stream, PUT[:-1])


async def crowd_out(served):
    """Send enough unfinished requests to evict every earlier holder."""
    client = await served.connect()
    client.send(*map(unfinished, range(1, 21, 2)))
    await client.round_trip()
    assert served.budget.used <= BUDGET


@contextmanager
def allocations():
    """Yield a function that returns the bytes allocated since the start, and still in use."""
    tracemalloc.start()
    try:
        yield lambda: tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


# -- Back-pressure


async def test_500_unread_responses_of_a_megabyte_all_arrive_later(tls):
    count = 50 if tls else 500
    async with serving(tls, buffer_bytes=BUDGET) as served:
        served.put(b"k")
        client, streams = await served.connect(), range(1, 2 * count, 2)
        client.send(*(h2.call(stream, "KVService/Get", GET) for stream in streams))
        await eventually(lambda: served.budget.used > MEGABYTE)
        for stream in streams:
            reply = await client.reply(stream)
            assert (reply.status, len(reply.body) > MEGABYTE) == (0, True)
            reply.body.clear()
        assert served.budget.evictions == 0


async def test_a_client_that_keeps_reading_outlives_a_younger_stalled_request():
    async with serving(buffer_bytes=BUDGET) as served:
        served.put(b"k", bytes(1 << 20))
        reader, stalled = await served.connect(h2.opening(0)), await served.connect()
        reader.send(*(h2.call(stream, "KVService/Get", GET) for stream in (1, 3, 5)))
        await settled(served, reader)
        stalled.send(unfinished(1))
        await stalled.round_trip()
        reader.send(h2.window(1, h2.HUGE))
        await reader.reply(1)
        await reader.round_trip()
        stalled.send(*map(unfinished, range(3, 15, 2)))
        assert (await stalled.reply(1)).error == ("OVERLOAD", "NOT_APPLIED")
        reader.send(h2.stream_windows(h2.HUGE))
        assert (await reader.reply(5)).status == 0


async def test_a_call_beside_stalled_watches_is_answered(tls):
    async with serving(tls) as served:
        client, streams = await served.connect(h2.opening(1_000)), range(1, 21, 2)
        client.send(*(h2.call(stream, "WatchService/Watch", WATCH) for stream in streams))
        await eventually(lambda: len(served.node.watches) == 10)
        for _ in range(5):
            served.put(b"k")
        await eventually(lambda: served.budget.used > 10 * MEGABYTE)
        client.send(h2.call(21, "KVService/Get", kv_pb2.GetRequest(key=b"other")))
        assert (await client.reply(21)).status == 0


async def test_the_response_to_a_keepalive_overtakes_a_large_event():
    async with serving() as served:
        served.node.apply(LeaseGrant(60_000, 7))
        client = await served.connect(h2.opening(0))
        client.send(h2.call(1, "WatchService/Watch", WATCH))
        await eventually(lambda: served.node.watches)
        served.put(b"k")
        await eventually(lambda: served.budget.used > MEGABYTE)
        client.send(h2.call(3, "LeaseService/KeepAlive", lease_pb2.KeepAliveRequest(lease_id=7)))
        await client.until(lambda: client.replies[3].fields)
        client.send(h2.stream_windows(h2.HUGE))
        await client.until(lambda: client.replies[3].body)
        assert len(client.replies[1].body) < MEGABYTE / 10


@pytest.mark.parametrize(
    ("method", "limit"),
    [
        ("/grpc.health.v1.Health/Watch", "watches"),
        ("ClusterService/WatchMembers", "member_watches"),
    ],
)
async def test_leaked_watches_of_the_health_or_the_members_lock_nobody_out(method, limit):
    async with serving(**{limit: 256}) as served:
        leaking, other, request = await served.connect(), await served.connect(), Empty()
        leaking.send(*(h2.call(stream, method, request) for stream in range(1, 513, 2)))
        await leaking.until(lambda: sum(bool(it.body) for it in leaking.replies.values()) == 256)
        leaking.send(h2.call(513, method, request))
        assert (await leaking.reply(513)).status == 8
        other.send(h2.call(1, method, request))
        await other.until(lambda: other.replies[1].body or other.replies[1].has_ended)
        assert other.replies[1].status is None


@pytest.mark.tier("release")
@pytest.mark.parametrize("ending", ["reset", "deadline", "disconnect"])
async def test_thousands_of_streams_that_end_together_end_over_many_iterations(ending):
    async with serving() as served:
        client, streams = await served.connect(), range(1, 6_001, 2)
        timeout = {"grpc-timeout": "1H"}
        client.send(*(h2.call(n, "WatchService/Watch", WATCH, **timeout) for n in streams))
        for n in streams:
            await client.until(lambda n=n: client.replies[n].body)
        (connection,) = served.connections
        if ending == "reset":
            client.send(*map(h2.reset, streams))
        elif ending == "disconnect":
            client.abort()
        else:
            for stream in connection._streams.values():
                stream.deadline = 1.0
            connection.check(asyncio.get_running_loop().time())
        counts = [len(streams)]
        while counts[-1]:
            counts.append(sum(not task.cancelling() for task in served.router.tasks))
            await asyncio.sleep(0)
        assert max(before - after for before, after in pairwise(counts)) <= 1_300  # two slices


# -- Eviction


async def test_the_request_that_has_stalled_longest_is_evicted_as_not_applied():
    async with serving(buffer_bytes=BUDGET) as served:
        slow, stalled, others = [await served.connect() for _ in range(3)]
        for client, frames in (
            (slow, h2.headers(1, "KVService/Put") + h2.data(1, PUT[:-2])),
            (stalled, unfinished(1)),
            (slow, h2.data(1, PUT[-2:-1])),
            (others, b"".join(map(unfinished, range(1, 15, 2)))),
        ):
            client.send(frames)
            await client.round_trip()
        assert (await stalled.reply(1)).error == ("OVERLOAD", "NOT_APPLIED")
        for client in stalled, slow:
            client.send(h2.data(1, PUT[-1:], end=True))
            await client.round_trip()
        assert ((await slow.reply(1)).status, len(served.node.submitted)) == (0, 1)

        sample = NodeSample(served.services, (), {})
        assert {m.name: m.read(sample) for m in METRICS if m.name.startswith("client_buffer")} == {
            "client_buffer_bytes": pytest.approx(7 * len(PUT), rel=0.01),
            "client_buffer_limit_bytes": BUDGET,
            "client_buffer_evictions_total": 1,
        }


@pytest.mark.parametrize("method", ["KVService/Put", "KVService/Pipeline"])
async def test_an_evicted_call_that_has_started_has_an_unknown_outcome(method):
    request = put = kv_pb2.PutRequest(key=b"k")
    if method.endswith("Pipeline"):
        request = kv_pb2.PipelineRequest(calls=[kv_pb2.PipelineCall(id=1, put=put)])
    async with serving(buffer_bytes=BUDGET) as served:
        served.node.hold = True
        client = await served.connect()
        client.send(h2.headers(1, method), h2.data(1, h2.message(request) + PUT[:50_000]))
        await served.node.until_held(1)
        await client.round_trip()
        await crowd_out(served)
        assert (await client.reply(1)).error == ("OVERLOAD", "UNKNOWN")


async def test_a_burst_of_large_requests_spares_small_ones_up_to_their_share():
    """In one loop iteration, HTTP connections can receive more than the whole budget."""

    class Holder:
        is_evicted = False

        def evict(self):
            self.is_evicted = True

    def arrive(size, count):
        holders = [Holder() for _ in range(count)]
        for holder in holders:
            budget.record(holder, size)
            budget.enforce()
            assert budget.used <= BUDGET
        return holders

    budget = BufferBudget(BUDGET, lambda: 0.0)
    (waiting,) = arrive(3_000, 1)
    large = arrive(256 << 10, 300)
    assert (waiting.is_evicted, large[0].is_evicted, large[-1].is_evicted) == (False, True, False)
    arrive(SMALL_BYTES, BUDGET // SMALL_BYTES)
    assert waiting.is_evicted
    assert not any(holder.is_evicted for holder in arrive(MEGABYTE, 3))


async def test_an_unread_response_is_evicted_with_a_reset():
    async with serving(buffer_bytes=BUDGET) as served:
        served.put(b"k")
        client = await served.connect(h2.opening(100))
        client.send(h2.call(1, "KVService/Get", GET))
        await eventually(lambda: served.budget.used)
        await crowd_out(served)
        assert (await client.reply(1)).reset == h2.CANCEL
        await client.round_trip()


async def test_an_evicted_response_is_freed_before_its_connection_is_served():
    async with serving() as served:
        served.put(b"k")
        (await served.connect(h2.opening(0))).send(h2.call(1, "KVService/Get", GET))
        await eventually(lambda: served.budget.used)
        served.budget.limit = 0
        served.budget.enforce()
        assert [each.engine.unsent() for each in served.connections] == [0]


async def test_a_connection_that_is_not_read_is_closed_and_freed_at_once(tls):
    async with serving(tls, buffer_bytes=BUDGET) as served:
        served.put(b"k")
        client = await served.connect()
        client.send(*(h2.call(stream, "KVService/Get", GET) for stream in range(1, 61, 2)))
        await eventually(lambda: served.budget.used)
        (connection,) = served.connections
        other = await served.connect()
        for _ in range(20):
            await other.round_trip()
        await crowd_out(served)
        assert (connection in served.connections, connection.engine.unsent()) == (False, 0)


async def test_a_python_watch_resumes_without_a_gap_after_an_eviction():
    async with (
        serving(buffer_bytes=BUDGET) as served,
        AsyncClient(served.server.address) as client,
        client.watch("k") as watch,
    ):
        revisions = [served.put(b"k").revision]
        seen = [(await anext(watch)).revision]
        while not served.budget.used:  # until gRPC's buffers in the client are full
            revisions.append(served.put(b"k").revision)
            await client.get("other")
        while not served.node.watches.ends["CLOSED"]:
            revisions.append(served.put(b"k").revision)
            await crowd_out(served)
        seen += [(await anext(watch)).revision for _ in revisions[1:]]
        assert seen == revisions
        await served.server.stop(0)  # gRPC keeps the connection of a closed channel for a while


# -- Memory that the node holds for a client that does not read


def pipeline(stream, call, count):
    batches = (
        kv_pb2.PipelineRequest(calls=[kv_pb2.PipelineCall(id=at + n, **call) for n in range(500)])
        for at in range(0, count, 500)
    )
    return h2.headers(stream, "KVService/Pipeline") + h2.data(
        stream, b"".join(map(h2.message, batches))
    )


def keepalives(stream):
    request = h2.message(lease_pb2.KeepAliveRequest(lease_id=1))
    return h2.headers(stream, "LeaseService/KeepAlive") + h2.data(stream, request * 1_700)


def expanding_metadata(stream):
    """Return 100 bytes that expand to 24 KB of cluster names, after the first stream."""
    first = h2.literal("kvraft-cluster", "x" * 4_000, 0x40) if stream == 5 else b""
    block = h2.block("KVService/Get") + first + b"\xbe" * 6
    return h2.frame(h2.HEADERS, h2.END_HEADERS, stream, block)


FAILING = kv_pb2.CompareAndSetRequest(
    key=b"other", value=bytes(500_000), expect=kv_pb2.Expect(mod_revision=1)
)
HOARDS = {
    "writes": (lambda s: h2.call(s, "KVService/CompareAndSet", FAILING), 10),
    "pipelines": (lambda s: pipeline(s, {"get": kv_pb2.GetRequest(key=b"small")}, 2_000), 4),
    "keepalives": (keepalives, 4),
    "metadata": (expanding_metadata, 200),
}


@pytest.mark.parametrize(("frames", "count"), HOARDS.values(), ids=HOARDS)
async def test_no_memory_escapes_the_budget(frames, count):
    async with serving(buffer_bytes=3 << 19) as served:
        served.put(b"k", bytes(1 << 20))
        served.put(b"small", bytes(2_000))
        client = await served.connect(h2.opening(0))
        client.send(h2.call(1, "KVService/Get", GET))
        await eventually(lambda: served.budget.used)
        with allocations() as allocated:
            for stream in range(5, 5 + 2 * count, 2):
                client.send(frames(stream))
                if count < 100:
                    await settled(served, client)
            await settled(served, client)
            gc.collect(1)
            assert allocated() < 3 * MEGABYTE


async def settled(served, client):
    """Wait until the node has stopped working for a client."""
    node, quiet = served.node, 0
    while quiet < 3:
        node.barriers.clear()
        node.submitted.clear()
        await client.round_trip()
        quiet = 0 if node.barriers or node.submitted else quiet + 1


async def test_a_postponed_read_is_charged_with_its_request():
    padded = GET.SerializeToString() + b"\x7a\x80\x80\x10" + bytes(1 << 18)  # an unknown field
    async with serving() as served:
        served.put(b"k", bytes(1 << 20))
        client = await served.connect(h2.opening(0))
        client.send(h2.call(1, "KVService/Get", GET), h2.call(3, "KVService/Get", padded))
        await settled(served, client)
        assert served.budget.used > (1 << 20) + (1 << 18)


# -- HTTP/1.1

HTTP_PUT = b"PUT /v1/kv/k HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 500001\r\n\r\n"
HTTP_GET = b"GET /v1/kv/k HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"


@pytest.mark.parametrize("start", [HTTP_PUT + bytes(500_000), HTTP_GET * 30], ids=["body", "reply"])
async def test_http_shares_the_budget(tls, start):
    async with serving(tls, buffer_bytes=BUDGET) as served:
        served.put(b"k")
        await served.connect(start)
        other = await served.connect()
        await eventually(lambda: served.budget.used >= 100_000)
        await settled(served, other)
        await crowd_out(served)
        await eventually(lambda: not served.http._connections, limit_s=5)


async def test_an_http_body_evicts_a_stalled_grpc_request():
    async with serving(buffer_bytes=800_000) as served:
        stalled = await served.connect()
        stalled.send(unfinished(1))
        await stalled.round_trip()
        await served.connect(HTTP_PUT + bytes(500_001))
        assert (await stalled.reply(1)).error == ("OVERLOAD", "NOT_APPLIED")
        await eventually(lambda: served.node.submitted)
        await asyncio.sleep(0)
        assert served.budget.used == 0


# -- Pipelines


async def test_pipelines_wait_while_they_have_too_many_unanswered_calls_together():
    async with serving(calls=250, budget_s=60) as served:
        served.node.hold = True
        client, streams = await served.connect(), (1, 3, 5)
        for stream in streams:
            client.send(pipeline(stream, {"get": GET}, 500), h2.data(stream, b"", end=True))
        await served.node.until_held(3)
        assert len(served.node.barriers) == 500 + 2 * 32
        served.node.hold = False
        served.node.release()
        for stream in streams:
            messages = map(
                kv_pb2.PipelineResponse.FromString, (await client.reply(stream)).messages
            )
            assert [reply.id for each in messages for reply in each.replies] == list(range(500))


@pytest.mark.parametrize(("leader", "evictions"), [("n1", False), ("n2", True)])
async def test_the_results_that_a_follower_holds_for_a_pipeline_are_charged(leader, evictions):
    put = kv_pb2.PutRequest(key=b"k", return_previous=True)
    async with serving(buffer_bytes=BUDGET) as served:
        served.node.leader = leader
        served.put(b"k")
        result = served.node.apply(Put(b"k", bytes(MEGABYTE), return_previous=True))
        client = await served.connect(h2.opening(0))
        client.send(h2.headers(1, "KVService/Pipeline"))
        for number in range(6):
            served.node.script.append(result)
            batch = kv_pb2.PipelineRequest(calls=[kv_pb2.PipelineCall(id=number, put=put)])
            client.send(h2.data(1, h2.message(batch)))
            await settled(served, client)
        assert (served.budget.evictions > 0) == evictions


async def test_a_cancelled_call_is_freed_without_the_garbage_collector():
    """The traceback of its task holds the unsent response, which the budget no longer counts."""
    async with serving() as served:
        client = await served.connect()
        client.send(h2.call(1, "WatchService/Watch", WATCH))
        await eventually(lambda: served.router.tasks)
        await client.round_trip()
        (task,) = map(weakref.ref, served.router.tasks)
        gc.disable()
        try:
            client.send(h2.reset(1))
            await eventually(lambda: not served.router.tasks)
            assert task() is None
        finally:
            gc.enable()


async def test_the_responses_of_a_burst_share_their_writes_to_the_socket():
    """One system call for each keepalive would take much of a busy leader's time."""
    requests = [lease_pb2.KeepAliveRequest(lease_id=each) for each in range(1, 201)]
    async with serving(budget_s=10.0) as served:
        client = await served.connect()
        await client.round_trip()
        (connection,) = served.connections
        writes, write = [], connection._transport.write
        connection._transport.write = lambda data: writes.append(write(data))
        body = b"".join(map(h2.message, requests))
        client.send(h2.headers(1, "LeaseService/KeepAlive"), h2.data(1, body, end=True))

        assert len((await client.reply(1)).messages) == len(requests)
        assert len(writes) < len(requests) / 10
