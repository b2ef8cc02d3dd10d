"""A node's work for reverse listings, counts and large transactions. `pytest -s` prints it."""

import time

import pytest

from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import Put, Txn
from kvraft.core.format.conditions import prefix_digest
from tests.support.client.many_keys import numbered
from tests.support.counting import Lines
from tests.support.nodes.closed_node import bearer, closed_node

pytestmark = [pytest.mark.asyncio, pytest.mark.tier("release")]


async def fill(closed, keys):
    for first in range(0, len(keys), 250):
        await closed.apply(Txn(None, tuple(Put(key, b"v") for key in keys[first : first + 250])))


async def cost(closed, title, method, **fields):
    """Return the least number of lines that a request takes, and its response."""
    path = f"/kvraft.v1.KVService/{method}"
    request, counts, times = closed.methods[path].request(**fields), [], []
    for _ in range(5):
        with Lines() as lines:
            await closed.call_in_process(path, request, bearer("editor"))
        started = time.thread_time()
        reply = await closed.call_in_process(path, request, bearer("editor"))
        times.append(time.thread_time() - started)
        counts.append(lines.count)
        assert reply.code == "OK", reply
    print(f"{title}: {min(counts):,} lines, {min(times) * 1_000:.2f} ms of processor time")  # noqa: T201
    return min(counts), reply.response


async def test_a_short_listing_and_a_count_cost_the_same_at_any_size():
    keys, filled, costs = numbered("app/", 100_000), 0, []
    async with closed_node(Mode.ON) as closed:
        for size in (10_000, 100_000):
            await fill(closed, keys[filled:size])
            filled, title = size, f"{size:,} keys"
            last = {"prefix": b"app/", "limit": 20, "reverse": True}
            listing, page = await cost(closed, f"last 20 of {title}", "List", **last)
            assert [each.key for each in page.entries] == keys[:size][::-1][:20]
            counting, page = await cost(
                closed, f"count of {title}", "List", prefix=b"app/", count_only=True
            )
            assert page.count == size
            costs.append((listing, counting))
    assert costs[1] == pytest.approx(costs[0], rel=0.2)


async def test_a_listed_key_costs_a_transaction_less_than_a_tenth_of_a_put():
    async with closed_node(Mode.ON) as closed:
        clauses = []
        for prefix in numbered("app/listed/", 250):
            await fill(closed, numbered(prefix.decode(), 40))
            digest = prefix_digest([closed.node.store.revision] * 40)
            clause = {"key": prefix, "target": "TARGET_PREFIX_DIGEST", "operator": "OPERATOR_EQUAL"}
            clauses.append({"clause": clause | {"operands": [{"raw": digest}]}})
        puts = [{"put": {"key": key}} for key in numbered("app/written/", 256)]
        plain, _ = await cost(closed, "256 puts", "Txn", then=puts)
        title = "256 puts after 10,000 listed keys in 250 prefixes"
        large, done = await cost(
            closed, title, "Txn", condition={"all": {"parts": clauses}}, then=puts
        )
    assert not done.HasField("unmet")
    assert (large - plain) / 10_000 < plain / len(puts) / 10
