"""Damage to the files of a running node costs others time, but stops nobody, and is made good."""

from dataclasses import replace

import pytest

from kvraft.consensus.log.records import Entry
from kvraft.consensus.messages import Append
from kvraft.consensus.raft.repair import REPAIRED
from kvraft.consensus.settings import Flow, Timing
from kvraft.storage.errors import DiskFailed
from kvraft.storage.snapshot_file import verify_backup
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from kvraft_sim.runs import run_seed
from kvraft_sim.runtime.disk import Loss
from kvraft_sim.scenarios.damage import DAMAGE, TIMING, damaged_files
from tests.support.consensus.engines import status, stopped, tell
from tests.support.simulation.runs import _whole_runs, short_runs  # noqa: F401 - fixtures

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

WAL = f"{DATA}/wal"
SNAPSHOTS = f"{DATA}/snapshots"
PAUSE_S = Timing().repair_pause_ms / 1000
FLOW = Flow(snapshot_chunk_bytes=512, log_tail_bytes=64 << 10)
"""Only the newest 4 KiB of commands stay in memory."""
SEED = 3
SETTINGS = Settings(flow=FLOW, segment_bytes=1 << 20)
"""The log is one segment, as most of it is on a real node."""


@pytest.fixture
def world():
    with World(settings=SETTINGS) as world:
        world.boot("A")
        yield world
        assert world.violations == []


def write(world, count, leader="A"):
    for _ in range(count // 10):
        outcomes = [world.write(leader, "v" * 50) for _ in range(10)]
        world.until(lambda: all(each.acknowledged for each in outcomes))  # noqa: B023


def leave_behind(world, name):
    """Let a node miss what only the log on disk has."""
    write(world, 100)
    world.crash(name)
    write(world, 300)


def files(world, name, directory):
    return [f"{directory}/{each}" for each in world[name].disk.listdir(directory)]


def take_snapshot(world, name):
    taken = []
    world[name].post(lambda: world[name].ledger.take_snapshot(0, taken.append))
    world.until(lambda: taken)


def snapshot(world, name):
    (path,) = [each for each in files(world, name, SNAPSHOTS) if each.endswith(".snapshot")]
    return path


def middle(disk, path):
    """Return the offset of the middle of a file's data, which preallocated zeros may follow."""
    return len(disk.intended(path).rstrip(b"\0")) // 2


def flip(world, name, path):
    """Flip a bit in the middle of a file."""
    disk = world[name].disk
    disk.flip_bit(path, middle(disk, path), 3)


def fail_reads(world, name, path):
    """Let the disk answer reads of the middle of this file with an error."""
    disk = world[name].disk
    disk.fail_reads(path, middle(disk, path))


def warned(world, name, path):
    return sum(path in line for line in world[name].process.events)


damages = pytest.mark.parametrize("damage", [flip, fail_reads])


@damages
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_follower_gets_a_snapshot_for_entries_that_cannot_be_read(world, damage, has_snapshot):
    leave_behind(world, "C")
    if has_snapshot:
        take_snapshot(world, "A")
    (path,) = files(world, "A", WAL)
    damage(world, "A", path)
    term = world["A"].term

    world.restart("C")

    world.until(world.converged)
    assert world.leads("A")
    assert world["A"].term == term, "it has led all the time"
    assert warned(world, "A", path) == 1


@damages
def test_the_damaged_part_of_the_log_is_gone_soon_and_the_node_can_restart(world, damage):
    leave_behind(world, "C")
    (path,) = files(world, "A", WAL)
    damage(world, "A", path)
    world.restart("C")
    world.until(world.converged)

    write(world, 10)

    world.until(lambda: path not in files(world, "A", WAL))
    world.crash("A")
    world.restart("A")
    world.until(world.converged)
    world.until(lambda: any(map(world.leads, world.names)))
    write(world, 10, world.leader())


def old_entries(world, count=5):
    """Return an append of entries that are on the followers' disks only."""
    log = world["A"].log
    entries = log.between(150, 150 + count)
    term = world["A"].term
    return Append(term, 10**6, 149, log.entry(149)[0], 0, tuple(entries))


@damages
def test_a_follower_compares_old_entries_without_its_disk(world, damage):
    write(world, 400)
    again = old_entries(world)
    for path in files(world, "B", WAL):
        damage(world, "B", path)

    tell(world, "A", "B", again)
    world.run(0.5)

    assert world["B"].process is not None
    world.until(world.converged)


def test_a_follower_still_tells_that_an_old_entry_is_another(world):
    write(world, 400)
    again = old_entries(world)
    command, index, term = again.entries[3]
    other = Entry(command.replace(b"vvv", b"vwv"), index, term)
    again = replace(again, entries=(*again.entries[:3], other, *again.entries[4:]))

    tell(world, "A", "B", again)
    world.run(0.5)

    assert "two clusters have run on copies" in stopped(world, "B")


@damages
def test_a_restarted_node_applies_its_log_without_reading_it_again(world, damage):
    write(world, 400)
    world.crash("B")
    write(world, 10)
    world.restart("B")
    for path in files(world, "B", WAL):
        damage(world, "B", path)

    world.until(world.converged)


@damages
@pytest.mark.parametrize("writes", [0, 10])
def test_a_damaged_snapshot_is_replaced_when_a_node_needs_it(world, damage, writes):
    write(world, 900)
    take_snapshot(world, "A")
    path = snapshot(world, "A")
    damage(world, "A", path)
    world.wipe("C")
    write(world, writes)
    world["C"].rejoin = True

    world.restart("C")

    world.until(world.converged)
    assert world.leads("A")
    assert warned(world, "A", path) == 1


@pytest.mark.parametrize("name", ["A", "B"])
def test_a_backup_is_good_though_nothing_was_written_since_the_damaged_snapshot(world, name):
    write(world, 100)
    world.until(world.converged)
    take_snapshot(world, name)
    flip(world, name, snapshot(world, name))

    take_snapshot(world, name)

    verify_backup(world[name].disk, snapshot(world, name))


def test_a_disk_that_cannot_read_snapshots_is_not_kept_busy_with_them(world):
    write(world, 900)
    take_snapshot(world, "A")
    leader = world["A"]
    read, leader.disk.damaged = leader.disk.read, True

    def failing(path, offset=0, size=-1):
        if path.endswith(".snapshot"):
            raise DiskFailed(path, "read", "Input/output error")
        return read(path, offset, size)

    leader.disk.read = failing
    world.wipe("C")
    world["C"].rejoin = True
    world.restart("C")
    world.run(PAUSE_S / 2)

    assert leader.engine().status().counters["snapshots_taken"] == 2
    assert warned(world, "A", SNAPSHOTS) == 2
    write(world, 10)

    leader.disk.read = read
    world.until(world.converged, PAUSE_S)


def test_a_snapshot_that_rots_as_it_arrives_is_sent_again(world):
    write(world, 900)
    take_snapshot(world, "A")
    world.wipe("C")
    node = world["C"]
    node.rejoin = True

    def rot_the_first(step):
        if step.operation == "rename" and "CURRENT" in step.path:
            node.disk.on_step = None
            flip(world, "C", snapshot(world, "C"))

    world.restart("C")
    node.disk.on_step = rot_the_first

    world.until(world.converged)
    assert status(world, "C").counters["damaged_files"] == 1
    assert not damaged_files(node)


# -- What the scrubber finds


@pytest.fixture
def scrubbed():
    with World(settings=replace(SETTINGS, timing=TIMING)) as world:
        world.boot("A")
        yield world
        assert world.violations == []


def is_healed(world, name):
    return not damaged_files(world[name]) and not status(world, name).problems


@damages
@pytest.mark.parametrize("name", ["A", "B"])
@pytest.mark.parametrize("writes", [0, 300])
def test_the_log_of_an_idle_node_is_healed_and_status_says_so_meanwhile(
    scrubbed, damage, name, writes
):
    write(scrubbed, writes)
    (path,) = files(scrubbed, name, WAL)
    damage(scrubbed, name, path)

    scrubbed.until(lambda: any(path in it.fact for it in status(scrubbed, name).problems))
    scrubbed.until(lambda: is_healed(scrubbed, name))

    assert status(scrubbed, name).counters["damaged_files"] == 1
    assert scrubbed.leads("A")
    write(scrubbed, 10)
    scrubbed[name].crash(power=True, loss=Loss.EVERYTHING)
    assert scrubbed[name].start()
    scrubbed.until(scrubbed.converged)


def test_a_segment_that_was_deleted_is_made_good(scrubbed):
    write(scrubbed, 10)
    disk = scrubbed["B"].disk
    disk.damaged = True
    disk.remove(*files(scrubbed, "B", WAL))

    scrubbed.until(lambda: REPAIRED in scrubbed["B"].process.events)

    scrubbed.crash("B")
    assert scrubbed["B"].start()


def test_a_node_that_is_cut_off_heals_its_log_with_what_is_not_committed_yet(scrubbed):
    write(scrubbed, 300)
    scrubbed.cut_off("A")
    for _ in range(3):
        scrubbed.write("A")
    scrubbed.run(0.1)
    log = scrubbed["A"].log
    tail = log.between(log.last_index - 2, log.last_index)
    flip(scrubbed, "A", *files(scrubbed, "A", WAL))

    scrubbed.until(lambda: not damaged_files(scrubbed["A"]))

    scrubbed["A"].crash(power=True, loss=Loss.EVERYTHING)
    assert scrubbed["A"].log.between(tail[0].log_index, tail[-1].log_index) == tail


def test_old_segments_stay_until_what_is_copied_from_them_is_durable(scrubbed):
    write(scrubbed, 10)
    node = scrubbed["B"]
    (path,) = files(scrubbed, "B", WAL)
    flip(scrubbed, "B", path)
    scrubbed.until(lambda: len(files(scrubbed, "B", WAL)) == 2)
    node.speed.hangs = True
    scrubbed.run(0.5)

    take_snapshot(scrubbed, "B")
    scrubbed.run(0.5)

    node.disk.mend()
    assert path in files(scrubbed, "B", WAL)


@pytest.mark.usefixtures("_whole_runs")
@pytest.mark.tier("release")
def test_a_run_with_damage_heals_files_and_sets_a_disk_aside():
    run = run_seed(SEED, workload=DAMAGE)

    assert run.violations == []
    assert {"files_healed", "disks_set_aside"} <= run.counts.keys()
