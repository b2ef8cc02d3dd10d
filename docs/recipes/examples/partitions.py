"""Rebalance five partitions when a second member joins, and again when it leaves."""

import os

from kvraft_client import Client, StaleFence
from kvraft_client.recipes import Partitions

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")

with Client(ENDPOINTS) as kv, Partitions(kv, "example/shards", 5, member="a") as a:
    print("a owns", sorted(a.rebalance()))
    old = [lock.fence for lock in a.owned.values()]
    with Partitions(kv, "example/shards", 5, member="b") as b:
        print("a owns", sorted(a.rebalance()), "and b", sorted(b.rebalance()))
        for number, lock in b.owned.items():
            kv.put(f"example/shards/data/{number}", b"by b", fence=lock)
        try:
            kv.put("example/shards/data/4", b"late", fence=old[4])
        except StaleFence:
            print("a's late write to 4 is refused")
    print("a owns", sorted(a.rebalance()))

# Output:
# a owns [0, 1, 2, 3, 4]
# a owns [0, 1, 2] and b [3, 4]
# a's late write to 4 is refused
# a owns [0, 1, 2, 3, 4]
