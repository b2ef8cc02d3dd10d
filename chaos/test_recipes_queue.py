"""Queues with retries, and several places in one order, while leaders are cut off and killed."""

import asyncio
from collections import Counter

import pytest

from kvraft_client import LeaseLost, LeaseNotFound, OutcomeUnknown, Unavailable, actions, operations
from kvraft_client.recipes import AsyncBookings, AsyncQueue
from tests.support.chaos.leader_faults import until_answered, values

pytestmark = pytest.mark.long


class Mails:
    """Two workers add mails, the others send them; each third one fails at first."""

    def __init__(self, prefix):
        self.prefix, self.added, self.tried = prefix, Counter(), Counter()

    def queue(self, kv):
        return AsyncQueue(kv, f"{self.prefix}/queue", tries=9, pause=1.0, ttl=2.0)

    async def run(self, kv, number, stop):
        queue = self.queue(kv)
        while not stop.is_set() or min(self.added[each] for each in (0, 1)) < 20:
            if number < 2:
                mail = f"{number}-{self.added[number]}"
                await until_answered(queue.add, mail.encode(), mail)
                self.added[number] += 1
                await asyncio.sleep(0.02)
            else:
                await self.send(queue)

    async def send(self, queue):
        try:
            if not await queue.work(self.handle, at_most=10):
                await asyncio.sleep(0.05)
        except LeaseLost, LeaseNotFound, OutcomeUnknown, Unavailable:
            pass  # its items come back

    async def handle(self, body):
        self.tried[body] += 1
        if self.tried[body] == 1 and body.endswith((b"3", b"6", b"9")):
            raise ConnectionError(body)
        return [operations.update(f"{self.prefix}/sent/{body.decode()}", actions.add(1))]

    async def audit(self, kv):
        queue, names = self.queue(kv), {f"{a}-{b}" for a in (0, 1) for b in range(self.added[a])}
        async with asyncio.timeout(60):
            while await values(kv, f"{self.prefix}/queue/"):
                await self.send(queue)
        sent = await values(kv, f"{self.prefix}/sent/")
        return sorted(names ^ sent.keys()) + [each for each in sent.items() if each[1] != "1"]

    async def send_naively(self, kv, number, barrier):
        """Whoever sees a mail sends it."""
        if number == 0:
            self.added[0] = 1
            await kv.put(f"{self.prefix}/queue/0-0", b"")
        await barrier.wait()
        found = await values(kv, f"{self.prefix}/queue/")
        await barrier.wait()
        for each in found:
            await kv.update(f"{self.prefix}/sent/{each}", actions.add(1))
            await kv.delete(f"{self.prefix}/queue/{each}")


def test_every_item_has_its_effect_once(recipes, progress):
    mails = Mails("mails")
    assert recipes.audited(mails.run, mails.audit) == []
    progress(f"{sum(mails.added.values())} mails, {sum(mails.tried.values())} tries")
    assert sum(mails.tried.values()) > sum(mails.added.values())

    naive = Mails("naive-mails")
    recipes.expect_failure(naive.send_naively, naive.audit)


CAPACITY = 20


class Halls:
    """Orders of three places, for a hall with room for six of them."""

    def __init__(self, prefix):
        self.prefix, self.sold = prefix, Counter()

    async def book(self, kv, number, stop):
        hall = 0
        while not stop.is_set() or hall < 5:
            places = AsyncBookings(kv, f"{self.prefix}/{hall}", capacity=CAPACITY)
            for order in (f"{number}-a", f"{number}-b"):
                if await until_answered(places.hold, order, 3, ttl=600.0):
                    is_sold = await until_answered(places.confirm, order, 3)
                    self.sold[hall] += is_sold
            hall += 1

    async def book_naively(self, kv, number, barrier):
        prefix = f"{self.prefix}/0/"
        taken = len(await values(kv, prefix))
        await barrier.wait()
        if taken <= CAPACITY - 6:
            for place in range(6):
                await kv.put(f"{prefix}{number}/{place}", b"")

    async def audit(self, kv):
        taken = Counter(key.split("/")[0] for key in await values(kv, f"{self.prefix}/"))
        found = [(hall, each) for hall, each in taken.items() if each > CAPACITY]
        return found + [hall for hall, sold in self.sold.items() if taken[str(hall)] != 3 * sold]


def test_orders_get_all_their_seats_or_none(recipes, progress):
    halls = Halls("halls")
    assert recipes.audited(halls.book, halls.audit) == []
    progress(f"{len(halls.sold)} halls, {sum(halls.sold.values())} orders")
    assert max(halls.sold.values()) == CAPACITY // 3

    naive = Halls("naive-halls")
    recipes.expect_failure(naive.book_naively, naive.audit)
