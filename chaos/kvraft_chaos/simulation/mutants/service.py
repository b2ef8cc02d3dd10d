"""Bugs that keep a healthy majority from serving."""

from collections.abc import Callable

from kvraft.consensus.quorum import Configuration
from kvraft.consensus.raft.snapshots import SnapshotReceiver
from kvraft_chaos.simulation.mutants.registry import Patch, mutant, replaced


@mutant("a_majority_serves_while_a_node_stays_away", "not-served")
def every_node_needed() -> Patch:
    """Nodes serve only while all of them are up."""
    return replaced(Configuration, "majority", property(lambda self: len(self.voters)))


@mutant("an_own_snapshot_waits_for_that_of_the_leader", "begun-again")
def own_snapshot_begun_again_at_once() -> Patch:
    """A node begins its own snapshot again and again while it installs the leader's."""

    def at_once(_: SnapshotReceiver, told: Callable[[], None]) -> None:
        told()

    return replaced(SnapshotReceiver, "when_done", at_once)
