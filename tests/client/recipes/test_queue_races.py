"""The guarantees of the queues and the outbox, under the race finder."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

from kvraft_client import AsyncClient, operations
from kvraft_client.conditions import exists
from kvraft_client.recipes import AsyncQueue, Outbox, Queue, WorkQueue
from tests.harness.tiers import sampled
from tests.support.client.recipe_races import has_duplicates, record, recorded, retried, stored

pytestmark = pytest.mark.tier("slow")


def fail(*_):
    raise ConnectionError


# -- Outbox


def test_a_message_is_delivered_in_order_if_and_only_if_it_was_committed(explore):
    def scenario(race):
        outbox, delivered = Outbox(race.kv, "r"), []

        def produce():
            race.kv.txn(when=exists("missing"), then=[outbox.message(b"never")])
            race.kv.txn(then=[record(b"cancelled"), outbox.message(b"cancelled", "order")])

        def drain():
            Outbox(race.kv, "r").drain(lambda _, body: delivered.append(body))

        race.kv.txn(then=[outbox.message(b"paid", "order")])
        race.kv.txn(then=[outbox.message(each) for each in (b"1", b"2", b"3")])
        race.run(produce=produce, drain=drain)
        drain()
        assert set(delivered) - {b"paid"} == {b"1", b"2", b"3", *recorded(race)}
        assert recorded(race) or b"paid" in delivered
        numbers = [each for each in delivered if each.isdigit()]
        assert numbers == sorted(numbers)
        assert outbox.pending() == []

    explore(scenario)


def test_a_message_is_settled_once_although_its_id_is_used_again(explore):
    def scenario(race):
        def settle():
            outbox = Outbox(race.kv, "r")
            for message in outbox.pending():
                retried(race, outbox.settle, message, record(message.value))

        def settle_and_reuse():
            settle()
            race.kv.txn(then=[Outbox(race.kv, "r").message(b"second", "1")])

        race.kv.txn(then=[Outbox(race.kv, "r").message(b"first", "1")])
        told = race.run(ann=settle, bob=settle_and_reuse)
        settle()
        assert recorded(race) in ([b"first", b"second"], "bob" in told or [b"first"])

    explore(scenario, "lost_response")


# -- WorkQueue


def ordered(race):
    return WorkQueue(race.kv, "r", ttl=2)


def test_the_items_of_a_key_are_completed_once_and_in_order_beside_a_failing_key(explore):
    def scenario(race):
        handled = []

        def handle(key, body):
            return fail() if key == "bad" else handled.append(body) or record(body)

        def work():
            with suppress(ConnectionError):
                ordered(race).work(handle)

        item = ordered(race).item
        race.kv.txn(then=[item("bad", b""), item("good", b"1"), item("good", b"2")])
        race.run(ann=work, bob=work)
        if race.fault:
            race.sleep(3)
            work()
        assert recorded(race) == [b"1", b"2"]
        assert race.fault or handled == [b"1", b"2"]
        assert len(ordered(race).waiting("bad")) == 1

    explore(scenario)


def test_a_replacement_is_completed_in_its_position_and_a_repeated_add_only_once(explore):
    def scenario(race):
        def produce():
            race.kv.txn(then=[ordered(race).item("key", b"new", "1")])
            for _ in range(2):
                retried(race, ordered(race).add, "key", b"3", "3")

        def work():
            ordered(race).work(lambda _, body: record(body))

        ordered(race).add("key", b"old", "1")
        ordered(race).add("key", b"2", "2")
        told = race.run(produce=produce, work=work)
        race.sleep(3)
        work()
        assert not has_duplicates(recorded(race))
        assert "produce" not in told or b" ".join(recorded(race)) in (b"new 2 3", b"old 2 new 3")

    explore(scenario)


@pytest.mark.tier("release")
def test_a_worker_that_has_lost_the_lock_completes_no_item(explore):
    def scenario(race):
        handled = []

        def work():
            ordered(race).work(lambda _, body: handled.append(body) or record(body))

        def take_over():
            with race.kv.lock("r/key", ttl=2) as lock:
                return bool(handled) and not recorded(race) and lock.check()

        ordered(race).add("key", b"1")
        was_interrupted = race.run(work=work, rival=take_over).get("rival")
        assert not (was_interrupted and recorded(race))

    explore(scenario, "stall")


# -- Queue


def queue(race, tries=9):
    return Queue(race.kv, "r", tries=tries, pause=1, ttl=2)


def finish(race, tries=9):
    """Complete the remaining items, and return the bodies of the completed and the dead items."""
    for _ in range(4):
        if not any(key.startswith(("ready/", "away/", "held/")) for key in stored(race, "r/")):
            return sorted(recorded(race) + [each.body for each in queue(race).dead()])
        race.sleep(3)
        queue(race, tries).work(record)
    raise AssertionError(f"the queue is stuck: {stored(race, 'r/')}")


@pytest.mark.tier("release")
@pytest.mark.parametrize("is_full", [False, True], ids=["with_space", "full"])
def test_each_item_has_its_effect_once_and_a_failing_item_blocks_nothing(explore, is_full):
    def scenario(race):
        handled = []

        def handle(body):
            return fail() if body == b"bad" else handled.append(body) or record(body)

        async def work_with_asyncio():
            async with AsyncClient.from_env() as kv:
                return await AsyncQueue(kv, "r", pause=1, ttl=2).work(handle)

        race.kv.txn(then=[queue(race).item(each) for each in (b"bad", b"good")])
        if is_full:
            race.kv.access.set_quota("r/", max_keys=2)
        told = race.run(ann=lambda: queue(race).work(handle), bob=work_with_asyncio)
        assert race.fault or (sum(told.values()), recorded(race)) == (1, [b"good"])
        assert race.fault or handled == [b"good"]
        assert finish(race) == [b"bad", b"good"]

    explore(scenario)


def test_an_item_in_place_has_its_effect_once_when_space_appears(explore):
    def scenario(race):
        def free_and_work():
            race.kv.delete("r/filler")
            queue(race).work(record)

        race.kv.txn(then=[queue(race).item(b"1"), operations.put("r/filler", "")])
        race.kv.access.set_quota("r/", max_keys=2)
        race.run(ann=lambda: queue(race).work(record), bob=free_and_work)
        assert finish(race) == [b"1"]

    explore(scenario)


@pytest.mark.tier("release")
def test_only_the_latest_attempt_can_write_with_its_fence(explore):
    def scenario(race):
        def handle(item):
            race.kv.txn(then=[record(b"%d" % item.attempt)], fence=item.fence)
            return record(b"done")

        def work():
            queue(race).work(handle, with_item=True)

        queue(race).add(b"done")
        race.run(ann=work, bob=work)
        assert finish(race) == recorded(race)
        assert recorded(race).count(b"done") == 1

    explore(scenario, "stall")


@pytest.mark.tier("release")
def test_a_lost_message_before_the_handler_costs_no_attempt(explore):
    def scenario(race):
        handled = []

        def work():
            queue(race, tries=1).work(
                lambda it: handled.append(it) or record(it.body), with_item=True
            )

        queue(race).add(b"1", "1")
        race.run(work=work, add=lambda: queue(race).add(b"2", "1"))
        assert finish(race, tries=1) in ([b"1"], [b"1", b"2"])
        assert race.fault in ("stall", "crash") or handled or recorded(race) == [b"1"]

    explore(scenario, "lost_response", "late_request")


@pytest.mark.parametrize("tries", sampled([1, 2], 1))
def test_an_item_that_was_taken_survives_another_item_with_its_id(explore, tries):
    def scenario(race):
        def reuse():
            new = [queue(race).item(b"new", "1"), operations.put("added/new", "new")]
            race.kv.txn(when=~exists("r/ready/1/0"), then=new)
            queue(race, tries).work(fail)

        queue(race).add(b"old", "1")
        race.run(work=lambda: queue(race, tries).work(fail), reuse=reuse)
        assert finish(race, tries) == [*stored(race, "added/").values(), b"old"]

    explore(scenario)


@pytest.mark.tier("release")
def test_a_slow_sweep_does_not_replace_a_later_item_with_the_same_id(explore):
    def scenario(race):
        def complete_and_reuse():
            queue(race).work(record)
            if is_added := queue(race).add(b"new", "1"):
                queue(race).work(fail)
                race.kv.delete("r/held/1")  # the pause ends
            return is_added

        race.kv.put("r/away/1/1", "old")
        told = race.run(work=lambda: queue(race).work(record), reuse=complete_and_reuse)
        assert finish(race) in ([b"new", b"old"], told.get("reuse") or [b"old"])

    explore(scenario)


@pytest.mark.tier("release")
@pytest.mark.parametrize("discards", [False, True])
def test_reviving_a_dead_letter_destroys_no_other_item(explore, discards):
    def scenario(race):
        def reuse():
            is_discarded = discards and queue(race).discard("1")
            is_added = race.kv.txn(
                when=~exists("r/ready/1/0"), then=[queue(race).item(b"new", "1")]
            )
            queue(race, tries=1).work(fail)
            return [b"new"] * bool(is_added) + [b"old"] * (not is_discarded)

        queue(race).add(b"old", "1")
        queue(race, tries=1).work(fail)
        told = race.run(revive=lambda: retried(race, queue(race).revive, "1"), reuse=reuse)
        bodies = finish(race)
        assert bodies == told.get("reuse", sorted(set(bodies)))

    explore(scenario)


def test_a_worker_loop_survives_every_fault_and_misses_no_item(explore):
    def scenario(race):
        handled = []

        def produce():
            retried(race, race.kv.txn, then=[item], idempotency_key="item")

        def work():
            stop = SimpleNamespace(is_set=lambda: bool(handled) or race.fault == "crash")
            queue(race).run(lambda body: handled.append(body) or record(body), stop=stop)

        item = queue(race).item(b"1")
        race.run(work=work, produce=produce)
        assert not race.errors
        assert finish(race) == [b"1"] or race.fault == "crash"

    explore(scenario, "lost_response")
