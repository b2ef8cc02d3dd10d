"""With distant nodes, a read or a commit notice waits for the network and little else."""

from contextlib import contextmanager

import pytest

from kvraft.consensus.interface import Failure
from kvraft.consensus.messages import Heartbeat
from kvraft.scheduling.window import MIN_SPACING_S
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from tests.support.consensus.engines import ask, engine_of, status, tell, write

ONE_WAY_S = 0.025
ROUND_TRIP_S = 2 * ONE_WAY_S
STEP_S = 0.001


@contextmanager
def distant(size=3):
    with World(size, settings=Settings(delay=(ONE_WAY_S, ONE_WAY_S), has_pauses=True)) as world:
        world.boot("A")
        world.run(0.5)
        yield world
        assert world.violations == []


def read_steadily(world, name, count=400):
    """Start a read in every step, and return the latencies of the second half."""
    pending, latencies = [], []
    while len(latencies) < count:
        pending.append((world.now, world.read(name)))
        world.run(STEP_S)
        while pending and pending[0][1].done:
            began, read = pending.pop(0)
            assert read.acknowledged
            latencies.append(world.now - began)
    return latencies[count // 2 :]


@pytest.mark.parametrize(("size", "name", "round_trips"), [(3, "A", 1), (3, "B", 1), (5, "B", 2)])
def test_concurrent_reads_do_not_wait_for_each_other(size, name, round_trips):
    with distant(size) as world:
        latencies = read_steadily(world, name)

    assert min(latencies) > round_trips * ROUND_TRIP_S - STEP_S
    assert max(latencies) < round_trips * ROUND_TRIP_S * 1.2


@pytest.mark.parametrize("name", "AB")
def test_a_timer_starts_the_barrier_of_a_read_that_closely_follows_another(name):
    with distant() as world:
        read_steadily(world, name, 100)
        for pause_s in (
            0.3,
            0.307,
            0.311,
            0.313,
        ):  # at different phases of the periodic timer
            world.run(pause_s)
            world.read(name)
            world.run(STEP_S)
            second = world.read(name)
            world.run(ROUND_TRIP_S * 1.1)
            assert second.acknowledged


def test_a_suspended_follower_does_not_confirm_its_own_read():
    with distant() as world:
        outcomes = []

        def read_and_suspend(engine):
            engine.read_barrier(outcomes.append)
            engine._membership.set_disputed(is_disputed=True)

        ask(world, "B", read_and_suspend)
        world.until(lambda: outcomes)

        assert outcomes == [Failure.NO_QUORUM]


def test_a_commit_notice_that_overtakes_its_append_is_not_lost():
    with distant() as world:
        index, term = status(world, "A").last_index + 1, world["A"].term
        world.network.links["A", "B"].delay = (0.2, 0.2)
        outcome = world.write("A")
        world.until(lambda: outcome.acknowledged)
        tell(world, "A", "B", Heartbeat(term, 0, 0, index))
        assert status(world, "B").commit_index < index
        while status(world, "B").last_index < index:
            world.run(STEP_S)
        assert status(world, "B").commit_index == index


def test_the_rate_of_read_barriers_is_bounded():
    with distant() as world:
        began, before = world.now, status(world, "A").counters["read_rounds"]
        read_steadily(world, "A")
        rounds = status(world, "A").counters["read_rounds"] - before

        assert rounds <= (world.now - began) / MIN_SPACING_S


def test_the_round_trip_is_that_of_the_nearest_majority():
    with distant() as world:
        for link in ("A", "B"), ("B", "A"):
            world.network.links[link].delay = (0.001, 0.001)
        world.run(0.5)
        assert engine_of(world, "A").round_trip_s == pytest.approx(0.002, rel=0.1)

        world.crash("B")
        world.run(1.0)
        assert engine_of(world, "A").round_trip_s == pytest.approx(ROUND_TRIP_S, rel=0.1)


def test_distant_followers_learn_of_a_lone_commit_at_once():
    with distant() as world:
        write(world)
        outcome = world.write("A")
        while not outcome.acknowledged:
            world.run(STEP_S / 10)
        world.run(ONE_WAY_S + 2 * STEP_S)

        assert world.converged()
