"""Each kind of step and fault reveals its race, and ordinary code raises no false alarm."""

import asyncio
import json
import random
import re
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Annotated
from unittest import SkipTest
from uuid import uuid4

import anyio.from_thread
import anyio.to_thread
import pytest
from fastapi import Depends, FastAPI

from kvraft_client import AsyncClient, Client, LockLost, OutcomeUnknown, Unavailable, actions
from kvraft_client.testing import RaceFound, SearchError, find_races

pytestmark = pytest.mark.tier("slow")


def failure_of(scenario, **options):
    """Return a scenario's failure, after checking that its replay lists the same steps."""
    with pytest.raises(RaceFound) as found:
        find_races(scenario, **options)
    with pytest.raises(RaceFound) as again:
        find_races(scenario, replay=found.value.replay)
    texts = [re.sub(r'owner=".*?"', "", str(each.value)) for each in (found, again)]
    assert texts[0].split("\n\n")[1] == texts[1].split("\n\n")[1]
    return found.value


# -- Steps


def test_a_function_can_be_interrupted_before_its_first_call():
    def scenario(race):
        def save(price):
            rows.append(price)
            race.kv.put("cache", price)

        rows = []
        race.run(ann=partial(save, "1"), bob=partial(save, "2"))
        assert race.kv.get("cache") == rows[-1]

    failure_of(scenario, max_switches=1)


@pytest.mark.parametrize("event", ["call", "grant", "watch", "sleep", "async_sleep"])
def test_the_code_after_an_event_is_a_step_of_its_own(event):
    """The follower's event precedes the leader's last call, but its code can still come last."""

    def scenario(race):
        def follow():
            if event == "watch":
                with race.kv.watch("go") as watch:
                    race.kv.put("ready", "")
                    has_seen = watch.next(timeout=5)
            elif event == "grant":
                with race.kv.lock("lock"):
                    assert not has_finished or not was_waiting
                return
            else:
                has_seen = race.kv.put("ready", "")
            assert not (has_seen and has_finished)

        def lead():
            if event == "grant":
                was_waiting.extend(kv.describe_lock("lock").waiters)
                lock.release()
            if event == "grant" or kv.get("ready"):
                kv.put("go", "")
                has_finished.append(True)

        def sleep(seconds):
            started.append(seconds)
            race.sleep(seconds)
            ended.append(seconds)

        async def sleep_async(seconds):
            started.append(seconds)
            await asyncio.sleep(seconds)
            ended.append(seconds)

        kv, has_finished, was_waiting, started, ended = race.kv, [], [], [], []
        lock = kv.lock("lock").acquire()
        if "sleep" in event:
            nap = sleep if event == "sleep" else sleep_async
            race.run(a=partial(nap, 0.1), b=partial(nap, 0.2), c=partial(kv.get, "key"))
            assert (started, ended) != ([0.1, 0.2], [0.2, 0.1])
        else:
            race.run(follow=follow, lead=lead)

    assert "#pause" in failure_of(scenario, max_switches=2).replay


def test_a_function_can_start_after_an_expiry_that_another_waits_through():
    def scenario(race):
        def wait():
            with race.kv.watch("done", current=True) as watch:
                watch.next()

        def finish():
            assert race.kv.get("token")
            race.kv.put("done", "")

        race.kv.put("token", "", ttl=30)
        race.run(wait=wait, finish=finish)

    assert '"token" expires' in str(failure_of(scenario, max_switches=1))


def test_no_time_passes_while_no_function_sleeps_or_waits():
    def scenario(race):
        race.kv.put("token", "", ttl=30)
        assert all(race.run(**dict.fromkeys("ab", lambda: race.kv.get("token"))).values())

    assert find_races(scenario).is_complete


# -- Stalls and crashes


def plain(race, write):
    with race.kv.lock("export") as lock:
        write(lock.token)


def after_a_check(race, write):
    with race.kv.lock("export") as lock:
        lock.check()
        write(lock.token)


def after_a_sleep(race, write):
    with race.kv.lock("export", ttl=2) as lock:
        race.sleep(3)
        if lock.held:
            write(lock.token)


async def in_a_coroutine(_race, write):
    async with AsyncClient.from_env() as kv, kv.lock("export", ttl=2) as lock:
        await asyncio.sleep(3)
        write(lock.token)


def under_a_ttl_key(race, write):
    if created := race.kv.try_cas("export", "", expect_absent=True, ttl=30):
        write(created.entry.mod_revision)


@pytest.mark.parametrize(
    "export", [plain, after_a_check, after_a_sleep, in_a_coroutine, under_a_ttl_key]
)
@pytest.mark.tier("release")
def test_a_holder_can_stall_between_its_last_check_and_an_outside_write(export):
    def scenario(race):
        tokens = []
        race.run(**dict.fromkeys("ab", partial(export, race, tokens.append)))
        assert tokens == sorted(tokens)

    failure_of(scenario, faults=["stall"], max_switches=0)


@pytest.mark.parametrize("uses_the_client", [True, False])
def test_a_function_can_stall_at_its_start_with_a_lock_of_the_setup(uses_the_client):
    def scenario(race):
        def old():
            tokens.append(lock.token)
            (kv if uses_the_client else race.kv).get("key")

        def new():
            if taken := race.kv.try_lock("export"):
                tokens.append(taken.token)

        kv, tokens = race.kv, []
        lock = kv.lock("export").acquire()
        race.run(old=old, new=new)
        assert tokens == sorted(tokens)

    if uses_the_client:
        assert "+client" in failure_of(scenario, faults=["stall"], max_switches=0).replay
    else:
        with pytest.raises(SearchError, match="no fault"):
            find_races(scenario, faults=["stall"], max_switches=0)


def test_a_function_stalls_with_a_client_of_the_setup_that_it_uses_only_in_a_later_order():
    def scenario(race):
        def old():
            tokens.append(lock.token)
            if race.kv.get("new"):
                kv.get("key")

        def new():
            race.kv.put("new", "")
            if taken := race.kv.try_lock("export"):
                tokens.append(taken.token)

        kv, tokens = race.kv, []
        lock = kv.lock("export").acquire()
        race.run(old=old, new=new)
        assert tokens == sorted(tokens)

    assert "+client" in failure_of(scenario, faults=["stall"], max_switches=0).replay


def test_a_stall_can_end_a_short_lock_while_a_long_lock_remains():
    def scenario(race):
        def old():
            with race.kv.lock("long", ttl=60) as long, race.kv.lock("short", ttl=5) as short:
                race.kv.put("token", str(short.token), fence=long)

        def new():
            if short := race.kv.try_lock("short"):
                tokens.append(short.token)
                race.kv.put("token", str(tokens[0]))
                short.release()

        tokens = []
        race.run(old=old, new=new)
        assert "new" in race.errors or not tokens or int(race.kv.get("token").value) >= tokens[0]

    assert "!stall+5s" in failure_of(scenario, faults=["stall"], max_switches=0).replay


def test_a_short_stall_also_ends_an_older_key_that_has_less_time_left():
    def scenario(race):
        def write():
            race.kv.put("long", "", ttl=60)
            race.kv.put("old", "", ttl=10)
            race.sleep(8)
            race.kv.put("short", "", ttl=5)

        race.run(app=write)
        seen.add(tuple(each.key.decode() for each in race.kv.list("")))

    seen = set()
    find_races(scenario, faults=["stall"])
    assert ("long",) in seen
    assert ("long", "old") not in seen


def test_a_stall_in_a_block_is_always_noticed_with_raise_on_loss():
    def scenario(race):
        def export(name):
            with suppress(LockLost):
                with race.kv.lock("export", raise_on_loss=True) as lock:
                    token = lock.token
                    is_late = token < max(tokens, default=0)
                    tokens.append(token)
                assert not is_late, name

        tokens = []
        race.run(ann=partial(export, "ann"), bob=partial(export, "bob"))

    find_races(scenario, faults=["stall"], max_switches=0)


def test_a_waiter_whose_lease_expires_in_a_stall_asks_again():
    def scenario(race):
        def take():
            race.kv.lock("job").acquire().release()

        assert len(race.run(a=take, b=take)) == 2

    find_races(scenario, replay="a b !stall@2 a b*4")


@pytest.mark.parametrize("fault", ["stall", "crash"])
def test_a_ttl_key_of_the_setup_ends_with_the_function_that_shares_its_client(fault):
    def scenario(race):
        kv = race.kv
        kv.put("key", "", ttl=900)
        race.run(app=partial(kv.get, "other"))
        assert kv.get("key")

    failure_of(scenario, faults=[fault])


def test_the_remaining_ttl_key_of_a_crashed_function_does_not_block_a_spin_lock_forever():
    def scenario(race):
        def work():
            while not race.kv.try_cas("mutex", "", expect_absent=True, ttl=30):
                pass
            race.kv.delete("mutex")

        race.run(a=work, b=work)

    assert find_races(scenario, faults=["crash"], max_switches=0).faults["crash"]


# -- The faults of an outage


def read_back_and_retry(race):
    try:
        race.kv.update("charges", actions.add(1))
    except OutcomeUnknown:
        if race.kv.get("charges") == "0":
            race.kv.update("charges", actions.add(1))


def give_up_when_unavailable(race):
    with suppress(Unavailable):
        race.kv.update("charges", actions.add(1), idempotency_key="1")


@pytest.mark.parametrize(
    ("charge", "fault"),
    [(read_back_and_retry, "late_request"), (give_up_when_unavailable, "unavailable")],
)
def test_a_new_fault_runs_only_on_request(charge, fault):
    def scenario(race):
        race.kv.put("charges", "0")
        race.run(shop=partial(charge, race))
        assert race.errors or race.kv.get("charges") == "1"

    assert find_races(scenario, faults=["lost_response", "lost_request"]).is_complete
    assert fault in failure_of(scenario, faults=[fault]).replay


def test_a_key_never_expires_before_an_older_key_with_a_shorter_ttl():
    def scenario(race):
        def read():
            list(race.kv.list_locks())  # This request names no key.
            seen.add((bool(race.kv.get("login")), bool(race.kv.get("code"))))

        race.kv.put("code", "", ttl=60)
        race.kv.put("login", "", ttl=600)
        race.run(app=read)

    seen = set()
    find_races(scenario, faults=["expire"])
    assert seen == {(True, True), (True, False), (False, False)}


# -- Tasks


def with_a_task(job, afterwards=lambda _race, _task: None):
    def scenario(race):
        async def start():
            tasks.append(asyncio.create_task(job()))
            async with AsyncClient.from_env() as kv:
                await kv.get("key")

        tasks = []
        race.run(app=start)
        afterwards(race, tasks[0])

    return scenario


async def fail():
    raise LookupError


async def wait_forever():
    await asyncio.Event().wait()


def test_a_kept_task_fails_the_run_unless_its_exception_is_retrieved():
    assert isinstance(failure_of(with_a_task(fail)).__cause__, LookupError)
    find_races(with_a_task(fail, lambda _, task: task.exception()))


def test_a_task_that_never_ends_fails_the_run_unless_it_is_cancelled():
    assert "test_steps.py" in str(failure_of(with_a_task(wait_forever)).__cause__)
    find_races(with_a_task(wait_forever, lambda _, task: task.cancel()))


def test_the_tasks_of_a_crashed_function_are_exempt():
    find_races(with_a_task(wait_forever), replay="app !crash")
    find_races(with_a_task(fail), replay="app !crash")


@pytest.mark.parametrize("has_bug", [False, True])
def test_a_fault_excuses_a_task_group_only_if_it_explains_every_error(has_bug):
    async def clean_up():
        try:
            await asyncio.sleep(5)
        except asyncio.CancelledError:
            assert not has_bug
            raise

    async def save():
        async with AsyncClient.from_env() as kv, asyncio.TaskGroup() as group:
            group.create_task(kv.put("key", ""))
            group.create_task(clean_up())

    def scenario(race):
        race.run(save=save)
        assert not race.fault or isinstance(race.errors["save"], OutcomeUnknown)

    if has_bug:
        assert isinstance(failure_of(scenario, faults=["lost_response"]).__cause__, ExceptionGroup)
    else:
        find_races(scenario, faults=["lost_response"])


def test_eager_tasks_are_explored():
    async def write():
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        async with AsyncClient.from_env() as kv, kv.lock("lock"):
            await asyncio.gather(kv.put("key", "1"), kv.put("key", "2"))

    def scenario(race):
        race.run(a=write, b=write)
        seen.add(race.kv.get("key").value)

    seen = set()
    find_races(scenario, max_switches=1)
    assert seen == {b"1", b"2"}


# -- Ordinary code


def test_random_jitter_repeats_in_every_run_and_the_generator_is_restored():
    def scenario(race):
        async def back_off():
            await asyncio.sleep(random.uniform(0, 4))
            async with AsyncClient.from_env() as kv:
                await kv.get("key")

        drawn.add(random.random())
        race.run(a=back_off, b=back_off)

    drawn, before = set(), random.getstate()
    find_races(scenario, max_switches=1)
    assert len(drawn) == 1
    assert random.getstate() == before


def test_a_spin_lock_with_fresh_tokens_yields():
    def scenario(race):
        def work():
            while not race.kv.try_cas("mutex", uuid4().hex, expect_absent=True):
                pass
            race.kv.delete("mutex")

        race.kv.put("mutex", "taken")
        race.run(spin=work, release=lambda: race.kv.delete("mutex"))

    find_races(scenario, max_switches=0)


def test_a_finite_loop_of_different_requests_still_runs_without_a_switch():
    def scenario(race):
        def offer():
            return any(race.kv.try_cas("key", str(it), expect_absent=True) for it in range(9))

        race.kv.put("key", "taken")
        seen.add(race.run(offer=offer, free=lambda: race.kv.delete("key"))["offer"])

    seen = set()
    find_races(scenario, max_switches=0)
    assert seen == {False, True}


@pytest.mark.parametrize("kind", [pytest.skip.Exception, pytest.xfail.Exception, SkipTest])
@pytest.mark.parametrize("is_in_function", [False, True])
def test_a_skip_reaches_the_test_runner(kind, is_in_function):
    def skip():
        raise kind("not today")

    def scenario(race):
        race.run(app=lambda: race.kv.get("key") or (is_in_function and skip()))
        skip()

    with pytest.raises(kind):
        find_races(scenario)


def seat_shop(*, is_fixed):
    def client():
        with Client.from_env() as kv:
            yield kv

    app = FastAPI()

    @app.post("/")
    def book(kv: Annotated[Client, Depends(client)]):
        if kv.get("seat"):
            return False
        return bool(kv.try_cas("seat", "", expect_absent=True) if is_fixed else kv.put("seat", ""))

    async def post():
        async def send(message):
            body.extend(message.get("body", b""))

        body = bytearray()
        scope = {"type": "http", "method": "POST", "path": "/", "headers": [], "query_string": b""}
        await asyncio.wait_for(app(scope, asyncio.Event().wait, send), 30)
        return json.loads(body)

    def scenario(race):
        assert sum(race.run(ann=post, bob=post).values()) == 1

    return scenario


def test_regular_endpoints_and_dependencies_of_fastapi_are_explored():
    run_sync = anyio.to_thread.run_sync
    assert isinstance(failure_of(seat_shop(is_fixed=False)).__cause__, AssertionError)
    find_races(seat_shop(is_fixed=True), max_switches=1)
    assert anyio.to_thread.run_sync is run_sync


async def awaits_a_pool(work):
    with ThreadPoolExecutor() as pool:
        await asyncio.wrap_future(pool.submit(work))


async def awaits_its_own_thread(work):
    def run():
        work()
        loop.call_soon_threadsafe(done.set)

    loop, done = asyncio.get_running_loop(), asyncio.Event()
    threading.Thread(target=run).start()
    await done.wait()


@pytest.mark.parametrize("wait", [awaits_a_pool, awaits_its_own_thread])
@pytest.mark.parametrize("work_s", [0, 0.1])
def test_a_wait_for_another_thread_is_refused_however_long_the_thread_takes(wait, work_s):
    def scenario(race):
        work = partial(threading.Event().wait, work_s)
        race.run(app=lambda: asyncio.wait_for(wait(work), 30))

    with pytest.raises(SearchError, match=r"waits for a thread.*to_thread"):
        find_races(scenario)


def test_a_wait_for_a_pool_whose_thread_is_older_than_the_run_is_refused():
    def scenario(race):
        async def wait():
            is_awaited = threading.Event()
            future = asyncio.wrap_future(pool.submit(is_awaited.wait, 30))
            is_awaited.set()
            await asyncio.wait_for(future, 30)

        race.run(app=wait)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        with pytest.raises(SearchError, match="waits for a thread"):
            find_races(scenario)


def test_a_function_can_await_a_future_that_another_function_completes():
    def scenario(race):
        async def wait():
            return await asyncio.wrap_future(future)

        future = Future()
        race.kv.put("key", "value")
        results = race.run(wait=wait, complete=lambda: future.set_result(race.kv.get("key")))
        assert results["wait"] == "value"

    assert find_races(scenario).is_complete


def from_thread_with_a_handler():
    with suppress(Exception):
        anyio.from_thread.run_sync(int)


@pytest.mark.parametrize(
    "endpoint", [partial(anyio.from_thread.run, asyncio.sleep, 0), from_thread_with_a_handler]
)
def test_anyio_from_thread_is_refused(endpoint):
    def scenario(race):
        race.run(ann=lambda: anyio.to_thread.run_sync(endpoint))

    with pytest.raises(SearchError, match=r"does not support anyio\.from_thread"):
        find_races(scenario)


def release_twice(kv):
    with kv.lock("job") as lock:
        kv.put("leased", "1", lease=lock.lease)
        kv.release_lock(*lock.fence)


def campaign_twice(kv):
    election = kv.election("job", candidate="a").campaign()
    kv.put("leased", "1", lease=election.lock.lease)
    kv.release_lock(*election.lock.fence)
    with suppress(LockLost):
        election.lock.check()
    election.campaign().resign()


@pytest.mark.parametrize("reduce", [False, True])
def test_a_search_never_omits_the_cleanup_of_a_lost_lock(reduce):
    def scenario(race):
        race.run(a=partial(release_twice, race.kv), b=lambda: None)
        assert race.kv.get("leased") is None

    assert find_races(scenario, reduce=reduce).is_complete_for_store
