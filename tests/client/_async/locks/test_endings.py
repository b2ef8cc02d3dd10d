"""Every holder of a lock, with every ending, in both clients.

Afterwards no lock request, renewed lease or task remains, and every phase is final.
"""

import asyncio
import inspect
import signal
import threading
from contextlib import asynccontextmanager, suppress

import pytest

from kvraft_client import (
    AsyncClient,
    Client,
    InvalidRequest,
    LockLost,
    LockTimeout,
    LockWithdrawn,
)
from kvraft_client._backends import aio, threads
from tests.harness.waiting import eventually, until

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]
TTL_S = 600
HOLDERS = {
    "lock": lambda kv, **options: kv.lock("l", **options),
    "try_lock": lambda kv, wait=None, **options: kv.try_lock("l", **options),
    "semaphore": lambda kv, **options: kv.lock("l", capacity=1, **options),
    "election": lambda kv, **options: kv.election("l", **options),
    "once": lambda kv, **options: kv.once("l", key="today", retry=True, **options),
    "lock=": lambda kv, **options: kv.transaction(lock=kv.lock("l", **options)),
}


async def result_of(call):
    return await call if inspect.isawaitable(call) else call


def cancel(*_):
    raise asyncio.CancelledError  # A KeyboardInterrupt would stop the test's event loop.


class Program:
    """Uses one kind of holder. The synchronous client simply blocks the event loop."""

    def __init__(self, kv, kind, store, operator):
        self.kv, self.kind, self.store, self.operator = kv, kind, store, operator
        self.is_sync = isinstance(kv, Client)
        self.locks, new_lock = [], kv.lock

        def record(*arguments, **options):
            self.locks.append(new_lock(*arguments, **options))
            return self.locks[-1]

        kv.lock = record

    @asynccontextmanager
    async def holding(self, **options):
        self.holder = await result_of(HOLDERS[self.kind](self.kv, ttl=TTL_S, **options))
        if self.holder is None:
            raise LockTimeout("try_lock returned None")
        async with self.entered():
            assert self.holder
            await result_of(self.kv.put("leased", "v", lease=self.locks[-1].lease))
            if self.kind == "lock=":
                self.holder.put("k", "v")
            yield self.locks[-1]

    @asynccontextmanager
    async def entered(self):
        if self.is_sync:
            with self.holder:
                yield
        else:
            async with self.holder:
                yield

    async def wait_in_vain(self, error, end_wait=None, **options):
        """Wait behind a rival. Another thread calls `end_wait` once the request is queued."""

        def end():
            if end_wait is not None:
                until(lambda: self.locks and self.locks[-1].phase == "QUEUED")
                end_wait()

        capacity = 1 if self.kind == "semaphore" else None
        rival = self.operator.lock("l", ttl=TTL_S, capacity=capacity, owner="rival").acquire()
        ending = asyncio.get_running_loop().run_in_executor(None, end)
        with pytest.raises(error):
            async with self.holding(**options):
                pytest.fail("the rival holds the lock")
        await ending
        rival.release()

    async def notice_loss(self):
        with pytest.raises(LockLost):
            await result_of(self.locks[-1].check())


async def release(program):
    async with program.holding():
        pass
    return ["RELEASED"]


async def timeout(program):
    await program.wait_in_vain(LockTimeout, wait=0.02)
    return ["RELEASED"]


async def withdrawal(program):
    def withdraw():
        waiter = program.holder if program.kind == "election" else program.locks[-1]
        if inspect.isawaitable(call := waiter.withdraw()):
            asyncio.run_coroutine_threadsafe(call, loop)

    loop = asyncio.get_running_loop()
    if program.kind == "try_lock":  # It has no wait, so a withdrawal changes nothing.
        async with program.holding() as lock:
            assert (await result_of(lock.withdraw()), lock.held) == (False, True)
    else:
        await program.wait_in_vain(LockWithdrawn, withdraw)
    return ["RELEASED"]


async def forced_release(program):
    with suppress(LockLost):
        async with program.holding() as lock:
            program.operator.release_lock(*lock.fence)
            await program.notice_loss()
    return ["LOST"]


async def expiry(program):
    with suppress(LockLost):
        async with program.holding():
            program.store.advance(2 * TTL_S)
            await program.notice_loss()
    return ["LOST"]


async def cancelled_block(program):
    with pytest.raises(asyncio.CancelledError):
        async with program.holding():
            cancel()
    return ["RELEASED"]


async def cancelled_wait(program):
    def interrupt():
        if program.is_sync:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        else:
            task.get_loop().call_soon_threadsafe(task.cancel)

    task, before = asyncio.current_task(), signal.signal(signal.SIGUSR1, cancel)
    try:
        await program.wait_in_vain(asyncio.CancelledError, interrupt)
    finally:
        signal.signal(signal.SIGUSR1, before)
    return ["RELEASED"]


async def cancel_on_loss(program):
    """The synchronous client refuses the entry."""
    with pytest.raises(InvalidRequest if program.is_sync else LockLost):  # noqa: PT012
        async with asyncio.timeout(20), program.holding(cancel_on_loss=True) as lock:
            program.operator.release_lock(*lock.fence)
            await program.notice_loss()
            await asyncio.Event().wait()
    return ["RELEASED"] * len(program.locks) if program.is_sync else ["LOST"]


async def refused_second_entry(program):
    async with program.holding() as lock:
        with pytest.raises(InvalidRequest):
            async with program.entered():
                pass
        assert await result_of(lock.check())
    return ["RELEASED"]


async def second_campaign(program):
    if program.kind != "election":
        return await forced_release(program) + await release(program)
    async with program.holding() as lock:
        program.operator.release_lock(*lock.fence)
        await program.notice_loss()
        await result_of(program.holder.campaign())
    return ["LOST", "RELEASED"]


ENDINGS = (
    release,
    timeout,
    withdrawal,
    forced_release,
    expiry,
    cancelled_block,
    cancelled_wait,
    cancel_on_loss,
    refused_second_entry,
    second_campaign,
)
CASES = [(kind, ending) for kind in HOLDERS for ending in ENDINGS]
CASES.remove(("try_lock", cancelled_wait))  # It never joins the queue.


@pytest.fixture
def tasks(monkeypatch):
    """A function that returns the background tasks that run, or are still going to."""
    names = {}

    def record(backend, has_started):
        class Task(backend.Task):
            def __init__(self, run, name, *delay):
                super().__init__(run, name, *delay)
                names[self] = name

            def forget(self):
                if not has_started(self):
                    names.pop(self, None)
                super().forget()

        monkeypatch.setattr(backend, "Task", Task)

    record(aio, lambda task: task._task is not None)
    record(threads, lambda task: task._thread._is_awake)
    return lambda: [name for task, name in names.copy().items() if not task.is_done]


@pytest.mark.parametrize("client", [Client, AsyncClient])
@pytest.mark.parametrize(("kind", "ending"), CASES)
async def test_nothing_remains(store, kv, tasks, client, kind, ending):
    program = Program(client(store.endpoints), kind, store, kv)
    try:
        phases = await ending(program)

        assert [each.phase for each in program.locks] == phases
        assert not program.kv._keeper._renewals
        await eventually(lambda: not tasks())
        assert (kv.describe_lock("l"), [*kv.leases.list()], kv.get("leased")) == (None, [], None)
    finally:
        await result_of(program.kv.close())


async def depose(election, operator):
    operator.release_lock(*election.lock.fence)
    with suppress(LockLost):
        await election.lock.check()
    await asyncio.sleep(0)  # Receives the cancellation.


@pytest.mark.parametrize("resigns", [True, False])
@pytest.mark.parametrize("is_lost", [True, False])
async def test_cancel_on_loss_covers_a_second_leadership(store, kv, resigns, is_lost):
    steps = []
    async with AsyncClient(store.endpoints) as own:
        with suppress(LockLost):
            async with own.election("l", ttl=TTL_S, cancel_on_loss=True) as election:
                with suppress(asyncio.CancelledError):
                    await (election.resign() if resigns else depose(election, kv))
                await asyncio.create_task(election.campaign())
                steps.append("elected")
                if is_lost:
                    await depose(election, kv)
                steps.append("worked")
            steps.append("left")

    assert steps == (["elected"] if is_lost else ["elected", "worked", "left"])
    assert asyncio.current_task().cancelling() == 0


async def test_a_leader_that_has_undone_the_cancellation_for_a_loss_can_be_cancelled(store, kv):
    async def lead(own):
        async with own.election("l", ttl=TTL_S, cancel_on_loss=True) as election:
            try:
                await depose(election, kv)
            except asyncio.CancelledError:
                leader.uncancel()
            await election.campaign()
            leader.cancel()
            await asyncio.sleep(0)

    async with AsyncClient(store.endpoints) as own:
        leader = asyncio.create_task(lead(own))
        with pytest.raises(asyncio.CancelledError):
            await leader
