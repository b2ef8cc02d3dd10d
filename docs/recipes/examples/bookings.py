"""Book seats in a hall of five. Each order gets all of its seats or none."""

import os

from kvraft_client import Client
from kvraft_client.recipes import Bookings

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")

with Client(ENDPOINTS) as kv:
    kv.delete_prefix("example/hall/")
    hall = Bookings(kv, "example/hall", capacity=5)
    print("ann holds 3:", hall.hold("ann", 3, ttl=600.0))
    print("ann has paid:", hall.confirm("ann", 3))
    print("bob holds 3:", hall.hold("bob", 3, ttl=600.0))
    print("bob holds 2:", hall.hold("bob", 2, ttl=600.0))
    print("bob gives back:", hall.give_back("bob"))
    print("free:", hall.free())

# Output:
# ann holds 3: True
# ann has paid: True
# bob holds 3: False
# bob holds 2: True
# bob gives back: 2
# free: 2
