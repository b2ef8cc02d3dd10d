"""Tests of low disk space, beside a peer that is connected but stores nothing."""

from kvraft.consensus.raft.log_retention import LaggingFollowers
from kvraft.consensus.raft.storing import StoringPeers
from kvraft.core.format.commands import Command, Put, Txn
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, replaced
from kvraft_sim.scenarios.disk_faults import BULK_RANGE, with_small_reserves
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule

SMALL = with_small_reserves(Settings())


def _commits(world: World, command: Command) -> bool:
    store, outcomes = application(world["A"]), list[Answer | RequestFailure]()
    world["A"].post(lambda: store.submit(command, store.now() + 2.0, outcomes.append))
    world.until(lambda: outcomes)
    world.run(0.01)
    return isinstance(outcomes[0], Answer)


def _put(world: World, number: int) -> bool:
    return _commits(world, Txn(None, (Put(b"~bulk/%d" % number, bytes(6_000)),)))


@schedule(settings=SMALL)
def a_disk_hangs_beside_a_disk_that_is_low_on_space(world: World) -> Findings:
    """The store must not grow while its quorum needs B, and must grow again once C recovers."""
    world.boot("A")
    world["B"].disk.fill(left=200_000)
    world.run(2.0)
    world["C"].speed.is_frozen = True
    before = _put(world, 0)
    world.run(3.0)
    grows, deletes = _put(world, 1), _commits(world, BULK_RANGE)
    world["C"].speed.is_frozen = False
    world.run(2.0)
    return findings(grows=grows, no_delete=not deletes, refuses=not (before and _put(world, 2)))


@schedule(settings=SMALL)
def a_flood_fills_a_disk_before_a_hang_is_noticed(world: World) -> Findings:
    """Only the lag of C shows that the quorum needs the small disk of B."""
    world.boot("A")
    world["B"].disk.capacity_bytes = 600_000
    world.run(2.0)
    world["C"].speed.is_frozen = True
    is_unbounded = all(_put(world, number) for number in range(30))
    return findings(grows=is_unbounded, no_delete=not _commits(world, BULK_RANGE))


# -- Mutants


@mutant(a_disk_hangs_beside_a_disk_that_is_low_on_space, "grows")
def connected_peer_counts_as_storing() -> Patch:
    """Bug: a follower whose disk hangs counts as storing entries, and so as free space."""
    return replaced(StoringPeers, "is_responsive", lambda *_: True)


@mutant(a_flood_fills_a_disk_before_a_hang_is_noticed, "grows")
def lagging_follower_counts_as_free_space() -> Patch:
    """Bug: the leader trusts the free space of a follower that lacks much of the data."""
    return replaced(LaggingFollowers, "lag_bytes", lambda *_: 0)
