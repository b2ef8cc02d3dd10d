"""Three guests compete for two seats. A repeated request does not take a second seat."""

import os

from kvraft_client import Client
from kvraft_client.recipes import Seats

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")

with Client(ENDPOINTS) as kv:
    kv.delete_prefix("example/show-7/")
    seats = Seats(kv, "example/show-7")
    seats.open(2)
    for guest in ("ann", "bob", "bob", "cyd"):
        print(guest, "has a seat" if seats.take(guest) else "gets no seat")
    seats.give_back("ann")
    print("cyd", "has a seat" if seats.take("cyd") else "gets no seat")
    print("left:", seats.free())

# Output:
# ann has a seat
# bob has a seat
# bob has a seat
# cyd gets no seat
# cyd has a seat
# left: 0
