"""The node's index of unfinished runs and dead letters, and the calls and metrics that use it."""

import asyncio
import json

import pytest

from kvraft.api.native import backlog_index
from kvraft.api.native.backlog_index import BacklogIndex
from kvraft.api.services import Services
from kvraft.core.format.commands import Acquire, Delete, Put, Release
from kvraft.replica.run_records import RUNS
from kvraft.v1 import backlog_pb2, kv_pb2
from kvraft_client._records.run_records import MARKER_PREFIX, RunRecord, marker_of
from kvraft_client.recipes.queue_keys import Layout
from tests.support.core.states import alter
from tests.support.frameworks.scheduling import loop_scheduler
from tests.support.nodes.http_node import serving

pytestmark = pytest.mark.asyncio


def record(node, key, state, token=1, lock=""):
    node.apply(Put(marker_of(b"job", key), RunRecord(state, token, lock).text))


def bury(node, queue, item_id):
    layout = Layout(queue, 1, 1.0, 1.0)
    node.apply(Put(layout.key("dead", item_id, 3).encode(), b"body"))
    node.apply(Put(layout.error(item_id).encode(), b"why"))


def hold(node, name):
    return node.apply(Acquire(b"key", (name,), ttl_ms=10_000)).result.fences[0].token


async def current(index):
    await index.catch_up()
    return tuple(index.counts())


@pytest.fixture
def index(node):
    made = BacklogIndex(node.store, node.scheduler)
    yield made
    made.stop()


async def test_the_index_knows_the_layout_of_the_client():
    assert RUNS == MARKER_PREFIX


@pytest.mark.parametrize("lock", ["", "kvraft/runs/ab"])
async def test_a_run_counts_from_the_loss_of_its_lock_until_it_is_resolved(node, index, lock):
    record(node, b"old", "failed")
    record(node, b"a/b", "running", hold(node, lock.encode() or b"job"), lock)
    assert await current(index) == (1, 0, 0)
    node.apply(Release(b"key"))
    assert await current(index) == (1, 1, 0)
    record(node, b"a/b", "done")
    record(node, b"old", "again")
    assert await current(index) == (0, 0, 0)


async def test_a_dead_letter_counts_only_with_its_error(node, index):
    node.apply(Put(b"people/dead/smith/1901", b""))
    assert await current(index) == (0, 0, 0)
    bury(node, "shop/mail", "a")
    assert await current(index) == (0, 0, 1)
    node.apply(Delete(b"shop/mail/dead/a/3"))
    assert await current(index) == (0, 0, 0)


@pytest.mark.parametrize(
    "value",
    [b"", b"[]", b"\xff", b"[" * 60_000, b'{"state": "running", "token": true}',
     b'{"state": "running", "token": 1, "lock": 7}', b'{"state": "failed", "lock": "\\ud800"}'],
    ids=range(7),
)  # fmt: skip
async def test_a_foreign_value_is_no_run(node, index, value):
    node.apply(Put(RUNS + b"job/key", value))
    assert await current(index) == (0, 0, 0)


async def test_each_step_is_bounded_and_a_current_index_reads_no_key(node, monkeypatch):
    monkeypatch.setattr(backlog_index, "STEP_KEYS", 10)
    read, run_at = [], backlog_index.run_at
    monkeypatch.setattr(backlog_index, "run_at", lambda *given: read.append(1) or run_at(*given))
    index = BacklogIndex(node.store, loop_scheduler(lambda: len(read) * 0.0011))
    for number in range(95):
        record(node, b"%d" % number, "done" if number else "failed")

    assert index.counts() is None
    assert len(read) == 6
    record(node, b"0-behind-the-scan", "failed")
    assert await current(index) == (2, 0, 0)
    read.clear()
    assert index.counts() == (2, 0, 0)
    assert read == []
    index.stop()


async def test_a_listing_does_not_wait_for_writes_that_outrun_the_index(node, monkeypatch):
    monkeypatch.setattr(backlog_index, "STEP_KEYS", 10)
    scheduler = loop_scheduler(lambda: 0.0)
    monkeypatch.setattr(scheduler, "should_yield", lambda: True)  # one step per iteration
    index = BacklogIndex(node.store, scheduler)
    for number in range(50):
        node.apply(Put(b"%d" % number, b""))
    record(node, b"a", "failed")
    waiting = asyncio.create_task(index.catch_up())
    for _ in range(20):
        await asyncio.sleep(0)
        for _ in range(20):
            node.apply(Put(b"busy", b""))
    is_served = waiting.done()
    index.stop()
    await waiting

    assert (is_served, len(index.runs)) == (True, 1)


async def test_the_index_is_rebuilt_if_it_missed_compacted_changes(node, index):
    record(node, b"a", "failed")
    assert await current(index) == (1, 0, 0)
    alter(node.machine, limits=type(node.store.limits)(history_bytes=1))
    record(node, b"a", "done")
    bury(node, "mail", "a")
    assert await current(index) == (0, 0, 1)


async def test_the_lists_are_paged_and_stay_within_their_ranges(node):
    for queue in ("a", "b", "c", "d"):
        bury(node, queue, "item")
    services = Services(node)
    handle = services.methods["/kvraft.v1.BacklogService/ListDeadLetters"].handler
    context = services.gateway.context("test", None, None)
    ranges = [kv_pb2.KeyRange(start=b"c"), kv_pb2.KeyRange(start=b"a/", end=b"b/e")]

    first = await handle(backlog_pb2.ListDeadLettersRequest(ranges=ranges, limit=3), context)
    rest = await handle(
        backlog_pb2.ListDeadLettersRequest(ranges=ranges, after=first.next), context
    )
    services.stop()

    # The error of the queue b is outside the ranges.
    assert [each.entry.key for each in first.letters] == [b"a/dead/item/3", b"c/dead/item/3"]
    assert [each.error.key for each in rest.letters] == [b"d/errors/item"]
    assert not rest.HasField("next")


async def test_the_metrics_and_the_console_get_the_counts():
    async with serving() as http:
        record(http.node, b"a", "running", 5)
        bury(http.node, "mail", "a")
        lines = []
        while "kvraft_dead_letters 1.0" not in lines:  # a scrape indexes for one time slice
            lines = (await http.ask("GET", "/metrics")).body.decode().splitlines()
        (run,) = (await http.json("BacklogService/ListRuns", {"ranges": [{}]})).json["runs"]
        await http.json("KVService/Get", {})
        await http.json("ClusterService/Status")
        activity = json.loads((await http.ask("GET", "/v1/activity")).body)

    assert {
        'kvraft_unfinished_runs{state="crashed"} 1.0',
        'kvraft_unfinished_runs{state="failed"} 0.0',
        "kvraft_dead_letters 1.0",
    } <= set(lines)
    assert (run["state"], run["fence"]) == ("RUN_STATE_CRASHED", {"lock": "am9i", "token": "5"})
    names = ("requests", "errors", "unfinished_runs", "dead_letters")
    assert [activity[name] for name in names] == [2, 1, 1, 1]
