"""Tests of large commands. Three keys count as large, and each step handles two."""

import asyncio
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from kvraft.core.apply.removal import EarlierKeys
from kvraft.core.format.commands import LeaseRevoke, Mutation
from kvraft.core.format.etcd_commands import EtcdDelete, EtcdLeaseGrant, EtcdPut, EtcdRange, EtcdTxn
from kvraft.core.format.limits import ApplyLimits
from kvraft.etcd.watch_pb2 import WatchCreateRequest
from kvraft.replica.streams.watch_buffers import Buffers
from kvraft_sim.clients.etcd.calls import Failed, Route
from kvraft_sim.clients.etcd.messages import request_of
from kvraft_sim.clients.etcd.watches import WatchClient
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.application import Store as Application
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, replaced
from kvraft_sim.schedules.clients import REPLICA, SNAPSHOTS, machine
from kvraft_sim.schedules.etcd import EVERYTHING, PUT, Store
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule

KEYS = [b"large/%02d" % number for number in range(40)]
LEASE = 7
DELETE = EtcdDelete(b"large/", b"large0")
SMALL_STEPS = replace(REPLICA, tick_delay=0.002, bounds=Bounds(ApplyLimits(touched_entries=2)))
SHORT_HISTORY = replace(
    SMALL_STEPS, bounds=Bounds(ApplyLimits(touched_entries=2, history_bytes=4_000))
)
"""The history is too short for the deletion of `KEYS`."""
LIMIT_S = 60.0


def fill(store: Store, ttl_ms: int = 600_000) -> None:
    store.write(EtcdLeaseGrant(ttl_ms, LEASE))
    for pair in zip(KEYS[::2], KEYS[1::2], strict=True):
        store.write(EtcdTxn((), tuple(EtcdPut(key, b"v", LEASE) for key in pair)))


def is_halfway(world: World, name: str) -> bool:
    """Return whether a node has removed some keys of a large command, but not all."""
    live = machine(world, name)._keys.keyspace  # noqa: SLF001 - no query shows this
    return 0 < live.count(DELETE.key, DELETE.range_end) < len(KEYS)


def agree(world: World) -> None:
    """Wait until all nodes have applied the same entries, and compare their states."""
    world.shared.load.fraction = 0.0
    world.run(1.0)
    world.until(lambda: len({machine(world, name).store.index for name in world.names}) == 1)
    for name in world.names:
        application = world[name].ledger
        assert isinstance(application, Application)
        application.compare_state()


def observed(world: World, store: Store, command: Mutation | None) -> Findings:
    """Run a large command, or await an expiry, while clients read, watch and write."""
    client, checks, counters = store.client, store.checks, world.shared.counters
    watching = WatchClient(client, checks)
    watching.create(WatchCreateRequest(key=b"\0", range_end=b"\0", prev_kv=True, fragment=True))
    watching.create(WatchCreateRequest(key=KEYS[5], range_end=KEYS[30]))
    client.begin(watching.run("B"))
    world.until(lambda: not watching.missing())
    term = world["A"].engine().term

    async def read_locally(read: EtcdRange) -> Any:
        request = request_of(read)
        request.serializable = True
        return await checks.run(client, Route("A", LIMIT_S), read, request)

    async def keep_reading(read: EtcdRange) -> None:
        while True:
            await read_locally(read)
            await asyncio.sleep(0.01)

    world.shared.load.fraction = 1.0
    client.begin(keep_reading(EVERYTHING))  # under this load, it can outlast the large command
    client.begin(keep_reading(EtcdRange(KEYS[0])))
    writes = [] if command is None else [store.begin(command, LIMIT_S)]
    world.until(lambda: is_halfway(world, "A"), LIMIT_S)
    # A range takes more steps than the command, so the command must wait for a whole range.
    with patch.object(world["A"].engine(), "continue_applying", lambda: True):
        whole = client.begin(read_locally(EVERYTHING))
        world.until(whole.done, LIMIT_S)
    reads = counters.get("etcd_reads", 0)
    client.begin(keep_reading(EVERYTHING))  # this one begins in the middle of the command
    writes.append(store.begin(PUT, LIMIT_S))
    world["A"].post(world["A"].ledger.snapshot)
    world.until(lambda: not is_halfway(world, "A"), LIMIT_S)
    has_read = counters.get("etcd_reads", 0) > reads
    world.until(lambda: all(each.done() for each in writes), LIMIT_S)
    world.until(lambda: not watching.missing() or world.invariants.violations, LIMIT_S)
    agree(world)
    return findings(
        not_read=not has_read or isinstance(whole.result(), Failed),
        failed=any(isinstance(each.result(), Failed) for each in writes),
        keys_left=store.model.entries.keys() != {PUT.key},
        watch_lost=len(watching.watches) != 2,
        election=world["A"].engine().term != term,
    )


@schedule(settings=SHORT_HISTORY)
def a_large_delete_is_seen_whole_or_not_at_all(world: World) -> Findings:
    """Clients must see a large delete as atomic. Watches must get all of its events, although the
    key history has no room for them.
    """
    with Store(world) as store:
        fill(store)
        return observed(world, store, DELETE)


@schedule(settings=SMALL_STEPS)
def a_large_revocation_is_seen_whole_or_not_at_all(world: World) -> Findings:
    """Clients must see the revocation of a lease with many keys as atomic. In this test, the key
    history has room for the resulting events.
    """
    with Store(world) as store:
        fill(store)
        return observed(world, store, LeaseRevoke(LEASE))


@schedule(settings=SHORT_HISTORY)
def a_large_expiry_is_seen_whole_or_not_at_all(world: World) -> Findings:
    """The lease expires in an entry without commands."""
    with Store(world) as store:
        fill(store, ttl_ms=3_000)
        return observed(world, store, None)


def begin_delete(world: World, store: Store, name: str) -> asyncio.Task[Any]:
    """Fill the store, and return the pending delete once the named node has applied a part."""
    fill(store)
    world.shared.load.fraction = 1.0
    deleting = store.begin(DELETE, LIMIT_S)
    world.until(lambda: is_halfway(world, name), LIMIT_S)
    return deleting


@schedule(settings=SMALL_STEPS, seeds=(0, 1, 2))
def a_large_delete_outlives_crashes(world: World) -> Findings:
    """The leader loses power in the middle of the delete, and replays it when it restarts."""
    with Store(world) as store:
        deleting = begin_delete(world, store, "A")
        world.crash("A", power=True)
        world.until(deleting.done, LIMIT_S)
        world.restart("A")
        agree(world)
        world.crash(*world.names)
        world.restart(*world.names)
        agree(world)
        response = deleting.result()
        return findings(
            failed=isinstance(response, Failed) or response.deleted != len(KEYS),
            keys_left=any(len(machine(world, name).store.keys) for name in world.names),
        )


@schedule(settings=replace(SMALL_STEPS, flow=SNAPSHOTS.flow))
def a_snapshot_replaces_a_half_applied_delete(world: World) -> Findings:
    """C stalls in the middle of the delete, and then lacks entries that the leader has trimmed."""
    with Store(world) as store:
        deleting = begin_delete(world, store, "C")
        engine = world["C"].engine()
        with patch.object(engine, "continue_applying", lambda: False):
            world.shared.load.fraction = 0.0
            store.result(deleting)
            store.write(PUT)
            world.cut_off("C", reset=True)
            for number in range(3):
                store.write(EtcdPut(b"later/%d" % number, b""))
            world["A"].post(world["A"].ledger.snapshot)
            world.run(5.0)
            world.heal()
            world.until(lambda: engine.status().counters["snapshots_installed"])
        store.write(EtcdDelete(b"later/", b"later0"))
        agree(world)
        return findings(keys_left=len(machine(world, "C").store.keys) != 1)


# -- Mutants


@mutant(a_large_delete_is_seen_whole_or_not_at_all, "wrong-read")
def reads_see_half_of_a_large_delete() -> Patch:
    """Bug: a range omits the keys that an unfinished delete has already removed."""
    return replaced(EarlierKeys, "_gone", lambda *_: range(0))


@mutant(a_large_delete_is_seen_whole_or_not_at_all, "watch-gap")
def watches_miss_a_large_delete() -> Patch:
    """Bug: watches do not get the events of a command that was applied in steps."""
    return replaced(Buffers, "_buffer_large", lambda *_: None)
