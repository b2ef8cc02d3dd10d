"""Tests of commits and linearizable reads."""

from dataclasses import replace

from kvraft.consensus.links import Links
from kvraft.consensus.log.syncobj import SyncObjNode
from kvraft.consensus.messages import ReadAnswer
from kvraft.consensus.raft.leader import Leadership
from kvraft.consensus.raft.read_index import Reads
from kvraft.consensus.shared import Shared
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, replaced
from kvraft_sim.schedules.scripting import (
    PLAIN,
    Findings,
    findings,
    leader,
    lose_unsynced,
    mutant,
    schedule,
)

BIG = "x" * 40_000
ALONE = replace(PLAIN, delay=(0.02, 0.02), flow=replace(PLAIN.flow, append_bytes=40_060))
"""Settings under which one large entry fills a whole AppendEntries message."""


@schedule(settings=ALONE)
def an_entry_of_an_old_term_is_not_committed_by_count(world: World) -> Findings:
    """An entry from an old term must not be committed just because a majority stores it.

    Leader A replicates such an entry to a majority, without replicating any entry of its current
    term. Another leader then overwrites the entry (Raft paper, figure 8).
    """
    world.boot("A")
    index = world["A"].log.last_index + 1
    world.cut_off("A", reset=True)
    old = world.write("A", BIG)  # Only A stores this entry.
    world.until(lambda: world.leader() in ("B", "C"))
    other = leader(world)
    third = "C" if other == "B" else "B"
    world.cut_off(other, reset=True)  # Isolate the new leader before it replicates its first entry.
    world.run(0.1)
    alone = world[other].log.last_index == index and world[third].log.last_index < index
    world.crash(other)
    world.heal("A")
    world.hold_timers(third)
    world.release_timers("A")
    world.until(lambda: world["A"].leads)
    world.until(lambda: world[third].log.last_index >= index)
    # Prevent A's later entries from reaching the third node.
    world.network.cut("A", third, noticed=False)
    world.run(0.05)
    follows = world[third].log.last_index > index
    world.reset("A", third)
    lose_unsynced(world, "A")
    world.release_timers()
    world.heal()
    world.restart(other)
    world.until(lambda: world.leader() == other)
    world.until(lambda: world[third].log.last_index > index)
    world.restart("A")
    world.until(world.converged, 20)
    return findings(
        not_alone=not alone,
        more_arrived=follows,
        old_acknowledged=old.acknowledged,
        lost=world.lost(),
    )


@schedule()
def an_old_answer_serves_no_newer_read(world: World) -> Findings:
    """A delayed read index response must not be used for a newer read."""
    world.boot("A")
    first = world.write("A", "old")
    world.until(lambda: world["B"].ledger.state.registers.get("k") == "old")
    world.network.links["A", "B"].delay = (0.5, 0.5)
    early = world.read("B")
    world.run(0.1)  # Wait until the leader's response is in flight.
    second = world.write("A", "new")
    world.until(lambda: second.acknowledged)
    late = world.read("B")
    # The connection reset makes B request a new read index, which covers both pending reads.
    world.network.reset("B", "A")
    world.run(0.45)
    stale = late.acknowledged and late.value == "old"
    world.network.links["A", "B"].delay = (0.001, 0.001)
    world.until(lambda: early.done and late.done)
    return findings(
        stale_read=stale or (late.acknowledged and late.value == "old"),
        not_acknowledged=not first.acknowledged,
    )


@schedule(size=5)
def an_answer_to_a_former_process_serves_no_read(world: World) -> Findings:
    """A follower restarts while its read index request is pending. The old response must not be
    used for a read in the new process.
    """
    world.boot("A")
    world.write("A", "old")
    world.until(lambda: world["B"].ledger.state.registers.get("k") == "old")
    world.cut_off("D")
    world.cut_off("E")
    world.network.links["A", "B"].delay = (0.1, 0.1)
    world.run(0.15)
    world.read("B")
    # Let B's read index request reach the leader. Because D and E are isolated, the leader
    # needs a heartbeat response from B before it can respond.
    world.run(0.01)
    world.crash("B")
    world.restart("B")
    newer = world.write("A", "new")
    world.until(lambda: newer.done)
    read = world.read("B")
    world.until(lambda: read.done)
    return findings(
        stale_read=read.acknowledged and read.value == "old",
        not_acknowledged=not (newer.acknowledged and read.acknowledged),
    )


@schedule()
def a_distant_follower_stays_connected_during_many_reads(world: World) -> Findings:
    """Reads trigger hundreds of heartbeat rounds. A distant follower that responds late to all of
    them must still count as connected.
    """
    world.boot("A")
    for way in (("A", "C"), ("C", "A")):
        world.network.links[way].delay = (0.3, 0.3)
    for way in (("A", "B"), ("B", "A")):
        world.network.links[way].delay = (0.0002, 0.0002)
    end = world.now + 2.0
    while world.now < end:
        read = world.read("A")
        world.run(0.0006)
    engine = world["C"].engine()
    return findings(cut_off=not engine.quorum_reachable(), refused=not read.acknowledged)


@schedule()
def a_follower_read_waits_for_its_read_index(world: World) -> Findings:
    """A read index response overtakes the entries that the follower must apply first."""
    world.boot("A")
    world.write("A", "old")
    world.until(lambda: world["B"].ledger.state.registers.get("k") == "old")
    world.network.links["A", "B"].bytes_per_second = 1_000_000.0
    writes = [world.write("A", BIG + str(number)) for number in range(12)]
    world.until(lambda: all(write.acknowledged for write in writes))
    read = world.read("B")
    world.until(lambda: read.done)
    return findings(
        stale_read=read.acknowledged and read.value != BIG + "11",
        refused=not read.acknowledged,
    )


# -- Mutants


MATCHES, COMMIT = "_SyncObj__raftMatchIndex", "_SyncObj__raftCommitIndex"
"""Names of PySyncObj's private attributes for the match indexes and the commit index. PySyncObj has
no public accessor for them.
"""


@mutant(an_entry_of_an_old_term_is_not_committed_by_count, "truncates-committed")
def commit_of_an_old_term_by_count() -> Patch:
    """Bug: a leader commits entries of old terms by counting replicas (Raft, figure 8)."""
    tick = SyncObjNode.tick

    def counts_any_term(self: SyncObjNode) -> None:
        if self.is_leader:
            machine = self._machine
            commit = max(self.commit, getattr(machine, MATCHES)[self._quorum])
            setattr(machine, COMMIT, commit)
            # Update the journal too, because PySyncObj keeps a second copy of the commit index
            # there.
            self._journal.setRaftCommitIndex(commit)
        tick(self)

    return replaced(SyncObjNode, "tick", counts_any_term)


@mutant(an_old_answer_serves_no_newer_read, "stale-read")
def readindex_id_reused() -> Patch:
    """Bug: a follower uses the same ID for all of its read index requests."""
    ask = Reads._ask_leader  # noqa: SLF001 - the bug is injected here

    def without_new_number(self: Reads, now: float, leader: str) -> None:
        self._nonce = 0
        ask(self, now, leader)

    return replaced(Reads, "_ask_leader", without_new_number)


@mutant(a_follower_read_waits_for_its_read_index, "stale-read")
def follower_reads_before_it_has_applied() -> Patch:
    """Bug: a follower serves a read before it has applied the leader's read index."""
    on_answer = Reads.on_answer

    def at_once(self: Reads, peer: str, message: ReadAnswer) -> None:
        on_answer(self, peer, replace(message, index=0))

    return replaced(Reads, "on_answer", at_once)


@mutant(an_answer_to_a_former_process_serves_no_read, "stale-read")
def read_questions_numbered_from_one() -> Patch:
    """Bug: the IDs of read index requests start at 1 again after every restart."""
    init = Reads.__init__

    def begin(
        self: Reads, shared: Shared, links: Links, leadership: Leadership, first_nonce: int
    ) -> None:
        del first_nonce
        init(self, shared, links, leadership, 0)

    return replaced(Reads, "__init__", begin)
