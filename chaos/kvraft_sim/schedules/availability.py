"""Tests of availability: a healthy majority must keep serving requests."""

from collections.abc import Callable
from dataclasses import replace

from kvraft.consensus.messages import SnapshotChunk
from kvraft.consensus.quorum import Configuration
from kvraft.consensus.raft.snapshots import SnapshotReceiver
from kvraft.storage.disk import TEMPORARY
from kvraft_sim.cluster.nemesis import CURRENT, SNAPSHOTS
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import Step
from kvraft_sim.runtime.patches import Patch, replaced
from kvraft_sim.schedules.scripting import (
    Findings,
    arrivals,
    decoded,
    findings,
    mutant,
    process,
    schedule,
)
from kvraft_sim.schedules.snapshots import FEW_CHUNKS, fall_behind

LIMIT = 3.0
"""Seconds allowed for an election with one split vote, followed by a write."""


@schedule()
def a_majority_serves_while_a_node_stays_away(world: World) -> Findings:
    world.boot("A")
    served = []
    for gone in world.names:
        world.crash(gone)
        world.run(LIMIT)
        written = world.write(world.leader() or next(n for n in world.names if n != gone))
        world.run(0.5)
        served.append(written.acknowledged)
        world.restart(gone)
        world.until(world.converged)
    return findings(not_served=not all(served))


@schedule(settings=replace(FEW_CHUNKS, replica=True))
def an_own_snapshot_waits_for_that_of_the_leader(world: World) -> Findings:
    """C is asked to take its own snapshot while it installs the leader's snapshot."""
    world.boot("A")
    for number in range(300):
        world.write("A", key=f"k{number}")
        world.run(0.002)
    fall_behind(world, "C")
    node = world["C"]
    # Slow C's disk, so that C can be asked for its own snapshot while it is installing the
    # leader's.
    node.speed.task = (0.03, 0.03)
    arrived = arrivals(world, "A", "C")
    node.start()
    world.until(lambda: any(is_last(chunk) for chunk in decoded(arrived, SnapshotChunk)))
    created: list[str] = []

    def on_step(step: Step) -> None:
        if step.operation == "create" and step.path.startswith(SNAPSHOTS):
            created.append(step.path)

    node.disk.on_step = on_step
    node.post(node.ledger.snapshot)
    world.until(lambda: process(world, "C").counted("snapshots_installed") > 0)
    world.until(world.converged)
    world.run(3.0)  # Let any started snapshots reach the disk.
    begun = [path for path in created if path != f"{CURRENT}{TEMPORARY}"]
    return findings(begun_again=len(begun) > 1)


def is_last(chunk: SnapshotChunk) -> bool:
    return chunk.offset + len(chunk.data) == chunk.total


@schedule(settings=replace(FEW_CHUNKS, replica=True))
def a_node_without_memory_for_two_states_starts_again(world: World) -> Findings:
    """Follower C has too little memory to hold both its current state and the leader's snapshot. It
    must restart itself, and load the snapshot at startup.
    """
    world.boot("A")
    for number in range(300):
        world.write("A", key=f"k{number}")
        world.run(0.002)
    fall_behind(world, "C")
    node = world["C"]
    node.memory_limit, node.memory_used = 10 << 30, 9 << 30
    node.start()
    world.until(lambda: node.ledger.applied_from)
    world.until(world.converged)
    return findings(not_once=node.own_restarts != 1, lost=world.lost())


# -- Mutants


@mutant(a_majority_serves_while_a_node_stays_away, "not-served")
def every_node_needed() -> Patch:
    """Bug: the quorum requires all voters instead of a majority."""
    return replaced(Configuration, "majority", property(lambda self: len(self.voters)))


@mutant(an_own_snapshot_waits_for_that_of_the_leader, "begun-again")
def own_snapshot_restarted_at_once() -> Patch:
    """Bug: a node keeps restarting its own snapshot while it installs the leader's snapshot."""

    def at_once(_: SnapshotReceiver, proceed: Callable[[], None]) -> None:
        proceed()

    return replaced(SnapshotReceiver, "when_done", at_once)
