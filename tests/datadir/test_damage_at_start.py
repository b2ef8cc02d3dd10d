"""A node that finds its data damaged sets it aside and rejoins, or says why not; and salvage."""

from dataclasses import replace
from itertools import count

import pytest

from kvraft.consensus.settings import Flow
from kvraft.datadir.salvage import salvage
from kvraft.storage.directory import DataDirectory
from kvraft.storage.errors import StorageError
from kvraft.storage.record import replace_file
from kvraft.storage.segment import frames, salt_of
from kvraft_sim.cluster.nemesis import CURRENT, SNAPSHOTS, WAL
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import Loss, SimulatedDisk
from kvraft_sim.schedules.damage import rot
from tests.support.consensus.engines import write
from tests.support.simulation.runs import short_runs  # noqa: F401 - a fixture

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

FIRST_SEGMENT = f"{WAL}/{1:020d}.log"


@pytest.fixture
def world():
    settings = Settings(flow=Flow(snapshot_chunk_bytes=512, log_tail_bytes=0), segment_bytes=2_000)
    with World(settings=settings) as world:
        world.boot("A")
        write(world, 10)
        write(world, 10)
        world.run(0.2)
        for node in world.nodes.values():
            node.rejoin = True
        yield world
        assert world.violations == []


def contents(disk, directory=DATA):
    """Return all files below a directory, by their path from there."""
    found = {}
    for name in disk.listdir(directory):
        path = f"{directory}/{name}"
        try:
            found[name] = disk.intended(path)
        except StorageError:
            found |= {f"{name}/{inner}": data for inner, data in contents(disk, path).items()}
    found.pop("LOCK", None)
    return found


@pytest.mark.parametrize("file", ["identity", "standing", FIRST_SEGMENT.removeprefix("data/")])
@pytest.mark.parametrize("is_readable", [True, False])
def test_the_data_is_kept_whole_and_the_node_is_a_member_again(world, file, is_readable):
    world.crash("C")
    disk = world["C"].disk
    before = contents(disk)
    disk.flip_bit(f"{DATA}/{file}", 40, 0) if is_readable else disk.fail_reads(f"{DATA}/{file}", 40)

    assert world["C"].start()

    assert contents(disk, f"{DATA}/damaged-1") == before
    world.until(lambda: world.converged() and not world["C"].disk_lost)
    world.crash("B")
    write(world)


def cut_the_log_short(disk):
    last = f"{WAL}/{disk.listdir(WAL)[-1]}"
    disk.truncate(last, len(disk.read(last).rstrip(b"\0")) - 100)


def flip_the_version_of_the_snapshot(disk):
    disk.flip_bit(f"{SNAPSHOTS}/{disk.listdir(SNAPSHOTS)[0]}", 4, 1)


def remove_the_pointer(disk):
    disk.remove(CURRENT)


@pytest.mark.parametrize(
    "harm", [cut_the_log_short, flip_the_version_of_the_snapshot, remove_the_pointer]
)
def test_damage_that_looks_like_something_else_is_set_aside_too(world, harm):
    write(world, 30)
    world["C"].post(world["C"].ledger.snapshot)
    write(world, 5)
    world.run(0.2)
    world.crash("C")
    harm(world["C"].disk)

    assert world["C"].start()

    assert world["C"].disk.exists(f"{DATA}/damaged-1")
    world.until(world.converged)


def test_it_can_happen_again(world):
    for _ in range(2):
        world.crash("C")
        rot(world, "C", WAL)
        world.restart("C")
        world.until(lambda: world.converged() and not world["C"].disk_lost)
        write(world, 5)

    assert {"damaged-1", "damaged-2"} <= set(world["C"].disk.listdir(DATA))


@pytest.mark.parametrize("loss", [Loss.EVERYTHING, Loss.SUBSET, Loss.NOTHING])
def test_a_crash_at_any_step_loses_no_file_and_leaves_no_voter_without_data(world, loss):
    node = world["C"]
    node.crash(power=True)
    rot(world, "C", WAL)
    damaged, before = node.disk, contents(node.disk)
    for steps in count():
        node.insert(damaged.clone())
        node.rejoin = True
        if node.start(crash_after_steps=steps):
            break
        node.crash(power=True, loss=loss)
        node.rejoin = not {"damaged.tmp", "damaged-1"} & set(node.disk.listdir(DATA))

        assert node.start(), node.refusal

        assert node.engine().hello().rejoining
        assert contents(node.disk, f"{DATA}/damaged-1") == before
        node.crash()
    assert steps > 15


def changed_metadata(world, **fields):
    directory = DataDirectory.open(world["C"].disk, DATA, "C", rejoin=False, new_disk_id=0)
    directory.facts.save(replace(directory.facts.metadata, **fields))
    directory.close()


def has_stopped(world):
    changed_metadata(world, stopped="B has another history")
    world["C"].disk.fail_reads(f"{DATA}/identity", 0)


def is_newer(world):
    replace_file(world["C"].disk, DATA, "standing", kind=0x53, payload=b'{"of_version_9": 1}')


def has_no_setting(world):
    world["C"].rejoin = False


OBSTACLES = {
    "B does not respond": lambda world: world.crash("B"),
    "A does not respond": lambda world: world.cut("A", "C"),
    "MiB more free space for a second copy": lambda world: world["C"].disk.fill(left=100),
    "the node had stopped because B has another history": has_stopped,
    "start the version of kvraft that wrote it": is_newer,
    "with --rejoin": has_no_setting,
}


@pytest.mark.parametrize("told", OBSTACLES)
def test_the_data_stays_where_it_is_and_the_node_says_why(world, told):
    world.crash("C")
    rot(world, "C", WAL)
    OBSTACLES[told](world)
    before = contents(world["C"].disk)

    assert not world["C"].start()

    assert told in world["C"].refusal
    assert contents(world["C"].disk) == before


def test_the_only_data_with_a_committed_entry_stays_where_it_is(world):
    old = {name: world[name].disk.clone() for name in "AB"}
    write(world, 10)
    world.run(0.2)
    world.crash(*"ABC")
    rot(world, "C", WAL)
    for name, disk in old.items():
        world[name].insert(disk)
        world[name].replaced = True
    world.restart(*"AB")

    assert not world["C"].start()

    assert "which this node had committed" in world["C"].refusal


# -- Salvage


def salvaged(world, names="ABC"):
    disk = SimulatedDisk()
    for name in names:
        disk.mount(name, world[name].disk.clone())
    return salvage(disk, [f"{name}/{DATA}" for name in names])


def records(world, name):
    """Return where each frame of a node's log begins."""
    disk = world[name].disk
    disk_id = DataDirectory.open(disk.clone(), DATA, name, rejoin=False, new_disk_id=0).identity
    for file in disk.listdir(WAL):
        path = f"{WAL}/{file}"
        yield from ((path, offset) for offset, _, _ in frames(disk, path, salt_of(disk_id.disk_id)))


def offset_of(world, name, text):
    """Return the path and the offset of some bytes in a node's log."""
    disk = world[name].disk
    files = {f"{WAL}/{file}": disk.intended(f"{WAL}/{file}") for file in disk.listdir(WAL)}
    return next((path, data.index(text)) for path, data in files.items() if text in data)


def write_without_c(world, *values):
    world.crash("C")
    for value in values:
        outcome = world.write(world.leader(), value)
        world.until(lambda: outcome.acknowledged)  # noqa: B023
    world.run(0.2)


def log_of(world, name="A"):
    log = world[name].log
    return log.between(log.first_index + 1, log.last_index)


@pytest.mark.parametrize("is_readable", [True, False])
def test_any_record_of_one_log_is_made_good_by_the_other(world, is_readable):
    write_without_c(world, "first", "second")
    world.lead("B")
    write_without_c(world, "third")
    whole = log_of(world)
    world.crash(*"AB")
    world["B"].disk.flip_bit(*offset_of(world, "B", b'"7"'), 0)
    disk = world["A"].disk

    for path, offset in [*records(world, "A")]:
        disk.flip_bit(path, offset + 5, 0) if is_readable else disk.fail_reads(path, offset)
        assert salvaged(world).entries == whole, (path, offset)
        disk.mend()


def test_entries_that_only_two_damaged_logs_have_are_all_there(world):
    write_without_c(world, "first", "second", "third")
    whole = log_of(world)
    world.crash(*"AB")
    world["A"].disk.flip_bit(*offset_of(world, "A", b"first"), 0)
    world["B"].disk.flip_bit(*offset_of(world, "B", b"second"), 0)
    world["B"].disk.flip_bit(f"{DATA}/identity", 40, 0)

    assert salvaged(world, "AB").entries == whole


@pytest.mark.parametrize(
    ("value", "told"), [(b"first", "is damaged or missing in all"), (b"second", "was committed")]
)
def test_an_entry_that_is_damaged_everywhere_is_named(world, value, told):
    write_without_c(world, "first", "second")
    world.crash(*"AB")
    for name in "AB":
        world[name].disk.flip_bit(*offset_of(world, name, value), 0)

    with pytest.raises(StorageError, match=rf"entry \d+ {told}"):
        salvaged(world)


def test_the_snapshot_of_one_node_and_the_log_of_another_fit_together(world):
    for name in "AB":
        world[name].post(world[name].ledger.snapshot)
    world.run(0.2)
    write_without_c(world, "first", "second")
    whole = log_of(world)
    world.crash(*"AB")
    rot(world, "A", SNAPSHOTS)
    world["B"].disk.flip_bit(*offset_of(world, "B", b"first"), 0)

    found = salvaged(world, "AB")

    assert found.snapshot.path.startswith("B/")
    assert found.entries == whole


def test_salvage_omits_the_entries_that_only_a_deposed_leader_has(world):
    world.cut_off("A")
    for _ in range(5):
        world.write("A", "never committed")
    world.until(lambda: world.leader() != "A" and world.leads(world.leader()))
    world.run(0.2)
    whole = log_of(world, "B")
    world.crash(*"ABC")

    assert world["A"].log.last_index > whole[-1].log_index
    assert salvaged(world).entries == whole


def test_salvage_uses_the_data_that_a_node_has_set_aside(world):
    lagging = world["C"].disk.clone()
    write(world, 5)
    world.run(0.2)
    whole = log_of(world)
    world.crash("B")
    world["B"].disk.flip_bit(f"{DATA}/standing", 40, 0)
    world.restart("B")
    world.crash(*"ABC")
    current = world["C"].insert(lagging)

    assert salvaged(world, "BC").entries == whole
    world["C"].insert(current)


def test_salvage_reports_a_log_that_ends_in_a_hole(world):
    write_without_c(world, "first", "last")
    world["A"].process.wal.mark()
    world.crash(*"AB")
    disk = world["A"].disk
    assert not salvaged(world, "AC").doubts
    disk.flip_bit(*offset_of(world, "A", b"last"), 0)
    disk.flip_bit(f"{DATA}/identity", 40, 0)
    with pytest.raises(StorageError, match="was committed"):
        salvaged(world, "AC")
    disk.remove(f"{DATA}/committed")

    assert "the end of the log in A/data is damaged" in salvaged(world, "AC").doubts[0]
    assert not salvaged(world).doubts


def test_a_directory_without_its_identity_file_is_known_by_its_log(world):
    world.crash(*"ABC")
    with World(seed=1) as other:
        other.boot("A")
        stranger = other["C"].disk.clone()
    stranger.flip_bit(f"{DATA}/identity", 40, 0)
    own = world["C"].insert(stranger)

    with pytest.raises(StorageError, match=r"different clusters|from a copy"):
        salvaged(world)
    stranger.remove(FIRST_SEGMENT)
    with pytest.raises(StorageError, match="too damaged to identify its cluster"):
        salvaged(world)
    world["C"].insert(own)


def test_directories_of_different_clusters_are_refused(world):
    world.crash(*"ABC")
    directory = DataDirectory.open(world["C"].disk, DATA, "C", rejoin=False, new_disk_id=0)
    directory.save_identity(replace(directory.identity, cluster_id=5))
    directory.close()

    with pytest.raises(StorageError, match="different clusters"):
        salvaged(world)


def test_a_copy_that_has_gone_on_by_itself_is_refused():
    disk = SimulatedDisk()
    for value in "one", "other":
        with World() as world:
            world.boot("A")
            world.write("A", value)
            world.run(0.2)
            disk.mount(value, world["A"].disk.clone())

    with pytest.raises(StorageError, match="has diverged"):
        salvage(disk, [f"one/{DATA}", f"other/{DATA}"])


def test_data_is_not_set_aside_while_another_member_waits_on_a_copy(world):
    """The copy is older than its source, so only the damaged log may have the newest writes."""
    outdated = world["B"].disk.copy_files()
    write(world, 5)
    world.crash("B", "C")
    world["B"].insert(outdated)
    world.restart("B")
    rot(world, "C", WAL)

    assert not world["C"].start()

    assert "B runs on a copy" in world["C"].refusal
    assert not world["C"].disk.exists(f"{DATA}/damaged-1")
