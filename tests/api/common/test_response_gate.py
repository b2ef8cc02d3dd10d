"""For how long a large watch response waits behind a client that is slow or has stalled."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial
from unittest.mock import Mock

import pytest

from kvraft.api.common.buffers import STALL_S, BufferBudget
from kvraft.api.common.response_gate import REVIEW_S, SLOW_REVIEWS, ResponseGate
from kvraft.scheduling.scheduler import Handler, Origin
from tests.support.frameworks.scheduling import ManualLoop
from tests.support.steady_calls import most_overtaken

MIB = 1 << 20


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("unsent", "is_reading", "waited_s"),
    [(MIB, False, 0.5), (6 * MIB, False, STALL_S), (6 * MIB, True, (SLOW_REVIEWS + 1) * REVIEW_S)],
)
async def test_a_response_waits_only_while_it_would_evict_a_reader(unsent, is_reading, waited_s):
    loop, holder = ManualLoop(), Mock()
    budget = BufferBudget(8 * MIB, lambda: loop.now)
    gate = ResponseGate(budget, loop.scheduler)
    async with gate.reserve(unsent), AsyncExitStack() as stack:
        budget.record(holder, unsent)
        waiting = asyncio.create_task(stack.enter_async_context(gate.reserve(MIB)))
        await asyncio.sleep(0)
        while not waiting.done() and loop.now < 60:
            loop.now += REVIEW_S
            if is_reading:
                budget.record(holder, unsent)
            loop.fire_timers()
            loop.iterate()
            await asyncio.sleep(0)

    assert loop.now == waited_s


@pytest.mark.asyncio
@pytest.mark.parametrize("flood_bytes", [MIB, MIB // 2])
async def test_a_connection_with_many_steady_streams_does_not_hold_up_another(flood_bytes):
    """The gate has room for 1 MiB, so the smaller responses could always pass the calm one."""
    loop, order, streams = ManualLoop(), [], 5
    gate = ResponseGate(BufferBudget(8 * MIB, lambda: loop.now), loop.scheduler)

    async def respond(connection, size):
        loop.scheduler.handler = Handler(Origin(connection))
        async with gate.reserve(size):
            order.append(connection)
            await asyncio.sleep(0)

    flood, calm = partial(respond, "a", flood_bytes), partial(respond, "b", MIB)
    overtaken = await most_overtaken([*[flood] * streams, calm], 60)

    assert streams <= overtaken <= 2 * streams
    admitted = MIB // flood_bytes
    assert max(map(len, "".join(order[:60]).split("b"))) == admitted + 1
