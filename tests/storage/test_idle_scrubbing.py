"""A node verifies its files soon after it has written them, and rarely while it is idle."""

from kvraft.consensus.settings import Timing
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World

TIMING = Timing(scrub_step_ms=20, scrub_pause_ms=200, scrub_idle_ms=4_000)


def test_an_idle_node_pauses_until_a_write_or_the_idle_interval():
    with World(settings=Settings(timing=TIMING)) as world:
        world.boot("A")

        def passes_in(seconds):
            before = world["B"].engine().status().counters["scrubs"]
            world.run(seconds)
            return world["B"].engine().status().counters["scrubs"] - before

        world.run(1)
        assert passes_in(2) == 0
        world.write("A")
        assert [passes_in(1), passes_in(2), passes_in(2)] == [1, 0, 1]
