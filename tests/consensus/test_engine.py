"""Three engines on good links: how soon they lead and answer, and what a hand-over says."""

from dataclasses import replace

import pytest

from kvraft.consensus.interface import Failure
from kvraft.consensus.messages import Append
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.schedules.scripting import process
from tests.support.consensus.engines import ask, hear, status, write


@pytest.mark.tier("slow")
def test_first_leader_comes_quickly():
    for seed in range(10):
        with World(seed=seed) as world:
            world.restart(*world.names)
            world.until(world.leader, 0.6)


def test_reads_of_one_loop_iteration_share_a_round(world):
    before = status(world, "A").counters["read_rounds"]
    reads = [world.read("A") for _ in range(50)]
    world.until(lambda: all(read.acknowledged for read in reads))
    assert status(world, "A").counters["read_rounds"] == before + 1


def test_a_cut_off_follower_answers_no_quorum_in_time(world):
    world.cut_off("C")
    late = world.read("C")
    world.run(1.1)
    assert late.failure is Failure.NO_QUORUM
    assert world.read("C").failure is Failure.NO_QUORUM


def test_another_leads_soon_after_one_has_fallen_silent(world):
    for name in "ABC":
        world.lead(name)
        world.run(0.5)
        world.cut_off(name)
        assert world.until(lambda name=name: world.leader() not in (None, name)) <= 1.8
        world.heal()


def handed_over(world, to):
    """Ask A to hand its leadership over; the list gets the answer."""
    answers = []
    ask(world, "A", lambda engine: engine.transfer_leadership(to, answers.append))
    return answers


def test_a_transfer_to_a_dead_node_is_refused_and_writes_go_on(world):
    world.crash("B")
    (refused,) = handed_over(world, "B")
    assert (refused.silent, refused.why) == (True, "B does not answer as a voter; A remains leader")
    write(world)


def test_a_transfer_with_an_unknown_result_says_so(world):
    for other in "AC":  # its requests for votes are on their way
        world.network.cut("B", other, noticed=False)
    answers = handed_over(world, "B")
    world.until(lambda: answers, 2.0)
    assert answers[0].may_yet
    world.heal()
    world.until(lambda: world["B"].leads, 0.1)


def test_the_window_limits_entries_in_flight():
    flow = replace(Settings().flow, window_appends=4)
    with World(settings=Settings(flow=flow)) as world:
        world.boot("A")
        world.network.cut("B", "A", noticed=False)  # its answers
        heard = hear(world)
        for _ in range(100):
            world.write("A")
            world.run(0.001)
        sent = [one for _, to, one in heard if to == "B" and isinstance(one, Append)]
        assert len(sent) == 4
        world.heal()
        world.until(world.converged)
        assert world.violations == []


def test_appended_entries_are_written_in_the_same_loop_iteration(world):
    """The engine must do it, because the driver only calls its turns."""
    world.run(1.0)
    begun = process(world, "A").wal.fsyncs
    outcome = world.write("A")
    world.run(0.0011)  # an fsync takes 1 ms
    assert process(world, "A").wal.fsyncs == begun + 1
    assert not outcome.done
