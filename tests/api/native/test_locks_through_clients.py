"""Locks on three real nodes, through both clients and the command line."""

import asyncio
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from uuid import uuid4

import pytest

from kvraft_client import (
    AlreadyHeld,
    AsyncClient,
    Client,
    Deadlock,
    FenceRequired,
    LockLost,
    LockModeConflict,
    LockTimeout,
    Outcome,
    StaleFence,
    actions,
    conditions,
)
from kvraft_client._policy.locks import Phase
from tests.harness.cluster import Cluster
from tests.harness.commands import run_python
from tests.harness.waiting import eventually, own_time, until
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

WAITERS = 20
TIMEOUT_S = 40
TTL_S = 5.0
"""A lease with this TTL survives a stall of 2 s and the election that follows."""


def test_a_lock_and_its_fence(module_cluster: Cluster) -> None:
    with Client(module_cluster.endpoints) as kv:
        with kv.lock("one/a", ttl=6.0) as lock:
            assert kv.put("one/k", "v", fence=lock).value == b"v"
            assert kv.put("one/k", "w", when=conditions.fence("one/a", lock.token))
            fence = lock.fence
            until(lambda: lock.phase is Phase.CONFIRMED)
            lock.check()
            assert kv.check_fence(*fence)
            assert kv.try_lock("one/a", owner="other") is None
            with pytest.raises(AlreadyHeld):
                kv.try_lock("one/a")
            with pytest.raises(LockModeConflict):
                kv.try_lock("one/a", capacity=2, owner="other")
            (holder,) = kv.describe_lock("one/a").holders
            assert holder.token == fence.token
        assert not kv.check_fence(*fence)
        with pytest.raises(StaleFence, match=str(fence.token)):
            kv.put("one/k", "x", fence=fence)
        assert kv.get("one/k").value == b"w"
        assert kv.describe_lock("one/a") is None
        with kv.lock("one/a") as lock:
            assert lock.token > fence.token
            assert kv.release_lock("one/a", lock.token)
            with pytest.raises(LockLost):
                lock.check()


def test_shared_counted_and_several_locks(module_cluster: Cluster) -> None:
    with Client(module_cluster.endpoints) as kv:
        with (
            kv.lock("two/r", shared=True, owner="a") as one,
            kv.lock("two/r", shared=True, owner="b") as two,
        ):
            assert one.token != two.token
            assert kv.try_lock("two/r", owner="c") is None
        with (
            kv.lock("two/c", capacity=2, owner="a"),
            kv.lock("two/c", capacity=2, owner="b"),
            pytest.raises(LockTimeout),
        ):
            kv.lock("two/c", capacity=2, owner="c", wait=0.2).acquire()
        with kv.lock(["two/y", "two/x"]) as both:
            assert [each.lock for each in both.fences] == [b"two/x", b"two/y"]
            assert [each.name for each in kv.list_locks("two/")] == [b"two/x", b"two/y"]
        assert list(kv.list_locks("two/")) == []


def test_guards(module_cluster: Cluster) -> None:
    with Client(module_cluster.endpoints) as kv:
        kv.guard("three/", lock="three")
        try:
            with pytest.raises(FenceRequired):
                kv.put("three/k", "v")
            with kv.lock("other") as other, pytest.raises(FenceRequired):
                kv.put("three/k", "v", fence=other)
            with kv.lock("three") as lock:
                kv.put("three/k", "v", fence=lock)
                kv.delete_prefix("three/", fence=lock)
            assert [each.lock for each in kv.guards() if each.prefix == b"three/"] == [b"three"]
        finally:
            kv.unguard("three/")
        kv.put("three/k", "v")


@asynccontextmanager
async def clients(cluster: Cluster) -> AsyncIterator[list[AsyncClient]]:
    """Yield one that talks to each node, and to no other."""
    async with AsyncExitStack() as stack, asyncio.timeout(TIMEOUT_S):
        yield [
            await stack.enter_async_context(AsyncClient(node.endpoint, timeout=10.0))
            for node in cluster.nodes
        ]


async def has_waiters(client: AsyncClient, name: str, waiters: int) -> bool:
    lock = await client.describe_lock(name)
    return lock is not None and lock.waiter_count == waiters


def test_waiters_are_granted_in_order_of_arrival(
    module_cluster: Cluster,
) -> None:
    async def part() -> None:
        name, granted, inside = uuid4().hex, [], 0

        async def wait(client: AsyncClient, number: int) -> None:
            nonlocal inside
            async with client.lock(name) as lock:
                inside += 1
                assert inside == 1
                granted.append((number, lock.token))
                await asyncio.sleep(0.001)
                inside -= 1

        async with (
            clients(module_cluster) as nodes,
            asyncio.TaskGroup() as group,
            nodes[0].lock(name) as first,
        ):
            for number in range(WAITERS):
                group.create_task(wait(nodes[number % 3], number))
                await eventually(partial(has_waiters, nodes[0], name, number + 1))
            granted.append((-1, first.token))
        numbers, tokens = zip(*granted, strict=True)
        assert numbers == tuple(range(-1, WAITERS))
        assert tokens == tuple(range(tokens[0], tokens[0] + WAITERS + 1))

    asyncio.run(part())


@pytest.mark.parametrize("parties", [2, 3, 10])
def test_exactly_one_wait_of_a_cycle_is_refused_and_the_others_proceed(
    module_cluster: Cluster, parties: int
) -> None:
    """Each task holds a lock and requests the next one, all at the same time."""

    async def part() -> None:
        circle = uuid4().hex
        names = [f"{circle}/{number}" for number in range(parties)]
        all_hold = asyncio.Barrier(parties)
        refused: list[Deadlock] = []
        proceeded: list[int] = []

        async def take_part(client: AsyncClient, number: int) -> None:
            async with client.lock(names[number], owner=f"party {number}"):
                await all_hold.wait()
                wanted = names[(number + 1) % parties]
                try:
                    async with client.lock(wanted, owner=f"party {number}"):
                        proceeded.append(number)
                except Deadlock as error:
                    refused.append(error)

        async with clients(module_cluster) as nodes, asyncio.TaskGroup() as group:
            for number in range(parties):
                group.create_task(take_part(nodes[number % 3], number))
        (error,) = refused
        assert error.outcome is Outcome.NOT_APPLIED
        assert all(f"{name}" in str(error) for name in names)
        assert len(proceeded) == parties - 1

    asyncio.run(part())


def test_the_lock_of_a_dead_client_passes_on_after_its_ttl(module_cluster: Cluster) -> None:
    code = (
        "import os, sys; from kvraft_client import Client;"
        f"kv = Client({module_cluster.endpoints!r});"
        "print(kv.lock('six', ttl=2.0).acquire().token, flush=True); os._exit(9)"
    )
    begun = time.monotonic()
    dead = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, check=False, timeout=30
    )
    since = own_time()
    with Client(module_cluster.endpoints) as kv, kv.lock("six", wait=30) as lock:
        assert time.monotonic() - begun >= 2.0
        assert own_time() - since < 10.0
        assert lock.token > int(dead.stdout)
        with pytest.raises(StaleFence):
            kv.put("six", "late", fence=("six", int(dead.stdout)))


def test_elections_and_jobs(module_cluster: Cluster) -> None:
    with Client(module_cluster.endpoints) as kv, Client(module_cluster.endpoints) as other:
        one, two = kv.election("seven", candidate="one"), other.election("seven", candidate="two")
        one.campaign()
        thread = threading.Thread(target=two.campaign)
        thread.start()
        assert kv.election("seven").leader().candidate == "one"
        one.resign()
        thread.join(20)
        assert two.is_leader
        assert kv.election("seven").leader().candidate == "two"
        two.resign()
        assert kv.election("seven").leader() is None

        runs = []
        for client in (kv, other, kv):
            with client.once("eight", key="monday") as job:
                if job:
                    runs.append(job.lock.token)
        assert len(runs) == 1


def test_the_command_line(module_cluster: Cluster) -> None:
    there = {"KVRAFT_ENDPOINTS": module_cluster.endpoints}
    inner = f'"{sys.executable}" -m kvraft'
    script = (
        f'{inner} put nine v --fence "$KVRAFT_LOCK=$KVRAFT_FENCE" &&'
        f"{inner} locks -o json && {inner} lock nine --wait 0 -- true; exit $?"
    )
    done = run_python(
        "-m", "kvraft", "lock", "nine", "--ttl", "5", "--", "sh", "-c", script,
        timeout=60, env={**os.environ, **there},
    )  # fmt: skip
    assert done.returncode == 75, done.stderr  # of the inner one
    (lock,) = json.loads(done.stdout.splitlines()[-1])["locks"]
    assert (lock["name"], lock["holder_count"]) == ("nine", 1)
    stale = kvraft("put", "nine", "w", "--fence", f"nine={lock['holders'][0]['token']}", **there)
    assert stale.exit_code == 1
    assert "STALE_FENCE" in stale.stderr

    def contended():
        """The responding node reports its own state, which can lag."""
        seen = kvraft("contention", "--json", **there)
        return {each["name"] for each in json.loads(seen.stdout)["locks"]}

    until(lambda: "nine" in contended())


def test_killing_each_leader_loses_no_waiter_and_no_increment(cluster: Cluster) -> None:
    """Workers take turns with a fenced counter; each node is killed once meanwhile."""
    workers, turns = 6, 5

    async def main() -> None:
        async with AsyncClient(cluster.endpoints, timeout=10.0) as kv:
            inside, tokens, lost = [], [], []

            async def work(number):
                done = 0
                while done < turns:
                    try:
                        async with kv.lock("jobs", ttl=5.0, raise_on_loss=True) as lock:
                            token = lock.token  # the lease can lapse during a successful update
                            inside.append(number)
                            assert inside == [number], "two at a time"
                            try:
                                await asyncio.sleep(0.05)
                                await kv.update("count", actions.add(1), fence=lock)
                            finally:
                                inside.remove(number)
                            tokens.append(token)
                            done += 1
                    except LockLost as error:
                        lost.append(error)

            tasks = [asyncio.create_task(work(number)) for number in range(workers)]
            for node in cluster.nodes:
                wanted = len(tokens) + 4

                async def went_on(wanted=wanted):
                    return len(tokens) >= wanted or all(each.done() for each in tasks)

                await eventually(went_on)
                await asyncio.to_thread(node.kill)
                await asyncio.to_thread(cluster.start)
            await asyncio.gather(*tasks)

            assert int((await kv.get("count")).value) == workers * turns
            assert tokens == sorted(tokens)
            assert len(set(tokens)) == workers * turns

    asyncio.run(main())


@contextmanager
def rival(endpoints: str, name: str) -> Iterator[threading.Event]:
    """Wait for a lock on a thread, beside a program whose event loop is blocked."""
    has_it = threading.Event()

    def take() -> None:
        with Client(endpoints) as kv, kv.lock(name, wait=TIMEOUT_S):
            has_it.set()

    thread = threading.Thread(target=take)
    thread.start()
    yield has_it
    thread.join()


@pytest.mark.tier("release")
def test_a_blocked_event_loop_keeps_its_lock(module_cluster: Cluster) -> None:
    endpoints = module_cluster.endpoints

    async def main() -> None:
        async with AsyncClient(endpoints) as kv, kv.lock("late", ttl=TTL_S) as lock:
            with rival(endpoints, "late") as has_it:
                time.sleep(TTL_S + 3.0)  # noqa: ASYNC251 - what is tested
                assert not has_it.is_set()
                await kv.put("late/k", "v", fence=lock)
                await lock.release()

    asyncio.run(main())


@pytest.mark.tier("release")
def test_an_event_loop_that_hangs_loses_its_lock(module_cluster: Cluster) -> None:
    endpoints = module_cluster.endpoints

    async def main() -> None:
        kv = AsyncClient(endpoints, max_block=TTL_S + 1.0)
        async with kv, kv.lock("stuck", ttl=TTL_S) as lock:
            begun = time.monotonic()
            with rival(endpoints, "stuck") as has_it:
                assert has_it.wait(TIMEOUT_S)
            assert time.monotonic() - begun > TTL_S + 1.0
            with pytest.raises(LockLost):
                await kv.put("stuck/k", "v", fence=lock)

    asyncio.run(main())
