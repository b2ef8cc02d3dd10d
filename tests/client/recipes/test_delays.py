"""A delayed queue item is never early, and never disturbs another item with its ID."""

from datetime import timedelta

import pytest

from kvraft_client import InvalidRequest, operations
from kvraft_client.recipes import Queue
from kvraft_client.recipes._sync import queue_view


@pytest.fixture
def queue(kv):
    return Queue(kv, "q", pause=100, ttl=1_000 + 1)


@pytest.fixture
def after(store, queue):
    """Let time pass, and return the bodies that a worker then gets."""

    def deliver(seconds):
        store.advance(seconds)
        bodies = []
        queue.work(bodies.append)
        return bodies

    return deliver


def keys(kv):
    return [each.key for each in kv.list("q/")]


@pytest.mark.parametrize("item_id", [None, "a"])
@pytest.mark.parametrize("way", ["add", "txn", "transaction"])
def test_an_item_arrives_after_its_delay(kv, queue, after, way, item_id):
    if way == "add":
        assert queue.add("late", item_id, delay=timedelta(minutes=10))
    elif way == "txn":
        kv.txn(then=[queue.item("late", item_id, delay=600)])
    else:
        kv.run_transaction(lambda t: t.write(queue.item("late", item_id, delay=600)))
    assert item_id is None or keys(kv) == [b"q/away/a/0", b"q/held/a"]
    assert (after(540), after(61), keys(kv)) == ([], [b"late"], [])


def test_the_bounds_of_a_delay(kv, queue, after):
    for delay in -1, float("nan"), 86_401:
        with pytest.raises(InvalidRequest):
            queue.add("never", delay=delay)
        with pytest.raises(InvalidRequest):
            kv.txn(then=[queue.item("never", "a", delay=delay)])
    queue.add("now", delay=0)
    queue.add("soon", delay=0.01)
    assert after(1.5) == [b"now", b"soon"]


def test_add_refuses_the_id_of_a_delayed_item_and_item_restarts_the_delay(kv, queue, after):
    queue.add("first", "a", delay=600)
    assert (queue.add("again", "a"), queue.add("again", "a", delay=1), after(500)) == (0, 0, [])
    kv.txn(then=[queue.item("second", "a", delay=600)])
    assert (after(500), after(101)) == ([], [b"second"])


@pytest.mark.parametrize("state", ["ready", "claimed", "retried", "returned"])
def test_a_reused_id_keeps_both_items_and_both_times(kv, queue, after, state):
    late = queue.item("late", "a", delay=600)

    def handle(_body):
        if state == "retried":
            raise ZeroDivisionError
        return [late] if state == "returned" else kv.txn(then=[late])

    queue.add("first", "a")
    assert state == "ready" or queue.work(handle) == (state != "retried")
    if state in ("ready", "retried"):
        kv.txn(then=[late])
        assert after(101) == [b"first"]
    assert (after(400), after(201), keys(kv)) == ([], [b"late"], [])


def test_an_item_that_its_handler_schedules_again_keeps_its_id(kv, queue, store):
    ids = []

    def handle(item):
        ids.append(item.item_id)
        return [queue.item("again", item.item_id, delay=600)]

    queue.add("first", "a")
    for seconds, handled in (0, 1), (500, 0), (101, 1), (601, 1):
        store.advance(seconds)
        assert (queue.work(handle, with_item=True), queue.add("twice", "a")) == (handled, False)
    assert (ids, keys(kv)) == (["a"] * 3, [b"q/away/a/0", b"q/held/a"])


def test_a_handler_that_schedules_its_id_again_does_not_delay_a_waiting_item(kv, queue, after):
    def handle(_body):
        kv.txn(then=[queue.item("waiting", "a")])
        return [queue.item("late", "a", delay=600)]

    queue.add("first", "a")
    assert queue.work(handle, at_most=1) == 1
    assert (after(2), after(500), after(101), keys(kv)) == ([b"waiting"], [], [b"late"], [])


def test_an_id_gets_at_most_one_suffix(kv, queue, store):
    ids = []

    def handle(item):
        ids.append(item.item_id)
        kv.txn(then=[queue.item("again", item.item_id, delay=1)])

    queue.add("first", "a~b")
    for _ in range(3):
        queue.work(handle, with_item=True)
        store.advance(2)
    assert [each.rpartition("~")[0] for each in ids] == ["a", "a~b", "a~b"]


def test_a_transaction_reads_and_merges_its_writes_after_a_delayed_item(kv, queue, after):
    with kv.transaction() as t:
        t.write(queue.item("first", "a", delay=1), queue.item("second", "a", delay=600))
        t.put("order", "held")
        t.put("order", t.get("order").value + b"!")
        with pytest.raises(InvalidRequest, match="unknown until the commit"):
            t.get("q/held/a")
    assert (kv.get("order").value, after(500), after(101)) == (b"held!", [], [b"second"])


def test_an_operation_that_is_applied_again_does_not_replace_its_claim(kv, queue, store):
    kv.txn(then=[item := queue.item("late", delay=1)])
    store.advance(2)
    repeats = []
    assert queue.work(lambda _: repeats.append(kv.txn(then=[item]).succeeded)) == 1
    assert repeats == [False]


def test_among_many_delayed_items_the_due_ones_are_found_without_a_full_sweep(
    kv, queue, after, monkeypatch
):
    monkeypatch.setattr(queue_view, "SWEPT_PER_S", 0.001)
    monkeypatch.setattr(queue_view, "FRONT_PAGE", 2)
    kv.txn(then=[queue.item("far", delay=900) for _ in range(6)])
    assert after(0) == []
    kv.txn(then=[queue.item("near", delay=60) for _ in range(5)])
    kv.txn(then=[operations.put("q/away/z/0", "behind the front")])
    assert after(61) == [b"near"] * 5


def test_among_many_delayed_items_a_due_one_is_found_wherever_its_id_sorts(
    kv, queue, after, monkeypatch
):
    monkeypatch.setattr(queue_view, "SWEPT_PER_S", 0.001)
    monkeypatch.setattr(queue_view, "FRONT_PAGE", 2)
    kv.txn(then=[queue.item("far", delay=900) for _ in range(6)])
    assert after(0) == []
    kv.txn(then=[queue.item(name, name, delay=s) for name, s in (("z", 60), ("y", 120))])
    assert (after(61), after(30), after(30)) == ([b"z"], [], [b"y"])


def test_an_idle_worker_lists_many_delayed_items_only_if_one_is_due(kv, queue, store, monkeypatch):
    monkeypatch.setattr(queue_view, "SWEPT_PER_S", 0.1)
    kv.txn(then=[queue.item("far", delay=900) for _ in range(6)])
    view, listings = queue._view, []
    assert not view.sweep_if_due()
    with monkeypatch.context() as patches:
        patches.setattr(kv, "list", lambda *given, **_: listings.append(given) or [])
        store.advance(100)
        assert (view.sweep_if_due(), listings) == (False, [])
    kv.txn(then=[operations.put("q/away/z/0", "due"), operations.put("q/held/orphan", "")])
    store.advance(250)
    assert view.sweep_if_due()
