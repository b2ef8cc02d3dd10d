"""A cluster begins once and with all its members; what a node says until then."""

from dataclasses import replace

import pytest

from kvraft.storage.directory import DataDirectory
from kvraft_sim.cluster.node_log import DATA
from kvraft_sim.schedules.scripting import ledger, process
from tests.support.consensus.engines import ask, status, write


def problems(world, name):
    return " ".join(map(str, status(world, name).problems))


def begin(world, name, *absent):
    """Why `kvraft begin --without ...` is refused there; None: it is not."""
    return ask(world, name, lambda engine: engine.bootstrap(absent))


def test_no_node_votes_before_all_initial_members_are_reachable(cluster):
    cluster.restart("A", "B")
    cluster.run(8.0)
    assert cluster.leader() is None
    assert "A is not participating yet" in problems(cluster, "A")
    assert "C is not reachable" in problems(cluster, "A")
    assert "`kvraft bootstrap --without C`" in problems(cluster, "A")
    cluster.restart("C")
    cluster.until(cluster.leader)
    cluster.run(1.0)
    assert [problems(cluster, name) for name in cluster.names] == ["", "", ""]


@pytest.mark.parametrize("had_started_empty", [False, True])
def test_a_restored_cluster_gets_its_own_advice_for_a_missing_member(cluster, had_started_empty):
    for number, name in enumerate("AB", 1):
        disk = cluster[name].disk
        directory = DataDirectory.open(disk, DATA, name, rejoin=False, new_disk_id=number)
        directory.save_identity(replace(directory.identity, origin=5, rejoining=had_started_empty))
        disk.kill()
    cluster.restart("A", "B")
    cluster.run(1.0)
    advice = problems(cluster, "A")
    assert "was restored from a backup, and C is not reachable" in advice
    assert ("#restoring-without-some-nodes" in advice, "kvraft bootstrap" in advice) == (
        True,
        False,
    )


def test_a_missing_member_can_be_given_up_once(cluster):
    cluster.restart("A", "B")
    cluster.run(1.0)
    assert begin(cluster, "A", "X") == "--without must name other members of this cluster, got X"
    assert "C is not reachable" in begin(cluster, "A")
    assert begin(cluster, "A", "C") is None
    cluster.until(lambda: ledger(cluster, "A").state.cluster_id)  # B has heard that it may vote too
    assert begin(cluster, "A", "C") == "A belongs to a cluster that is already bootstrapped"
    cluster.restart("C")
    cluster.until(process(cluster, "C").is_member)
    assert problems(cluster, "C") == ""


def test_one_node_alone_bootstraps_no_cluster(cluster):
    cluster.restart("A")
    cluster.run(1.0)
    assert "a majority of the members must be reachable" in begin(cluster, "A", "B", "C")


def test_all_nodes_may_crash_after_the_first_has_recorded_all_members(cluster):
    """Its record names the disks; with that, they may vote, though one of them never comes."""
    cluster.restart(*cluster.names)

    def recorded():
        nodes = [
            node for node in cluster.running() if node.process.directory.facts.metadata.members
        ]
        return [node.name for node in nodes]

    while not recorded():
        cluster.run(0.0005)
    first = recorded()[0]
    other = next(name for name in cluster.names if name != first)
    cluster.crash(*cluster.names, power=True)
    cluster.restart(first, other)
    cluster.until(cluster.leader)


# -- empty disks beside data


def with_data_on_a(world, *, rejoin=False):
    """B and C have empty disks; none of the three runs."""
    world.boot("A")
    write(world)
    world.crash("A")
    for name in "BC":
        world.wipe(name)
        world[name].rejoin = rejoin


def test_no_member_joins_a_new_cluster_beside_existing_data(cluster):
    """B is connected to A, which has all data; C is told to begin without A."""
    with_data_on_a(cluster)
    cluster.cut("A", "C")
    cluster.restart(*cluster.names)
    cluster.run(3.0)
    begin(cluster, "C", "A")
    cluster.run(5.0)
    assert cluster.leader() is None
    assert "A has the data of cluster" in problems(cluster, "B")


def test_two_lost_disks_of_three_are_not_for_rejoin(cluster):
    with_data_on_a(cluster, rejoin=True)
    cluster.restart(*cluster.names)
    cluster.run(6.0)
    assert cluster.leader() is None
    assert "the members that have data (A) are not a majority" in problems(cluster, "B")


def test_a_member_with_an_old_address_of_another_is_named_before_it_matters(cluster):
    """The third node still makes a majority with each of them."""
    cluster.boot("C")
    cluster.network.cut("B", "A")
    cluster.network.reset("B", "A")
    cluster.run(cluster.settings.timing.rejoin_report_ms / 1000 + 1.0)
    assert status(cluster, "A").leader == status(cluster, "B").leader == "C"
    told = "(B), but they do not connect back: either they have a wrong address for A in --peers"
    assert told in problems(cluster, "A")
    assert not problems(cluster, "B")
    assert not problems(cluster, "C")
    cluster.heal()
    cluster.until(lambda: not problems(cluster, "A"))
