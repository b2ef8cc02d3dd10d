"""What a node reports about its fitness to lead, and what it knows of its peers' fitness."""

from dataclasses import replace

import pytest

from kvraft.consensus.interface import Fitness, Space
from kvraft.consensus.membership.diagnostics import lost_entries
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.problems import Code
from kvraft.replica.cluster.disk_space import FRESH_S
from kvraft.replica.peer_messages import HasRoom, Report, decode, encode

LEAST = 144
"""The free MiB that the leader of an empty store needs."""
LOW, FULL = (code.of(free_mib=1, needed_mib=2) for code in (Code.DISK_LOW, Code.DISK_FULL))
HUNG = Code.DISK_HUNG.of(node="n2", operation="log write", seconds=2)


def hear(rig, peer, *problems, reach=None):
    rig.replica.on_peer_message(peer, encode(Report(problems=problems, reach=reach)))


def know(rig, peer, version=NEWEST_VERSION):
    hello = rig.consensus.hello(peer)
    rig.consensus.known[peer] = replace(hello, command_version=version)


def reach_told(rig):
    told = {peer: decode(data) for peer, data in rig.consensus.sent}
    rig.consensus.sent.clear()
    return {peer: report.reach for peer, report in told.items()}


@pytest.mark.parametrize(("free", "sent"), [(LEAST + 32, 1), (LEAST + 31, 0)])
def test_a_follower_with_room_says_so_to_the_leader(follower, free, sent):
    follower.set_disk(free)
    follower.replica.fitness_reports.report_room()
    assert follower.consensus.sent == [("n2", encode(HasRoom()))] * sent


@pytest.mark.parametrize(
    ("free", "space"),
    [(LEAST, Space.AMPLE), (LEAST - 1, Space.LOW), (16, Space.LOW), (15, Space.FULL)],
)
def test_a_node_measures_its_own_space(rig, free, space):
    rig.set_disk(free)
    assert rig.replica.fitness("n1").space is space


def test_the_margin_of_a_peer_counts_until_the_second_poll(rig):
    rig.replica.on_peer_message("n3", encode(HasRoom()))
    margins = []
    for _ in range(3):
        margins.append([rig.replica.fitness(peer).has_margin for peer in ("n2", "n3")])
        rig.replica.fitness_reports.report_room()
    assert margins == [[False, True], [False, True], [False, False]]


def test_the_warnings_of_a_peer_outlast_its_reach(rig):
    hear(rig, "n2", FULL, LOW, HUNG, reach=(("n1", True), ("n3", False)))
    hear(rig, "n3", LOW)
    hung = Fitness(Space.FULL, False, True, hung_at=rig.runtime.time)
    assert rig.replica.fitness("n2") == hung._replace(reach={"n1": True, "n3": False})
    assert rig.replica.fitness("n3") == Fitness(Space.LOW, False, False, None)

    rig.runtime.time += FRESH_S + 0.1

    assert rig.replica.fitness("n2") == hung._replace(is_reporting=False)


def test_the_time_of_a_hang_outlasts_the_warning(rig):
    hear(rig, "n2", HUNG)
    hung_at = rig.runtime.time
    rig.runtime.time += 1.0

    hear(rig, "n2", LOW)

    fitness = rig.replica.fitness("n2")
    assert (fitness.is_hung, fitness.hung_at) == (False, hung_at)


@pytest.mark.parametrize(
    ("problem", "is_storing"),
    [(LOW, True), (FULL, False), (HUNG, False), (lost_entries("n2"), False)],
)
def test_a_node_reaches_the_peers_whose_reports_arrive(rig, problem, is_storing):
    hear(rig, "n3")
    rig.runtime.time += FRESH_S + 0.1
    hear(rig, "n2", problem)
    assert rig.replica.fitness_reports.reach() == (("n2", is_storing),)

    rig.consensus.connected = False

    assert rig.replica.fitness_reports.reach() == ()
