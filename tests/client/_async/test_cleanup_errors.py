"""An exception from the cleanup of a block names the same write as the exception it replaces."""

import asyncio
import signal
import threading
from contextlib import asynccontextmanager

import anyio
import grpc
import pytest

from kvraft_client import Applied, AsyncClient, Client, LockLost, OutcomeUnknown
from kvraft_client.recipes import AsyncPartitions, AsyncQueue, AsyncWorkQueue
from tests.harness.waiting import eventually
from tests.support.client.fake_node import bare, lost
from tests.support.client.locked_changes import change

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("patient")]
BLOCKS = {
    "lock": (lambda kv: kv.lock("l"), "Release"),
    "election": (lambda kv: kv.election("l"), "Release"),
    "once": (lambda kv: kv.once("l", key="today"), "Put"),
    "lock=": (lambda kv: kv.transaction(lock="l"), "Release"),
    "lease": (lambda kv: kv.lease(ttl=60), "Revoke"),
    "announcement": (lambda kv: kv.announce("a", "v", ttl=60), "Revoke"),
}
"""Each block, and the first request of its cleanup."""


@pytest.mark.asyncio
@pytest.mark.parametrize("block", BLOCKS)
@pytest.mark.parametrize("writes", [True, False])
async def test_anyio_cancels_the_cleanup_too(start, block, writes):
    node, loop, scope = start(), asyncio.get_running_loop(), anyio.CancelScope()

    def cancel(request, context):
        loop.call_soon_threadsafe(scope.cancel)
        node.hang(request, context)

    node.script["Update"] = [lost(cancel)]
    async with AsyncClient(node.endpoint) as kv:
        with scope, pytest.raises(asyncio.CancelledError) as raised:  # noqa: PT012
            async with BLOCKS[block][0](kv):
                if writes:
                    await kv.update("k", "value += 7")
                scope.cancel()
                await anyio.sleep_forever()

        assert hasattr(raised.value, "identity") == writes
        if writes:
            assert (await kv.outcome(raised.value.identity)).result.entry.value == b"7"
        await eventually(lambda: not node.store.lock_requests)


@asynccontextmanager
async def ending_with(end):
    try:
        yield
    finally:
        await end()


async def release(kv, write):
    async with ending_with((await kv.try_lock("l")).release):
        await write()


async def resign(kv, write):
    async with ending_with((await kv.election("l").campaign()).resign):
        await write()


async def close(kv, write):
    async with ending_with(kv.close):
        await write()


async def leave_partitions(kv, write):
    async with AsyncPartitions(kv, "p", 1) as member:
        await member.rebalance()
        await write()


async def drain_work_queue(kv, write):
    queue = AsyncWorkQueue(kv, "q")
    await queue.add("key", b"item")
    await queue.work(write)


async def drain_queue(kv, write):
    queue = AsyncQueue(kv, "q")
    await queue.add(b"item")
    await queue.work(write)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    "program", [release, resign, close, leave_partitions, drain_work_queue, drain_queue]
)
async def test_anyio_cancels_the_cleanup_in_a_finally_clause(start, program):
    node, loop, scope = start(), asyncio.get_running_loop(), anyio.CancelScope()

    def cancel(request, context):
        loop.call_soon_threadsafe(scope.cancel)
        node.hang(request, context)

    async def write(*_):
        node.script["Update"] = [lost(cancel)]
        await kv.update("k", "value += 7")

    async with AsyncClient(node.endpoint) as kv, AsyncClient(node.endpoint) as other:
        with scope, pytest.raises(asyncio.CancelledError) as raised:
            await program(kv, write)

        assert (await other.outcome(raised.value.identity)).result.entry.value == b"7"
        await eventually(lambda: not node.store.lock_requests)


@pytest.mark.parametrize("block", BLOCKS)
def test_a_second_ctrl_c_interrupts_the_cleanup(start, block):
    node, (make, cleanup) = start(), BLOCKS[block]

    def interrupt(request, context):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        node.hang(request, context)

    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with Client(node.endpoint) as kv:
            with pytest.raises(KeyboardInterrupt) as raised, make(kv):  # noqa: PT012
                node.script.update({"Update": [lost(interrupt)], cleanup: [interrupt]})
                kv.update("k", "value += 7")

            assert isinstance(raised.value.__context__, KeyboardInterrupt)
            assert kv.outcome(raised.value.identity).result.entry.value == b"7"
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.asyncio
@pytest.mark.usefixtures("frequent_renewals")
async def test_a_loss_that_cancels_a_write_names_that_write(start):
    def end_leases(request, context):
        node.store.end_leases()
        node.hang(request, context)

    node = start()
    node.script["Put"] = [lost(end_leases)]
    async with AsyncClient(node.endpoint) as kv:
        with pytest.raises(LockLost) as raised:
            async with kv.lock("l", ttl=60, cancel_on_loss=True):
                await kv.put("k", "v")

        assert isinstance(await kv.outcome(raised.value.identity), Applied)


def test_only_close_waits_for_a_slow_release_after_an_unanswered_commit(
    start, connect, monkeypatch
):
    for kind in "_sync", "_async":
        monkeypatch.setattr(f"kvraft_client.{kind}.lock_hold.UNANSWERED_RELEASE_S", 0.01)
        monkeypatch.setattr(f"kvraft_client.{kind}.cleanup.CLOSE_TIMEOUT_S", 0.0)
    node, may_release = start(), threading.Event()
    node.script["CompareAndSet"] = [bare(grpc.StatusCode.UNAVAILABLE)]
    node.script["Release"] = [lambda *_: may_release.wait(20) and None]
    kv = connect(node, exactly_once=False, timeout=60)

    with pytest.raises(OutcomeUnknown):
        change(kv, "modify")
    assert node.store.lock_requests

    threading.Timer(0.1, may_release.set).start()
    if (closing := kv.kv.close()) is not None:
        kv.runner.run(closing)
    assert not node.store.lock_requests
