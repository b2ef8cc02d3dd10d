"""The time of day in the race finder."""

import asyncio
import time
from datetime import UTC, datetime
from unittest.mock import patch

import pytest
import time_machine

from kvraft_client import AsyncClient, operations
from kvraft_client.conditions import value
from kvraft_client.testing import RaceFound, find_races

pytestmark = pytest.mark.tier("release")


@pytest.mark.parametrize("now", [time.time, lambda: datetime.now(UTC).timestamp()])
@pytest.mark.parametrize("is_guarded", [False, True])
def test_the_code_behind_a_deadline_is_explored(now, is_guarded):
    async def pay():
        await asyncio.sleep(600)
        async with AsyncClient.from_env() as kv:
            return bool(await kv.try_cas("order", "paid", expect_value="held"))

    def scenario(race):
        async def sweep():
            await asyncio.sleep(600)
            async with AsyncClient.from_env() as kv:
                if now() > until and (await kv.get("order")).value == b"held":
                    when = value("order") == "held" if is_guarded else None
                    return bool(await kv.txn(when=when, then=[operations.put("order", "expired")]))
            return False

        until = now() + 600
        race.kv.put("order", "held")
        assert sum(race.run(pay=pay, sweep=sweep).values()) == 1

    if is_guarded:
        assert find_races(scenario, max_switches=2).complete_up_to == 2
    else:
        with pytest.raises(RaceFound, match="fails: assert"):
            find_races(scenario)


def test_recorded_timestamps_are_unique_and_ascend():
    def scenario(race):
        def log():
            stamps.extend(times := [time.time(), time.time()])
            race.kv.txn(then=[operations.put(f"log/{each}", "") for each in times])

        stamps = []
        race.run(ann=log, bob=log)
        assert (race.kv.count("log/"), stamps) == (4, sorted(stamps))

    assert find_races(scenario).is_complete


def test_datetimes_ascend_with_each_call_and_each_turn():
    def scenario(race):
        def log():
            for _ in range(2):
                race.kv.put("last", "")
                stamps.append(datetime.now(UTC))

        stamps = []
        log()
        race.run(ann=log, bob=log)
        assert stamps == sorted(set(stamps))

    assert find_races(scenario).is_complete


def test_every_run_starts_at_the_time_of_the_call_and_the_clock_is_restored():
    def scenario(race):
        starts.add(datetime.now(UTC))
        race.run(ann=lambda: race.kv.put("key", ""), bob=lambda: race.sleep(3_600))

    starts, start, sleep = set(), datetime(2030, 1, 2, tzinfo=UTC), time.sleep
    with time_machine.travel(start, tick=False):
        assert find_races(scenario).runs > 1
        assert (datetime.now(UTC), time.sleep) == (start, sleep)
    assert starts == {start}


def test_a_real_sleep_reaches_a_deadline():
    def scenario(race):
        def poll():
            until = time.time() + 0.0025
            while time.time() < until:
                race.kv.update("polls", "value += 1")
                time.sleep(0.001)

        race.kv.put("polls", "0")
        race.run(poll=poll)
        assert race.kv.get("polls").value == b"3"

    find_races(scenario)


def test_a_mock_of_the_clock_stays_in_charge():
    def scenario(race):
        race.run(ann=lambda: race.kv.put("at", str(time.time())))
        assert race.kv.get("at").value == b"17.0"

    with patch("time.time", return_value=17.0):
        find_races(scenario)
