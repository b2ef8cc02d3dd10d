"""Reads at a revision, and reads that say how old the state may be."""

import asyncio
from itertools import product

import pytest
from grpc import StatusCode
from grpc.aio import AioRpcError

from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.tables.history import History
from kvraft.core.tables.keyspace import Keyspace
from kvraft.core.view import StoreView
from kvraft.replica.outcomes import RequestFailure
from kvraft.v1 import kv_pb2
from tests.support.nodes.grpc_wire import Wire, failing

pytestmark = pytest.mark.asyncio

SERIALIZABLE = kv_pb2.CONSISTENCY_SERIALIZABLE


async def fill(wire: Wire) -> None:
    """a=1 at 2, b=1 at 3, a=2 at 4, a gone at 5."""
    for key, value in ((b"a", b"1"), (b"b", b"1"), (b"a", b"2")):
        await wire.kv.Put(kv_pb2.PutRequest(key=key, value=value))
    await wire.kv.Delete(kv_pb2.DeleteRequest(key=b"a"))


async def get(wire: Wire, **fields) -> kv_pb2.GetResponse:
    return await wire.kv.Get(kv_pb2.GetRequest(**{"key": b"a", **fields}))


async def test_a_key_can_be_read_at_an_older_revision(wire: Wire) -> None:
    await fill(wire)
    values = [(await get(wire, revision=number)).entry.value for number in range(1, 6)]
    assert values == [b"", b"1", b"1", b"2", b""]
    assert (await get(wire, revision=2)).header.revision == 5
    assert wire.node.barriers == []


async def test_all_pages_of_a_listing_have_one_revision(wire: Wire) -> None:
    await fill(wire)
    request = kv_pb2.ListRequest(prefix=b"", limit=1, revision=4)
    first = await wire.kv.List(request)
    await wire.kv.Put(kv_pb2.PutRequest(key=b"aa"))
    request.after = first.entries[-1].key
    second = await wire.kv.List(request)
    pages = [[(each.key, each.value) for each in page.entries] for page in (first, second)]
    assert pages == [[(b"a", b"2")], [(b"b", b"1")]]
    assert (first.more, second.more) == (True, False)


@pytest.mark.parametrize("consistency", [0, SERIALIZABLE])
@pytest.mark.parametrize("field", ["revision", "min_revision"])
async def test_a_future_revision_is_refused_only_after_the_read_barrier(
    wire: Wire, consistency, field
) -> None:
    await fill(wire)
    wire.node.hold = True
    reading = get(wire, consistency=consistency, **{field: 6})
    writing = wire.kv.Put(kv_pb2.PutRequest(key=b"a", value=b"3"))
    held = wire.node.until_held(2)
    answers = asyncio.gather(reading, writing)
    await held
    wire.node.held.sort(key=lambda each: each[0] is None)  # the write, then the barrier
    wire.node.release()
    found, _ = await answers
    assert found.entry.value == b"3"
    wire.node.hold = False
    failed = await failing(get(wire, consistency=consistency, **{field: 7}))
    assert (failed.code, failed.info.reason) == (StatusCode.OUT_OF_RANGE, "FUTURE")
    assert failed.metadata == {"outcome": "NOT_APPLIED", "actual": "6"}
    assert f"{field}: requested 7, but the store is only at revision 6" in failed.message


async def test_a_compacted_revision_is_refused_with_the_oldest_one(wire: Wire) -> None:
    await fill(wire)
    wire.node.machine._history.compacted_revision = 4
    failed = await failing(get(wire, revision=3))
    assert (failed.code, failed.info.reason) == (StatusCode.OUT_OF_RANGE, "COMPACTED")
    assert failed.metadata == {"outcome": "NOT_APPLIED", "oldest_revision": "4"}
    assert (await get(wire, revision=4)).entry.value == b"2"


async def test_a_recent_enough_state_answers_without_a_barrier(wire: Wire) -> None:
    await fill(wire)
    now = 100.0
    wire.node.clock = lambda: now
    wanted = {"consistency": SERIALIZABLE, "max_age_ms": 500}
    await get(wire, **wanted)
    assert len(wire.node.barriers) == 1
    now += 0.4
    await get(wire, **wanted)
    assert len(wire.node.barriers) == 1
    now += 0.2
    await get(wire, **wanted)
    assert len(wire.node.barriers) == 2


async def test_a_linearizable_read_makes_the_state_known_to_be_fresh(wire: Wire) -> None:
    await get(wire)
    await get(wire, consistency=SERIALIZABLE, max_age_ms=5_000)
    assert len(wire.node.barriers) == 1


async def test_a_linearizable_read_has_no_maximum_age(wire: Wire) -> None:
    await fill(wire)
    assert (await get(wire, max_age_ms=0)).header.revision == wire.node.store.revision


async def test_the_age_counts_from_when_the_barrier_was_asked_for(wire: Wire) -> None:
    now = 100.0
    wire.node.clock = lambda: now
    wire.node.hold = True
    reading = get(wire, consistency=SERIALIZABLE, max_age_ms=500)
    call = asyncio.ensure_future(failing(reading))
    await wire.node.until_held(1)
    now += 0.7
    wire.node.release()
    failed = await call
    assert (failed.code, failed.info.reason) == (StatusCode.UNAVAILABLE, "NO_QUORUM")
    assert (failed.metadata["limit"], failed.metadata["actual"]) == ("500", "700")


async def test_a_serializable_read_says_how_old_the_state_may_be(wire: Wire) -> None:
    now = 100.0
    wire.node.clock = lambda: now
    listing = kv_pb2.ListRequest(prefix=b"", consistency=SERIALIZABLE)
    assert not (await get(wire, consistency=SERIALIZABLE)).header.HasField("age_ms")
    assert not (await get(wire)).header.HasField("age_ms")
    now += 0.5
    assert (await get(wire, consistency=SERIALIZABLE)).header.age_ms == 500
    assert (await wire.kv.List(listing)).header.age_ms == 500
    past = await get(wire, consistency=SERIALIZABLE, revision=1)
    assert not past.header.HasField("age_ms")


async def test_a_state_of_unknown_age_is_no_answer_without_a_quorum(wire: Wire) -> None:
    wire.node.script = [RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "nobody there")]
    failed = await failing(get(wire, consistency=SERIALIZABLE, max_age_ms=500))
    assert failed.info.reason == "NO_QUORUM"
    assert not (await get(wire, consistency=SERIALIZABLE)).HasField("entry")


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"revision": 0}, "revision: must be 1 or more, got 0"),
        ({"max_age_ms": -1}, "max_age_ms: must be 0 or more, got -1"),
        ({"min_revision": -1}, "min_revision: must be 0 or more, got -1"),
    ],
)
async def test_a_malformed_demand_is_refused(wire: Wire, fields, text) -> None:
    failed = await failing(get(wire, **fields))
    assert failed.info.reason == "INVALID"
    assert text in failed.message


async def many(wire: Wire, monkeypatch) -> kv_pb2.ListRequest:
    """Four keys, then gone; a turn of the loop looks at one."""
    monkeypatch.setattr("kvraft.core.tables.etcd_reads.PAGE_READ_KEYS", 1)
    monkeypatch.setattr(wire.node.scheduler, "should_yield", lambda: True)
    for name in b"abcd":
        await wire.kv.Put(kv_pb2.PutRequest(key=bytes([name]), value=b"1"))
    await wire.kv.Delete(kv_pb2.DeleteRequest(range={"start": b"\0"}))
    return kv_pb2.ListRequest(prefix=b"", revision=5, limit=3)


async def test_a_listing_of_an_older_revision_takes_several_loop_iterations(
    wire: Wire, monkeypatch
) -> None:
    request = await many(wire, monkeypatch)
    turns, plain = [], StoreView.read_past

    def counted(store, page):
        asyncio.get_running_loop().call_soon(turns.append, "another")
        turns.append(len(page.rows))
        return plain(store, page)

    monkeypatch.setattr(StoreView, "read_past", counted)
    page = await wire.kv.List(request)
    assert [(each.key, each.value) for each in page.entries] == [
        (b"a", b"1"), (b"b", b"1"), (b"c", b"1"),
    ]  # fmt: skip
    assert page.more
    assert turns[:7] == [0, "another", 1, "another", 2, "another", 3]


async def test_a_listing_that_is_overtaken_is_compacted(wire: Wire, monkeypatch) -> None:
    request = await many(wire, monkeypatch)
    plain = StoreView.read_past

    def overtaken(store, page):
        is_complete = plain(store, page)
        store.history.compacted_revision = 6
        return is_complete

    monkeypatch.setattr(StoreView, "read_past", overtaken)
    failed = await failing(wire.kv.List(request))
    assert (failed.code, failed.info.reason) == (StatusCode.OUT_OF_RANGE, "COMPACTED")


@pytest.mark.parametrize("counts", [True, False])
async def test_a_count_or_several_keys_can_be_overtaken(wire: Wire, monkeypatch, counts) -> None:
    await many(wire, monkeypatch)
    monkeypatch.setattr("kvraft.core.tables.etcd_reads.RANGE_READ_EVENTS", 1)
    plain = History.since

    def overtaken(history, *arguments):
        history.compacted_revision = 6
        return plain(history, *arguments)

    monkeypatch.setattr(History, "since", overtaken)
    if counts:
        call = wire.kv.List(kv_pb2.ListRequest(prefix=b"", revision=2, count_only=True))
    else:
        call = wire.kv.Get(kv_pb2.GetRequest(key=b"a", more_keys=[b"b"], revision=5))
    assert (await failing(call)).info.reason == "COMPACTED"


async def test_a_response_confirms_a_count_and_a_reversal(wire: Wire) -> None:
    for key in (b"a", b"b", b"c"):
        await wire.kv.Put(kv_pb2.PutRequest(key=key))
    for prefix, count in ((b"", 3), (b"none", 0)):
        page = await wire.kv.List(kv_pb2.ListRequest(prefix=prefix, limit=1, count_only=True))
        assert (page.HasField("count"), page.count, len(page.entries)) == (True, count, 0)
    for revision, (after, keys) in product((None, 3), ((b"c", [b"b", b"a"]), (b"", []))):
        request = kv_pb2.ListRequest(prefix=b"", reverse=True, after=after, revision=revision)
        page = await wire.kv.List(request)
        assert (page.reversed, [each.key for each in page.entries]) == (True, keys)
    failed = await failing(wire.kv.Get(kv_pb2.GetRequest(key=b"a", more_keys=[b"b"] * 256)))
    assert failed.code == StatusCode.INVALID_ARGUMENT


async def test_a_listing_in_a_pipeline_lets_others_pass(wire: Wire, monkeypatch) -> None:
    request = await many(wire, monkeypatch)
    stream = wire.kv.Pipeline()
    get = kv_pb2.GetRequest(key=b"b", revision=5)
    calls = [
        kv_pb2.PipelineCall(id=1, list=request),
        kv_pb2.PipelineCall(id=2, list=request),
        kv_pb2.PipelineCall(id=3, get=kv_pb2.GetRequest(key=b"b")),
        kv_pb2.PipelineCall(id=4, get=get),
    ]
    await stream.write(kv_pb2.PipelineRequest(calls=calls))
    replies = []
    while len(replies) < 4:
        replies += (await stream.read()).replies
    assert {reply.id for reply in replies[:2]} == {3, 4}
    for reply in replies[2:]:
        assert [each.key for each in reply.list.entries] == [b"a", b"b", b"c"]
        assert reply.list.more
    assert {each.id: each.get.entry.value for each in replies[:2]} == {3: b"", 4: b"1"}
    stream.cancel()


async def test_a_listing_in_a_pipeline_that_is_overtaken(wire: Wire, monkeypatch) -> None:
    request = await many(wire, monkeypatch)
    plain = StoreView.read_past

    def overtaken(store, page):
        is_complete = plain(store, page)
        store.history.compacted_revision = 6
        return is_complete

    monkeypatch.setattr(StoreView, "read_past", overtaken)
    stream = wire.kv.Pipeline()
    call = kv_pb2.PipelineCall(id=1, list=request)
    await stream.write(kv_pb2.PipelineRequest(calls=[call]))
    (reply,) = (await stream.read()).replies
    assert (reply.id, reply.WhichOneof("reply")) == (1, "error")
    stream.cancel()


async def test_a_bug_in_a_read_fails_the_call_but_not_the_node(wire: Wire, monkeypatch) -> None:
    wire.node.hold = True
    answer = asyncio.ensure_future(get(wire))
    await wire.node.until_held(1)
    monkeypatch.setattr(Keyspace, "entry", lambda *_: 1 / 0)
    wire.node.release()  # as the node does when the barrier is met
    with pytest.raises(AioRpcError) as failed:
        await answer
    assert failed.value.code() is StatusCode.UNKNOWN
