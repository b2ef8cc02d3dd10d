"""The race finder convicts wrong programs, passes their corrections, and tries every order."""

import asyncio
import os
import threading
from contextlib import suppress
from functools import cache, partial
from itertools import permutations

import pytest

from kvraft_client import (
    NOT_GIVEN,
    AsyncClient,
    Client,
    LockTimeout,
    OutcomeUnknown,
    ProtectionLost,
    actions,
    operations,
)
from kvraft_client._backends import runtime
from kvraft_client.conditions import exists, mod_revision
from kvraft_client.settings import Settings
from kvraft_client.testing import RaceFound, find_races

pytestmark = pytest.mark.tier("slow")

ALL_FAULTS = ["lost_response", "lost_request", "stall", "crash"]


def check_then_act(race, *, is_fixed):
    def book(name):
        with Client.from_env() as kv:
            if kv.get("seat") is not None:
                return False
            if is_fixed:
                return bool(kv.try_cas("seat", name, expect_absent=True))
            kv.put("seat", name)
            return True

    sold = race.run(ann=lambda: book("ann"), bob=lambda: book("bob"))
    assert sum(sold.values()) == 1


def blind_retry(race, *, is_fixed):
    def order():
        key = "order-1" if is_fixed else None
        race.kv.put("order", "new")
        try:
            race.kv.update("balance", actions.add(-80), idempotency_key=key)
        except OutcomeUnknown:
            race.kv.update("balance", actions.add(-80), idempotency_key=key)

    race.kv.put("balance", "200")
    done = race.run(shop=order)
    assert int(race.kv.get("balance").value) == 200 - 80 * len(done)


def assumed_success(race, *, is_fixed):
    def save():
        with suppress(*(() if is_fixed else (OutcomeUnknown,))):
            race.kv.put("order", "new")

    if race.run(shop=save):
        assert race.kv.get("order")
    else:
        assert isinstance(race.errors["shop"], OutcomeUnknown)


def unfenced_write(race, *, is_fixed):
    def add():
        with race.kv.lock("count") as lock:
            count = int(race.kv.get("count").value)
            race.kv.put("count", str(count + 1), fence=lock if is_fixed else NOT_GIVEN)

    race.kv.put("count", "0")
    done = race.run(ann=add, bob=add)
    assert len(done) <= int(race.kv.get("count").value)


def async_unfenced_write(race, *, is_fixed):
    async def add():
        async with AsyncClient.from_env() as kv, kv.lock("count") as lock:
            count = int((await kv.get("count")).value)
            await kv.put("count", str(count + 1), fence=lock if is_fixed else NOT_GIVEN)

    race.kv.put("count", "0")
    done = race.run(ann=add, bob=add)
    assert len(done) <= int(race.kv.get("count").value)


def checked_external_write(race, *, is_fixed):
    def write():
        with race.kv.lock("file") as lock:
            token = lock.token
            race.kv.get("content")
            if not is_fixed or token > max(tokens, default=0):
                tokens.append(token)

    tokens = []
    race.run(ann=write, bob=write)
    assert tokens == sorted(tokens)


def lock_by_ttl(race, *, is_fixed):
    def work(name):
        if race.kv.try_cas("lock", name, expect_absent=True, ttl=30):
            when = f'value("lock") == "{name}"' if is_fixed else exists("lock")
            done = race.kv.txn(when=when, then=[operations.get("lock"), operations.delete("lock")])
            assert not done.succeeded or done.results[0].value == name.encode()

    race.run(ann=lambda: work("ann"), bob=lambda: work("bob"))


def outbox(race, *, is_fixed):
    """Without `is_fixed`, `drain` can delete a message that replaced the one that it delivered."""

    def produce():
        for body in (b"paid", b"cancelled"):
            race.kv.put("outbox/order-1", body)

    def drain():
        for entry in list(race.kv.list("outbox/")):
            delivered.append(entry.value)
            when = mod_revision(entry.key) == entry.mod_revision if is_fixed else exists(entry.key)
            race.kv.txn(when=when, then=[operations.delete(entry.key)])

    delivered = []
    race.run(producer=produce, drainer=drain)
    drain()
    assert b"cancelled" in delivered


def transfer(race, *, is_fixed):
    def move():
        steps = [operations.delete("from"), operations.put("to", "coin")]
        if is_fixed:
            race.kv.txn(then=steps)
            return
        try:
            race.kv.txn(then=steps[:1])
        finally:
            race.kv.txn(then=steps[1:])

    race.kv.put("from", "coin")
    race.run(mover=move)
    assert bool(race.kv.get("from")) != bool(race.kv.get("to"))


def missed_event(race, *, is_fixed):
    def wait():
        if race.kv.get("flag") is None:
            with race.kv.watch("flag", current=is_fixed) as watch:
                was_set = bool(signalled)
                assert watch.next(timeout=5) or not was_set

    signalled = []
    race.run(waiter=wait, setter=lambda: signalled.append(race.kv.put("flag", "up")))


def retry_after_a_timeout(race, *, is_fixed):
    async def charge():
        async with AsyncClient.from_env() as kv:
            add = partial(kv.update, "n", actions.add(1), idempotency_key="1" if is_fixed else None)
            try:
                await asyncio.wait_for(add(), 0.05)
            except TimeoutError:
                await add()

    race.run(shop=charge)
    assert race.kv.get("n").value == b"1"


def sleeping_task(race, *, is_fixed):
    async def add(kv, delay_s):
        await asyncio.sleep(delay_s)
        if is_fixed:
            await kv.update("n", actions.add(1))
        else:
            await kv.put("n", str(int((await kv.get("n")).value) + 1))

    async def both():
        async with AsyncClient.from_env() as kv:
            await asyncio.gather(add(kv, 0), add(kv, 0.001))

    race.kv.put("n", "0")
    race.run(app=both)
    assert race.kv.get("n").value == b"2"


def detached_task(race, *, is_fixed):
    async def later():
        await asyncio.sleep(0.01)
        assert await cached(AsyncClient).get("key") or is_fixed

    async def start():
        tasks.add(task := asyncio.create_task(later()))
        task.add_done_callback(tasks.discard)

    tasks = set()
    race.run(app=start)


def lock_of_the_setup(race, *, is_fixed):
    def take_over():
        if race.kv.try_lock("leader"):
            return race.kv.put("config", "new")
        return None

    kv = race.kv
    lock = kv.lock("leader").acquire()
    fence = lock if is_fixed else NOT_GIVEN
    results = race.run(old=lambda: kv.put("config", "old", fence=fence), new=take_over)
    assert not results.get("new") or kv.get("config").value == b"new"


PROGRAMS = [
    (retry_after_a_timeout, []),
    (sleeping_task, []),
    (detached_task, []),
    (lock_of_the_setup, ["stall"]),
    (check_then_act, []),
    (blind_retry, ["lost_response"]),
    (assumed_success, ["lost_request"]),
    (unfenced_write, ["stall"]),
    (async_unfenced_write, ["stall"]),
    (checked_external_write, ["stall"]),
    (lock_by_ttl, ["stall"]),
    (outbox, []),
    (transfer, ["crash"]),
    (missed_event, []),
]


def failure_of(scenario, **options):
    with pytest.raises(RaceFound) as caught:
        find_races(scenario, **options)
    return caught.value


def steps_of(found):
    return str(found).split("\n\n")[1].splitlines()


@pytest.mark.parametrize("replays", [2, pytest.param(20, marks=pytest.mark.long)])
@pytest.mark.parametrize(("program", "faults"), PROGRAMS)
def test_a_wrong_program_is_convicted_and_its_failure_replays(program, faults, replays):
    wrong = partial(program, is_fixed=False)
    found = failure_of(wrong, faults=faults)
    assert isinstance(found.__cause__, AssertionError)
    assert ("!" in found.replay) == bool(faults)
    for _ in range(replays):
        assert steps_of(failure_of(wrong, replay=found.replay)) == steps_of(found)


@pytest.mark.tier("release")
@pytest.mark.parametrize("is_bounded", [True, pytest.param(False, marks=pytest.mark.long)])
@pytest.mark.parametrize(("program", "faults"), PROGRAMS)
def test_a_corrected_program_passes(program, faults, is_bounded):
    limit = {"max_switches": int("stall" not in faults)} if is_bounded else {"reduce": True}
    search = find_races(partial(program, is_fixed=True), faults=faults, **limit)
    assert all(search.faults[name] for name in faults)


@pytest.mark.parametrize("switches", [0, pytest.param(1, marks=pytest.mark.long)])
@pytest.mark.parametrize("program", [unfenced_write, async_unfenced_write])
@pytest.mark.tier("release")
def test_a_fenced_write_survives_every_fault_and_no_thread_is_left(program, switches):
    before = set(threading.enumerate())
    search = find_races(partial(program, is_fixed=True), faults=ALL_FAULTS, max_switches=switches)
    assert all(search.faults.values())
    for thread in set(threading.enumerate()) - before:
        thread.join(30)
        assert not thread.is_alive()


@pytest.mark.parametrize("kind", ["lock", "election", "lease"])
@pytest.mark.parametrize("is_caught", [False, True])
def test_only_an_uncaught_protection_lost_is_also_suppressed(kind, is_caught):
    def scenario(race):
        def work():
            held = race.kv.lease(ttl=10) if kind == "lease" else getattr(race.kv, kind)("job")
            with suppress(*[ProtectionLost] * is_caught):
                with held:
                    faults.append(race.fault)
                    race.kv.get("input")
                    faults.append(race.fault)
                return "sent"

        faults = []
        assert (race.run(ann=work).get("ann"), faults) != ("sent", [None, "stall"])

    if is_caught:
        assert find_races(scenario, faults=["stall"]).is_complete
    else:
        found = failure_of(scenario, faults=["stall"])
        assert found.replay.startswith("!unreported:ann ")
        assert "suppresses the ProtectionLost of ann" in str(found)


def test_a_failure_lists_each_call_with_its_function_line_and_result():
    first = check_then_act.__code__.co_firstlineno
    get, put = (f"test_finder.py:{first + each}" for each in (3, 7))
    found = failure_of(partial(check_then_act, is_fixed=False))
    assert [" ".join(each.split()) for each in steps_of(found)] == [
        f'1. ann {get} get "seat" -> absent',
        f'2. bob {get} get "seat" -> absent',
        f'3. bob {put} put "seat" "bob" -> ok',
        "bob returns True",
        f'4. ann {put} put "seat" "ann" -> ok',
        "ann returns True",
    ]
    assert 'replay="ann bob bob ann"' in str(found)


def orders_of(write, names, **options):
    """Return the search, and the order in which each run's writes were applied."""

    def scenario(race):
        written = race.run(**{name: partial(write, race) for name in names})
        applied = sorted((each.mod_revision, name) for name in names for each in written[name])
        orders.append("".join(name for _, name in applied))

    orders = []
    return find_races(scenario, **options), orders


def two_puts(race):
    return [race.kv.put("key", "1"), race.kv.put("key", "2")]


@pytest.mark.tier("release")
def test_the_90_orders_of_whole_turns_come_first_and_suffice_for_a_pass_with_a_notice(capsys):
    search, orders = orders_of(two_puts, "abc", max_runs=90)
    assert (search.runs, search.is_complete, search.is_complete_for_store) == (90, False, False)
    assert "max_runs=90" in capsys.readouterr().err
    assert set(orders) == set(map("".join, permutations("aabbcc")))
    switches = [sum(2 * name not in order for name in "abc") for order in orders]
    assert switches == sorted(switches)


def test_a_bounded_search_says_whether_it_was_complete():
    def one_put(race):
        return [race.kv.put("key", "1")]

    searches = [orders_of(one_put, "ab", max_switches=each)[0] for each in (0, 1, 4)]
    assert [each.is_complete for each in searches] == [False, False, True]
    assert searches[0].runs == 2
    extents = ["complete up to 0 switches", "complete up to 1 switch", "complete"]
    assert [str(each).partition("the search was ")[2] for each in searches] == extents


def test_a_bounded_search_that_max_runs_has_stopped_is_incomplete():
    def two_puts(race):
        return [race.kv.put("key", "1"), race.kv.put("key", "2")]

    search, _ = orders_of(two_puts, "ab", max_switches=2, max_runs=6)
    assert (search.complete_up_to, "was incomplete" in str(search)) == (None, True)


def with_a_sleep(race):
    first = race.kv.put("key", "1")
    race.sleep(1)
    return [first, race.kv.put("key", "2")]


async def with_an_async_sleep(_race):
    async with AsyncClient.from_env() as kv:
        first = await kv.put("key", "1")
        await asyncio.sleep(1)
        return [first, await asyncio.wait_for(kv.put("key", "2"), 5)]


async def on_a_thread(race):
    return await asyncio.to_thread(two_puts, race)


def with_a_fixed_address(_race):
    with Client("memory:elsewhere") as kv:
        return [kv.put(os.urandom(4).hex(), "1"), kv.put("key", os.urandom(4))]


@cache
def cached(kind):
    return kind.from_env()


def with_a_cached_client(_race):
    return [cached(Client).put("key", each) for each in "12"]


async def with_a_cached_async_client(_race):
    return [await cached(AsyncClient).put("key", each) for each in "12"]


@pytest.mark.parametrize(
    "write",
    [
        with_a_sleep,
        with_an_async_sleep,
        on_a_thread,
        with_a_fixed_address,
        with_a_cached_client,
        with_a_cached_async_client,
    ],
)
def test_every_order_is_run_for_each_style_of_program(write):
    _, orders = orders_of(write, "ab", max_runs=30)
    assert set(orders) == set(map("".join, permutations("aabb")))


def test_the_tasks_of_one_function_race_with_each_other():
    async def both():
        kv = cached(AsyncClient)
        await asyncio.gather(kv.put("key", "1"), kv.put("key", "2"))

    def scenario(race):
        race.run(app=both)
        assert race.kv.get("key").value == b"2"

    found = failure_of(scenario)
    assert all("test_finder.py" in each for each in steps_of(found))
    assert failure_of(scenario, replay=found.replay)


@pytest.mark.tier("release")
@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_cached_client_holds_locks_through_every_fault(kind):
    def add():
        with cached(kind).lock("count") as lock:
            cached(kind).update("count", actions.add(1), fence=lock)

    async def add_async():
        async with cached(kind).lock("count") as lock:
            await cached(kind).update("count", actions.add(1), fence=lock)

    def scenario(race):
        race.kv.put("count", "0")
        done = race.run(**dict.fromkeys("ab", add if kind is Client else add_async))
        assert len(done) <= int(race.kv.get("count").value)
        assert len(done) == 2 or race.fault

    find_races(scenario, faults=ALL_FAULTS, max_switches=0)


def test_a_cached_client_renews_locks_after_a_run_that_left_one_held():
    async def hold():
        async with cached(AsyncClient).lock("first", ttl=2) as lock:
            await asyncio.sleep(5)
            await lock.check()
        await cached(AsyncClient).lock("second", ttl=2).acquire()

    def scenario(race):
        race.run(app=hold)

    assert [find_races(scenario).runs for _ in range(2)] == [1, 1]


def test_settings_have_the_values_of_each_run():
    def scenario(race):
        async def read():
            return settings.get("title")

        results = race.run(reader=read, writer=lambda: race.kv.put("shop/title", "Sale"))
        seen.append(results["reader"])
        assert settings.get("title") == "Sale"

    settings, seen = Settings("shop/"), []
    find_races(scenario)
    assert set(seen) == {None, "Sale"}


def test_keepalives_are_no_choices_and_keep_a_lock_through_a_long_sleep():
    def scenario(race):
        def hold():
            with race.kv.lock("job", ttl=2) as lock:
                race.sleep(20)
                race.kv.put("job", "done", fence=lock)

        race.run(holder=hold)

    assert find_races(scenario).runs == 1


def test_a_wait_for_a_lock_times_out_and_a_ttl_expires_in_simulated_time():
    def scenario(race):
        def wait():
            with pytest.raises(LockTimeout):
                race.kv.lock("job", wait=5).acquire()

        race.kv.put("key", "1", ttl=86_400)
        with race.kv.lock("job"):
            race.run(waiter=wait)
        race.sleep(86_390)
        assert race.kv.get("key")
        race.sleep(10)
        assert race.kv.get("key") is None

    assert find_races(scenario).is_complete


@pytest.mark.tier("release")
def test_polling_functions_let_the_others_run():
    def scenario(race):
        def poll():
            while race.kv.get("flag") is None:
                pass

        race.run(a=poll, b=poll, setter=lambda: race.kv.put("flag", "up"))

    assert not find_races(scenario, max_switches=1).is_complete


def test_a_watch_sees_the_keys_of_a_crashed_function_expire():
    def scenario(race):
        def register():
            with race.kv.lease(ttl=10) as lease:
                race.kv.put("member", "up", lease=lease)

        with race.kv.watch("member") as watch:
            assert race.run(a=register) == {}
            assert [watch.next(1).cause, watch.next(1).cause] == ["request", "expired"]

    find_races(scenario, replay="a a a !crash")


def test_default_ids_and_random_numbers_repeat_and_differ_between_functions():
    def scenario(race):
        def draw():
            race.kv.get("key")
            return runtime.new_id(), runtime.random_id(), runtime.random()

        drawn.append(race.run(a=draw, b=draw))

    drawn = []
    for _ in range(2):
        find_races(scenario, replay="a b")
    assert drawn[0] == drawn[1]
    assert set(drawn[0]["a"]).isdisjoint(drawn[0]["b"])


def test_the_search_leaves_the_store_of_a_fixture_alone(kvraft_store):
    def scenario(race):
        race.run(a=lambda: kv.cas("key", "raced", expect_absent=True))

    with Client.from_env() as kv:
        kv.put("key", "kept")
        find_races(scenario)
        assert kv.get("key").value == b"kept"
    assert os.environ["KVRAFT_ENDPOINTS"] == kvraft_store.endpoints


@pytest.mark.asyncio
async def test_an_async_test_can_search_with_an_async_setup():
    def scenario(race):
        kv = AsyncClient.from_env()
        race.wait(kv.put("key", "1"))
        assert race.run(a=lambda: kv.get("key"))["a"].value == b"1"

    assert find_races(scenario).runs == 1
