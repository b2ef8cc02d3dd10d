"""When the output of connections is built and sent."""

import asyncio

import pytest

from kvraft.frontends.grpc.nghttp2.flushing import FLUSH_BATCH, LINGER_S, Flusher
from kvraft.scheduling.fair_steps import Account, FairSteps
from kvraft.scheduling.scheduler import BUDGET_S
from tests.support.frameworks.scheduling import ManualLoop


def flusher_of(loop):
    return Flusher(loop.scheduler, FairSteps(loop.scheduler, lambda: loop.now))


def flush_soon(flusher, output, *, is_heavy):
    flusher.flush_heavy(output) if is_heavy else flusher.flush_light(output)


class Lingering:
    def __init__(self):
        self.loop = asyncio.get_running_loop()
        self.ended = self.loop.create_future()

    def end_lingering(self):
        self.ended.set_result(self.loop.time())


@pytest.mark.asyncio
@pytest.mark.parametrize("pinged_before", [False, True])
async def test_an_earlier_ping_does_not_end_the_wait_of_a_later_one(pinged_before):
    flusher, early, late = flusher_of(ManualLoop()), Lingering(), Lingering()
    if pinged_before:
        flusher.linger(late)
    flusher.linger(early)
    timer = early.loop.create_future()

    def ping():
        timer.set_result(late.loop.time())
        flusher.linger(late)

    early.loop.call_later(LINGER_S / 100, ping)

    async with asyncio.timeout(10):
        assert await early.ended <= await late.ended
        assert await late.ended >= await timer + LINGER_S


class Recorded:
    def __init__(self, loop, log, seconds=0.0):
        self._loop, self._log, self._seconds = loop, log, seconds
        self.account = Account()

    def build_responses(self):
        self._loop.now += self._seconds
        self._log.append(("build", self))

    def flush(self):
        self._log.append(("flush", self))


@pytest.mark.asyncio
async def test_a_batch_of_connections_is_built_before_any_of_them_is_sent():
    loop, log = ManualLoop(), []
    flusher = flusher_of(loop)
    for _ in range(FLUSH_BATCH + 1):
        flush_soon(flusher, Recorded(loop, log), is_heavy=False)
    loop.iterate()

    expected = ["build"] * FLUSH_BATCH + ["flush"] * FLUSH_BATCH + ["build", "flush"]
    assert [action for action, _ in log] == expected


@pytest.mark.asyncio
async def test_a_modest_connection_overtakes_the_expensive_ones_of_its_batch():
    loop, log = ManualLoop(), []
    flusher = flusher_of(loop)
    outputs = [Recorded(loop, log, 0.007) for _ in range(FLUSH_BATCH - 1)] + [Recorded(loop, log)]
    for _ in range(2):  # the first round shows what each connection costs
        log.clear()
        for each in outputs:
            flusher.flush_light(each)
        while loop.ready:
            loop.iterate()
    assert log.index(("flush", outputs[-1])) < 6


@pytest.mark.asyncio
@pytest.mark.parametrize("is_heavy", [False, True])
async def test_light_and_heavy_connections_do_not_wait_behind_each_other(is_heavy):
    loop, log = ManualLoop(), []
    flusher, others = flusher_of(loop), [Recorded(loop, log, 0.001) for _ in range(300)]
    for each in others:
        flush_soon(flusher, each, is_heavy=not is_heavy)
    flush_soon(flusher, last := Recorded(loop, log), is_heavy=is_heavy)

    loop.iterate()
    assert ("flush", last) in log
    assert loop.now <= BUDGET_S + 0.001
    while loop.ready:
        loop.iterate()
    assert sum(action == "flush" for action, _ in log) == len(set(log)) / 2 == 301
