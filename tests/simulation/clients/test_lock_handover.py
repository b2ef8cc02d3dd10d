"""The cost of a change under a contended lock, with the real client on a simulated cluster."""

import pytest

from kvraft.core.format.commands import Acquire, CompareAndSet, Put, SessionOpen
from kvraft.core.format.results import LockRequestState
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_sim.clients.real_client import RealClientProcess
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.schedules.clients import REPLICA, machine
from tests.support.client.locked_changes import increment

CLIENTS, CHANGES = 4, 5


@pytest.mark.tier("slow")
def test_a_change_takes_two_calls_and_a_handover_one_log_entry():
    async def work(process):
        kv = process.client(first="A")
        await kv.put("session", "opened")
        before = kv.metrics().calls
        for _ in range(CHANGES):
            await kv.modify("k", increment, lock="l")
        return kv.metrics().calls - before

    with World(3, 0, REPLICA) as world:
        world.boot("A")
        world.until(lambda: machine(world, "A").store.version == NEWEST_VERSION)
        network, entries, tasks = Grpc(world.scheduler, world.front, world.nodes), [], {}
        world.shared.applied_log.listeners.append(entries.append)
        for name in (f"c{number}" for number in range(CLIENTS)):
            world.front.add_client(name)
            process = RealClientProcess(name, network, RandomStream(0, name))
            tasks[process] = process.begin(lambda process=process: work(process))
        world.until(lambda: all(each.done() for each in tasks.values()))
        assert machine(world, "A").store.keys.entry(b"k").value == b"%d" % (CLIENTS * CHANGES)
        for process in tasks:
            process.kill()
        network.close()

    assert [each.result() for each in tasks.values()] == [2 * CHANGES] * CLIENTS
    commands = [getattr(it, "mutation", it) for each in entries for it in each.entry.commands]
    kinds = [type(each) for each in commands]
    assert set(kinds[kinds.index(Acquire) :]) <= {SessionOpen, Put, Acquire, CompareAndSet}
    granting = [
        [event.key for change in each.changes for event in change.events]
        for each in entries
        if any(change.kind is LockRequestState.GRANTED for change in each.lock_changes)
    ]
    assert [keys.count(b"k") for keys in granting] == [0] + [1] * (CLIENTS * CHANGES - 1)
