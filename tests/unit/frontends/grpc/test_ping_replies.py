"""The reply to a client's ping waits for the next response, but only for a limited time."""

import asyncio

import pytest

from kvraft.frontends.grpc.nghttp2.scheduler import LINGER_S, Scheduler


class Lingering:
    def __init__(self):
        self.loop = asyncio.get_running_loop()
        self.ended = self.loop.create_future()

    def end_lingering(self):
        self.ended.set_result(self.loop.time())


@pytest.mark.asyncio
@pytest.mark.parametrize("pinged_before", [False, True])
async def test_an_earlier_ping_does_not_end_the_wait_of_a_later_one(pinged_before):
    scheduler, early, late = Scheduler(0.02), Lingering(), Lingering()
    if pinged_before:
        scheduler.linger(late)
    scheduler.linger(early)
    timer = early.loop.create_future()

    def ping():
        timer.set_result(late.loop.time())
        scheduler.linger(late)

    early.loop.call_later(LINGER_S / 100, ping)

    async with asyncio.timeout(10):
        assert await early.ended <= await late.ended
        assert await late.ended >= await timer + LINGER_S
