"""Members that change, in the simulator; the single rules are schedules."""

from dataclasses import replace
from itertools import pairwise

import pytest

from kvraft.consensus.membership.addresses import Addresses
from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.workloads.keys import Register
from kvraft_sim.clients.named_workloads import WorkloadClients, with_history
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.runs import run_seed, run_seeds
from kvraft_sim.runtime.disk import SimulatedDisk, crash_at
from kvraft_sim.scenarios.campaign import draw_settings
from kvraft_sim.scenarios.members.availability import (
    LIMIT_S,
    SUSPEND_S,
    AvailabilityCheck,
)
from kvraft_sim.scenarios.members.cluster import Cluster
from kvraft_sim.scenarios.members.old_machines import OldMachineNemesis
from kvraft_sim.scenarios.members.scenario import MEMBERS
from tests.harness.tiers import sampled

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]

CALLERS = 16


def write_every_50_ms(world, written_at):
    def done(_):
        if len(world.acknowledged) > len(written_at):
            written_at.append(world.now)

    world.scheduler.after(0.05, lambda: write_every_50_ms(world, written_at))
    done(None)
    if leader := world.leader():
        world.write(leader)


@pytest.mark.tier("release")
def test_one_node_grows_to_five_has_every_machine_replaced_and_shrinks_to_three(monkeypatch):
    monkeypatch.setattr(Register, "clients", CALLERS)
    monkeypatch.setattr("kvraft_sim.clients.named_workloads.PAUSE", (0.0, 0.5))
    with World(10, 1, with_history(draw_settings(1))) as world:
        cluster, written_at = Cluster(world, "A"), []
        clients = WorkloadClients(world, 1, 3_600.0, "register")
        cluster.boot()
        clients.start()
        write_every_50_ms(world, written_at)

        cluster.grow("B", "C")
        cluster.grow("D", "E")
        for old, new in zip("ABCDE", "FGHIJ", strict=True):
            cluster.grow(new)
            cluster.shrink(old)
        for name in "FG":
            cluster.shrink(name)
        world.run(3.0)

        assert [node.name for node in world.running()] == cluster.members == [*"HIJ"]
        gaps = [later - earlier for earlier, later in pairwise([*written_at, world.now])]
        assert max(gaps) < 1.0
        assert world.lost() == []
        for client in clients.clients:
            client.stop()
        world.until(lambda: all(client.over for client in clients.clients))
        found = Register().check(clients.recorder.events)
        assert {each.verdict for each in found} == {Verdict.VALID}
        assert clients.done > 20 * CALLERS
        assert world.violations == []


def test_a_dialled_address_decides_which_machine_of_a_name_is_reached():
    with World(3, 1, Settings(replica=True)) as world:
        cluster = Cluster(world, "ABC")
        cluster.boot()
        world.lead("A")
        world.crash("C")
        old = world.leave_behind("C", SimulatedDisk())
        world["C"].addresses = replace(old.addresses, own=cluster.new_address("C"))
        world.crash("B")
        old.start()
        world.until(lambda: world.write(old.machine) and world.acknowledged)

        assert world.network.dialled("A", "C") == old.addresses.own
        assert world["C"].process is None


def test_the_operator_counts_an_uncommitted_removal_also_on_a_stopped_node():
    with World(3, 1, Settings(replica=True)) as world:
        cluster = Cluster(world, "ABC")
        cluster.boot()
        world.lead("A")
        world.run(1.0)
        assert cluster.fewest_voters() == 3

        world.cut("A", "B")
        cluster.remove("A", "C")
        world.until(lambda: world["A"].voters == {"A", "B"})
        world.run(0.1)
        assert (len(cluster.voters), cluster.fewest_voters()) == (3, 2)

        world.crash(*"ABC")
        assert cluster.fewest_voters() == 2


@pytest.mark.parametrize(
    ("down", "violations"),
    [("A", ["quorum-does-not-serve"]), ("AB", [])],
    ids=["quorum", "minority"],
)
def test_an_outage_is_a_violation_only_while_a_quorum_is_healthy(down, violations):
    with World(3, 1, Settings(replica=True)) as world:
        cluster = Cluster(world, "ABC")
        cluster.boot()
        world.lead("A")
        check = AvailabilityCheck(cluster)
        check.poll()
        world.run(1.0)
        world.hold_timers("B", "C")  # they never start an election
        world.crash(*down, power=True)
        world.cut("B", "C")
        world.run(4.0)
        assert not check.suspends_faults

        world.heal()
        world.run(2 * SUSPEND_S)
        assert check.suspends_faults is bool(violations)
        world.run(LIMIT_S)
        assert world.violations == violations


@pytest.mark.parametrize(
    ("known", "is_campaigning", "serves", "violations"),
    [
        ("A", True, False, []),
        ("AC", True, True, []),
        ("AC", False, False, ["quorum-does-not-serve"]),
    ],
    ids=["unknown-addresses", "one-known-address", "outage-despite-a-known-address"],
)
def test_a_moved_quorum_must_serve_if_its_nodes_can_find_each_other(
    known, is_campaigning, serves, violations
):
    """All nodes move, and A stays down. C knows only A's new address."""
    with World(3, 1, Settings(replica=True)) as world:
        cluster = Cluster(world, "ABC")
        cluster.boot()
        world.lead("A")
        check = AvailabilityCheck(cluster)
        check.poll()
        world.run(1.0)
        world.crash(*"ABC")
        moved = {name: cluster.new_address(name) for name in "ABC"}
        world["B"].addresses = Addresses(moved["B"], join=",".join(moved[name] for name in known))
        world["C"].addresses = Addresses(moved["C"], join=moved["A"])
        world["B"].start()
        world["C"].start()
        if not is_campaigning:
            world.hold_timers("B", "C")
        world.run(LIMIT_S + SUSPEND_S)

        assert (world.leader() is not None, world.violations) == (serves, violations)


def test_healing_also_repairs_the_disk_of_a_member_that_stays_off():
    with World(3, 1, Settings(replica=True)) as world:
        cluster = Cluster(world, "ABC")
        cluster.boot()
        nemesis = OldMachineNemesis(world, cluster, 1)
        world.crash("C")
        world["C"].disk.on_step = crash_at(0, written=0)
        cluster.in_use.remove("C")

        nemesis.heal_everything()
        assert world["C"].process is None
        assert world["C"].start()


@pytest.mark.long
@pytest.mark.timeout(1_200)
@pytest.mark.parametrize(
    ("mutant", "first", "kinds"),
    [
        ("detect_moves", 5, {"quorum-retention", "leader-completeness", "election-safety"}),
        ("first_connection_keeps_the_name", 19, {"quorum-does-not-serve"}),
        ("former_address_trusted", 124, {"former-machine-recorded"}),
        ("full_learner_promoted", 52, {"promoted-with-a-full-disk"}),
        ("promoted_before_the_dead_member_leaves", 43, {"promoted-beside-the-dead"}),
        ("reused_name_not_added", 2, {"replacement-unfinished"}),
    ],
)
def test_random_changes_detect_a_missing_safety_check(mutant, first, kinds):
    """The search starts at a seed that detects the mutant. Update it if the test becomes slow."""
    runs = run_seeds(range(first, first + 200), workload=MEMBERS, mutant=mutant)

    assert any(each.kind in kinds for run in runs for each in run.violations)


def test_the_erased_machine_of_any_single_member_bootstraps_no_second_cluster():
    with World(3, 1, Settings(replica=True)) as world:
        cluster = Cluster(world, "C")
        cluster.boot()
        old = world.leave_behind("C", world["C"].disk.copy_files())

        OldMachineNemesis(world, cluster, 1)._empty(old)
        old.start()
        world.run(4.0)

        assert world.violations == []


@pytest.mark.parametrize("seed", sampled([1, 2, 3, 16], 1, 16))
def test_random_changes_under_faults_break_nothing(seed):
    run = run_seed(seed, workload=MEMBERS)

    assert run.violations == []
    assert run.counts["learners_added"] > 0
