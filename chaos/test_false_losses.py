"""Partitions and leader kills that a lease outlasts make no block report a loss."""

import asyncio
from collections import Counter

import pytest

from kvraft_client import OutcomeUnknown, Unavailable
from tests.support.chaos.leader_faults import under_faults

BLOCKS, ROUNDS, CLIENTS, TASKS = 10_000, 4, 4, 40
TTL_S = 30.0
"""Each fault lasts for one election, which is far below this TTL even on a busy machine."""


@pytest.mark.tier("release")
@pytest.mark.timeout(600)
def test_no_block_reports_a_false_loss(cluster, progress):
    ended = Counter()

    async def work(kv, number, stop):
        # Two clients contend for each lock.
        await asyncio.gather(*(hold(kv, f"{number // 2}/{each}", stop) for each in range(TASKS)))
        assert kv.metrics().locks_lost == 0

    async def hold(kv, name, stop):
        kinds = {
            "lock": lambda: kv.lock(name, ttl=TTL_S),
            "shared": lambda: kv.lock(name, ttl=TTL_S, shared=True),
            "election": lambda: kv.election(name, ttl=TTL_S),
            "lease": lambda: kv.lease(ttl=TTL_S),
        }
        while not stop.is_set():
            for kind, new in kinds.items():
                try:
                    async with new():  # A ProtectionLost fails the test.
                        await asyncio.sleep(0.002)
                except OutcomeUnknown, Unavailable:
                    continue  # The block was not entered.
                ended[kind] += 1

    rounds = 0
    while rounds < ROUNDS or ended.total() < BLOCKS:
        progress(f"{asyncio.run(under_faults(cluster, work, CLIENTS))}: {dict(ended)}")
        rounds += 1
