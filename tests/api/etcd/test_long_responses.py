"""Large responses of etcd's KV service: their content, their size limit, and other calls."""

import asyncio
import itertools
import random
from dataclasses import replace

import grpc.aio
import pytest

from kvraft.api.common.limits import ServiceLimits, service_limits
from kvraft.api.etcd import ranges
from kvraft.api.execution.long_responses import LongResponse
from kvraft.core.format.commands import Delete, Entry, Put
from kvraft.core.format.etcd_commands import EtcdDelete
from kvraft.core.view import StoreView
from kvraft.etcd.kv_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft.frontends.grpc.grpcio_server import GrpcioServer
from kvraft.frontends.grpc.nghttp2.stream import Stream
from kvraft.frontends.grpc.server import Nghttp2Server
from tests.harness.waiting import eventually
from tests.support.core.states import alter, apply_entry
from tests.support.net import raw_http2 as h2
from tests.support.nodes.etcd_requests import ALL, failure, then
from tests.support.nodes.grpc_wire import FRONTENDS, failing

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

RANGE, TXN = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn"
SMALL_NODE = ServiceLimits(buffer_bytes=2 << 20)
UNKNOWN = "UNAVAILABLE", "request timed out, possibly due to previous leader failure"


@pytest.fixture
def kv(etcd):
    return KVStub(etcd.channel)


def apply(etcd, *commands):
    machine = etcd.node.machine
    apply_entry(machine, Entry(None, commands))
    etcd.node.consensus.index = machine.store.index


def fill(etcd, count, size):
    """Write `count` keys in random order, and return the keys in the order written."""
    keys = [b"%05d" % number for number in range(count)]
    random.Random(1).shuffle(keys)
    apply(etcd, *(Put(key, bytes(size)) for key in keys))
    return keys


def keys_of(response):
    return [each.key for each in response.kvs]


def between_slices(etcd, monkeypatch, action):
    """Make every slice one step long, and call `action` with the slice's number before each."""
    take, numbers = LongResponse.take, itertools.count()

    def after_action(response):
        action(next(numbers))
        return take(response)

    monkeypatch.setattr(etcd.node.scheduler, "should_yield", lambda: True)
    monkeypatch.setattr(LongResponse, "take", after_action)


async def read_all(stream):
    return [each async for each in stream]


def forget_history(etcd):
    machine = etcd.node.machine
    alter(machine, limits=replace(machine.store.limits, history_bytes=0))
    apply(etcd, Put(b"newer", b""))
    assert machine.store.history.compacted_revision == machine.store.revision


# -- Content


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_response_may_be_larger_than_the_messages_of_kvraft(etcd):
    keys = sorted(fill(etcd, 600, 10_000))
    options = [("grpc.max_receive_message_length", -1)]
    async with grpc.aio.insecure_channel(etcd.address, options) as channel:
        kv = KVStub(channel)
        read = await kv.Range(RangeRequest(**ALL))
        nested = await kv.Txn(then(then(RangeRequest(**ALL))))
        deleted = await kv.DeleteRange(DeleteRangeRequest(**ALL, prev_kv=True))

    assert read.ByteSize() > ServiceLimits().message_bytes
    assert (keys_of(read), read.count, read.more) == (keys, 600, False)
    assert nested.responses[0].response_txn.responses[0].response_range.kvs == read.kvs
    assert deleted.prev_kvs == read.kvs


@pytest.mark.parametrize("order", [{}, {"sort_target": "MOD"}])
async def test_a_range_shows_one_revision_while_writes_continue(etcd, kv, monkeypatch, order):
    fill(etcd, 1_000, 10)
    expected = await kv.Range(RangeRequest(**ALL, **order))

    def write(number):
        if number:
            key = b"%05d" % (1_000 - 3 * number)
            apply(etcd, EtcdDelete(key), Put(key + b"+", b"new"), Put(b"00999", b"new"))

    between_slices(etcd, monkeypatch, write)

    assert await kv.Range(RangeRequest(**ALL, **order)) == expected
    assert etcd.node.store.revision > expected.header.revision + 9


@pytest.mark.parametrize("limits", [ServiceLimits(range_batch_keys=8)])
@pytest.mark.parametrize("limit", [0, 1, 7, 150, 299])
async def test_sorted_runs_are_merged_and_pruned_in_order(etcd, kv, monkeypatch, limit):
    monkeypatch.setattr(ranges, "LARGE_BYTES", 500)
    keys = fill(etcd, 300, 1)
    for target, order, expected in (
        ("CREATE", "ASCEND", keys),
        ("MOD", "DESCEND", keys[::-1]),
        ("VERSION", "DESCEND", sorted(keys)),
    ):
        read = await kv.Range(
            RangeRequest(**ALL, limit=limit, sort_target=target, sort_order=order)
        )
        assert (keys_of(read), read.more) == (expected[: limit or None], limit > 0)


@pytest.mark.parametrize("limits", [ServiceLimits(range_batch_keys=8)])
@pytest.mark.parametrize("limit", [0, 1, 8, 20])
async def test_the_last_keys_are_read_backwards_also_in_the_past(etcd, kv, monkeypatch, limit):
    keys, revision = sorted(fill(etcd, 100, 1), reverse=True), etcd.node.store.revision
    for key in (keys[0], keys[8], keys[9]):
        apply(etcd, Delete(key), Put(key + b"-later", b""))
    scanned, read_range = [], StoreView.read_range

    def counting(*given):
        scanned.extend(rows := read_range(*given))
        return rows

    monkeypatch.setattr(StoreView, "read_range", counting)
    read = await kv.Range(RangeRequest(**ALL, limit=limit, sort_order="DESCEND", revision=revision))

    assert (keys_of(read), read.count, read.more) == (keys[: limit or None], 100, limit > 0)
    assert 0 < len(scanned) <= (limit or 100) + 8


async def test_a_read_starts_again_if_its_history_is_trimmed(etcd, kv, monkeypatch):
    fill(etcd, 600, 10)
    between_slices(etcd, monkeypatch, lambda number: number == 2 and forget_history(etcd))
    read = await kv.Range(RangeRequest(**ALL))

    assert (len(read.kvs), read.header.revision) == (601, etcd.node.store.revision)


@pytest.mark.parametrize(
    "read",
    [
        lambda kv: kv.Range(RangeRequest(**ALL)),
        lambda kv: kv.Txn(then(RangeRequest(**ALL, sort_target="MOD"), RangeRequest(**ALL))),
        lambda kv: read_all(kv.RangeStream(RangeRequest(**ALL))),
    ],
    ids=["Range", "Txn", "RangeStream"],
)
async def test_a_read_that_always_loses_its_history_can_be_retried(etcd, kv, monkeypatch, read):
    fill(etcd, 600, 10)
    between_slices(etcd, monkeypatch, lambda _: forget_history(etcd))

    assert await failure(read(kv)) == ("UNAVAILABLE", ranges.OUTRUN.message)


async def test_a_read_of_the_past_fails_if_its_history_is_trimmed(etcd, kv, monkeypatch):
    fill(etcd, 600, 10)
    between_slices(etcd, monkeypatch, lambda number: number == 2 and forget_history(etcd))

    assert (await failure(kv.Range(RangeRequest(**ALL, revision=590))))[0] == "OUT_OF_RANGE"


async def test_a_write_whose_previous_value_is_trimmed_times_out(etcd, kv, monkeypatch):
    await kv.Put(PutRequest(key=b"a", value=b"old"))
    between_slices(etcd, monkeypatch, lambda _: forget_history(etcd))

    assert await failure(kv.Put(PutRequest(key=b"a", value=b"new", prev_kv=True))) == UNKNOWN
    assert etcd.node.store.keys.entry(b"a").value == b"new"


async def test_a_retried_write_is_completed_from_the_history(etcd, kv):
    fill(etcd, 3, 10_000)
    etcd.node.lose_answer()
    answer = await kv.Txn(then(PutRequest(key=b"00001", prev_kv=True), RangeRequest(**ALL)))

    put, read = answer.responses[0].response_put, answer.responses[1].response_range
    assert put.prev_kv.value == bytes(10_000)
    assert [(len(each.value), each.version) for each in read.kvs] == [
        (10_000, 1),
        (0, 2),
        (10_000, 1),
    ]


@pytest.mark.parametrize("limits", [SMALL_NODE])
async def test_a_stream_has_no_size_limit_and_ends_with_the_header(etcd, kv):
    keys = sorted(fill(etcd, 300, 10_000))
    *parts, last = [
        each.range_response async for each in kv.RangeStream(RangeRequest(**ALL, limit=299))
    ]

    assert [key for part in (*parts, last) for key in keys_of(part)] == keys[:299]
    assert parts
    assert not any(part.HasField("header") or part.count or part.more for part in parts)
    assert (last.header.revision, last.count, last.more) == (301, 300, True)
    for fields in {"sort_order": "DESCEND"}, {"min_mod_revision": 1}:
        code, _ = await failure(kv.RangeStream(RangeRequest(**ALL, **fields)).read())
        assert code == "UNIMPLEMENTED"


async def test_a_stream_accepts_a_sort_target_without_an_order(kv):
    for key, value in (b"a", b"2"), (b"b", b"1"):
        await kv.Put(PutRequest(key=key, value=value))
    (only,) = [each async for each in kv.RangeStream(RangeRequest(**ALL, sort_target="VALUE"))]
    assert keys_of(only.range_response) == [b"b", b"a"]


# -- The size limit


async def test_the_size_limit_is_at_most_half_of_the_buffer_budget():
    memories = (128, 1_024, 8_192, 65_536, 0)
    sizes = [service_limits(mib << 20, 1).largest_etcd_response() for mib in memories]

    assert sizes == [8 << 20, 32 << 20, 256 << 20, 1 << 30, 64 << 20]


@pytest.mark.parametrize("limits", [SMALL_NODE])
async def test_a_page_above_the_memory_budget_is_sent_whole(etcd, kv):
    keys, request = sorted(fill(etcd, 400, 10_000)), RangeRequest(**ALL, limit=350)
    page = await kv.Range(request)
    written = await kv.Txn(then(then(request), PutRequest(key=keys[349]), RangeRequest(key=b"x")))

    assert (keys_of(page), page.more, page.count) == (keys[:350], True, 400)
    assert written.responses[0].response_txn.responses[0].response_range.kvs == page.kvs
    assert (len(written.responses), etcd.services.buffers.evictions) == (3, 0)


@pytest.mark.parametrize("limits", [SMALL_NODE])
async def test_a_partly_sent_page_fails_if_its_history_is_trimmed(etcd, kv, monkeypatch):
    fill(etcd, 3_000, 1_000)
    write = Stream.write_piece
    monkeypatch.setattr(Stream, "write_piece", lambda *it: (write(*it), forget_history(etcd)))

    assert (await failure(kv.Range(RangeRequest(**ALL, limit=5_000))))[0] == "INTERNAL"


@pytest.mark.parametrize("limits", [SMALL_NODE])
@pytest.mark.parametrize(
    ("frontend", "fields"),
    [
        (Nghttp2Server, {}),
        (Nghttp2Server, {"sort_target": "CREATE"}),
        (Nghttp2Server, {"sort_target": "CREATE", "limit": 500}),
        (GrpcioServer, {"limit": 500}),
    ],
)
async def test_other_ranges_fail_at_the_size_limit(etcd, kv, fields):
    fill(etcd, 400, 10_000)

    assert (await failure(kv.Range(RangeRequest(**ALL, **fields))))[0] == "RESOURCE_EXHAUSTED"


@pytest.mark.parametrize("limits", [SMALL_NODE])
async def test_an_applied_write_above_the_size_limit_does_not_look_rejected(etcd, kv):
    fill(etcd, 200, 10_000)

    assert await failure(kv.Txn(then(PutRequest(key=b"a"), RangeRequest(**ALL)))) == UNKNOWN
    told = (await failing(kv.Txn(then(PutRequest(key=b"a"), RangeRequest(**ALL))))).metadata
    assert (told["outcome"], told["limit"]) == ("UNKNOWN", str(1 << 20))
    assert "the write was applied" in told["message"]
    assert await failure(kv.DeleteRange(DeleteRangeRequest(**ALL, prev_kv=True))) == UNKNOWN
    assert len(etcd.node.store.keys) == 0


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_an_oversized_message_gets_the_status_of_etcd(kv):
    request = PutRequest(key=b"a", value=bytes(2 << 20))
    text = f"grpc: received message larger than max ({request.ByteSize()} vs. 2097152)"

    assert await failure(kv.Put(request)) == ("RESOURCE_EXHAUSTED", text)


# -- Other calls


@pytest.mark.parametrize("limits", [ServiceLimits(buffer_bytes=4 << 20)])
async def test_many_large_responses_fit_a_small_budget_one_after_another(etcd):
    fill(etcd, 100, 10_000)
    client, streams = await h2.RawClient.connect(etcd.address), range(1, 61, 2)
    client.send(*(h2.call(stream, RANGE, RangeRequest(**ALL)) for stream in streams))
    replies = [await client.reply(stream) for stream in streams]
    client.abort()

    assert {len(RangeResponse.FromString(each.messages[0]).kvs) for each in replies} == {100}
    assert etcd.services.buffers.evictions == 0


@pytest.mark.parametrize("limits", [ServiceLimits(buffer_bytes=16 << 20)])
async def test_slow_readers_of_large_ranges_do_not_evict_each_other(etcd):
    keys = sorted(fill(etcd, 500, 10_000))
    clients = [await h2.RawClient.connect(etcd.address, start=h2.opening(1)) for _ in range(6)]
    for client in clients:
        client.send(h2.call(1, RANGE, RangeRequest(**ALL)))
        await client.until(lambda client=client: client.replies[1].body)
    assert etcd.services.buffers.evictions == 0
    for client in clients:
        client.send(h2.stream_windows(h2.HUGE))
        assert keys_of(RangeResponse.FromString((await client.reply(1)).messages[0])) == keys
        client.abort()


async def test_a_small_read_overtakes_a_large_response_on_its_connection(etcd):
    fill(etcd, 24, 1_000_000)
    client = await h2.RawClient.connect(etcd.address)
    client.send(h2.call(1, RANGE, RangeRequest(**ALL)))
    await client.until(lambda: client.replies[1].body)
    client.send(h2.call(3, RANGE, RangeRequest(key=b"absent")))
    small = await client.reply(3)
    client.abort()

    assert small.status == 0
    assert len(client.replies[1].body) < 16_000_000  # the sockets hold a few megabytes


async def test_a_smaller_response_is_built_alongside_a_huge_one(etcd, kv, monkeypatch):
    fill(etcd, 60, 300_000)
    started = asyncio.Event()
    between_slices(etcd, monkeypatch, lambda number: number == 2 and started.set())
    smaller = RangeRequest(**ALL, limit=2, serializable=True)
    client = await h2.RawClient.connect(etcd.address)
    client.send(h2.call(1, RANGE, RangeRequest(**ALL)))
    await started.wait()
    client.send(h2.call(3, RANGE, smaller))
    await client.until(lambda: client.replies[3].body or client.replies[1].body)
    client.abort()

    assert not client.replies[1].fields
    await eventually(lambda: not etcd.services.buffers.used)


# -- Early endings: Go's client would repeat a write after DEADLINE_EXCEEDED or CANCELLED


@pytest.mark.parametrize("limits", [ServiceLimits(buffer_bytes=4 << 20)])
async def test_an_evicted_response_to_a_write_is_not_reset_as_cancelled(etcd):
    fill(etcd, 100, 10_000)
    client = await h2.RawClient.connect(etcd.address, start=h2.opening(stream_window=1_000))
    client.send(h2.call(1, TXN, then(PutRequest(key=b"a"), RangeRequest(**ALL))))
    await client.until(lambda: client.replies[1].body)
    etcd.services.buffers.limit = 0
    etcd.services.buffers.enforce()
    reply = await client.reply(1)
    client.abort()

    assert reply.reset == 2  # INTERNAL_ERROR


@pytest.fixture
def held_writes(etcd, monkeypatch):
    """The writes that the node has accepted, and will never answer."""
    held = []
    monkeypatch.setattr(etcd.node.retries, "submit", lambda *given: held.append(given))
    return held


@pytest.mark.parametrize("limits", [ServiceLimits(keepalive_ms=400)])
async def test_the_deadline_timer_does_not_report_deadline_exceeded(etcd, held_writes):
    client = await h2.RawClient.connect(etcd.address)
    client.send(h2.call(1, TXN, then(PutRequest(key=b"a")), grpc_timeout="200m"))
    reply = await client.reply(1)
    client.abort()

    assert (reply.status, reply.fields["grpc-message"]) == (14, "etcdserver: request timed out")
    assert held_writes


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_shutdown_does_not_report_a_write_as_cancelled(etcd, held_writes, frontend):
    server = frontend(etcd.services, "127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(server.address) as channel:
        call = KVStub(channel).Put(PutRequest(key=b"a"))
        await eventually(lambda: held_writes)
        await server.stop(0.01)

        assert (await failure(call))[0] == "UNAVAILABLE"
