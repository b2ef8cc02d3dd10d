"""Transfer money between two accounts. A transfer that is sent twice is applied once."""

import os

from kvraft_client import Client
from kvraft_client.recipes import Accounts

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")

with Client(ENDPOINTS) as kv:
    kv.delete_prefix("example/bank/")
    accounts = Accounts(kv, "example/bank")
    accounts.open("ann", 100)
    accounts.open("bob")
    print("paid:", accounts.transfer("rent-11", payer="ann", payee="bob", amount=70))
    print("sent again:", accounts.transfer("rent-11", payer="ann", payee="bob", amount=70))
    print("not enough money:", accounts.transfer("rent-12", payer="ann", payee="bob", amount=70))
    print("partly refunded:", accounts.transfer("refund-11", payer="bob", payee="ann", amount=20))
    print("ann has", accounts.balance("ann"), "and bob", accounts.balance("bob"))

# Output:
# paid: True
# sent again: True
# not enough money: False
# partly refunded: True
# ann has 50 and bob 50
