"""For how long a large watch response waits behind a client that is slow or has stalled."""

import asyncio
from contextlib import AsyncExitStack
from unittest.mock import Mock

import pytest

from kvraft.api.common.buffers import STALL_S, BufferBudget
from kvraft.api.common.response_gate import REVIEW_S, SLOW_REVIEWS, ResponseGate
from kvraft.scheduling.scheduler import Handler, Origin
from tests.support.frameworks.scheduling import ManualLoop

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
    async with gate.turn(unsent), AsyncExitStack() as stack:
        budget.record(holder, unsent)
        waiting = asyncio.create_task(stack.enter_async_context(gate.turn(MIB)))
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
async def test_a_connection_with_many_streams_does_not_hold_up_another():
    loop, order = ManualLoop(), []
    gate = ResponseGate(BufferBudget(8 * MIB, lambda: loop.now), loop.scheduler)

    async def respond(connection):
        loop.scheduler.handler = Handler(Origin(connection))
        async with gate.turn(MIB):
            order.append(connection)
            await asyncio.sleep(0)

    await asyncio.gather(*map(respond, "aaaaab"))

    assert "".join(order) == "aabaaa"
