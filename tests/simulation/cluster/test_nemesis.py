"""Every simulated fault happens, ends by itself, and leaves a valid cluster."""

from itertools import pairwise

import pytest

from kvraft.consensus.log.records import RecordError
from kvraft.consensus.settings import Flow
from kvraft_sim.clients.lifecycle import Clients
from kvraft_sim.cluster.client_network import DELAY
from kvraft_sim.cluster.nemesis import (
    CLIENTS,
    WEIGHTS,
    Nemesis,
    PlannedFault,
    draw_plan,
    flip,
    guarded_spots,
)
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.mutants import MUTANTS
from kvraft_sim.runtime.disk import UNLIMITED_BYTES
from kvraft_sim.runtime.randomness import RandomStream

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

SETTINGS = Settings(
    replica=True,
    snapshot_every=30,
    segment_bytes=4_000,
    flow=Flow(snapshot_chunk_bytes=2_000, log_tail_bytes=0),
)


@pytest.fixture
def world():
    with World(settings=SETTINGS) as world:
        yield world


@pytest.fixture
def nemesis(world):
    """A loaded cluster and its nemesis."""
    nemesis = Nemesis(world)
    clients = Clients(world, 5, 60.0)
    world.boot("A")
    clients.start()
    world.run(2.0)
    return nemesis


def fault(kind, *nodes, seconds=1.0, amount=0.0):
    return [PlannedFault(0.0, kind, nodes or ("B", "A"), seconds, amount)]


def healed(world, nemesis):
    nemesis.heal_everything()
    world.run(2.0)
    world.until(lambda: all(node.process for node in world.nodes.values()), 10.0)
    world.until(lambda: all(node.process.is_member() for node in world.nodes.values()), 10.0)
    return world.violations == []


@pytest.mark.tier("release")
def test_faults_of_all_kinds_end_healed(world, nemesis):
    for kind in sorted(WEIGHTS):
        nodes = ("c1", "A") if kind.startswith("client_") else ("B", "A")
        amount = {"narrow_link": 50_000.0, "clock_rate": 1.01}.get(kind, 0.3)
        nemesis.schedule(fault(kind, *nodes, amount=amount))
        world.run(0.7)
    assert healed(world, nemesis)
    assert world["B"].disk.capacity_bytes == UNLIMITED_BYTES
    assert all(
        (link.cut, link.loss, link.delay) == (False, 0.0, DELAY)
        for link in world.front.links.values()
    )


def test_a_leader_that_is_stopped_hands_over_first(world, nemesis):
    nemesis.schedule(fault("stop", "A", "B", seconds=1.0))
    world.until(lambda: world["A"].process is None, 3.5)
    assert world.leader() in ("B", "C")
    world.until(lambda: world["A"].process is not None, 1.1)
    assert healed(world, nemesis)


@pytest.mark.tier("release")
def test_healing_completes_a_stop_in_progress(world, nemesis):
    """Nobody follows A, so handing over would take a second."""
    world.cut_off("A")
    nemesis.schedule(fault("stop", "A", "B", seconds=60.0))
    world.run(0.1)
    assert world["A"].process is not None
    assert healed(world, nemesis)


def test_a_lagging_node_and_one_without_its_disk_cannot_elect_a_leader(world, nemesis):
    nemesis.schedule(fault("rejoin_in_lag", "C", "A", seconds=4.0))
    world.run(1.9)
    written = world.write("B")
    world.until(lambda: nemesis.wipes, 0.5)
    assert written.acknowledged
    world.run(1.5)
    assert not any(world[name].leads for name in ("A", "C"))
    assert healed(world, nemesis)
    assert world.lost() == []


def test_a_full_disk_stops_the_node_and_it_comes_back(world, nemesis):
    nemesis.schedule(fault("disk_full", "B", "A", seconds=4.0))
    world.write("A", "1" * SETTINGS.segment_bytes)  # It arrives before B has measured its disk.
    world.until(lambda: world["B"].process is None, 4.0)
    assert "disk full" in world["B"].refusal
    world.run(5.0)
    assert world["B"].process is not None
    assert healed(world, nemesis)


@pytest.mark.tier("release")
def test_leaders_without_room_refuse_writes_for_the_lack_of_space(world, nemesis):
    for name in "ABC":
        nemesis.schedule(fault("disk_full", name, seconds=3.0, amount=49_000.0))
    world.run(1.5)
    assert world["A"].ledger.disk.free_bytes <= 50_000
    outcome = world.write("A", "999999999")
    world.until(lambda: outcome.done)
    assert not outcome.acknowledged
    assert 999999999 not in world["A"].applied


def test_a_leader_without_room_hands_over_to_a_node_that_has_some(world, nemesis):
    nemesis.schedule(fault("disk_full", "A", seconds=5.0, amount=50e6))
    world.until(lambda: world["A"].ledger.leader in ("B", "C"), 4.0)
    assert world["A"].process is not None
    outcome = world.write("A")
    world.until(lambda: outcome.done)
    assert outcome.acknowledged


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.tier("release")
def test_a_flipped_bit_in_checked_data_is_always_detected(world, nemesis, seed):
    node = world["C"]
    disk_id = node.process.directory.identity.disk_id
    node.crash()
    assert len(guarded_spots(node.disk, disk_id)) > 1
    assert flip(node.disk, disk_id, RandomStream(seed, "rot")) is not None
    node.wiped = True
    assert not node.start()
    assert "damaged" in node.refusal


def test_an_undetected_flipped_bit_is_a_violation(world, nemesis, monkeypatch):
    monkeypatch.setattr("kvraft_sim.cluster.nemesis.flip", lambda *_: "nothing was flipped")
    nemesis.schedule(fault("bit_flip", "C", "A"))
    world.run(0.5)
    assert world.violations == ["damage-accepted"]


def test_a_damaged_node_rejoins_with_an_empty_disk(world, nemesis):
    disk_id = world["C"].process.directory.identity.disk_id
    nemesis.schedule(fault("bit_flip", "C", "A"))
    world.run(0.1)
    assert nemesis.flips == 1
    assert "damaged" in world["C"].refusal
    assert healed(world, nemesis)
    assert world["C"].process.directory.identity.disk_id != disk_id


@pytest.mark.tier("release")
def test_a_wiped_node_returns_without_the_rejoin_flag_it_had_before(world, nemesis):
    """Otherwise it would rejoin at once, before the operator acts."""
    nemesis.schedule(fault("wipe_and_rejoin", seconds=0.1))
    world.run(0.5)
    world.until(world["B"].process.is_member)
    nemesis.schedule(fault("wipe_without_flag", seconds=3.0))
    world.run(1.5)
    assert world["B"].process is None or not world["B"].process.is_member()
    assert healed(world, nemesis)


@pytest.mark.tier("release")
def test_a_node_behind_the_truncated_log_gets_a_snapshot(world, nemesis):
    taken = world.shared.counters.get("snapshots", 0)
    nemesis.schedule(fault("snapshot_in_lag", "C", "A", seconds=3.0))
    world.run(3.5)
    assert world.shared.counters["snapshots"] >= taken + 4
    assert nemesis.crashes == 1
    assert healed(world, nemesis)


@pytest.mark.tier("release")
def test_a_log_that_was_not_cut_after_a_snapshot_is_detected(world, nemesis):
    """The node restarts after it has received a snapshot."""
    nemesis.schedule(fault("snapshot_in_lag", "C", "A", seconds=3.0, amount=0.2))
    with (
        MUTANTS["log_not_cut_after_snapshot_install"].apply(),
        pytest.raises(RecordError, match="after entry"),
    ):
        world.run(3.5)


def test_counting_a_rejoining_node_is_detected(world, nemesis):
    nemesis.schedule(fault("wipe_and_rejoin"))
    with MUTANTS["rejoin_silence"].apply():
        world.run(2.0)
    assert world.violations == ["counts-too-early"]


@pytest.mark.parametrize("name", ["readindex_id_reused", "read_questions_numbered_from_one"])
def test_reusing_the_numbers_of_read_requests_is_detected(world, name):
    with MUTANTS[name].apply():
        world.boot("A")
        for _ in range(2):
            world.restart("B")
            world.run(1.0)
            read = world.read("B")
            world.until(lambda read=read: read.acknowledged)
            world.crash("B")
    assert world.violations == ["asks-under-an-old-number"]


@pytest.mark.tier("release")
def test_a_client_may_be_cut_off_from_all_nodes(world, nemesis):
    nemesis.schedule(fault("client_cut", "c1", "A", seconds=4.5))
    world.run(0.1)
    cut = {key for key, link in world.front.links.items() if link.cut}
    assert cut == {("c1", name) for name in world.names}
    world.run(5.0)
    assert not any(link.cut for link in world.front.links.values())


@pytest.mark.tier("release")
def test_a_link_that_is_slow_for_long_is_one_of_many(world, nemesis):
    usual = world.settings.delay
    for seconds, count in ((1.0, 1), (4.0, 2)):
        nemesis.schedule(fault("slow_link", "A", "B", seconds=seconds, amount=0.1))
        world.run(0.1)
        slow = [key for key, link in world.network.links.items() if link.delay == (0.0, 0.1)]
        assert len(slow) == count
        assert ("A", "B") in slow
        assert {source for source, _ in slow} == {"A"}
        world.run(seconds)
        assert all(link.delay == usual for link in world.network.links.values())


def plans(count=40, seconds=20.0):
    return [draw_plan(seed, ("A", "B", "C"), seconds) for seed in range(count)]


def test_plans_contain_every_fault_with_valid_nodes():
    assert {each.kind for plan in plans() for each in plan} == set(WEIGHTS)
    for each in (each for plan in plans() for each in plan):
        if each.kind.startswith("client_"):
            assert each.nodes[0] in CLIENTS
            assert each.nodes[1] in ("A", "B", "C")
        else:
            assert set(each.nodes) <= {"A", "B", "C"}
            assert len(set(each.nodes)) == (1 if each.kind == "halves" else 2)


def test_each_plan_has_only_some_of_the_faults():
    assert max(len({each.kind for each in plan}) for plan in plans(seconds=500.0)) < len(WEIGHTS)


def struck(fault):
    return fault.nodes[fault.kind.startswith("client_")]


def test_some_faults_hit_the_same_node_shortly_after_each_other():
    pairs = [pair for plan in plans() for pair in pairwise(plan)]
    soon = [pair for pair in pairs if pair[1].time - pair[0].time < 0.3]
    same = [one for one, other in soon if struck(one) == struck(other)]
    assert len(soon) > len(pairs) / 3
    assert len(same) > len(soon) / 2


def test_restarts_are_quick_and_slow():
    pauses = sorted(each.seconds for plan in plans() for each in plan if each.kind == "kill")
    assert pauses[len(pauses) // 10] < 0.05
    assert pauses[-len(pauses) // 4] > 1.0
