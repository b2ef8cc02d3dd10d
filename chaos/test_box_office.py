"""The manual's ticket shop keeps its tickets and payments through a partition and a crash."""

import asyncio
from collections import Counter
from itertools import count
from random import Random

import pytest

from kvraft_client import AsyncClient
from tests.harness.dependencies import import_or_skip
from tests.support.chaos.leader_faults import under_faults, until_answered, values
from tests.support.manual.box_office import box_office

import_or_skip("pydantic")
SHOP = box_office()  # at import, where CI checks the dependencies
CUSTOMERS, WORKERS, STANDING, HOLD_S = 150, 6, 100_000, 1.0


class Sale:
    """Customers compete for neighbouring seats. Many pay about when their hold expires."""

    def __init__(self, shop):
        self.shop, self.answers, self.paid, self.captured = shop, Counter(), [], set()
        self._numbers = count()

    async def capture(self, order_id, _authorization):
        self.captured.add(order_id)

    async def ask(self, call, *given):
        try:
            await until_answered(call, *given)
        except self.shop.RefusedError:
            self.answers[call.__name__, False] += 1
            return False
        self.answers[call.__name__, True] += 1
        return True

    async def pay(self, kv, order, delay_s=0.0):
        await asyncio.sleep(delay_s)
        if await self.ask(self.shop.pay, kv, order.id, "authorization"):
            self.paid.append(order)

    async def sell(self, kv, worker, stop):
        chance = Random(worker)
        async with asyncio.TaskGroup() as payments:
            while (number := next(self._numbers)) < CUSTOMERS or not stop.is_set():
                first = chance.randrange(2 * number + 1)
                seats = {str(first + each) for each in range(chance.randint(1, 3))}
                order = self.shop.Order(id=str(number), user="ann", seats=seats, standing=2)
                if await self.ask(self.shop.hold, kv, order, HOLD_S):
                    delay_s = chance.choice([0, chance.uniform(0.8, 8) * HOLD_S])
                    payments.create_task(self.pay(kv, order, delay_s))
                await asyncio.sleep(chance.uniform(0, 0.3))

    async def audit(self, kv):
        """Return the parts of the store that differ from what the customers were told."""
        shop, paid = self.shop, self.paid
        orders = map(
            shop.Order.model_validate_json, (await values(kv, shop.key("order/"))).values()
        )
        parts = {
            "seats": (
                (await values(kv, shop.key("seat/"))).items(),
                [(seat, order.id) for order in paid for seat in order.seats],
            ),
            "orders": ([it.id for it in orders if it.state != "expired"], [it.id for it in paid]),
            "stock": ([int((await kv.get(shop.STOCK)).value)], [STANDING - 2 * len(paid)]),
            "captures": (self.captured, [it.id for it in paid]),
        }
        return [name for name, (found, told) in parts.items() if sorted(found) != sorted(told)]


@pytest.mark.tier("release")
@pytest.mark.asyncio
async def test_the_shop_keeps_its_tickets_and_payments(cluster, progress):
    sale = Sale(SHOP)
    async with AsyncClient(cluster.endpoints) as kv, asyncio.TaskGroup() as tasks:
        await kv.put(SHOP.STOCK, str(STANDING))
        worker = tasks.create_task(SHOP.work(kv, sale.capture))
        progress(await under_faults(cluster, sale.sell, WORKERS))
        async with asyncio.timeout(60):
            while await kv.count(f"{SHOP.EXPIRIES}/") or await kv.count(f"{SHOP.CAPTURES}/"):  # noqa: ASYNC110 - polls the store
                await asyncio.sleep(0.1)
        worker.cancel()
        progress(f"{sale.answers.total()} requests: {dict(sale.answers)}")
        assert await sale.audit(kv) == []
    assert len(sale.answers) == 4, "holds and payments have both succeeded and failed"


@pytest.mark.asyncio
async def test_the_audit_detects_an_expiry_that_ignores_the_payment(kvraft_store):
    sale = Sale(shop := box_office(checks_state=False))
    async with AsyncClient(kvraft_store.endpoints) as kv:
        await kv.put(shop.STOCK, str(STANDING))
        await shop.hold(kv, order := shop.Order(id="1", user="ann", seats={"1"}, standing=2))
        await sale.pay(kv, order)
        assert await sale.audit(kv) == ["captures"]
        await shop.expire(kv, b"1")
        assert await sale.audit(kv) == ["seats", "orders", "stock", "captures"]
