"""Recipes with a backlog: full quotas and stores, failing items, and the requests per item."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from uuid import UUID

import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    ConditionFailed,
    Conflict,
    Exhausted,
    InvariantViolated,
    NoSpace,
    OutcomeUnknown,
    Unavailable,
    actions,
    operations,
)
from kvraft_client.conditions import exists, mod_revision
from kvraft_client.recipes import (
    AsyncRateLimiter,
    Outbox,
    Queue,
    RateLimiter,
    TokenPool,
    WorkQueue,
)
from tests.harness.waiting import LIMIT_S, until

pytestmark = pytest.mark.tier("slow")

COUNT = operations.update("count", actions.add(1))
BODY = bytes(100_000)
LARGE = operations.put("result", 2 * BODY)
HOUR_S = 3_600.0


@pytest.fixture
def kv(store):
    with Client(store.endpoints) as client:
        yield client


@pytest.fixture
def other(store):
    with Client(store.endpoints) as client:
        yield client


def fail(*_):
    raise ConnectionError


def requests(kv, call):
    before = kv.metrics().calls
    call()
    return kv.metrics().calls - before


def count_listed(kv, monkeypatch):
    """Return a list that receives every entry that the client lists from now on."""
    listed, real = [], kv.list

    def listing(*arguments, **options):
        for entry in real(*arguments, **options):
            listed.append(entry)
            yield entry

    monkeypatch.setattr(kv, "list", listing)
    return listed


# -- Full quotas and stores


def fill_store(kv):
    kv.set_limits({"state_bytes": 1 << 20})
    with suppress(NoSpace):
        for number in count():
            kv.put(f"filler/{number}", BODY)


LIMITS = {
    "keys": lambda kv: kv.access.set_quota("q/", max_keys=len(list(kv.list("q/")))),
    "bytes": lambda kv: kv.access.set_quota("q/", max_bytes=len(BODY)),
    "store": fill_store,
}


@pytest.fixture(params=LIMITS)
def fill(request, kv):
    """A function that leaves no space under the prefix `q/`."""
    return lambda: LIMITS[request.param](kv)


def queue_of(kv, items, **options):
    queue = Queue(kv, "q", **{"ttl": 10 * HOUR_S, "pause": HOUR_S} | options)
    for number in range(items):
        queue.add(b"%d" % number + BODY, f"{number}")
    return queue


@pytest.mark.parametrize("with_item", [False, True])
def test_a_full_queue_is_drained(kv, fill, with_item):
    queue = queue_of(kv, 4)
    fill()
    with pytest.raises(Exhausted):
        queue.add(BODY)
    assert queue.work(lambda _: COUNT, with_item=with_item) == 4
    assert kv.get("count") == "4"
    assert list(kv.list("q/")) == list(kv.list_locks()) == []


def test_small_items_of_a_full_store_can_update_a_json_counter(kv):
    queue = queue_of(kv, 0)
    kv.txn(then=[queue.item(b"") for _ in range(3)])
    fill_store(kv)
    assert (
        queue.work(lambda _: operations.update("stats/orders", actions.json_add("/done", 1))) == 3
    )


def test_a_full_work_queue_and_a_full_outbox_are_drained(kv, fill):
    queue, outbox = WorkQueue(kv, "q/work"), Outbox(kv, "q/outbox")
    kv.txn(then=[queue.item("ann", BODY), outbox.message(BODY)])
    fill()
    (message,) = outbox.pending()
    assert outbox.settle(message, COUNT)
    fill()
    assert not outbox.settle(message, COUNT)
    assert queue.work(lambda *_: COUNT) == 1
    assert kv.get("count") == "2"


def test_delayed_items_of_a_full_queue_are_drained(store, kv, fill):
    queue = queue_of(kv, 4)
    queue.work(fail)
    store.advance(HOUR_S + 1)
    fill()
    assert queue.work(lambda _: COUNT) == 4
    assert list(kv.list("q/")) == []


def test_an_item_in_progress_is_completed_when_the_space_runs_out(kv, fill):
    assert queue_of(kv, 1).work(lambda _: [fill(), COUNT]) == 1


def test_a_failing_item_of_a_full_queue_becomes_a_dead_letter_and_blocks_nothing(kv):
    queue, seen = queue_of(kv, 4, tries=1), []
    LIMITS["keys"](kv)
    assert queue.work(lambda body: seen.append(body[:1]) or 1 / int(body[:1])) == 3
    assert seen == [b"0", b"1", b"2", b"3"]
    assert [each.item_id for each in queue.dead()] == ["0"]


def test_failures_that_cannot_be_recorded_are_retried_only_after_their_pause(store, kv):
    queue, seen = queue_of(kv, 0), []
    kv.txn(then=[queue.item(b"") for _ in range(40)])
    fill_store(kv)
    for _ in range(2):
        assert queue.work(lambda body: seen.append(body) or fail()) == 0
    assert len(seen) == 40
    assert not queue.wait(0.05)
    store.advance(HOUR_S + 1)
    assert queue.work(lambda _: COUNT) == 40


def test_a_result_waits_until_other_items_have_freed_space(kv):
    queue, results = queue_of(kv, 3), [LARGE, None, None]
    fill_store(kv)
    assert queue.work(lambda _: results.pop(0)) == 3
    assert kv.get("result") is not None


def test_a_result_without_space_makes_work_raise_and_run_wait(kv, caplog):
    queue, stop, seen = queue_of(kv, 1), threading.Event(), []
    fill_store(kv)
    with pytest.raises(NoSpace):
        queue.work(lambda _: LARGE)
    with ThreadPoolExecutor(1) as pool:
        loop = pool.submit(queue_of(kv, 0).run, lambda _: seen.append(1) or LARGE, stop=stop)
        try:
            until(lambda: caplog.records)
            kv.delete_prefix("filler/")
            until(lambda: kv.get("result"))
        finally:
            stop.set()
        loop.result(LIMIT_S)
    assert seen == [1]


def test_a_full_store_refuses_every_transaction_that_could_grow_it(kv):
    revision = kv.put("item", BODY).mod_revision
    fill_store(kv)
    is_same, delete = mod_revision("item") == revision, operations.delete("item")
    for when, then, orelse in [
        (is_same, [COUNT], []),
        (is_same, [delete, LARGE], []),
        (is_same, [delete, operations.update("result", actions.append(BODY))], []),
        (is_same, [delete, operations.txn(when=exists("x"), orelse=[LARGE])], []),
        (is_same, [operations.txn(when=exists("x"), then=[delete]), COUNT], []),
        (is_same, [delete], [COUNT]),
        (is_same | exists("item"), [delete, COUNT], []),
        (mod_revision("item") == revision + 1_000, [delete, LARGE], []),
        (None, [delete, COUNT], []),
    ]:
        with pytest.raises(NoSpace):
            kv.txn(when=when, then=then, orelse=orelse)


# -- Failing items


def test_operations_beyond_a_quota_fail_only_their_item(kv):
    kv.access.set_quota("result", max_bytes=10)
    queue, results = queue_of(kv, 2, tries=1), [LARGE, COUNT]
    assert queue.work(lambda _: results.pop(0)) == 1
    assert [each.error.partition("(")[0] for each in queue.dead()] == ["QuotaExceeded"]


def test_an_item_that_waits_for_its_id_blocks_nothing_and_wakes_no_worker(store, kv):
    queue, seen = queue_of(kv, 0), []
    kv.txn(then=[queue.item(b"old", f"{number}") for number in range(40)])
    queue.work(fail)
    kv.txn(then=[queue.item(b"new", f"{number}") for number in [*range(40), 99]])
    assert queue.work(seen.append) == 1
    assert not queue.wait(0.05)
    store.advance(HOUR_S + 1)
    assert queue.work(seen.append) == 80


def test_a_work_queue_serves_the_other_keys_and_raises_the_first_error(kv):
    kv.set_invariant(prefix="stock", minimum=0)
    queue, too_long = WorkQueue(kv, "q"), "x" * 600
    keys = ["rejected", "raises", too_long, "good"]
    for key in 2 * keys:
        queue.add(key, b"")
    results = {"rejected": operations.update("stock", actions.add(-1)), "good": COUNT}
    with pytest.raises(InvariantViolated):
        queue.work(lambda key, _: results[key])
    assert [len(queue.waiting(key)) for key in keys] == [2, 2, 2, 0]


def test_a_work_queue_does_not_try_every_key_in_an_outage(store, kv):
    queue = WorkQueue(kv, "q")
    kv.txn(then=[queue.item(f"{number}", b"") for number in range(100)])
    with pytest.raises((Unavailable, OutcomeUnknown)):
        queue.work(lambda *_: store.cut())
    store.heal()
    assert kv.metrics().calls < 30


def test_a_work_queue_serves_a_quiet_key_although_another_never_runs_empty(kv):
    queue, served = WorkQueue(kv, "q"), []
    for key in "busy", "quiet":
        queue.add(key, b"")

    def handle(key, _):
        served.append(key)
        assert len(served) < 10, "the busy key keeps the worker"
        queue.add("busy", b"")

    queue.work(handle)
    assert served == ["busy", "quiet"]


def test_a_drain_ends_although_messages_keep_arriving(kv):
    outbox, delivered = Outbox(kv, "q"), []
    kv.txn(then=[outbox.message(b"old") for _ in range(3)])

    def deliver(_, body):
        delivered.append(body)
        assert body == b"old"
        kv.txn(then=[outbox.message(b"new", f"0-{len(delivered)}")])

    assert outbox.drain(deliver) == 3


def test_a_failing_message_blocks_the_later_messages(kv):
    outbox = Outbox(kv, "q")
    kv.txn(then=[outbox.message(b"%d" % number) for number in range(-10, 10)])
    with pytest.raises(ZeroDivisionError):
        outbox.drain(lambda message_id, body: UUID(message_id).int / int(body))
    assert [int(each.value) for each in outbox.pending()] == [*range(10)]


def test_messages_that_are_replaced_together_during_a_drain_keep_their_order(kv):
    outbox, delivered = Outbox(kv, "q"), []
    kv.txn(then=[outbox.message(b"old", each) for each in "abc"])
    changes = [operations.delete("q/b"), *(outbox.message(b"new", each) for each in "ac")]

    def deliver(message_id, body):
        if not delivered:
            kv.txn(then=changes)
        delivered.append((message_id, body))

    assert [outbox.drain(deliver), outbox.drain(deliver)] == [0, 2]
    assert delivered == [("a", b"old"), ("a", b"new"), ("c", b"new")]


def test_a_drainer_that_keeps_losing_races_lists_the_outbox_once(kv, monkeypatch):
    outbox, delivered = Outbox(kv, "q"), []
    kv.txn(then=[outbox.message(b"", f"{number}") for number in range(10)])
    listed = count_listed(kv, monkeypatch)

    def deliver(message_id, _):
        delivered.append(number := int(message_id))
        kv.txn(then=[operations.delete(f"q/{each}") for each in (number, number + 1)])

    assert (outbox.drain(deliver), delivered) == (0, [0, 2, 4, 6, 8])
    assert len(listed) == 10


def test_a_poll_for_a_receiver_that_is_down_reads_only_the_oldest_message(kv, monkeypatch):
    delivered = []
    for each in "cab":
        kv.txn(then=[Outbox(kv, "q").message(b"old", each)])
    with pytest.raises(ConnectionError):
        Outbox(kv, "q").drain(fail)
    listed = count_listed(kv, monkeypatch)
    for _ in range(2):
        with pytest.raises(ConnectionError):
            Outbox(kv, "q").drain(fail)
    assert listed == []
    kv.put("q/c", "new")
    assert Outbox(kv, "q").drain(lambda *message: delivered.append(message)) == 3
    assert delivered == [("c", b"new"), ("a", b"old"), ("b", b"old")]


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_a_failed_message_that_is_no_longer_the_oldest_does_not_come_first(kv, is_rewritten):
    outbox, delivered = Outbox(kv, "q"), []
    kv.txn(then=[outbox.message(b"", each) for each in "ab"])
    with pytest.raises(ConnectionError):
        outbox.drain(fail)
    kv.delete("q/a")
    if is_rewritten:
        kv.put("q/a", "")
    outbox.drain(lambda message_id, _: delivered.append(message_id))
    assert delivered == ["b", "a"][: 1 + is_rewritten]


@pytest.mark.parametrize("replaced", "ab")
def test_a_replaced_message_stays_ahead_of_a_later_one_that_has_failed(kv, replaced):
    outbox, delivered = Outbox(kv, "q"), []
    kv.txn(then=[outbox.message(b"", each) for each in "abc"])
    with pytest.raises(ConnectionError):
        outbox.drain(lambda name, _: fail() if name == "c" else kv.put(f"q/{replaced}", "new"))
    outbox.drain(lambda message_id, _: delivered.append(message_id))
    assert delivered == [replaced, "c"]


def test_an_idle_worker_does_not_list_the_backlog_of_locked_keys(kv, other, monkeypatch):
    queue, served = WorkQueue(kv, "q"), []
    for key in "b", "d":
        kv.txn(then=[queue.item(key, b"") for _ in range(200)])
    listed = count_listed(kv, monkeypatch)
    with other.lock("q/b", ttl=HOUR_S), other.lock("q/d", ttl=HOUR_S):
        assert queue.work(fail) == 0
        assert len(listed) <= 64
        for key in (free := ["e", "b0", "b.", "a", "c"]):
            queue.add(key, b"")
        queue.work(lambda key, _: served.append(key))
    assert sorted(served) == sorted(free)


def test_a_message_that_is_replaced_during_every_listing_is_still_delivered(kv, monkeypatch):
    outbox, delivered, get_many = Outbox(kv, "q"), [], kv.get_many
    kv.txn(then=[outbox.message(b"old", each) for each in "ab"])
    monkeypatch.setattr(kv, "get_many", lambda keys: kv.put(keys[0], "new") and get_many(keys))
    assert outbox.drain(lambda *message: delivered.append(message)) == 2
    assert delivered == [("a", b"new"), ("b", b"new")]


@pytest.mark.parametrize("handle", [fail, lambda *_: [operations.txn(when=exists("missing"))]])
def test_a_poll_does_not_list_the_backlog_of_a_failing_key(kv, monkeypatch, handle):
    served = []
    kv.txn(then=[WorkQueue(kv, "q").item("k", b"%d" % number) for number in range(200)])
    with pytest.raises((ConnectionError, ConditionFailed)):
        WorkQueue(kv, "q").work(handle)
    listed = count_listed(kv, monkeypatch)
    with pytest.raises((ConnectionError, ConditionFailed)):
        WorkQueue(kv, "q").work(handle)
    assert len(listed) <= 32
    assert WorkQueue(kv, "q").work(lambda _, body: served.append(int(body))) == 200
    assert served == [*range(200)]


def test_a_failed_item_that_was_completed_and_added_again_does_not_come_first(kv, other):
    queue, served = WorkQueue(kv, "q"), []
    kv.txn(then=[queue.item("k", each.encode(), each) for each in "ab"])
    with pytest.raises(ConnectionError):
        queue.work(fail)
    other.delete("q/k/a")
    other.put("q/k/a", "a")
    queue.work(lambda _, body: served.append(body))
    assert served == [b"b", b"a"]


def test_a_worker_finds_every_key_between_long_backlogs(kv):
    queue, counts = WorkQueue(kv, "q"), {"a": 40, "a.": 1, "a0": 70, "b": 32, "c": 1}
    kv.txn(then=[queue.item(key, b"") for key, items in counts.items() for _ in range(items)])
    assert queue.work(lambda *_: None) == sum(counts.values())


def test_the_log_escapes_the_id_of_a_failed_item(kv, caplog):
    queue = queue_of(kv, 0)
    kv.txn(then=[queue.item(b"", "a\x1b[2Jb")])
    queue.work(fail)
    assert r"a\x1b[2Jb" in caplog.messages[0]


# -- Requests per item


def test_a_pool_does_not_try_every_token_that_a_rival_has_sold(kv, other):
    pool = TokenPool(kv, "q")
    pool.mint([f"{number}" for number in range(65)])
    assert pool.take("first")
    assert TokenPool(other, "q").take("rest", 64)
    assert requests(kv, lambda: pool.take("late")) <= 4


def test_an_order_that_always_loses_gives_up_and_names_the_remedy(kv, other, monkeypatch):
    pool, rival, numbers, txn = TokenPool(kv, "q"), TokenPool(other, "q"), count(), kv.txn
    pool.mint(["first"])

    def after_a_rival(**options):
        number = next(numbers)
        assert TokenPool(other, "q").take(f"rival {number}")
        rival.mint([f"{number}"])
        return txn(**options)

    monkeypatch.setattr(kv, "txn", after_a_rival)
    with pytest.raises(Conflict, match=r"same `lock\(\)` in every buyer"):
        pool.take("slow")
    assert kv.get("q/orders/slow") is None


@pytest.mark.parametrize(
    ("item", "work"),
    [
        (lambda kv, _: Queue(kv, "q").item(b""), lambda kv: Queue(kv, "q", ttl=HOUR_S).work),
        (lambda kv, _: Outbox(kv, "q").message(b""), lambda kv: Outbox(kv, "q").drain),
        (
            lambda kv, key: WorkQueue(kv, "q").item(key, b""),
            lambda kv: WorkQueue(kv, "q", ttl=HOUR_S).work,
        ),
    ],
    ids=["Queue", "Outbox", "WorkQueue"],
)
def test_a_worker_does_not_try_every_item_that_a_rival_has_completed(kv, other, item, work):
    kv.txn(then=[item(kv, f"{number}") for number in range(30)])
    assert requests(kv, lambda: work(kv)(lambda *_: work(other)(lambda *_: None))) <= 15
    assert list(kv.list("q/")) == []


def test_many_delayed_items_are_listed_rarely(store, kv, monkeypatch):
    frozen = [store.now()]
    for page in range(20):
        ids = [f"{page}-{number}" for number in range(125)]
        markers = [operations.put(f"q/held/{each}", "") for each in ids]
        kv.txn(then=markers + [operations.put(f"q/away/{each}/1", "") for each in ids])
    with Client(store.endpoints, clock=lambda: frozen[0]) as worker:
        queue = Queue(worker, "q")
        assert queue.work(fail) == 0
        kv.delete("q/held/7-7")
        listed = count_listed(worker, monkeypatch)
        frozen[0] += 2
        assert queue.work(fail) == 0  # only a full listing notices a marker that was deleted
        assert len(listed) < 500
        frozen[0] += 1
        assert queue.work(lambda _: None) == 1


RATE = {"limit": 100, "window": HOUR_S, "batch": 50, "spend_within": HOUR_S}


def test_batches_follow_the_demand(store, kv):
    limiters = [RateLimiter(kv, "q", **RATE) for _ in range(16)]
    assert requests(kv, lambda: [limiters[0].take() for _ in range(64)]) <= 8
    assert sum(limiters[0].take() for _ in range(50)) == 36
    store.advance(3 * HOUR_S)
    assert all(each.take() for each in 3 * limiters)


@pytest.mark.asyncio
async def test_concurrent_callers_do_not_each_take_a_batch(store, kv):
    async with AsyncClient(store.endpoints) as client:
        limiter = AsyncRateLimiter(client, "q", **RATE)
        for _ in range(2):
            assert all(await asyncio.gather(*(limiter.take() for _ in range(10))))
    assert len(list(kv.list("q/"))) <= 40
