"""Tests of snapshots, and of their transfer to followers."""

from dataclasses import replace

from kvraft.consensus.log.journal import Journal
from kvraft.consensus.log.node_disk import NodeDisk, QueuedSnapshot
from kvraft.consensus.messages import SnapshotChunk
from kvraft.consensus.raft.snapshots import SnapshotReceiver
from kvraft.storage import snapshot_file, snapshots
from kvraft.storage.snapshot_file import SnapshotFile
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import Loss
from kvraft_sim.runtime.patches import Patch, edited, replaced, together
from kvraft_sim.schedules.scripting import (
    PLAIN,
    Findings,
    arrivals,
    decoded,
    findings,
    inject,
    ledger,
    lose_unsynced,
    mutant,
    process,
    schedule,
)

FEW_CHUNKS = replace(PLAIN, flow=replace(PLAIN.flow, log_tail_bytes=0))
MANY_CHUNKS = replace(PLAIN, flow=replace(FEW_CHUNKS.flow, snapshot_chunk_bytes=50))


def write_all(world: World, count: int, leader: str = "A") -> None:
    """Write on the leader, and wait until every write is acknowledged."""
    writes = [world.write(leader) for _ in range(count)]
    world.until(lambda: all(write.acknowledged for write in writes))


def fall_behind(world: World, name: str, count: int = 100) -> None:
    """Stop a follower, and compact leader A's log so that the follower will need a snapshot."""
    world.crash(name)
    write_all(world, count)
    world["A"].post(world["A"].ledger.snapshot)
    world.run(0.5)


@schedule(settings=FEW_CHUNKS)
def an_old_snapshot_does_not_roll_back_the_log(world: World) -> Findings:
    """An old snapshot is delivered to a follower again, and must not roll back its log."""
    world.boot("A")
    fall_behind(world, "C")
    seen = arrivals(world, "A", "C")
    world.restart("C")
    world.until(world.converged, 20)
    chunks = [message for message in seen if decoded([message], SnapshotChunk)]
    write_all(world, 20)
    world.until(world.converged, 20)
    reached = world["C"].log.last_index
    shortest = reached
    for message in chunks:
        inject(world, "A", "C", message)
    for _ in range(500):
        world.run(0.001)
        shortest = min(shortest, world["C"].log.last_index)
    return findings(no_chunks=not chunks, wound_back=shortest < reached)


@schedule(settings=FEW_CHUNKS)
def an_installed_snapshot_cuts_the_log(world: World) -> Findings:
    """A lagging follower installs a snapshot, appends more entries, and must restart cleanly."""
    world.boot("A")
    world.cut_off("C", reset=True)
    write_all(world, 100)
    world["A"].post(world["A"].ledger.snapshot)
    world.run(0.5)
    world.heal()
    world.until(world.converged, 20)
    installed = world["C"].ledger.applied_from
    write_all(world, 10)
    world.until(world.converged, 20)
    world.crash("C")
    started = world["C"].start()
    if started:
        world.until(world.converged, 20)
    return findings(
        no_snapshot_was_installed=installed == 0,
        node_stopped=not started,
        installed_again=started and world["C"].engine().status().counters["snapshots_installed"],
        lost=world.lost(),
    )


@schedule(settings=FEW_CHUNKS)
def a_snapshot_of_a_newer_term_survives_a_crash(world: World) -> Findings:
    """C learns of a new term from a snapshot, and loses power before that term is in its log."""
    world.boot("A")
    world.crash("C")
    world.lead("B")  # The new leader initially assumes that C's log is as long as its own.
    write_all(world, 100, "B")
    world["B"].post(world["B"].ledger.snapshot)
    world.run(0.5)
    # Make C's log writes hang. C can still store the snapshot, because a separate thread writes
    # snapshots.
    world["C"].speed.hangs = True
    world.restart("C")
    world.until(lambda: process(world, "C").counted("snapshots_installed") > 0)
    lose_unsynced(world, "C")
    world["C"].speed.hangs = False
    started = world["C"].start()
    if started:
        world.until(world.converged, 20)
        world.crash("A")
        write_all(world, 1, "B")
    return findings(node_stopped=not started, lost=world.lost("BC"))


@schedule(settings=FEW_CHUNKS, seeds=tuple(range(5)))
def a_leaders_snapshot_is_ahead_of_its_stored_log(world: World) -> Findings:
    """The leader's snapshot includes committed entries that are only in the followers' logs."""
    world.boot("A")
    node = world["A"]
    node.speed.hangs = True  # Only the node's log writes hang. The node can still write snapshots.
    write_all(world, 50)
    node.post(node.ledger.snapshot)
    world.run(0.5)
    snapshot, durable = node.engine().status().snapshot_index, node.log.durable_index
    node.crash(loss=Loss.EVERYTHING)
    node.speed.hangs = False
    started = node.start()
    world.run(3.0)
    return findings(
        log_has_it=snapshot <= durable,
        refuses_to_start=not started,
        lost=world.lost(),
        not_converged=not world.converged(),
    )


@schedule(settings=MANY_CHUNKS)
def a_snapshot_being_sent_stays_readable(world: World) -> Findings:
    """The leader replaces its snapshot while a follower still receives the previous one."""
    world.boot("A")
    fall_behind(world, "C", 300)
    world.network.links["A", "C"].delay = (0.05, 0.05)
    world.restart("C")
    world.until(lambda: process(world, "C").receives_snapshot)
    write_all(world, 30)
    world["A"].post(world["A"].ledger.snapshot)
    world.run(1.0)
    world.network.links["A", "C"].delay = (0.001, 0.001)
    world.restart("A")
    world.until(world.converged, 20)
    return findings(lost=world.lost())


@schedule(settings=replace(FEW_CHUNKS, tick_delay=0.01))
def a_snapshot_is_replaced_while_it_is_loaded(world: World) -> Findings:
    """A follower must survive if a snapshot is replaced while the follower is still loading it.

    C slowly loads a snapshot from leader A. Before C has finished, B becomes leader and brings C up
    to date with log entries. C then takes a snapshot of its own.
    """
    world.boot("A")
    fall_behind(world, "C")
    world.restart("C")
    ledger(world, "C").slice_bytes = 1
    world.until(lambda: world["C"].engine().status().snapshot_index)
    world.lead("B")
    world.until(lambda: world["C"].applied == world["B"].applied)
    loaded = ledger(world, "C").applied_from
    world["C"].post(world["C"].ledger.snapshot)
    world.run(1.0)
    return findings(stopped=world["C"].process is None, loaded_before=loaded, lost=world.lost())


@schedule(settings=replace(FEW_CHUNKS, tick_delay=0.02), seeds=(0, 1, 2))
def a_snapshot_that_waits_for_the_disk_replaces_no_newer_one(world: World) -> Findings:
    """A snapshot whose installation is delayed must not replace a newer snapshot.

    C receives a snapshot from leader A, but C's disk is too busy to store it. In the meantime, B
    becomes leader and brings C up to date with log entries.
    """
    world.boot("A")
    write_all(world, 30)
    world.cut_off("C", reset=True)
    write_all(world, 100)
    world["A"].post(world["A"].ledger.snapshot)
    world.run(0.5)
    node = world["C"]
    node.speed.task = (0.4, 0.4)
    node.post(node.ledger.snapshot)
    world.run(0.05)
    world.heal()
    world.until(lambda: process(world, "C").receives_snapshot)
    world.run(0.1)
    world.lead("B")
    write_all(world, 30, "B")
    world.until(lambda: node.applied == world["B"].applied)
    node.speed.task = (0.001, 0.001)
    while not node.engine().status().counters["snapshots_taken"]:
        world.run(0.0002)
    node.post(node.ledger.snapshot)  # Request another snapshot before C's event loop runs again.
    world.run(1.0)
    return findings(hole=node.engine().status().snapshot_index < node.log.first_index)


@schedule(settings=FEW_CHUNKS, seeds=(0, 1, 2))
def blocks_do_not_wait_for_the_loop(world: World) -> Findings:
    """Snapshots must succeed even if the writer thread finishes many blocks before the event loop
    runs their completion callbacks.
    """
    world.boot("A")
    write_all(world, 300)
    world["A"].speed.task = (0.001, 0.05)
    for _ in range(4):
        if world["A"].process is not None:
            world["A"].post(world["A"].ledger.snapshot)
            write_all(world, 5)
            world.run(2.0)
    running = world["A"].process is not None
    return findings(
        stopped=not running,
        no_snapshot=running and world["A"].engine().status().snapshot_index == 0,
    )


@schedule()
def a_damaged_snapshot_is_refused(world: World) -> Findings:
    """A bit flips in the current snapshot, so the node must refuse to start."""
    world.boot("A")
    write_all(world, 30)
    world.until(world.converged)
    world["B"].post(world["B"].ledger.snapshot)
    world.run(0.5)
    world.crash("B")
    directory, disk = f"{DATA}/snapshots", world["B"].disk
    (name,) = [each for each in disk.listdir(directory) if each.endswith(".snapshot")]
    path = f"{directory}/{name}"
    disk.flip_bit(path, disk.size(path) // 2, 0)
    accepted = world["B"].start()
    return findings(damage_accepted=accepted, not_named=path not in (world["B"].refusal or path))


# -- Mutants


@mutant(an_old_snapshot_does_not_roll_back_the_log, "node-stopped")
def snapshot_older_than_the_log_accepted() -> Patch:
    """Bug: a follower installs every snapshot, even one older than its own state."""

    def is_known(_: SnapshotReceiver, index: int, term: int) -> bool:
        del index, term
        return False

    return replaced(SnapshotReceiver, "_is_known", is_known)


@mutant(an_installed_snapshot_cuts_the_log, "RecordError")
def log_not_cut_after_snapshot_install() -> Patch:
    """Bug: installing a snapshot leaves old entries in the log on disk."""
    return edited(
        Journal, "reset", "self._append(RESET, RESET_BODY.pack(index, term))", "self._log.sequence"
    )


@mutant(a_snapshot_of_a_newer_term_survives_a_crash, "UntestedLibraryError")
def snapshot_newer_than_the_vote_refused() -> Patch:
    """Bug: a node refuses to start if its snapshot's term is newer than its persisted term."""
    align = Journal.align

    def keeps_its_term(self: Journal, index: int, term: int) -> None:
        with replaced(Journal, "_set_vote", lambda *_: 0):
            align(self, index, term)

    return replaced(Journal, "align", keeps_its_term)


@mutant(a_snapshot_being_sent_stays_readable, "false-damage")
def sent_snapshot_not_pinned() -> Patch:
    """Bug: a snapshot that is still being sent is deleted when a newer one replaces it."""

    def pin(self: NodeDisk) -> SnapshotFile | None:
        return self.current

    def unpin(_: NodeDisk, snapshot: SnapshotFile) -> None:
        del snapshot

    return together(replaced(NodeDisk, "pin", pin), replaced(NodeDisk, "unpin", unpin))


@mutant(blocks_do_not_wait_for_the_loop, "assertion")
def snapshot_file_known_late() -> Patch:
    """Bug: a race lets the snapshot writer thread use its file handle before the handle is set."""
    return edited(
        QueuedSnapshot,
        "__init__",
        "self._create(store, index, term), lambda _: None",
        'store.create(index, term, b""), lambda it: setattr(self, "_file", it)',
    )


@mutant(a_damaged_snapshot_is_refused, "damage-accepted")
def snapshot_loaded_without_its_check() -> Patch:
    """Bug: the checksums of snapshots are not verified."""
    return together(
        edited(SnapshotFile, "_block", " and zlib.crc32(body, number) == checksum", ""),
        replaced(snapshots, "verify_backup", snapshot_file.described),
    )
