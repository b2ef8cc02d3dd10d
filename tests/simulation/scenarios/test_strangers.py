"""A closed cluster gives strangers nothing, whatever happens to its nodes."""

from collections import Counter

import pytest

from kvraft.core.format.commands import Put
from kvraft_sim.checks.serving import ADMIN
from kvraft_sim.checks.serving_reads import GET, KEY
from kvraft_sim.cluster.world import World
from kvraft_sim.runs import run_seed
from kvraft_sim.scenarios import closed_cluster
from kvraft_sim.scenarios.strangers import COUNTED, ORIGINS, STRANGERS, Origin
from kvraft_sim.schedules.clients import REPLICA
from kvraft_sim.schedules.serving import Store

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("short_runs")]


def test_runs_have_every_event_and_no_violation():
    runs = [run_seed(seed, workload=STRANGERS) for seed in (1, ORIGINS.index(Origin.OPEN_BACKUP))]
    assert [run.violations for run in runs] == [[], []]
    assert sum((Counter(run.counts) for run in runs), Counter()).keys() >= set(COUNTED)


def test_a_follower_may_refuse_local_reads_while_its_disk_hangs():
    with World(settings=REPLICA) as world:
        store, follower = Store(world), world["C"]
        store.close()
        assert store.is_served(ADMIN, GET)

        follower.speed.is_frozen = True
        closed_cluster.apply(world, store.checks, Put(KEY, b"new"))
        world.until(follower.ledger.hung_disk)
        assert not store.is_served(ADMIN, GET)

        follower.speed.is_frozen = False
        world.run(1.1)  # the node updates its warnings once a second
        assert store.is_served(ADMIN, GET)
        store.checks.close()
        assert world.violations == []


@pytest.mark.long
def test_random_seeds_detect_a_node_that_serves_before_it_has_caught_up():
    mutant = "node_serves_before_its_first_catch_up"
    runs = (run_seed(seed, workload=STRANGERS, mutant=mutant) for seed in range(1, 41))
    assert any(each.kind == "stranger-served" for run in runs for each in run.violations)
