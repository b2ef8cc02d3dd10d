"""With distant nodes, a read or a commit notice waits for the network and little else."""

from contextlib import contextmanager

import pytest
from engines import engine_of, status, wake_in_time, write

from kvraft.window import MIN_SPACING_S
from kvraft_chaos.simulation.node import Settings
from kvraft_chaos.simulation.schedule import process
from kvraft_chaos.simulation.world import World

ONE_WAY_S = 0.025
ROUND_TRIP_S = 2 * ONE_WAY_S
STEP_S = 0.001


@contextmanager
def distant(size=3):
    with World(size, settings=Settings(delay=(ONE_WAY_S, ONE_WAY_S))) as world:
        world.boot("A")
        world.run(0.5)
        for name in world.names:
            wake_in_time(process(world, name))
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
