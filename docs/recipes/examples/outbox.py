"""Write each order and its message in one transaction, and then deliver the messages."""

import os

from kvraft_client import Client, actions, operations
from kvraft_client.recipes import Outbox

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")


def deliver(message_id: str, body: bytes) -> None:
    """Send the message."""
    print("delivered", message_id, body.decode())


with Client(ENDPOINTS) as kv:
    kv.delete_prefix("example/shop/")
    outbox = Outbox(kv, "example/shop/outbox")
    for number in (1, 2, 3):
        order = operations.put(f"example/shop/orders/{number}", "1 chair")
        kv.txn(then=[order, outbox.message(b"1 chair ordered", f"order-{number}")])
    first = outbox.pending()[0]
    mailed = operations.update("example/shop/mailed", actions.add(1))
    print("settled with its effect:", outbox.settle(first, mailed))
    print("settled again:", outbox.settle(first, mailed))
    print("drained:", outbox.drain(deliver), "left:", len(outbox.pending()))

# Output:
# settled with its effect: True
# settled again: False
# delivered order-2 1 chair ordered
# delivered order-3 1 chair ordered
# drained: 2 left: 0
