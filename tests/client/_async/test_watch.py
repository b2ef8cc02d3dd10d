"""Watches: order, breaks, bookmarks, and how they end."""

import asyncio
import threading

import grpc
import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    ClientClosed,
    Compacted,
    InvalidRequest,
    NoQuorum,
)
from kvraft_client._policy.watches import WatchPosition
from tests.harness.waiting import eventually, own_time, until
from tests.support.client.fake_answers import deny
from tests.support.client.fake_node import NO_QUORUM, bare
from tests.support.client.moved_clock import Clock

Code = grpc.StatusCode


def take(watch, count):
    return [next(watch) for _ in range(count)]


def write(kv, count, prefix="k"):
    return [kv.put(f"{prefix}/{number}", str(number)).mod_revision for number in range(count)]


def test_changes_arrive_in_order_with_previous_values(store):
    with Client(store.endpoints) as kv, kv.watch(prefix="k/", previous=True) as watch:
        kv.put("k/1", "a")
        kv.put("other", "x")
        kv.put("k/1", "b")
        kv.delete("k/1")
        events = take(watch, 3)

    assert [event.type for event in events] == ["put", "put", "delete"]
    assert [event.revision for event in events] == [2, 4, 5]
    assert [event.entry.value for event in events] == [b"a", b"b", b""]
    assert [event.previous and event.previous.value for event in events] == [None, b"a", b"b"]
    assert {event.cause for event in events} == {"request"}


@pytest.mark.tier("slow")
@pytest.mark.usefixtures("patient")
def test_a_broken_stream_is_resumed_without_gap_or_repeat(start):
    node = start()
    with Client(node.endpoint) as kv:
        revisions = write(kv, 30)
        node.cut_after, node.next_cuts = 4, [4, 4]
        watch = kv.watch(prefix="k/", start_revision=revisions[0])
        events = take(watch, 30)
        assert kv.metrics().watch_resumes == 3
        watch.close()

    assert [event.revision for event in events] == revisions
    starts = [request.start_revision for request in node.named("Watch")]
    assert starts == revisions[0:13:4]


def test_a_watch_leaves_a_dead_node(start):
    nodes = start(3)
    with Client([node.endpoint for node in nodes]) as kv, kv.watch(prefix="k/") as watch:
        first = write(kv, 3)
        assert [event.revision for event in take(watch, 3)] == first
        nodes[0].store.leader = "n2"
        nodes[0].stop()
        second = write(kv, 3)
        assert [event.revision for event in take(watch, 3)] == second


def test_a_watch_survives_refusals_for_a_limited_time(start):
    node = start()
    with Client(node.endpoint) as kv:
        (revision,) = write(kv, 1)
        node.script["Watch"] = [NO_QUORUM, bare(Code.UNAVAILABLE), bare(Code.INTERNAL)]
        assert next(kv.watch("k/0", start_revision=revision)).revision == revision
        node.script["Watch"] = [NO_QUORUM] * 1_000
        begun = own_time()
        with pytest.raises(NoQuorum):
            next(kv.watch("k/0", start_revision=revision, patience=0.5))
        assert own_time() - begun < 2.0


def test_a_watch_moves_on_from_a_node_that_has_no_room_for_it(start):
    leader, follower = start(2)
    leader.script["Watch"] = [deny(Code.RESOURCE_EXHAUSTED, "OVERLOAD", retry_after_ms=1_000)] * 99
    with Client([leader.endpoint, follower.endpoint]) as kv:
        (revision,) = write(kv, 1)
        assert next(kv.watch("k/0", start_revision=revision, patience=10.0)).revision == revision
    assert [len(node.named("Watch")) for node in (leader, follower)] == [1, 1]


@pytest.mark.parametrize("patience", [0, -1, float("nan")])
def test_the_patience_of_a_watch_must_be_positive(store, patience):
    """Otherwise 0 would mean for ever."""
    with Client(store.endpoints) as kv:
        with pytest.raises(InvalidRequest, match="patience"):
            kv.watch("k", patience=patience)
        with kv.watch("k", patience=float("inf")) as watch:
            assert watch.revision == 1


def test_the_patience_starts_again_for_each_outage(start):
    node, clock = start(), Clock()
    with Client(node.endpoint, clock=clock) as kv, kv.watch(prefix="k/", patience=60.0) as watch:
        for _ in range(3):
            (revision,) = write(kv, 1)
            assert next(watch).revision == revision
            clock.ahead_s += 40.0
            node.cut_after = 0
            until(lambda: node.cut_after is None)


def test_a_start_in_compacted_history_is_an_error_with_the_oldest_revision(start):
    node = start()
    with Client(node.endpoint) as kv:
        write(kv, 8)
        node.store.compact()
        with pytest.raises(Compacted) as raised:
            next(kv.watch(prefix="", start_revision=7))
        assert raised.value.oldest_revision == 10


def test_a_watch_does_not_continue_in_another_cluster(start):
    """Otherwise it would wait silently until the other one has as many revisions."""
    node = start()
    with Client(node.endpoint) as kv, kv.watch(prefix="k/") as watch:
        write(kv, 3)
        take(watch, 3)
        node.cut_after = 0
        node.store.cluster_id += 1
        with pytest.raises(Compacted, match="start a new watch"):
            next(watch)


def test_the_bookmark_is_the_revision_to_resume_from(store):
    with Client(store.endpoints) as kv:
        revisions = write(kv, 4)
        watch = kv.watch(prefix="k/", start_revision=revisions[0])
        assert watch.revision == revisions[0] - 1
        take(watch, 2)
        again = kv.watch(prefix="k/", start_revision=watch.revision + 1)
        assert [event.revision for event in take(again, 2)] == revisions[2:]
        assert kv.watch("k", start_revision=9).revision == 8


def test_events_of_one_revision_count_as_delivered_together(store):
    with Client(store.endpoints) as kv:
        write(kv, 3)
        with kv.watch(prefix="k/") as watch:
            kv.delete_prefix("k/")
            first = next(watch)
            assert watch.revision == first.revision - 1
            take(watch, 2)
            assert watch.revision == first.revision


@pytest.mark.parametrize(
    "target",
    [
        {},
        {"key": "k", "prefix": "p"},
        {"prefix": "p", "range": ("a", "b")},
    ],
)
def test_a_watch_has_one_key_prefix_or_range(store, target):
    with Client(store.endpoints) as kv, pytest.raises(InvalidRequest, match="exactly one of"):
        kv.watch(**target)


def test_kinds_and_ranges(store):
    with Client(store.endpoints) as kv:
        first = kv.put("b", "1").mod_revision
        kv.put("c", "1")
        kv.delete("b")
        deletes = kv.watch(range=("a", "c"), start_revision=first, puts=False)
        assert next(deletes).type == "delete"
        puts = kv.watch(range=("b", None), start_revision=first, deletes=False)
        assert [event.key for event in take(puts, 2)] == [b"b", b"c"]


def test_closing_from_another_thread_ends_the_iteration(start):
    with Client(start().endpoint) as kv:
        watch = kv.watch(prefix="")
        closer = threading.Timer(0.2, watch.close)
        closer.start()
        begun = own_time()
        assert list(watch) == []
        assert own_time() - begun < 2.0


def test_closing_the_client_ends_its_watches_with_an_error(start):
    kv = Client(start().endpoint)
    watch = kv.watch(prefix="")
    closer = threading.Timer(0.2, kv.close)
    closer.start()
    with pytest.raises(ClientClosed):
        next(watch)

    async def main():
        kv = AsyncClient(start().endpoint)
        watching = asyncio.create_task(anext(kv.watch(prefix="")))
        await asyncio.sleep(0.2)
        await kv.close()
        with pytest.raises(ClientClosed):
            await watching

    asyncio.run(main())


def reading():
    """The threads that read a stream for somebody."""
    return {each for each in threading.enumerate() if each.name == "kvraft stream"}


def test_a_watch_that_is_dropped_ends_at_the_node(start):
    node = start()
    others = reading()  # a test that failed or timed out before may have left one behind
    with Client(node.endpoint) as kv:
        (revision,) = write(kv, 1)
        for event in kv.watch(prefix="k/", start_revision=revision):
            assert event.revision == revision
            assert reading() - others
            break
        until(lambda: not node.watchers and not reading() - others)


def test_a_watch_that_a_task_drops_ends_at_the_node(start):
    """gRPC would keep the stream until the client is closed."""
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            await kv.put("k", "v")
            async for _ in kv.watch("k", start_revision=2):
                break
            await eventually(lambda: not node.watchers)

    asyncio.run(asyncio.wait_for(main(), 10))


def test_waiting_for_a_change_for_some_time_only(store):
    """The next caller must not be cancelled by the timeout of the one before."""

    async def main():
        async with AsyncClient(store.endpoints) as kv, kv.watch("k") as watch:
            seen = []
            for number in range(5):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(watch), 0.05)
                await kv.put("k", str(number))
                seen.append((await anext(watch)).entry.value)
            assert seen == [b"0", b"1", b"2", b"3", b"4"]

    asyncio.run(main())


def test_the_same_with_tasks(start):
    nodes = start(2)

    async def main():
        async with AsyncClient([node.endpoint for node in nodes]) as kv:
            async with kv.watch(prefix="k/") as watch:
                written = [(await kv.put(f"k/{n}", "v")).mod_revision for n in range(10)]
                nodes[0].cut_after = 3
                seen = []
                async for event in watch:
                    seen.append(event.revision)
                    if len(seen) == 10:
                        break
                assert seen == written
                asyncio.get_running_loop().call_later(0.1, watch.close)
                assert [event async for event in watch] == []
            idle = asyncio.create_task(anext(kv.watch("nothing")))
            await asyncio.sleep(0.2)
            idle.cancel()
            with pytest.raises(asyncio.CancelledError):
                await idle

    asyncio.run(main())


def test_a_resumed_watch_drops_repeated_events():
    position = WatchPosition(None)
    assert position.next_revision is None
    assert position.take(7, []) == 0
    assert position.next_revision == 8
    assert position.take(9, [8, 8, 9]) == 0
    assert position.take(10, [9, 10, 10]) == 1
    assert position.take(9, [9]) == 1
    assert position.next_revision == 11
    with pytest.raises(ValueError, match="out of order"):
        position.take(13, [13, 12])


def test_a_large_revision_in_parts_arrives_once_over_several_streams():
    position = WatchPosition(8)
    assert position.take(9, [8, 10, 10]) == 0
    assert position.next_revision == 10
    position.resume()
    assert position.take(9, [10]) == 1
    assert position.take(9, [10, 10]) == 1
    position.resume()
    assert position.take(9, [10, 10, 10]) == 3
    assert position.take(11, [10, 11]) == 0
    assert position.next_revision == 12
    assert position.take(12, [10, 12]) == 1


def test_a_start_in_the_future_is_kept_across_reconnects():
    position = WatchPosition(100)
    position.take(40, [])
    assert position.next_revision == 100


# -- beginning with what is there


def test_a_watch_can_start_with_the_current_entries(store):
    with Client(store.endpoints) as kv:
        kv.put("k/2", "b")
        kv.put("k/1", "a")
        kv.put("l", "other")
        kv.put("k/2", "c")
        with kv.watch(prefix="k/", current=True) as watch:
            assert watch.revision is None
            kv.put("k/1", "d")
            kv.delete("k/2")
            found = []
            while watch.revision is None:
                found.append(next(watch))
            assert [(each.key, each.entry.value, each.type) for each in found] == [
                (b"k/1", b"a", "put"), (b"k/2", b"c", "put"),
            ]  # fmt: skip
            assert {each.cause for each in found} == {"current"}
            assert found[1].entry.version == 2
            changes = take(watch, 2)
            assert [(each.key, each.type) for each in changes] == [
                (b"k/1", "put"), (b"k/2", "delete"),
            ]  # fmt: skip


@pytest.mark.parametrize("of", [{"key": "k"}, {"range": ("k", "l")}, {"prefix": "k"}])
def test_without_current_entries_a_watch_starts_with_the_first_change(store, of):
    with Client(store.endpoints) as kv:
        kv.put("j", "other")
        kv.put("l", "other")
        with kv.watch(**of, current=True) as watch:
            assert watch.revision == kv.get("l").mod_revision
            assert watch.next(timeout=0) is None
            kv.put("k", "v")
            assert (watch.next().entry.value, watch.next(timeout=0.1)) == (b"v", None)


@pytest.mark.tier("slow")
def test_current_entries_arrive_in_pages_and_across_failures(start):
    nodes = start(3)
    with Client([node.endpoint for node in nodes]) as kv:
        write(kv, 30)
        there = [(each.key, each.mod_revision) for each in kv.list("k/")]
        before = len(nodes[0].named("List"))
        for node in nodes:
            node.script["List"] = [bare(Code.UNAVAILABLE)] * 2
        watch = kv.watch(prefix="k/", current=True)
        assert [(event.key, event.revision) for event in take(watch, 30)] == there
        assert sum(len(node.named("List")) for node in nodes) > before + 2
        later = kv.put("k/00", "later").mod_revision
        assert next(watch).revision == later
        watch.close()


def test_a_watch_of_current_entries_refuses_conflicting_options(store):
    with Client(store.endpoints) as kv:
        for other in ({"start_revision": 1}, {"puts": False}):
            with pytest.raises(InvalidRequest, match="cannot be combined with start_revision"):
                kv.watch("k", current=True, **other)
