"""A booking service: customers hold seats for a while, and pay for them from a balance."""

import os
from typing import Annotated

from pydantic import BaseModel, Field

from kvraft_client import Client, Entry, Transaction, actions

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")

Name = Annotated[str, Field(pattern=r"^[\w-]{1,64}$")]  # A part of a key has no slash.


class Order(BaseModel):
    """The seats that a customer wants, and their total price."""

    id: Name
    user: Name
    seats: list[Name] = Field(min_length=1, max_length=100)
    cents: int = Field(ge=0)


def load[Record: BaseModel](kind: type[Record], entry: Entry | None) -> Record | None:
    """Return the record in an entry, or None for an absent key."""
    return None if entry is None else kind.model_validate_json(entry.value)


def integer(entry: Entry | None) -> int:
    """Return the number in an entry, or 0 for an absent key."""
    return 0 if entry is None else int(entry.value)


def key(*parts: str) -> str:
    """Return a key below the service's prefix."""
    return "/".join(("example/office", *parts))


def write(t: Transaction, kind: str, order: Order, ttl: float | None) -> None:
    """Write an order and its seats, which expire together. Without a TTL, they are permanent."""
    t.put(key(kind, order.id), order.model_dump_json(), ttl=ttl, keep_lease=False)
    for seat in order.seats:
        t.put(key("seat", seat), order.id, ttl=ttl, keep_lease=False)


def hold(kv: Client, order: Order, ttl: float = 600) -> bool:
    """Hold all seats of an order, or none. Repeating the call extends the hold."""

    def attempt(t: Transaction) -> bool:
        seats = [key("seat", seat) for seat in order.seats]
        found = t.get_many([key("hold", order.id), key("booking", order.id), *seats])
        if any(found) and load(Order, found[0]) != order:
            return False  # A seat or the order's ID is taken.
        write(t, "hold", order, ttl)
        return True

    return kv.run_transaction(attempt)


def pay(kv: Client, order: Order) -> bool:
    """Charge the customer and book the held seats. Repeating the call charges nothing."""

    def attempt(t: Transaction) -> bool:
        wallet, counter = key("balance", order.user), key("last-number", order.user)
        held, booked, balance, last = t.get_many(
            [key("hold", order.id), key("booking", order.id), wallet, counter]
        )
        if booked is not None:
            return load(Order, booked) == order
        if load(Order, held) != order:
            return False  # The hold has expired, and the seats may have a new owner.
        if integer(balance) < order.cents:
            return False
        t.delete(key("hold", order.id))
        write(t, "booking", order, ttl=None)
        t.put(wallet, str(integer(balance) - order.cents))
        t.update(key("revenue"), actions.add(order.cents))
        number = integer(last) + 1
        t.put(counter, str(number))
        t.put(key("by-user", order.user, f"{number:010}"), key("booking", order.id))
        return True

    return kv.run_transaction(attempt)


def newest_bookings(kv: Client, user: str) -> list[Order]:
    """Return a customer's last 20 bookings, newest first."""
    index = kv.list(key("by-user", user, ""), limit=20, reverse=True)
    entries = kv.get_many(each.value for each in index)
    return [order for entry in entries if (order := load(Order, entry))]


def seats_taken(kv: Client) -> int:
    """Return the number of held and booked seats."""
    return kv.count(key("seat", ""))


if __name__ == "__main__":
    with Client(ENDPOINTS) as client:
        client.delete_prefix(key(""))
        client.put(key("balance", "ann"), "10000")
        anns = Order(id="o1", user="ann", seats=["14C", "14D"], cents=5_000)
        bobs = Order(id="o2", user="bob", seats=["14D", "14E"], cents=5_000)
        print("ann holds:", hold(client, anns))
        print("bob holds:", hold(client, bobs))
        print("ann pays:", pay(client, anns))
        print("ann's bookings:", [order.seats for order in newest_bookings(client, "ann")])
        print("seats taken:", seats_taken(client))
