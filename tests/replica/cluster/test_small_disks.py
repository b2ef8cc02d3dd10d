"""Clusters whose disks are small or are filled by other files. No node may exit."""

import pytest

from kvraft.core.format.commands import Put, Reason, Txn
from kvraft.core.format.limits import ApplyLimits
from kvraft.problems import Code
from kvraft.replica.outcomes import Answer
from kvraft.storage.errors import DiskFull
from kvraft_sim.cluster.application import Bounds
from kvraft_sim.cluster.nemesis import SNAPSHOTS, PlannedFault
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.runs import run_seed
from kvraft_sim.runtime.disk import UNLIMITED_BYTES
from kvraft_sim.scenarios.disk_faults import (
    BULK_RANGE,
    DISKS,
    DiskNemesis,
    with_small_reserves,
)
from tests.support.simulation.runs import _whole_runs, short_runs  # noqa: F401 - fixtures

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

SMALL_BYTES, VALUE = 600_000, bytes(6_000)


@pytest.fixture
def world():
    settings = with_small_reserves(Settings(bounds=Bounds(ApplyLimits(history_bytes=20_000))))
    with World(settings=settings) as world:
        world.boot("A")
        yield world
        assert (len(world.running()), world.violations) == (3, [])


def submit(world, command):
    """Return None if the leader has applied the command, or else the reason of the failure."""
    node, outcomes = world[world.leader()], []
    node.post(lambda: node.ledger.submit(command, node.ledger.now() + 2.0, outcomes.append))
    world.until(lambda: outcomes)
    world.run(0.01)
    return None if isinstance(outcomes[0], Answer) else outcomes[0].reason


def fill(world, writes):
    """Return the reason of the first failed write, or None."""
    puts = (Txn(None, (Put(b"~bulk/%d" % number, VALUE),)) for number in range(writes))
    return next(filter(None, (submit(world, put) for put in puts)), None)


def codes(node):
    return {each.code for each in node.ledger.problems()}


def used(node):
    return node.disk.capacity_bytes - node.disk.free_bytes("/")


def snapshot_files(node):
    return [name for name in node.disk.listdir(SNAPSHOTS) if name.endswith((".snapshot", ".tmp"))]


def resize(world, names, size):
    for name in names:
        world[name].disk.capacity_bytes = size
    world.run(2.1)


def wait_for_catch_up(world, limit_s):
    world.until(lambda: len({it.ledger.store.index for it in world.running()}) == 1, limit_s)


@pytest.mark.parametrize("small", ["ABC", "BC"])
def test_growth_stops_while_a_snapshot_fits_and_a_delete_frees_the_disks(world, small):
    resize(world, small, SMALL_BYTES)
    assert fill(world, 100) is Reason.NO_SPACE
    world.run(1.0)
    assert world["B"].disk.free_bytes("/") > world["B"].ledger.store.keys.size_bytes > 150_000

    assert submit(world, BULK_RANGE) is None
    world.until(lambda: max(map(used, world.running())) < 60_000)
    assert fill(world, 5) is None


@pytest.mark.parametrize("remedy", ["delete", "larger disk"])
def test_one_full_follower_stops_no_write_and_recovers(world, remedy):
    resize(world, "C", SMALL_BYTES)
    assert fill(world, 130) is None
    world.run(9.0)  # the leader's pauses between resends grow
    assert Code.DISK_FULL in codes(world["C"])
    assert not world["C"].ledger.quorum_reachable()
    assert len(snapshot_files(world["A"])) == 1

    if remedy == "delete":
        assert submit(world, BULK_RANGE) is None
        wait_for_catch_up(world, 10.0)
        world.until(lambda: used(world["C"]) < 60_000)
    else:
        resize(world, "C", UNLIMITED_BYTES)
        wait_for_catch_up(world, 1.0)
    world.until(lambda: not codes(world["C"]))


def test_full_disks_serve_reads_even_after_a_restart(world):
    assert fill(world, 20) is None
    world.run(1.0)
    for node in world.running():
        node.disk.fill(left=15_000)
    world.crash(*"ABC")
    world.restart(*"ABC")
    world.run(3.0)
    reads = [world.read(name) for name in "ABC"]
    world.until(lambda: all(each.acknowledged for each in reads))
    assert submit(world, BULK_RANGE) is Reason.NO_SPACE

    resize(world, "ABC", UNLIMITED_BYTES)
    assert fill(world, 1) is None


@pytest.mark.parametrize("operation", ["create", "write", "sync"])
def test_a_quota_fails_own_and_received_snapshots_without_stopping_the_node(world, operation):
    failed, node = [], world["C"]

    def quota(step):
        if step.operation == operation and step.path.startswith(SNAPSHOTS):
            failed.append(step)
            raise DiskFull(step.path, 0, operation)

    node.disk.on_step = quota
    assert fill(world, 8) is None
    world.until(lambda: node.ledger.counters()["snapshots_abandoned"])
    world.cut_off("C", reset=True)
    assert fill(world, 30) is None
    world.heal()
    world.until(lambda: Code.DISK_FULL in codes(node))
    world.run(1.0)
    assert (len(failed), snapshot_files(node)) == (2, [])

    node.disk.on_step = None
    wait_for_catch_up(world, 6.0)


@pytest.mark.usefixtures("_whole_runs")  # full disks are written so rarely that a hang shows late
@pytest.mark.tier("release")
def test_random_clients_survive_disks_that_fill_and_hang():
    nodes = tuple("ABC")
    plan = [
        PlannedFault(0.0, "small_disk", nodes, 0.0, 400_000),
        PlannedFault(6.0, "hung_disk", nodes, 9.0),
    ]
    run = run_seed(1, workload=DISKS, plan=plan)

    assert run.violations == []
    assert {"writes_without_space", "disks_hung"} <= run.counts.keys()


def test_a_node_that_the_final_healing_restarts_measures_its_small_disk(world):
    nemesis = DiskNemesis(world)
    nemesis.schedule([PlannedFault(0.0, "small_disk", ("B",), 0.0, SMALL_BYTES)])
    world.run(0.1)
    world["B"].crash(power=False)

    nemesis.heal_everything()

    assert world["B"].process.engine.disk_usage().free_bytes < SMALL_BYTES
