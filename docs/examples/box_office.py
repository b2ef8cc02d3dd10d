"""A ticket shop: an order holds seats and stock until it is paid, or until its hold expires."""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Literal

from pydantic import BaseModel, Field

from kvraft_client import AsyncClient, AsyncTransaction, actions
from kvraft_client.conditions import exists, number
from kvraft_client.recipes import AsyncOutbox, AsyncQueue

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")
STOCK, EXPIRIES, CAPTURES = "example/shop/stock", "example/shop/expiries", "example/shop/captures"

Name = Annotated[str, Field(pattern=r"^[\w-]{1,64}$")]  # A part of a key has no slash.


class Order(BaseModel):
    """The numbered seats and the standing tickets that a customer wants."""

    id: Name
    user: Name
    seats: set[Name] = Field(max_length=100)
    standing: int = Field(ge=0)
    state: Literal["held", "paid", "expired"] = "held"


class RefusedError(Exception):
    """The shop has refused a request, which has changed nothing."""


def key(*parts: str) -> str:
    """Return a key below the shop's prefix."""
    return "/".join(("example/shop", *parts))


async def load(t: AsyncTransaction, order_id: str) -> Order | None:
    """Read an order, or return None if it does not exist."""
    entry = await t.get(key("order", order_id))
    return None if entry is None else Order.model_validate_json(entry.value)


def save(t: AsyncTransaction, order: Order) -> None:
    """Write an order."""
    t.put(key("order", order.id), order.model_dump_json())


async def hold(kv: AsyncClient, order: Order, seconds: float = 600) -> Order:
    """Hold all tickets of an order, or none. A repeated call returns the stored order."""

    async def attempt(t: AsyncTransaction) -> Order:
        if stored := await load(t, order.id):
            return stored
        for seat in sorted(order.seats):
            t.require(~exists(key("seat", seat)), raises=RefusedError(f"seat {seat} is taken"))
            t.put(key("seat", seat), order.id)
        t.require(number(STOCK) >= order.standing, raises=RefusedError("sold out"))
        t.update(STOCK, actions.add(-order.standing))
        save(t, order)
        t.put(key("by-user", order.user, order.id), key("order", order.id))
        t.write(AsyncQueue(kv, EXPIRIES).item(order.id, delay=seconds))
        return order

    return await kv.run_transaction(attempt)


async def expire(kv: AsyncClient, order_id: bytes) -> None:
    """Return the tickets of an unpaid order. A repeated call changes nothing."""

    async def attempt(t: AsyncTransaction) -> None:
        order = await load(t, order_id.decode())
        if order is not None and order.state == "held":
            order.state = "expired"
            save(t, order)
            t.update(STOCK, actions.add(order.standing))
            for seat in sorted(order.seats):
                t.delete(key("seat", seat))

    await kv.run_transaction(attempt)


async def pay(kv: AsyncClient, order_id: str, authorization: str) -> None:
    """Make a hold final, and let the worker capture the payment. The call can be repeated."""

    async def attempt(t: AsyncTransaction) -> None:
        order = await load(t, order_id)
        if order is None or order.state == "expired":
            raise RefusedError("the hold has expired")
        if order.state == "held":
            order.state = "paid"
            save(t, order)
            t.write(AsyncOutbox(kv, CAPTURES).message(authorization, order.id))

    await kv.run_transaction(attempt)


async def work(kv: AsyncClient, capture: Callable[[str, bytes], Awaitable[None]]) -> None:
    """Expire holds and capture payments, until the task is cancelled."""
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(AsyncQueue(kv, EXPIRIES).run(partial(expire, kv)))
        while True:
            try:
                await AsyncOutbox(kv, CAPTURES).drain(capture)
            except Exception:
                logging.getLogger("shop").exception("a capture has failed, and will be retried")
            await asyncio.sleep(0.5)


async def newest_orders(kv: AsyncClient, user: str) -> list[Order]:
    """Return a customer's last 20 orders, if order IDs ascend with time."""
    index = kv.list(key("by-user", user, ""), limit=20, reverse=True)
    entries = await kv.get_many([each.value async for each in index])
    return [Order.model_validate_json(each.value) for each in entries if each]


async def main() -> None:
    """Sell to two customers, of whom one never pays."""
    captured = asyncio.Queue[str]()

    async def capture(order_id: str, _authorization: bytes) -> None:
        captured.put_nowait(order_id)

    async with AsyncClient(ENDPOINTS) as kv, asyncio.TaskGroup() as tasks:
        await kv.delete_prefix(key(""))
        await kv.put(STOCK, "5")
        worker = tasks.create_task(work(kv, capture))
        await hold(kv, Order(id="1", user="ann", seats={"14C"}, standing=2))
        try:
            await hold(kv, Order(id="2", user="bob", seats={"14C"}, standing=0))
        except RefusedError as refusal:
            print("bob is refused:", refusal)
        await pay(kv, "1", "authorization-7")
        print("captured: order", await captured.get())
        async with kv.watch(key("seat", "14D"), puts=False) as freed:
            await hold(kv, Order(id="3", user="bob", seats={"14D"}, standing=3), seconds=1)
            await anext(freed)
        print("bob's orders:", [order.state for order in await newest_orders(kv, "bob")])
        stock = await kv.get(STOCK)
        print("standing tickets left:", 0 if stock is None else int(stock.value))
        worker.cancel()


if __name__ == "__main__":
    asyncio.run(main())
