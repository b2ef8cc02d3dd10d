"""Nodes with different election timeouts stay safe, and fail over in the documented time."""

import re
from itertools import cycle

import pytest

from kvraft.api.access.controller import STALE_RIGHTS_MS
from kvraft.consensus.settings import ELECTION_TIMEOUTS_MS
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.scenarios.campaign import Campaign
from tests.harness.paths import ROOT

LEAST, MOST = ELECTION_TIMEOUTS_MS[0], ELECTION_TIMEOUTS_MS[-1]
MANUAL = [
    tuple(map(int, row))
    for row in re.findall(
        r"^\| (\d+) \| (\d+) s \| (\d+) s \|$", (ROOT / "docs/nodes.md").read_text(), re.MULTILINE
    )
]
"""The election timeouts in the manual, each with its longest failover and its shortest TTL."""
RENEWAL_DELAY_S = 0.5
"""etcd's Go client sends a keepalive up to this long after a third of the TTL."""


def configure(world, *timeouts_ms):
    for node, timeout_ms in zip(world.nodes.values(), cycle(timeouts_ms)):
        node.timing = node.timing.with_election_timeout(timeout_ms)
    return world


def test_the_ttls_in_the_manual_outlast_their_failovers():
    assert (MANUAL[0][0], MANUAL[-1][0]) == (LEAST, MOST)
    assert all(ttl_s * 2 / 3 - RENEWAL_DELAY_S >= failover_s for _, failover_s, ttl_s in MANUAL)


@pytest.mark.tier("slow")
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("is_mixed", [False, True])
@pytest.mark.parametrize(("timeout_ms", "failover_s", "_ttl_s"), MANUAL)
def test_a_leader_that_hangs_is_replaced_in_time(timeout_ms, failover_s, _ttl_s, is_mixed, seed):
    other_ms = LEAST if is_mixed else timeout_ms
    with configure(World(seed=seed), other_ms, other_ms, timeout_ms) as world:
        world.boot("A")
        world["A"].pause()

        took_s = world.until(lambda: world["B"].leads or world["C"].leads, failover_s)

        assert took_s > timeout_ms / 1000 - 0.2  # the last heartbeat preceded the pause
        assert world.violations == []


def test_a_short_timeout_does_not_depose_a_leader_that_the_others_wait_for():
    with configure(World(), MOST, LEAST, MOST) as world:
        world.boot("A")
        term = world["A"].term
        world["A"].pause()
        world.run(4.0)
        world["A"].resume()
        world.run(1.0)

        written = world.write("A")
        world.until(lambda: written.acknowledged)
        assert [node.term for node in world.nodes.values()] == [term] * 3


def test_a_crash_of_the_leader_does_not_wait_for_the_timeout():
    with configure(World(), MOST) as world:
        world.boot("A")
        world.crash("A")
        assert world.until(world.leader) < 0.5


def test_a_deposed_leader_with_a_long_timeout_serves_no_read_or_write():
    with configure(World(), MOST, LEAST, LEAST) as world:
        world.boot("A")
        world.cut_off("A")
        world.until(lambda: world["B"].leads or world["C"].leads)
        world.run(0.1)  # the new leader commits its first entry
        written = world.write("B" if world["B"].leads else "C")
        world.until(lambda: written.acknowledged)
        assert world["A"].leads

        stale = world.read("A"), world.write("A")
        world.until(lambda: all(each.done for each in stale), 11.0)

        assert all(each.failure for each in stale)
        assert world.violations == []


@pytest.mark.parametrize("name", ["A", "B"])
def test_the_cutoff_for_access_control_does_not_follow_the_timeout(name):
    with configure(World(settings=Settings(replica=True)), MOST) as world:
        world.boot("A")
        world.run(2.0)
        replica = world[name].ledger
        world.cut_off(name)

        world.until(lambda: replica.cut_off_ms() >= STALE_RIGHTS_MS, STALE_RIGHTS_MS / 1000 + 1.1)

        assert not replica.has_recent_quorum()


@pytest.mark.tier("release")
@pytest.mark.parametrize(
    ("seed", "size"),
    [(1, 3), *(pytest.param(seed, 3 + seed % 2 * 2, marks=pytest.mark.long) for seed in (2, 3))],
)
def test_random_faults_break_no_guarantee(seed, size):
    campaign = Campaign(seed, size)
    configure(campaign._world, *[LEAST, MOST, 1_200, LEAST][seed % 3 :])

    run = campaign.run()

    assert run.violations == []
    assert run.operations
