"""Run two sagas. The first completes; the second fails at its last step and is undone."""

import os

from kvraft_client import Client, actions, operations
from kvraft_client.conditions import number
from kvraft_client.recipes import Abort, Effect, Saga, Step

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")
SEATS, MONEY = "example/trip/seats", "example/trip/money"


def reserve(_key: str) -> Effect:
    """Take a seat, if one is free."""
    return Effect([operations.update(SEATS, actions.add(-1))], when=number(SEATS) >= 1)


def unreserve(_key: str) -> Effect:
    """Release the seat."""
    return Effect([operations.update(SEATS, actions.add(1))])


def charge(_key: str) -> Effect:
    """Charge the price if the balance covers it."""
    return Effect([operations.update(MONEY, actions.add(-80))], when=number(MONEY) >= 80)


def refund(_key: str) -> Effect:
    """Refund the price."""
    return Effect([operations.update(MONEY, actions.add(80))])


def ship(_key: str) -> Effect:
    """Stand in for an external call, which would use the step's key as its idempotency key."""
    return Effect()


def cannot_ship(key: str) -> Effect:
    """Simulate a permanent failure of the external system."""
    print(key, "was refused")
    raise Abort


with Client(ENDPOINTS) as kv:
    kv.delete_prefix("example/trip/")
    kv.txn(then=[operations.put(SEATS, "2"), operations.put(MONEY, "200")])
    for name, last in (("one", ship), ("two", cannot_ship)):
        steps = [Step(reserve, unreserve), Step(charge, refund), Step(last, ship)]
        saga = Saga(kv, f"example/trip/sagas/{name}", steps)
        print(name, "is complete" if saga.run() else "was undone")
    for key in (SEATS, MONEY):
        entry = kv.get(key)
        print(key, entry.value.decode() if entry else "")

# Output:
# one is complete
# example/trip/sagas/two/2/do was refused
# two was undone
# example/trip/seats 1
# example/trip/money 120
