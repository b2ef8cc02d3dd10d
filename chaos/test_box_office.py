"""The manual's booking service keeps its seats and money through a partition and a crash."""

import asyncio
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from random import Random

import pytest

from kvraft_client import Client, OutcomeUnknown, TransactionConflict, Unavailable
from tests.harness.dependencies import import_or_skip
from tests.support.chaos.leader_faults import under_faults
from tests.support.manual.box_office import box_office

import_or_skip("pydantic")
OFFICE = box_office()  # at import, where CI checks the dependencies
REQUESTS, WORKERS, FUNDS, TTL_S = 1_000, 6, 1_000_000, 1.0
USERS = "ann", "bob", "cat"


class Sales:
    """Customers compete for neighbouring seats. Half of them pay about when their hold expires."""

    def __init__(self, kv, office):
        self.kv, self.office = kv, office
        self.answers, self.paid, self._numbers = [], [], count()
        for user in USERS:
            kv.put(office.key("balance", user), str(FUNDS))

    def ask(self, call, order, **options):
        while True:
            try:
                answer = call(self.kv, order, **options)
            except OutcomeUnknown, TransactionConflict, Unavailable:
                continue
            self.answers.append((call.__name__, answer))
            return answer

    def pay(self, order):
        if self.ask(self.office.pay, order):
            self.paid.append(order)

    def sell(self, worker, stop):
        chance, waiting = Random(worker), []
        while not stop.is_set() or len(self.answers) < REQUESTS:
            number = next(self._numbers)
            first = chance.randrange(2 * number + 1)
            seats = [str(first + each) for each in range(chance.randint(1, 3))]
            order = self.office.Order(
                id=str(number), user=chance.choice(USERS), seats=seats, cents=25 * len(seats)
            )
            if self.ask(self.office.hold, order, ttl=TTL_S):
                delay_s = chance.choice([0, chance.uniform(0.8, 2) * TTL_S])
                waiting.append((time.monotonic() + delay_s, number, order))
                waiting.sort()
            while waiting and waiting[0][0] <= time.monotonic():
                self.pay(waiting.pop(0)[2])

    def audit(self):
        """Return the parts of the store that differ from what the customers were told."""
        key, paid = self.office.key, self.paid
        entries = list(self.kv.list(key("")))

        def stored(kind, *, expires=False):
            return [
                (each.key.decode().rpartition("/")[2], each.value.decode())
                for each in entries
                if each.key.decode().startswith(key(kind)) and bool(each.lease_id) is expires
            ]

        def seats_of(orders):
            return [(seat, order.id) for order in orders for seat in order.seats]

        held = [self.office.Order.model_validate_json(it) for _, it in stored("hold", expires=True)]
        spent = {user: sum(it.cents for it in paid if it.user == user) for user in USERS}
        parts = {
            "sold seats": (stored("seat"), seats_of(paid)),
            "held seats": (stored("seat", expires=True), seats_of(held)),
            "bookings": (stored("booking"), [(it.id, it.model_dump_json()) for it in paid]),
            "index": ([it for _, it in stored("by-user")], [key("booking", it.id) for it in paid]),
            "balances": (stored("balance"), [(user, str(FUNDS - spent[user])) for user in USERS]),
            "revenue": (stored("revenue"), [("revenue", str(sum(spent.values())))]),
        }
        return [name for name, (found, told) in parts.items() if sorted(found) != sorted(told)]


@pytest.mark.tier("release")
def test_the_service_keeps_its_seats_and_money(cluster, progress):
    async def work(_client, worker, stop):
        await asyncio.wrap_future(pool.submit(sales.sell, worker, stop))

    # After a failure, closing the client ends the threads.
    with ThreadPoolExecutor(WORKERS) as pool, Client(cluster.endpoints) as kv:
        sales = Sales(kv, OFFICE)
        progress(asyncio.run(under_faults(cluster, work, WORKERS)))
        answers = Counter(sales.answers)
        progress(f"{answers.total()} requests: {dict(answers)}")
        assert sales.audit() == []
    assert len(answers) == 4, "holds and payments have both succeeded and failed"


def test_the_audit_detects_a_payment_that_ignores_its_hold(kvraft_store):
    with Client(kvraft_store.endpoints) as kv:
        sales = Sales(kv, office := box_office(checks_hold=False))
        orders = [office.Order(id=user, user=user, seats=["1"], cents=25) for user in USERS]
        for order in orders:
            assert office.hold(kv, order, ttl=TTL_S)
            kvraft_store.advance(2 * TTL_S)
        for order in orders:
            sales.pay(order)
        assert sales.audit() == ["sold seats"]
