"""Rates, runs and delays of contended transactions, with the real client on a simulated cluster.

A round trip takes 20 ms. A client without a `TurnTaker` only backs off, as release 2.0.0 does.
"""

import asyncio
from collections import defaultdict
from contextlib import contextmanager
from itertools import count

import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_client import TransactionConflict
from kvraft_client._async.runs import AsyncRuns
from kvraft_client._records.run_records import Plan, running
from kvraft_sim.clients.real_client import RealClientProcess
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.schedules.clients import REPLICA, machine

pytestmark = pytest.mark.tier("slow")


class Load:
    """Client processes whose transactions each add 1 to some of the keys."""

    def __init__(self, world):
        self.world, self.network = world, Grpc(world.scheduler, world.front, world.nodes)
        self.processes, self._tasks, self._is_over = {}, {}, False
        self.calls = defaultdict(list)
        """The end, duration and number of runs of each process's committed calls."""
        self.holders = []
        """The start and the process of each run in a turn."""
        self.failures = self._added = 0
        self._orders = count()

    def start(self, name, *, races=False, tasks=1, once=False, idempotent=False, **shape):
        """Start a process. `shape` holds the options of `_change`."""
        self.world.front.add_client(name)
        for node in self.world.names:
            self.world.front.links[name, node].delay = (0.009, 0.011)
        process = self.processes[name] = RealClientProcess(
            name, self.network, RandomStream(0, name)
        )

        async def run():
            kv = process.client(first="A")
            kv._turns = None if races else kv._turns
            runs = AsyncRuns(kv) if idempotent else None
            await asyncio.gather(*(repeat(kv, runs) for _ in range(tasks)))

        async def repeat(kv, runs):
            await self._call(process, kv, runs, **shape)
            while not (once or self._is_over):
                await self._call(process, kv, runs, **shape)

        self._tasks[name] = process.begin(run)

    async def _call(self, process, kv, runs, *, keys=1, lists=False, lead_s=0.0, work_s=0.005):
        names = [f"k/{each}" for each in process.rng.sample(range(keys), min(keys, 2))]
        begun, numbers = self.world.now, count()

        async def change(t):
            next(numbers)
            if t._seen.turn:
                self.holders.append((self.world.now, process.name))
            await asyncio.sleep(lead_s)
            if lists:
                await t.list("k/")
            entries = await t.get_many(names)
            await asyncio.sleep(work_s)
            for name, entry in zip(names, entries, strict=True):
                t.put(name, str(1 + int(entry.value if entry else 0)))

        async def in_run():
            async with running.get().transaction(kv) as t:
                await change(t)

        try:
            if runs is None:
                await kv.run_transaction(change)
            else:
                plan = Plan("add", str(next(self._orders)), "", repeat=True, keep=600.0)
                await runs.call(plan, in_run)
        except TransactionConflict:
            self.failures += 1
        else:
            self._added += len(names)
            self.calls[process.name].append((self.world.now, self.world.now - begun, next(numbers)))

    def since(self, begun, *names):
        """Return the committed calls of some processes, or of all, after a time."""
        found = (each for name in names or self.calls for each in self.calls[name])
        return sorted(each for each in found if each[0] > begun)

    def finish(self, *stopped):
        """Let the last calls end, and check that each commit has counted once."""
        self._is_over = True
        running = [task for name, task in self._tasks.items() if name not in stopped]
        self.world.until(lambda: all(each.done() for each in running), 60.0)
        for task in running:
            task.result()
        keys = machine(self.world, "A").store.keys
        total = sum(int(keys.entry(key).value) for key in keys.between(b"k/", b"k0"))
        assert 0 <= total - self._added <= len(stopped)


@contextmanager
def cluster():
    with World(3, 0, REPLICA) as world:
        world.boot("A")
        world.until(lambda: machine(world, "A").store.version == NEWEST_VERSION)
        yield (load := Load(world))
        for process in load.processes.values():
            process.kill()
        load.network.close()


@pytest.fixture
def load():
    with cluster() as load:
        yield load


def measure(clients, seconds, **options):
    """Return the commits per second, the runs per commit, the slowest call and the failures."""
    with cluster() as load:
        for number in range(clients):
            load.start(f"c{number}", **options)
        load.world.run(1.0 if seconds else 0.0)
        begun = load.world.now
        load.world.run(seconds)
        steady = len(load.since(begun))
        load.finish()
        calls = load.since(0)
        rate = steady / seconds if seconds else len(calls) / (calls[-1][0] - begun)
        runs = sum(each[2] for each in calls) / len(calls)
        return rate, runs, max(each[1] for each in calls), load.failures


LOADS = {
    "one key, 16 clients": (16, 10, {}),
    "transfers, 4 accounts": (16, 10, {"keys": 4}),
    "transfers, 64 accounts": (16, 5, {"keys": 64}),
    "listing, 8 clients": (8, 10, {"lists": True}),
    "idempotent, 4 x 16 tasks": (4, 10, {"tasks": 16, "idempotent": True}),
    "idempotent, burst of 400": (1, 0, {"tasks": 400, "idempotent": True, "once": True}),
    "50 ms before the first read": (8, 10, {"lead_s": 0.05}),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("name", LOADS)
def test_queueing_keeps_the_rate_of_racing(name):
    clients, seconds, options = LOADS[name]
    racing, queued = (measure(clients, seconds, races=each, **options) for each in (True, False))
    print(name, *(f"{old:.1f} -> {new:.1f}," for old, new in zip(racing, queued, strict=True)))  # noqa: T201

    assert queued[0] >= 0.95 * racing[0]
    assert queued[3] == 0


def test_a_burst_of_idempotent_calls_takes_two_runs_and_one_round_trip_each():
    rate, runs, _, failures = measure(1, 0, tasks=60, idempotent=True, once=True, work_s=0)
    assert (failures, runs <= 2.1, rate > 1 / 0.035) == (0, True, True)


@pytest.mark.parametrize("fault", ["frozen", "killed"])
def test_a_stopped_holder_delays_the_others_by_one_turn(load, fault):
    for number in range(5):
        load.start(f"c{number}", work_s=0.05)
    load.world.until(lambda: len(load.holders) >= 10)
    granted_at, holder = load.holders[-1]
    stopped = holder, *[name for name in load.processes if name != holder][:2]
    for name in stopped:
        (load.processes[name].loop.pause if fault == "frozen" else load.processes[name].kill)()
    load.world.run(1.5)
    following = min(time for time, _ in load.holders if time > granted_at)
    load.finish(*stopped)

    assert 0.9 < following - granted_at <= 1.2
