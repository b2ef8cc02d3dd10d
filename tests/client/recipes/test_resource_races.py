"""The guarantees of the recipes that share out a limited resource, under the race finder."""

import json
from collections import Counter
from contextlib import suppress
from functools import partial

import pytest

from kvraft_client import (
    KeyReused,
    OutcomeUnknown,
)
from kvraft_client.recipes import (
    Accounts,
    Bookings,
    Quota,
    RateLimiter,
    Reservations,
    Seats,
    TokenPool,
)
from tests.support.client.recipe_races import DAY_S, history, retried, stored

pytestmark = pytest.mark.tier("slow")


def test_free_and_taken_seats_always_add_up(explore):
    def scenario(race):
        def take(guest):
            retried(race, Seats(race.kv, "r").open, 1)
            return retried(race, take_or_settle, guest)

        def take_or_settle(guest):
            try:
                return Seats(race.kv, "r").take(guest)
            except OutcomeUnknown as error:
                if guest == "bob":  # His request could arrive after he has given the seat back.
                    race.kv.outcome(error.identity)
                raise

        def bob():
            had_seat = take("bob")
            retried(race, Seats(race.kv, "r").give_back, "bob")
            return had_seat

        told = race.run(ann=lambda: take("ann"), bob=bob)
        assert all(int(each.pop("free")) == 1 - len(each) >= 0 for each in history(race, "r/"))
        if race.fault != "crash":
            assert any(told.values())
            assert list(stored(race, "r/guests/")) == ["ann"] * told["ann"]

    explore(scenario, "lost_response")


@pytest.mark.parametrize(("second_id", "amount"), [("1", 4), ("1", 5), ("2", 7)])
def test_transfers_keep_the_sum_and_move_money_once_for_each_id(explore, second_id, amount):
    def scenario(race):
        def pay(transfer_id, amount):
            transfer = partial(Accounts(race.kv, "r").transfer, payer="ann", payee="bob")
            with suppress(KeyReused):
                return retried(race, transfer, transfer_id, amount=amount) and amount

        accounts = Accounts(race.kv, "r")
        accounts.open("ann", 10)
        accounts.open("bob")
        told = race.run(first=lambda: pay("1", 4), second=lambda: pay(second_id, amount))
        assert all(sum(map(int, each.values())) == 10 for each in history(race, "r/balances/"))
        assert accounts.balance("bob") in (4, amount)
        assert set(filter(None, told.values())) <= {accounts.balance("bob")}

    explore(scenario, "lost_response")


def test_reservations_keep_the_capacity_and_confirmed_orders(explore):
    def scenario(race):
        def book(order):
            rooms = Reservations(race.kv, "r", 1)
            return retried(race, rooms.hold, order, 5) and retried(race, rooms.confirm, order)

        def rival():
            retried(race, Reservations(race.kv, "r", 1).cancel, "ann")
            return book("bob")

        told = race.run(ann=lambda: book("ann"), bob=rival)
        race.sleep(7)
        taken = Reservations(race.kv, "r", 1).taken()
        assert all(len(each) == 1 for each in history(race, "r/"))
        assert all(taken.values()), "a hold has not expired"
        assert told == {order: order in taken for order in told}

    explore(scenario, "stall")


@pytest.mark.parametrize(("order", "places"), [("ann", 2), ("ann", 1), ("bob", 2)])
def test_an_order_gets_all_its_seats_or_none(explore, order, places):
    def scenario(race):
        def book(order, places):
            hall = Bookings(race.kv, "r", capacity=3)
            with suppress(KeyReused):
                retried(race, hall.hold, order, places, ttl=5)
                return retried(race, hall.confirm, order, places) and {order: places}

        def seats(state):
            return Counter(key.partition("/")[0] for key in state)

        told = race.run(first=lambda: book("ann", 2), second=lambda: book(order, places))
        race.sleep(7)
        assert all(len(each) <= 3 for each in history(race, "r/"))
        assert seats(stored(race, "r/")) in ({}, {"ann": 2}, {order: places})
        assert all(each == seats(stored(race, "r/")) for each in told.values() if each)
        assert race.fault or any(told.values())

    explore(scenario)


@pytest.mark.parametrize(("order", "count"), [("ann", 1), ("bob", 1), ("bob", 2)])
def test_each_token_is_free_or_in_one_order(explore, order, count):
    def scenario(race):
        def buy(order, count):
            pool = TokenPool(race.kv, "r")
            retried(race, pool.mint, ["a", "b", "c"])
            return order, retried(race, pool.take, order, count)

        told = race.run(first=lambda: buy("ann", 2), second=lambda: buy(order, count))
        orders = {key: tuple(json.loads(it)) for key, it in stored(race, "r/orders/").items()}
        free = [key[-1] for key in stored(race, "r/free/")]
        assert sorted(free + [it for each in orders.values() for it in each]) == ["a", "b", "c"]
        assert {(key, len(it)) for key, it in orders.items()} <= {("ann", 2), (order, count)}
        for name, tokens in told.values():
            assert tokens == orders.get(name, ())
            assert tokens or len(free) < count

    explore(scenario)


@pytest.mark.parametrize("region", ["eu", "us"])
def test_a_quota_adds_up_and_deducts_a_request_once(explore, region):
    def scenario(race):
        def spend(region):
            quota = Quota(race.kv, "r", region, chunk=4)
            has_spent = retried(race, quota.spend, 2, request="1")
            retried(race, quota.give_back, 2)
            return region, has_spent

        Quota(race.kv, "r", "eu", chunk=4).open(5)
        told = race.run(first=lambda: spend("eu"), second=lambda: spend(region))
        for state in history(race, "r/"):
            assert sum(map(int, state.values())) == 5
            assert min(map(int, state.values())) >= 0
        spent = stored(race, "r/spent/")
        assert all(int(spent.get(name, 0)) == 2 * has_spent for name, has_spent in told.values())

    explore(scenario, "lost_response")


@pytest.mark.parametrize("batch", [1, 4])
def test_a_rate_limiter_admits_light_traffic_and_never_exceeds_its_limit(explore, batch):
    def scenario(race):
        admitted = []

        def call():
            # A stall ends the TTLs below an hour at once, while the other caller's window goes on.
            limiter = RateLimiter(race.kv, "r", limit=5, window=DAY_S / 2, batch=batch)
            admitted.extend(race.fault for _ in range(4) if retried(race, limiter.take))

        race.run(ann=call, bob=call)
        later = admitted.count("expire")  # An expiry ends the first window.
        assert len(admitted) - later <= 5
        assert later <= 5
        assert race.fault or len(admitted) == 5

    explore(scenario)


@pytest.mark.parametrize("late_s", [1.5, 4.5])
def test_a_permit_that_is_spent_late_stays_within_the_limit(explore, late_s):
    def scenario(race):
        def limiter():
            return RateLimiter(race.kv, "r", limit=4, window=2, batch=4, spend_within=2)

        def later():
            return sum(limiter().take() for _ in range(2))

        hoarder = limiter()
        assert all(hoarder.take() for _ in range(3))  # one permit of a batch is left
        race.sleep(late_s)
        admitted = int(hoarder.take())
        race.sleep(1.5)
        admitted += sum(race.run(ann=later, bob=later).values())
        # These faults end TTLs early.
        assert race.fault in ("stall", "crash", "expire") or admitted <= 4

    explore(scenario)
