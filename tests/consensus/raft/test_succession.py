"""The choice of a leader, in more variants than `kvraft_sim/schedules/succession.py` has."""

from dataclasses import replace

import pytest

from kvraft.core.format.commands import LeaseGrant
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.scenarios.disk_faults import with_small_reserves
from kvraft_sim.scenarios.lasting_faults import (
    DOWN,
    FULL,
    HUNG,
    LOW,
    SLOW,
    LastingFaults,
    strike_at_random,
)
from kvraft_sim.schedules.clients import REPLICA, Submission, machine
from kvraft_sim.schedules.succession import hang_repeatedly
from tests.harness.tiers import long_cases
from tests.support.simulation.runs import short_runs  # noqa: F401 - a fixture

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

LOW_BYTES = 100 << 20


@pytest.fixture
def world(request):
    with World(getattr(request, "param", 3), settings=REPLICA) as world:
        yield world
        assert world.violations == []


def settled_leader(world, cut=(), **conditions):
    world.boot("A")
    faults = LastingFaults(world, conditions, cut)
    faults.run()
    return faults.last_leader


five_nodes = pytest.mark.parametrize("world", [5], indirect=True)


@pytest.mark.parametrize(
    ("conditions", "leaders"),
    [
        ({"A": LOW, "C": SLOW}, "B"),
        ({"A": SLOW, "C": LOW}, "B"),
        ({"A": LOW, "B": SLOW, "C": SLOW}, "BC"),
        ({"A": LOW, "B": LOW}, "A"),
        ({"A": HUNG, "B": LOW, "C": LOW}, "BC"),
        ({"A": FULL, "C": DOWN}, "A"),
    ],
    ids=lambda each: each if isinstance(each, str) else "-".join(map("=".join, each.items())),
)
def test_the_fittest_node_ends_up_leading(world, conditions, leaders):
    assert settled_leader(world, **conditions) in leaders


def test_a_node_whose_background_work_hangs_does_not_get_leadership_for_its_space(world):
    world.boot("A")
    world.crash("C")
    world["A"].engine()._shared.disk.queue.oldest_task = lambda: "a task that never ends"
    world["B"].disk.fill(left=LOW_BYTES)
    world.until(lambda: world.leads("B"), 12.0)
    term = world["B"].term

    world.run(5.0)

    assert world["B"].term == term


class TestRepeatedHangs:
    @pytest.fixture
    def hung(self, world):
        """A leads in its second hang. B is low on space, and C is too slow to take over soon."""
        world.boot("A")
        world["B"].disk.fill(left=LOW_BYTES)
        world["C"].speed.fsync = (1.5, 1.5)
        hang_repeatedly(world, 4.0, rounds=2)
        assert world.leads("A")
        return world

    def test_writes_commit_during_the_hang(self, hung):
        last_index = hung["A"].log.last_index
        hung.write("A")
        hung.until(lambda: hung["A"].commit_index > last_index, 5.0)
        assert hung.leads("A")

    def test_the_leader_leaves_if_the_hang_does_not_end(self, hung):
        hung["C"].disk.fill(left=LOW_BYTES)
        hung.run(20.0)
        assert hung.leads("A")
        hung.until(lambda: hung.leads("B") or hung.leads("C"), 15.0)

    def test_the_leader_leaves_if_proposals_wait_for_its_disk(self, hung):
        hung["C"].disk.fill(left=LOW_BYTES)
        hung["A"].process.set_flow(replace(REPLICA.flow, backlog_bytes=1))
        hung.write("A")
        hung.until(lambda: hung.leads("B") or hung.leads("C"), 10.0)

    def test_a_disk_that_has_stopped_hanging_gets_leadership_again(self):
        timing = replace(REPLICA.timing, disk_memory_ms=10_000)
        with World(3, settings=replace(REPLICA, timing=timing)) as world:
            world.boot("A")
            world["B"].speed.fsync = world["C"].speed.fsync = (2.5, 2.5)
            hang_repeatedly(world, 14.0, rounds=1)
            hang_repeatedly(world, 0.0, rounds=1)
            assert not world.leads("A")
            hang_repeatedly(world, 0.0, rounds=2)
            assert world.leads("A")


@pytest.mark.parametrize("unfit", ["B", "C"])
def test_a_transfer_without_a_target_chooses_a_node_with_space(world, unfit):
    world.boot("A")
    world[unfit].disk.fill(left=LOW_BYTES)
    world.run(1.5)
    term = world["A"].term

    world["A"].post(lambda: world["A"].engine().transfer_leadership(None, lambda _: None))
    world.run(2.0)

    assert (world.leader() in ("A", unfit), world["A"].term) == (False, term + 1)


@pytest.mark.parametrize("fsync_s", [2.5, 2.505])  # at least one ends between two timer ticks
def test_a_transfer_reaches_a_node_whose_stall_has_just_ended(world, fsync_s):
    world.boot("A")
    world.crash("C")  # so that the ack of B commits the write, and A reacts to it at once
    world["B"].speed.fsync = (fsync_s, fsync_s)
    world.write("A")
    world.run(3.0)
    world.write("A")
    world.run(0.1)
    world.transfer("A", "B")
    world.until(lambda: world.leader() == "B")


@five_nodes
def test_a_new_leader_does_not_count_on_followers_that_report_a_hung_disk(world):
    """E has space, but reaches a majority only with the hung nodes, so it cannot win."""
    assert settled_leader(world, cut="BE", A=LOW, B=HUNG, C=LOW, D=HUNG) == "C"


@five_nodes
@pytest.mark.tier("release")
def test_a_follower_with_a_full_disk_does_not_keep_a_healthy_majority_waiting(world):
    assert settled_leader(world, cut="DE", C=FULL) == "B"


@five_nodes
def test_the_only_node_that_reaches_a_majority_cannot_lead_with_a_shorter_log(world):
    """C needs the vote of A, whose last entry it has missed."""

    class WithLostEntry(LastingFaults):
        def _inject(self):
            super()._inject()
            world.crash("C")
            world.write("A")
            world.until(lambda: world.leader() is None)
            world.restart("C")

    world.boot("A")
    faults = WithLostEntry(world, {"B": DOWN, "E": DOWN}, "DE")
    faults.run()
    assert faults.last_leader is None


def test_a_follower_gives_up_its_room_for_a_snapshot_if_the_other_one_hangs(world):
    world.boot("A")
    world["B"].disk.fill(left=24 << 20)
    world.run(2.0)
    world.write("A")
    world.run(1.0)
    assert world["B"].log.last_index < world["A"].commit_index

    committed, world["C"].speed.is_frozen = world["A"].commit_index, True
    world.write("A")

    world.until(lambda: world["A"].commit_index > committed, 5.0)


@five_nodes
@pytest.mark.parametrize("fault", ["pause", "one way"])
def test_reports_from_before_a_fault_cause_no_election(world, fault):
    world.boot("A")
    world.run(2.0)
    term, world["C"].speed.is_frozen = world["A"].term, True
    for name in "DE":
        if fault == "pause":
            world[name].pause()
        else:
            world.cut("A", name)
            world.network.cut("B", name)
    world.write("A")

    world.run(10.0)

    read = world.read("B")
    world.until(lambda: read.acknowledged, 0.1)
    assert world["A"].term == term


@five_nodes
def test_leadership_settles_if_each_candidate_needs_a_very_slow_follower(world):
    """A and B each take their own slow follower for hung, and the other's for healthy."""
    world.boot("A")
    world.crash("E")
    world.cut("A", "D")
    world.cut("B", "C")
    world["C"].speed.fsync = world["D"].speed.fsync = (9.0, 9.0)
    world.write("A")
    term = world["A"].term

    world.until(lambda: world.leads("B"), 30.0)

    assert world["B"].term == term + 1


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("ttl_s", "is_busy", "expected_s"),
    [(10, False, 12), (10, True, 15), (60, False, 63), (60, True, 78)],
)
def test_a_lease_expires_with_fsyncs_of_2_5_s(world, ttl_s, is_busy, expected_s):
    """The manual gives these delays, from the response to the grant until the expiry."""
    world.boot("A")
    for node in world.running():
        node.speed.fsync = (2.5, 2.5)
    for _ in range(2):  # until its first write ends, a slow disk looks like a hung one
        world.write("A")
        world.run(4.0)
    Submission(world, "A", LeaseGrant(1_000 * ttl_s, 7))
    world.until(lambda: 7 in machine(world, "A").store.leases)
    granted_at = world.now
    while 7 in machine(world, "A").store.leases and world.now < granted_at + 2 * ttl_s:
        if is_busy:
            world.write("A")
        world.run(0.25)
    assert world.now - granted_at == pytest.approx(expected_s, abs=0.5)


@pytest.mark.parametrize("seed", [1, 2, *long_cases(range(3, 201))])
def test_random_combinations_of_lasting_faults(seed):
    """The last phase of the workloads alone, which reaches more combinations in the same time."""
    with World(5 if seed % 2 else 3, seed, with_small_reserves(REPLICA)) as world:
        world.boot("A")
        strike_at_random(world, RandomStream(seed, "faults"))
        assert world.violations == [], world.invariants.violations
