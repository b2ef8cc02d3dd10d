"""After `AsyncClient.close()` has returned, no task of the client is running."""

import asyncio

import pytest

from kvraft_client import AsyncClient
from kvraft_client._async.leases import Renewals
from kvraft_client._backends.aio import StrayTasks
from tests.harness.waiting import eventually

pytestmark = pytest.mark.tier("slow")


def others():
    return {each.get_coro().__qualname__ for each in asyncio.all_tasks() - {asyncio.current_task()}}


@pytest.mark.parametrize("options", [{}, {"user": "ops", "password": "a long password"}])
def test_close_ends_the_probe_or_login_of_a_cancelled_call(black_hole, options):
    async def main():
        async with AsyncClient(black_hole, **options) as kv:
            call = asyncio.create_task(kv.get("k"))
            await eventually(lambda: "SharedAttempts._send" in others())
            call.cancel()
            await asyncio.wait({call})
        assert others() == set()

    asyncio.run(main())


@pytest.mark.parametrize(
    "create",
    [
        lambda kv: kv.watch("k"),
        lambda kv: kv.announce("k", "up", ttl=60),
    ],
    ids=["watch", "announcement"],
)
@pytest.mark.parametrize("calls", [0, 5])
def test_close_ends_the_tasks_of_open_blocks(start, create, calls):
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            block = create(kv)
            await block.__aenter__()
            for _ in range(calls):
                await kv.get("other")
        assert others() == set()

    asyncio.run(main())


@pytest.mark.usefixtures("frequent_renewals")
@pytest.mark.parametrize("is_running", [False, True], ids=["delayed", "running"])
@pytest.mark.parametrize(
    "create",
    [
        lambda kv: kv.lease(ttl=60),
        lambda kv: kv.lock("k", ttl=60),
        lambda kv: kv.election("k", ttl=60),
    ],
    ids=["lease", "lock", "election"],
)
def test_a_hold_needs_no_task_to_report_its_loss_after_close(
    start, monkeypatch, create, is_running
):
    node = start()
    if is_running:
        for module in "leases", "lock_hold":
            monkeypatch.setattr(f"kvraft_client._async.{module}.POLL_S", 0.001)

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            block = create(kv)
            await block.__aenter__()
            if is_running:
                await eventually(lambda: "Renewals._run" in others())
        assert others() == set()
        async with asyncio.timeout(20):
            await block.lost.wait()
        assert others() == set()

    asyncio.run(main())


def test_close_ends_the_task_of_a_lock_whose_lease_ends_meanwhile(start, monkeypatch):
    node = start()
    monkeypatch.setattr("kvraft_client._async.lock_hold.POLL_S", 0.001)
    close = Renewals.close

    async def close_with_overdue_renewals(group):
        await close(group)
        for lease in list(group.leases):
            lease._stop()

    monkeypatch.setattr(Renewals, "close", close_with_overdue_renewals)

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            lock = await kv.lock("k", ttl=60).__aenter__()
            await eventually(lambda: "LockHold._poll" in others())
        assert (others(), lock.lost.is_set()) == (set(), True)

    asyncio.run(main())


def test_a_lock_on_a_given_lease_reports_its_loss_after_close(start, monkeypatch):
    monkeypatch.setattr("kvraft_client._async.lock_hold.POLL_S", 0.01)
    node = start()

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            lock = await kv.lock("k", lease=(await kv.leases.grant(60)).lease_id).acquire()
            await eventually(lambda: "LockHold._poll" in others())
        assert others() == set()
        async with asyncio.timeout(20):
            await lock.lost.wait()

    asyncio.run(main())


def test_a_stray_task_that_is_still_pausing_is_cancelled():
    async def main():
        strays, foreign = StrayTasks(), asyncio.create_task(asyncio.Event().wait())
        with strays.adding():
            own = asyncio.create_task(asyncio.Event().wait())
        await strays.wait(0.01)
        assert (own.cancelled(), foreign.done()) == (True, False)

    asyncio.run(main())
