"""Slow disks and slow nodes, in more variants than `schedules/slow_nodes.py` has."""

from dataclasses import replace

import pytest

from kvraft.consensus.messages import Append, HigherTerm, encode
from kvraft.problems import Code
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.processor import Costs
from kvraft_sim.scenarios.slowness import check_queues
from kvraft_sim.schedules.guards import without
from kvraft_sim.schedules.scripting import arrivals, decoded, inject
from kvraft_sim.schedules.slow_nodes import LONG_TIMEOUT, SMALL_QUEUES, keep_writing, slow_down

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def world(request):
    with World(settings=getattr(request, "param", None)) as world:
        world.boot("A")
        yield world
        assert world.violations == []


def with_settings(settings):
    return pytest.mark.parametrize("world", [settings], ids=[""], indirect=True)


def transfer(world, to):
    told = []
    world["A"].post(lambda: world["A"].engine().transfer_leadership(to, told.append))
    return world.until(lambda: told, 30.0), told[0]


@pytest.mark.parametrize(
    ("size", "slow", "fsync_s"), [(3, "BC", 6.0), (3, "B", 1.5), (3, "C", 1.5), (5, "BCDE", 0.6)]
)
def test_an_election_takes_few_fsyncs_and_leaves_the_timers_as_they_were(size, slow, fsync_s):
    with World(size) as world:
        world.boot("A")
        slow_down(world, slow, fsync_s)
        world.crash("A")
        world.until(world.leader, 1.0 + 4 * fsync_s)

        slow_down(world, slow, 0.001)
        world.restart("A")
        world.run(1.0 + fsync_s)
        world[leader := world.leader()].pause()
        world.until(lambda: world.leader() != leader, 1.3)


def test_a_partition_lengthens_no_timer(world):
    world.write("A")
    for name in "AB":
        world.cut_off(name)
    took_s, failure = transfer(world, "B")
    assert (took_s < 1.1, bool(failure)) == (True, True)
    world.run(10.0)

    world.heal()

    world.until(world.leader, 2.0)


def test_a_transfer_reaches_the_only_slow_node(world):
    slow_down(world, "B", 1.5)
    keep_writing(world, 2.0)
    assert transfer(world, "B")[1] is None


def test_a_hung_target_does_not_prolong_a_transfer(world):
    world["B"].speed.hangs = True
    keep_writing(world, 3.0)
    assert transfer(world, "B")[0] < 1.1
    assert world.leads("A")


def test_a_pause_of_a_follower_does_not_count_as_its_disk_latency(world):
    world["B"].pause()
    world.write("A")
    world.run(2.5)
    world["B"].resume()
    world.run(0.3)
    world["B"].speed.hangs = True
    world.write("A")
    assert transfer(world, "B")[0] < 1.2


def test_the_end_of_a_pause_does_not_make_a_slow_follower_look_fast(world):
    slow_down(world, "ABC", 3.0)
    term = world["A"].term
    world.write("A")
    world.run(4.0)
    world.write("A")
    world.run(0.1)
    world["B"].pause()
    world.run(2.4)
    world["B"].resume()
    world.run(1.5)
    assert world["A"].term == term
    assert world["A"].engine()._leadership.current.replication.followers["B"].latency.last_s > 2.5


def test_a_deposed_leader_on_a_fast_disk_has_its_usual_timeout(world):
    world.run(2.0)
    world.hold_timers("B", "C")
    for name in "ABC":
        inject(world, "B" if name == "A" else "A", name, encode(HigherTerm(world[name].term + 1)))
    world.until(lambda: world.leads("A"), 1.2)


def test_a_hung_leader_hands_over_although_it_reaches_only_one_follower(world):
    world.cut("A", "C")
    world["A"].speed.hangs = True
    assert keep_writing(world, 4.0)[-1].acknowledged


def test_two_fsyncs_in_a_row_are_no_stall(world):
    slow_down(world, "ABC", 1.5)
    assert not any(each.failure for each in keep_writing(world, 8.0))
    assert [node.process.counted("disk_stalls") for node in world.running()] == [0, 0, 0]


def test_the_only_healthy_follower_takes_over(world):
    slow_down(world, "AC", 3.0)
    keep_writing(world, 15.0)
    assert world.leader() == "B"


@with_settings(LONG_TIMEOUT)
def test_a_leader_that_cannot_replicate_hands_over(world):
    node = world["A"]
    node.speed.is_frozen = True
    node.run(lambda: node.engine().raise_floor(2, is_caught_up=True, is_closed=True))
    assert keep_writing(world, 3.0)[-1].acknowledged


@with_settings(Settings(replica=True))
def test_cluster_time_stands_still_while_all_disks_hang(world):
    def cluster_time_ms():
        assert keep_writing(world, 0.5)[-1].acknowledged
        return world["A"].ledger.store.cluster_time_ms

    before_ms, term = cluster_time_ms(), world["A"].term
    for node in world.running():
        node.speed.is_frozen = True
    assert keep_writing(world, 12.0, 1.0)[-1].failure
    for node in world.running():
        node.speed.is_frozen = False

    assert cluster_time_ms() - before_ms < 4_500
    assert world["A"].term == term


@with_settings(replace(SMALL_QUEUES, flow=replace(SMALL_QUEUES.flow, backlog_bytes=1)))
def test_an_entry_that_is_larger_than_the_bounds_fits(world):
    writes = [world.write("A", "v" * 2_000) for _ in range(5)]
    world.until(lambda: all(each.acknowledged for each in writes) and world.converged(), 1.0)


@with_settings(SMALL_QUEUES)
def test_a_slow_follower_is_sent_each_entry_once(world):
    slow_down(world, "C", 0.5)
    sent = arrivals(world, "A", "C")
    writes = keep_writing(world, 1.0, 0.025)
    world.until(world.converged)
    assert sum(len(each.entries) for each in decoded(sent, Append)) == len(writes)


@with_settings(SMALL_QUEUES)
def test_a_deferred_append_of_an_old_term_is_not_stored(world):
    world["A"].process.set_flow(replace(SMALL_QUEUES.flow, backlog_bytes=1 << 30))
    node = world["C"]
    node.speed.is_frozen = True
    keep_writing(world, 0.5, 0.05)
    assert node.process.queued_bytes()["deferred"]
    last = node.log.last_index
    world["A"].pause()
    world["B"].pause()
    inject(world, "B", "C", encode(HigherTerm(node.term + 1)))

    node.speed.is_frozen = False
    world.run(0.2)

    assert (node.log.last_index, node.process.queued_bytes()["deferred"]) == (last, 0)


@pytest.fixture
def forgetful():
    with without("keep_committed"):
        yield


@pytest.mark.usefixtures("forgetful")
@with_settings(SMALL_QUEUES)
def test_a_follower_takes_a_long_log_that_cannot_commit_without_it(world):
    world.crash("C")
    keep_writing(world, 1.0, 0.01)
    world.crash("A", "B")
    world.restart("A", "C")

    world.until(lambda: check_queues(world) or len(world["C"].applied) == 100)


@with_settings(Settings(replica=True, flow=replace(Settings().flow, apply_batch=1)))
def test_a_node_with_a_complete_log_reports_that_it_lags_in_applying(world):
    def lagging():
        return [it.fields["peer"] for it in node.problems() if it.code is Code.FOLLOWER_LAGGING]

    node = world["C"]
    node.processor.costs = Costs(command_s=0.2)
    keep_writing(world, 0.5, 0.01)

    world.until(lagging)

    assert (lagging(), node.log.last_index) == (["C"], world["A"].log.last_index)
    world.until(lambda: node.applied == world["A"].applied and not lagging())
