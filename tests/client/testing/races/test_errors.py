"""The race finder never passes a scenario that it has not explored."""

import asyncio
import io
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from queue import SimpleQueue

import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    ClientClosed,
    Conflict,
    InvalidRequest,
    OutcomeUnknown,
)
from kvraft_client.testing import RaceFound, SearchError, find_races

pytestmark = pytest.mark.tier("slow")


def uses_a_pool(race):
    with ThreadPoolExecutor() as pool:
        pool.submit(race.kv.put, "key", "1")


def runs_its_own_loop(_race):
    asyncio.run(AsyncClient.from_env().get("key"))


async def blocks_the_loop(race):
    race.kv.get("key")


async def sleeps_on_the_loop(race):
    race.sleep(1)


async def uses_a_socket(_race):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        await asyncio.get_running_loop().sock_recv(ours, 1)


def hides_a_stale_read(race):
    with suppress(Exception):
        race.kv.get("key", consistency="serializable")


def never_ends(race):
    while True:
        race.sleep(1)


def watches_forever(race):
    with race.kv.watch("key") as watch:
        watch.next()


def is_a_generator(race):
    yield race.kv.get("key")


@pytest.mark.parametrize(
    ("function", "words"),
    [
        (uses_a_pool, "thread"),
        (runs_its_own_loop, "race.wait"),
        (blocks_the_loop, "use AsyncClient"),
        (sleeps_on_the_loop, "use await"),
        (uses_a_socket, "socket"),
        (hides_a_stale_read, "serializable"),
        (lambda race: race.kv.snapshot(io.BytesIO()), "snapshot"),
        (never_ends, "has not returned"),
        (watches_forever, "app would wait forever"),
        (is_a_generator, "generator"),
        (lambda _: never_ends, "returned a function"),
        (lambda race: race.run(inner=list), "only the scenario"),
        (lambda _: find_races(print), "cannot call"),
        (lambda _: None, "nothing was explored"),
    ],
)
def test_an_unsupported_function_is_refused(function, words):
    def scenario(race):
        race.run(app=lambda: function(race))

    with pytest.raises(SearchError, match=words):
        find_races(scenario)


@pytest.mark.parametrize(
    ("scenario", "words"),
    [
        (blocks_the_loop, "regular function"),
        (lambda race: race.run(list), "a name"),
        (lambda _: False, "use assert"),
        (lambda _: None, "nothing was explored"),
        (lambda race: race.run(app=race.kv.get("key")), "lambda"),
        (lambda race: race.run(app=uses_a_pool), "lambda"),
        (lambda race: race.run(**{"two words": list}), "one word"),
        (watches_forever, "the scenario, at test_errors.py"),
    ],
)
def test_a_mistaken_scenario_is_refused(scenario, words):
    with pytest.raises(SearchError, match=words):
        find_races(scenario)


def two_readers(race):
    def read():
        race.kv.get("x")
        race.kv.get("y")

    race.run(a=read, b=read)


@pytest.mark.parametrize(
    "options",
    [
        {"faults": True},
        {"faults": "stall"},
        {"faults": ["fire"]},
        {"max_switches": -1},
        {"max_runs": 0},
        {"reduce": True, "max_switches": 1},
        {"timeout": 0},
    ],
)
def test_an_invalid_argument_is_refused(options):
    with pytest.raises(ValueError, match=next(iter(options))):
        find_races(two_readers, **options)


def test_too_many_orders_are_an_error_that_names_a_bound():
    with pytest.raises(SearchError, match=r"reduce=True.*max_switches=1"):
        find_races(two_readers, max_runs=5)
    assert not find_races(two_readers, max_runs=5, max_switches=1).is_complete
    assert not find_races(two_readers, max_runs=6).is_complete


def test_no_advice_leads_to_a_search_that_interrupts_no_function():
    with pytest.raises(SearchError, match="reduce=True") as caught:
        find_races(two_readers, max_runs=3)
    assert "max_switches" not in str(caught.value)


@pytest.mark.parametrize("replay", ["", "a b", "a a a b", "a a b b a", "a !stall a b b"])
def test_a_replay_that_does_not_fit_is_an_error(replay):
    with pytest.raises(SearchError, match="does not fit"):
        find_races(two_readers, replay=replay)


def test_a_function_whose_calls_vary_is_an_error():
    def scenario(race):
        def vary():
            (race.kv.get if number < 2 else race.kv.delete)("key")
            race.kv.get("key")

        number = next(runs)
        race.run(a=vary, b=vary)

    runs = count()
    with pytest.raises(SearchError, match=r"a calls get at .* a calls delete at"):
        find_races(scenario)


@pytest.mark.parametrize("passes", [lambda run: run == 0, lambda run: run != 1])
def test_a_failure_from_state_of_earlier_runs_is_not_called_a_race(passes):
    def scenario(race):
        two_readers(race)
        assert passes(next(runs))

    runs = count()
    with pytest.raises(SearchError, match="inside the scenario"):
        find_races(scenario)


def test_an_exception_without_a_fault_fails_the_search():
    def scenario(race):
        race.run(**dict.fromkeys("ab", lambda: race.kv.cas("key", "1", expect_absent=True)))

    with pytest.raises(RaceFound) as caught:
        find_races(scenario, faults=["lost_response"])
    assert isinstance(caught.value.__cause__, Conflict)


def test_a_fault_does_not_excuse_an_invalid_request():
    def scenario(race):
        def save():
            try:
                race.kv.put("key", "1")
            except OutcomeUnknown:
                race.kv.get("")

        race.run(app=save)

    with pytest.raises(RaceFound) as caught:
        find_races(scenario, faults=["lost_response"])
    assert isinstance(caught.value.__cause__, InvalidRequest)


def test_a_search_that_could_inject_no_fault_is_an_error():
    with pytest.raises(SearchError, match="no fault"):
        find_races(two_readers, faults=["stall"], max_switches=0)


def test_an_exception_of_the_setup_is_raised_unchanged():
    with pytest.raises(ZeroDivisionError):
        find_races(lambda _: 1 / 0)


def test_a_lock_that_is_never_released_is_reported_with_its_waiter():
    def scenario(race):
        race.run(**dict.fromkeys("ab", lambda: race.kv.lock("job", ttl=600).acquire()))

    with pytest.raises(SearchError, match=r'(?s)b would wait forever.*lock "job" -> queued'):
        find_races(scenario)


def test_a_hanging_function_is_reported_and_cannot_reach_another_store_later(kvraft_store):
    def hang():
        released.wait()
        try:
            outcome.put(Client.from_env().get("key"))
        except ClientClosed as error:
            outcome.put(error)

    def scenario(race):
        race.run(app=hang)

    released, outcome = threading.Event(), SimpleQueue()
    with pytest.raises(SearchError, match=r"app hangs at test_errors.py:\d+"):
        find_races(scenario, timeout=4)
    released.set()
    assert isinstance(outcome.get(timeout=30), ClientClosed)
