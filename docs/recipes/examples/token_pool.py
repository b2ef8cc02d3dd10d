"""Sell five vouchers. A repeated order gets the same vouchers; an oversized order gets none."""

import os

from kvraft_client import Client
from kvraft_client.recipes import TokenPool

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")

with Client(ENDPOINTS) as kv:
    kv.delete_prefix("example/vouchers/")
    vouchers = TokenPool(kv, "example/vouchers")
    vouchers.mint([f"V-{number}" for number in range(5)])
    bought = vouchers.take("order-1", 3)
    print("order 1 has", len(bought), "vouchers")
    print("asked again, gets the same:", vouchers.take("order-1", 3) == bought)
    print("order 2 asks for 3, gets", len(vouchers.take("order-2", 3)))
    print("order 2 asks for 2, gets", len(vouchers.take("order-2", 2)))

# Output:
# order 1 has 3 vouchers
# asked again, gets the same: True
# order 2 asks for 3, gets 0
# order 2 asks for 2, gets 2
