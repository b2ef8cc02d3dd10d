"""etcd's Watch service: many watches on a stream, whole revisions, and truthful progress."""

import asyncio
from collections import deque
from dataclasses import replace
from functools import partial
from itertools import repeat
from unittest.mock import Mock

import grpc
import pytest

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.etcd.watch_events import creation_of, fill_key_value
from kvraft.api.etcd.watches import WatchService, WatchStream
from kvraft.core.format.etcd_commands import Compact, EtcdDelete, EtcdPut, EtcdTxn
from kvraft.core.tables.history import Cause, Event
from kvraft.etcd import mvcc_pb2, watch_pb2_grpc
from kvraft.etcd.watch_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from kvraft.frontends.grpc.nghttp2.stream import Stream as Http2Stream
from kvraft.replica.streams.topics import Change, Kind
from tests.harness.waiting import eventually
from tests.support.core.states import alter
from tests.support.nodes.etcd_calls import apply, failure
from tests.support.nodes.grpc_wire import FRONTENDS
from tests.support.steady_calls import most_overtaken

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio, pytest.mark.timeout(60)]

ALL = {"key": b"\0", "range_end": b"\0"}
HAS_LEADER = (("hasleader", "true"),)


class Stream:
    def __init__(self, etcd, metadata=()) -> None:
        self.call = watch_pb2_grpc.WatchStub(etcd.channel).Watch(metadata=metadata)
        self.read = self.call.read

    async def create(self, **fields) -> WatchResponse:
        await self.call.write(WatchRequest(create_request=fields))
        response = await self.read()
        assert response.created
        return response

    async def ask_progress(self) -> None:
        await self.call.write(WatchRequest(progress_request={}))

    async def settle(self) -> list[WatchResponse]:
        """Request progress, and return the responses up to and including the report."""
        await self.ask_progress()
        responses = [await self.read()]
        while responses[-1].watch_id != -1:
            responses.append(await self.read())
        return responses

    async def require_silence(self) -> None:
        """Require that nothing precedes the refusal of a further watch."""
        for _ in range(2):  # the first refusal could overtake a report
            assert (await self.create(start_revision=-1)).canceled


def events_of(responses, watch_id=0) -> list[mvcc_pb2.Event]:
    return [event for each in responses if each.watch_id == watch_id for event in each.events]


def keys_of(responses, watch_id=0) -> list[bytes]:
    return [event.kv.key for event in events_of(responses, watch_id)]


async def put(etcd, *keys: bytes, value=b"v") -> int:
    return (await apply(etcd, EtcdTxn((), tuple(EtcdPut(key, value) for key in keys)))).revision


def limit_hub(etcd, **limits) -> None:
    hub = etcd.node.watches
    hub.limits = hub.buffers.limits = hub._deliveries.limits = replace(hub.limits, **limits)


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_each_watch_of_a_stream_gets_its_own_events(etcd):
    stream = Stream(etcd)
    created = [
        await stream.create(key=b"a", prev_kv=True),
        await stream.create(key=b"a", range_end=b"b", watch_id=1),
        await stream.create(key=b"ab", range_end=b"c", filters=["NODELETE"]),
        await stream.create(key=b"b", range_end=b"\0", filters=["NOPUT"]),
        await stream.create(**ALL, filters=["NOPUT", "NODELETE"]),
    ]
    assert [(each.watch_id, each.header.revision) for each in created] == [(n, 1) for n in range(5)]
    await put(etcd, b"a", b"ab", b"b", b"c")
    await apply(etcd, EtcdDelete(b"\0", b"\0"))
    responses = await stream.settle()
    assert responses[-1].header.revision == 3
    assert [keys_of(responses, n) for n in range(5)] == [
        [b"a", b"a"], [b"a", b"ab", b"a", b"ab"], [b"ab", b"b"], [b"b", b"c"], []
    ]  # fmt: skip
    written = mvcc_pb2.KeyValue(key=b"a", value=b"v", create_revision=2, mod_revision=2, version=1)
    deleted = mvcc_pb2.Event(type="DELETE", kv={"key": b"a", "mod_revision": 3})
    assert events_of(responses, 1)[2] == deleted
    deleted.prev_kv.CopyFrom(written)
    assert events_of(responses) == [mvcc_pb2.Event(kv=written), deleted]


async def test_the_watches_of_a_stream_take_turns_while_each_has_many_events(etcd):
    limit_hub(etcd, watch_message_bytes=1)
    stream = Stream(etcd)
    for _ in range(2):
        await stream.create(key=b"busy")
    await asyncio.gather(*(put(etcd, b"busy", value=bytes(20_000)) for _ in range(20)))

    assert sorted([(await stream.read()).watch_id for _ in range(10)]) == [0] * 5 + [1] * 5


async def test_a_watch_that_always_has_events_does_not_starve_another_of_its_stream(etcd):
    limit_hub(etcd, watch_message_bytes=1)
    await put(etcd, b"quiet")
    for _ in range(100):
        await put(etcd, b"busy", value=bytes(20_000))
    stream = Stream(etcd)
    await stream.create(key=b"busy", start_revision=1)
    await stream.call.write(WatchRequest(create_request={"key": b"quiet", "start_revision": 1}))
    while not (await stream.read()).created:
        await put(etcd, b"busy", value=bytes(20_000))
    for _ in range(3):
        await put(etcd, b"busy", value=bytes(20_000))

    assert keys_of([await stream.read() for _ in range(3)], 1) == [b"quiet"]


@pytest.mark.parametrize(
    ("key", "end", "expected"),
    [
        (b"a", b"", (Kind.KEY, b"a", None)),
        (b"", b"", (Kind.KEY, b"\0", None)),
        (b"a/", b"a0", (Kind.PREFIX, b"a/", None)),
        (b"a\xff", b"b", (Kind.PREFIX, b"a\xff", None)),
        (b"", b"\0", (Kind.PREFIX, b"", None)),
        (b"a", b"\0", (Kind.RANGE, b"a", None)),
        (b"a", b"c", (Kind.RANGE, b"a", b"c")),
    ],
)
async def test_a_range_becomes_the_cheapest_kind_of_watch(key, end, expected):
    spec = creation_of(WatchCreateRequest(key=key, range_end=end), 9, needs_leader=False).spec
    assert (spec.kind, spec.start, spec.end) == expected


async def test_a_watch_starts_after_the_writes_that_its_node_has_answered(etcd):
    etcd.node.retries.revision = 2  # a follower answers a write before it applies the entry
    stream = Stream(etcd)
    assert (await stream.create(**ALL, progress_notify=True)).header.revision == 2
    await stream.ask_progress()
    await stream.require_silence()  # after a report of revision 1, a client would resume too early
    await put(etcd, b"answered")
    await put(etcd, b"later")
    assert keys_of(await stream.settle()) == [b"later"]


@pytest.mark.parametrize(("watches", "expected"), [(1, [[2, 2], [3]]), (60, [[2, 2, 3]])])
async def test_new_revisions_arrive_one_by_one_unless_many_watches_get_them(
    etcd, watches, expected
):
    def revisions(responses, watch_id):
        chosen = [each for each in responses if each.watch_id == watch_id]
        assert all(each.header.revision == each.events[-1].kv.mod_revision for each in chosen)
        return [[event.kv.mod_revision for event in each.events] for each in chosen]

    stream = Stream(etcd)
    for _ in range(watches):
        await stream.create(**ALL)
    await stream.settle()
    await asyncio.gather(put(etcd, b"a", b"b"), put(etcd, b"c"))
    assert revisions(await stream.settle(), 0) == expected
    await stream.create(**ALL, start_revision=1)
    assert revisions(await stream.settle(), watches) == [[2, 2, 3]]


async def test_a_refused_watch_leaves_the_stream_open(etcd):
    stream = Stream(etcd)
    await stream.create(key=b"a", watch_id=7)
    for fields, why in (
        ({"key": b"b", "range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"watch_id": 7}, "mvcc: duplicate watch ID provided on the WatchStream"),
        ({"start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
        ({"key": bytes(3000)}, "kvraft: the watched key is longer than the limit of 2048 bytes"),
    ):
        response = await stream.create(**fields)
        assert (response.watch_id, response.canceled, response.cancel_reason) == (-1, True, why)
    await stream.call.write(WatchRequest())
    await put(etcd, b"a")
    assert keys_of(await stream.settle(), 7) == [b"a"]


async def test_a_full_node_fails_the_stream_so_that_its_client_tries_another_node(etcd):
    limit_hub(etcd, watches=2)
    served, failing = Stream(etcd), Stream(etcd)
    for stream in (served, failing):
        await stream.create(key=b"a")
    assert await failure(failing.create(key=b"b")) == (
        "UNAVAILABLE",
        "etcdserver: too many requests",
    )
    await eventually(lambda: len(etcd.node.watches) == 1)
    await put(etcd, b"a")
    assert keys_of(await served.settle()) == [b"a"]


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_cancelling_a_watch_or_its_stream_frees_it(etcd):
    stream = Stream(etcd)
    await stream.create(key=b"a")
    await stream.create(key=b"a")
    for watch_id in (9, 0):
        await stream.call.write(WatchRequest(cancel_request={"watch_id": watch_id}))
    response = await stream.read()
    assert (response.watch_id, response.canceled, response.created) == (0, True, False)
    await put(etcd, b"a")
    assert [each.watch_id for each in await stream.settle()] == [1, -1]
    stream.call.cancel()
    await eventually(lambda: not etcd.node.watches)


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_stream_goes_on_after_its_last_request(etcd):
    stream = Stream(etcd)
    await stream.create(key=b"a")
    await stream.call.done_writing()
    for _ in range(2):
        revision = await put(etcd, b"a")
        assert (await stream.read()).events[0].kv.mod_revision == revision


async def test_a_watch_starts_at_the_compacted_revision_but_not_below(etcd):
    for _ in range(3):
        await put(etcd, b"a")
    await apply(etcd, Compact(3))
    stream = Stream(etcd)
    assert not (await stream.create(key=b"a", start_revision=2)).canceled
    ended = await stream.read()
    assert (ended.watch_id, ended.canceled, ended.compact_revision) == (0, True, 3)
    await stream.call.write(WatchRequest(cancel_request={"watch_id": 0}))
    confirmed = await stream.read()
    assert (confirmed.watch_id, confirmed.canceled, confirmed.compact_revision) == (0, True, 0)
    await stream.create(key=b"a", start_revision=3)
    assert [each.kv.mod_revision for each in events_of(await stream.settle(), 1)] == [3, 4]


async def test_a_watch_ends_alone_if_its_events_leave_the_history(etcd):
    limit_hub(etcd, watch_total_bytes=1)
    machine, stream = etcd.node.machine, Stream(etcd)
    alter(machine, limits=replace(machine.store.limits, history_bytes=1_000))
    await stream.create(key=b"a", start_revision=1)
    await stream.create(key=b"b")
    await put(etcd, b"a", value=bytes(2_000))
    await stream.settle()
    revision = await put(etcd, b"a")  # the history counts the value that an event replaces
    ended = await stream.read()
    assert (ended.watch_id, ended.canceled, ended.compact_revision) == (0, True, revision + 1)
    await stream.create(key=b"a", start_revision=revision)
    assert (await stream.read()).compact_revision == revision + 1
    await put(etcd, b"b")
    assert keys_of(await stream.settle(), 1) == [b"b"]


async def test_progress_is_not_reported_without_watches_or_before_a_start(etcd):
    stream = Stream(etcd)
    await stream.ask_progress()
    await stream.require_silence()
    await stream.create(key=b"a", start_revision=3)
    await put(etcd, b"a")
    await stream.ask_progress()
    await stream.require_silence()
    await put(etcd, b"a")
    assert [each.kv.mod_revision for each in events_of(await stream.settle())] == [3]


async def test_progress_waits_for_past_events_but_not_for_the_next_delivery(etcd, monkeypatch):
    monkeypatch.setattr("kvraft.replica.streams.watches.BUSY_SHARE", 1e-12)  # always busy
    limit_hub(etcd, watch_slice_revisions=1, watch_pause_ms=1e6, watch_gather_ms=1e6)
    for _ in range(30):
        await put(etcd, b"a")
    stream = Stream(etcd)
    await stream.create(key=b"a", start_revision=1)
    assert len(events_of(await stream.settle())) == 30
    for _ in range(2):  # the hub pauses after the first delivery
        revision = await put(etcd, b"a")
        responses = await stream.settle()
        assert (keys_of(responses), responses[-1].header.revision) == ([b"a"], revision)


@pytest.mark.parametrize("buffered", [2, 4_096])
async def test_progress_is_exact_for_every_watch_under_writes(etcd, buffered):
    limit_hub(etcd, watch_buffer_revisions=buffered)
    stream, count = Stream(etcd), 40
    for _ in range(count):
        await stream.create(key=b"a")

    async def write() -> None:
        for _ in range(60):
            await put(etcd, b"a")

    writing, seen, reported = asyncio.create_task(write()), [[] for _ in range(count)], 1
    while reported < 61:
        *responses, report = await stream.settle()
        for each in responses:
            seen[each.watch_id] += [event.kv.mod_revision for event in each.events]
        reported = report.header.revision
        assert seen == [list(range(2, reported + 1))] * count
    await writing


@pytest.mark.parametrize("limits", [ServiceLimits(etcd_progress_ms=20)])
async def test_only_a_begun_watch_that_asks_gets_periodic_progress(etcd):
    stream = Stream(etcd)
    await stream.create(key=b"a")
    await stream.create(key=b"a", progress_notify=True, start_revision=9)
    revision = await put(etcd, b"b")
    await stream.create(key=b"a", progress_notify=True)
    for _ in range(3):
        response = await stream.read()
        assert (response.watch_id, response.header.revision, response.events) == (2, revision, [])


async def test_a_compaction_tells_an_idle_watch_where_it_can_resume(etcd):
    """Kubernetes' caches of quiet resources would otherwise list again after each failover."""
    stream = Stream(etcd)
    await stream.create(key=b"quiet")
    await stream.create(key=b"quiet", progress_notify=True)
    for _ in range(3):
        older, revision = await put(etcd, b"busy"), await put(etcd, b"busy")
        await apply(etcd, Compact(older))
        response = await asyncio.wait_for(stream.read(), 10)
        assert (response.watch_id, response.header.revision, response.events) == (1, revision, [])


@pytest.mark.parametrize("limits", [ServiceLimits(reply_bytes=100_000)])
@pytest.mark.parametrize("is_past", [False, True])
async def test_a_large_revision_is_split_only_on_request(etcd, is_past):
    keys, stream = [b"%03d" % n for n in range(100)], Stream(etcd)
    for fragment in () if is_past else (False, True):
        await stream.create(**ALL, fragment=fragment)
    revision = await put(etcd, *keys, value=bytes(2_500))
    for fragment in (False, True) if is_past else ():
        create = {**ALL, "fragment": fragment, "start_revision": revision}
        await stream.call.write(WatchRequest(create_request=create))
    responses = [each for each in await stream.settle() if each.events]
    shapes = [(each.watch_id, each.fragment) for each in responses]
    assert shapes == [(0, False), (1, True), (1, True), (1, False)]
    assert keys_of(responses, 0) == keys_of(responses, 1) == keys
    assert max(each.ByteSize() for each in responses[1:]) <= 100_000


@pytest.mark.parametrize("limits", [ServiceLimits(etcd_response_bytes=200_000)])
async def test_a_revision_above_the_response_limit_counts_as_compacted(etcd):
    stream = Stream(etcd)
    await stream.create(**ALL)
    await put(etcd, b"a", b"b", value=bytes(150_000))
    response = await stream.read()
    assert (response.canceled, response.events, len(etcd.node.watches)) == (True, [], 0)
    assert response.compact_revision == 3
    assert "revision 2 exceed 200000 bytes; watch with the option frag" in response.cancel_reason


@pytest.mark.parametrize("limits", [ServiceLimits(buffer_bytes=2 << 20)])
async def test_a_large_put_reaches_more_streams_than_the_budget_has_room_for(etcd):
    streams = [Stream(etcd) for _ in range(30)]
    for stream in streams:
        await stream.create(**ALL)
    reading = asyncio.gather(*(stream.read() for stream in streams))
    await put(etcd, b"a", value=bytes(200_000))

    assert [len(response.events) for response in await reading] == [1] * 30
    assert etcd.services.buffers.evictions == 0


async def test_steady_fragments_overtake_no_stream_that_waits_to_encode_a_large_revision():
    calls = Mock()
    calls.gateway.scheduler.pause = lambda _: asyncio.sleep(0)  # every step uses up its slice
    service = WatchService(calls, Mock(), Mock())
    streams = [WatchStream(service, Mock(), Mock()) for _ in range(5)]
    change = Change(2, Event(b"k", None, None, Cause.REQUEST))

    async def encode_fragment(stream):
        assert await stream._encode_large(repeat(change), deque([change]), 100, previous=False)

    encoders = [partial(encode_fragment, stream) for stream in streams]
    assert await most_overtaken(encoders, 50) == len(streams) - 1


async def test_an_event_is_encoded_once_for_all_watches(etcd, monkeypatch):
    streams, made = [Stream(etcd), Stream(etcd)], []
    for stream in streams:
        await stream.create(key=b"a")
        await stream.create(**ALL)
        await stream.settle()

    def counting(into, key, record) -> None:
        made.append(key)
        fill_key_value(into, key, record)

    monkeypatch.setattr("kvraft.api.etcd.watch_events.fill_key_value", counting)
    await put(etcd, b"a")
    for stream in streams * 2:
        assert (await stream.read()).events[0].kv.key == b"a"
    assert made == [b"a"]


async def test_the_watches_of_a_stream_get_an_event_in_one_write(etcd, monkeypatch):
    stream, count, bursts = Stream(etcd), 50, []
    for _ in range(count):
        await stream.create(key=b"a")
    await stream.settle()
    write_small = Http2Stream.write_small

    def counting(self, messages) -> None:
        bursts.append(len(messages))
        write_small(self, messages)

    monkeypatch.setattr(Http2Stream, "write_small", counting)
    monkeypatch.setattr(etcd.node.scheduler, "should_yield", lambda: False)
    revision = await put(etcd, b"a")
    responses = [await stream.read() for _ in range(count)]

    assert [(it.watch_id, it.header.revision, keys_of([it], it.watch_id)) for it in responses] == [
        (number, revision, [b"a"]) for number in range(count)
    ]
    assert bursts == [count]


async def test_a_client_that_does_not_read_holds_little_memory_and_misses_nothing(etcd):
    address, options = etcd.address, [("grpc.http2.bdp_probe", 0)]
    async with grpc.aio.insecure_channel(address, options=options) as channel:
        stream = Stream(etcd._replace(channel=channel))
        await stream.create(key=b"a")
        for _ in range(100):
            await put(etcd, b"a", value=bytes(100_000))
        assert etcd.node.watches.fell_behind
        await eventually(lambda: etcd.services.buffers.used)
        assert etcd.services.buffers.used < 1 << 20
        events = events_of(await stream.settle())
    assert [each.kv.mod_revision for each in events] == list(range(2, 102))


@pytest.mark.parametrize("limits", [ServiceLimits(reply_bytes=200_000, buffer_bytes=4 << 20)])
@pytest.mark.tier("release")
async def test_unsent_fragments_count_against_the_memory_budget(etcd):
    address, options = etcd.address, [("grpc.http2.bdp_probe", 0)]
    async with grpc.aio.insecure_channel(address, options=options) as channel:
        streams = [Stream(etcd._replace(channel=channel)) for _ in range(5)]
        for stream in streams:
            await stream.create(**ALL, fragment=True)
        await put(etcd, *(b"%d" % n for n in range(12)), value=bytes(100_000))
        await eventually(lambda: len(etcd.node.watches) < 5)

        async def read_revision(stream: Stream) -> str:
            try:
                while (await stream.read()).fragment:
                    pass
            except grpc.aio.AioRpcError as error:
                return error.code().name
            return "OK"

        ends = set(await asyncio.gather(*map(read_revision, streams)))
    assert ends != {"OK"}
    assert ends <= {"OK", "UNAVAILABLE", "INTERNAL"}  # the codes after which clients resume
    await eventually(lambda: not etcd.services.buffers.used and not etcd.node.watches)


async def test_only_a_stream_that_requires_a_leader_ends_without_one(etcd):
    plain, strict = Stream(etcd), Stream(etcd, HAS_LEADER)
    for stream in (plain, strict):
        await stream.create(key=b"a")
    hub, now = etcd.node.watches, etcd.node.now()
    hub.tick(now, is_led=True)
    hub.tick(now + 2.9, is_led=False)
    await strict.settle()
    hub.tick(etcd.node.now() + 3.1, is_led=False)
    assert await failure(strict.read()) == ("UNAVAILABLE", "etcdserver: no leader")
    await put(etcd, b"a")
    assert keys_of(await plain.settle()) == [b"a"]


@pytest.mark.parametrize("frontend", FRONTENDS)
async def test_a_shutdown_ends_streams_so_that_clients_resume(etcd):
    watching, empty = Stream(etcd, HAS_LEADER), Stream(etcd)
    await watching.create(key=b"a")
    await empty.require_silence()
    etcd.services.stop()
    for stream in (watching, empty, Stream(etcd)):
        assert await failure(stream.read()) == ("UNAVAILABLE", "etcdserver: server stopped")
