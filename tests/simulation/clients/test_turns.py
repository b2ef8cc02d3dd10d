"""Fairness and latency of commits on a hot key, with the real client on a simulated cluster."""

import asyncio
from collections import defaultdict
from contextlib import contextmanager, suppress
from functools import partial
from itertools import pairwise

import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_client import DeadlineExceeded
from kvraft_sim.clients.real_client import RealClientProcess
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.coordination.workload import count_turns
from kvraft_sim.schedules.clients import REPLICA, machine
from tests.support.client.locked_changes import increment

pytestmark = pytest.mark.tier("slow")


class HotKey:
    """Client processes that increment one key until `finish`."""

    def __init__(self, world):
        self.world, self.network = world, Grpc(world.scheduler, world.front, world.nodes)
        self.processes, self._tasks, self._is_over = {}, {}, False
        self.commits = defaultdict(list)
        """The time of each commit of a process, and the runs of the function that it took."""

    def start(self, name, *, work_s=0.005, tasks=1, by_hand=False, timeout=None, races=False):
        """Start a process. Only a process with a `timeout` may have calls that give up."""
        self.world.front.add_client(name)
        process = RealClientProcess(name, self.network, RandomStream(0, name))
        self.processes[name] = process

        async def run():
            kv = process.client(first="A")
            send = kv._compared
            if races:
                kv._turns = None

            async def after_work(*given, **options):  # A plain function takes no simulated time.
                await asyncio.sleep(work_s)
                return await send(*given, **options)

            kv._compared = after_work
            await asyncio.gather(*(repeat(kv) for _ in range(tasks)))

        async def repeat(kv):
            while not self._is_over:
                runs = await (swap if by_hand else modify)(kv)
                self.commits[name] += [(self.world.now, runs)] if runs else []

        async def modify(kv):
            with suppress(*([DeadlineExceeded] if timeout else [])):
                return (await kv.modify("k", increment, timeout=timeout)).attempts

        async def swap(kv):
            entry = await kv.get("k")
            return bool(await kv.try_cas("k", increment(entry and entry.value), expect=entry))

        self._tasks[name] = process.begin(run)

    def since(self, begun, *names):
        """Return the commits of some processes, or of all, after a time."""
        found = (each for name in names or self.commits for each in self.commits[name])
        return sorted(each for each in found if each[0] > begun)

    def finish(self, *stopped):
        """Let the last calls end, and raise the error of any call that has given up."""
        self._is_over = True
        running = [task for name, task in self._tasks.items() if name not in stopped]
        self.world.until(lambda: all(each.done() for each in running))
        for task in running:
            task.result()
        value = int(machine(self.world, "A").store.keys.entry(b"k").value)
        assert 0 <= value - len(self.since(0)) <= len(stopped)


@contextmanager
def hot_key():
    with World(3, 0, REPLICA) as world:
        world.boot("A")
        world.until(lambda: machine(world, "A").store.version == NEWEST_VERSION)
        yield (hot := HotKey(world))
        for process in hot.processes.values():
            process.kill()
        hot.network.close()


@pytest.fixture
def hot():
    with hot_key() as hot:
        yield hot


def warmed_up(hot, seconds=0.3):
    hot.world.run(seconds)
    return hot.world.now


@pytest.mark.parametrize(("clients", "tasks"), [(16, 1), (4, 4)])
def test_clients_share_a_hot_key_evenly_and_hardly_repeat_their_functions(hot, clients, tasks):
    for number in range(clients):
        hot.start(f"c{number}", tasks=tasks)
    begun = warmed_up(hot, 0.5)
    hot.world.until(lambda: len(hot.since(begun)) >= 160)
    commits, shares = hot.since(begun), [len(hot.since(begun, name)) for name in hot.processes]
    hot.finish()

    assert sum(runs for _, runs in commits) <= 1.1 * len(commits)
    assert min(shares) >= 0.9 * len(commits) / clients


@pytest.mark.tier("release")
def test_a_queue_that_outlasts_the_timeout_commits_about_as_much_as_racing():
    def commits(*, races):
        with hot_key() as hot:
            for number in range(16):
                hot.start(name := f"c{number}", work_s=0.001, timeout=0.5, races=races)
                for node in hot.world.names:
                    hot.world.front.links[name, node].delay = (0.02, 0.025)
            begun = warmed_up(hot, 1.0)
            hot.world.run(5.0)
            count = len(hot.since(begun))
            hot.finish()
            return count

    assert commits(races=False) >= 0.95 * commits(races=True) > 50


def test_a_slow_caller_commits_every_call_beside_a_fast_client(hot):
    hot.start("fast", work_s=0.0)
    hot.start("slow", work_s=0.05)
    hot.world.run(1.0)
    commits = hot.since(0, "slow")
    hot.finish()

    assert len(commits) >= 10
    assert commits[0][1] <= 5
    assert {runs for _, runs in commits[2:]} == {1}


@pytest.mark.parametrize("fault", ["frozen", "killed"])
def test_a_stopped_holder_and_its_stopped_waiters_delay_the_others_by_one_turn(hot, fault):
    stopped = ("s1", "s2", "s3")
    hot.world.shared.applied_log.listeners.append(partial(count_turns, hot.world))
    for name in (*stopped, "c1", "c2"):
        hot.start(name)
    begun = warmed_up(hot)
    hot.world.until(lambda: hot.since(begun, "c2"))
    for name in stopped:
        (hot.processes[name].loop.pause if fault == "frozen" else hot.processes[name].kill)()
    begun = hot.world.now
    hot.world.run(1.5)
    times = [begun, *(time for time, _ in hot.since(begun)), hot.world.now]
    hot.finish(*stopped)

    assert 0.9 < max(later - time for time, later in pairwise(times)) <= 1.2
    assert hot.world.shared.counters["turns_lapsed"] == 1


@pytest.mark.tier("release")
def test_a_hand_written_loop_keeps_committing_beside_turns_although_it_is_slower(hot):
    for number in range(4):
        hot.start(f"c{number}")
    hot.start("by hand", work_s=0.01, by_hand=True)
    begun = warmed_up(hot)
    hot.world.run(3.0)
    by_hand, in_all = len(hot.since(begun, "by hand")), len(hot.since(begun))
    hot.finish()

    assert 0.02 * in_all <= by_hand <= 0.3 * in_all
