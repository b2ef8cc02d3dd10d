"""Update a balance in SQLite under a lock. The database rejects a former holder's write."""

import os
import sqlite3
from contextlib import closing

from kvraft_client import Client, LockLost
from kvraft_client.recipes import FencedRow

ENDPOINTS = os.environ.get("KVRAFT_ENDPOINTS", "127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")

with Client(ENDPOINTS) as kv, closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
    db.execute("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER, fence BIGINT)")
    db.execute("INSERT INTO accounts (id, balance) VALUES (7, 100)")

    with kv.lock("example/accounts/7") as lock:
        row = FencedRow(kv, db, "accounts", key={"id": 7}, fence=lock, paramstyle="qmark")
        (balance,) = row.claim("balance")
        row.update(balance=balance + 10)
    print("balance:", *db.execute("SELECT balance FROM accounts").fetchone())

    # Simulate a paused holder: unlike `lock`, `lock.fence` does not notice the release.
    with kv.lock("example/accounts/7") as lock:
        late = FencedRow(kv, db, "accounts", key={"id": 7}, fence=lock.fence, paramstyle="qmark")
        (outdated,) = late.claim("balance")

    with kv.lock("example/accounts/7") as lock:
        row = FencedRow(kv, db, "accounts", key={"id": 7}, fence=lock, paramstyle="qmark")
        (balance,) = row.claim("balance")
        try:
            late.update(balance=outdated + 5)
        except LockLost:
            print("the late write was refused")
        row.update(balance=balance + 20)
    print("balance:", *db.execute("SELECT balance FROM accounts").fetchone())

# Output:
# balance: 110
# the late write was refused
# balance: 130
