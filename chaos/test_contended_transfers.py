"""Queued transfers keep their money through a partition and a crash, under access control."""

import asyncio
from collections import Counter
from itertools import count
from random import Random

import pytest

from kvraft_chaos.cluster.access import Access
from kvraft_client import AsyncClient, Client, TransactionConflict
from tests.support.chaos.leader_faults import under_faults, until_answered, values
from tests.support.processes.closable import wait_until_closable

ACCOUNTS, OPENING, WORKERS, TASKS = [f"bank/balance/{it}" for it in "abc"], 1_000_000, 4, 4
TRANSFERS_MIN = 200


@pytest.mark.tier("release")
@pytest.mark.asyncio
async def test_each_acknowledged_transfer_is_applied_once(cluster, progress):
    token = await asyncio.to_thread(close, cluster)
    numbers, told, totals = count(), {}, Counter()

    async def transfer(kv, name, payer, payee):
        async def move(t):
            *balances, receipt = await t.get_many([payer, payee, f"bank/receipt/{name}"])
            totals["runs"] += 1
            if receipt is None:
                for entry, amount in zip(balances, (-1, 1), strict=True):
                    t.put(entry.key, str(int(entry.value) + amount))
                t.put(f"bank/receipt/{name}", f"{payer} {payee}")

        try:
            await kv.run_transaction(move)
        except TransactionConflict:  # An earlier attempt may still be in transit.
            totals["gave up"] += 1
            await transfer(kv, name, payer, payee)
        told[name] = f"{payer} {payee}"

    async def work(_anonymous, worker, stop):
        async def repeat():
            while not stop.is_set() or len(told) < TRANSFERS_MIN:
                await until_answered(transfer, kv, str(next(numbers)), *chance.sample(ACCOUNTS, 2))

        chance = Random(worker)
        async with AsyncClient(cluster.endpoints, token=token) as kv:
            await asyncio.gather(*(repeat() for _ in range(TASKS)))

    progress(await under_faults(cluster, work, WORKERS))
    async with AsyncClient(cluster.endpoints, token=token, timeout=30) as kv:
        receipts, balances = await values(kv, "bank/receipt/"), await values(kv, "bank/balance/")
    progress(f"{len(told)} transfers: {dict(totals)}")
    payers, payees = (Counter(it.split()[side] for it in told.values()) for side in (0, 1))
    assert receipts == told
    assert [*map(int, balances.values())] == [OPENING - payers[it] + payees[it] for it in ACCOUNTS]
    assert totals["runs"] > len(told) > 0, "the transfers have had conflicts"


def close(cluster):
    """Open the accounts, switch access control on, and return the token of a teller."""
    cluster.wait_ready()
    wait_until_closable(cluster.endpoints)
    with Client(cluster.endpoints) as kv:
        for account in ACCOUNTS:
            kv.put(account, str(OPENING))
        kv.access.set_role("teller", ["read,write bank/"])
        for user, role in ("root", "admin"), ("teller", "teller"):
            kv.access.add_user(user, roles=role)
        root, teller = (kv.access.create_token(user).secret for user in ("root", "teller"))
    cluster.use(Access({"token": root}))
    with Client(cluster.endpoints, token=root) as kv:
        kv.access.set_mode("on")
    return teller
