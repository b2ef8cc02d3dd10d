"""A pair of nodes has two connections: what gets lost with one of them, and what is slow."""

from dataclasses import replace
from functools import partial

import pytest

from kvraft.consensus import messages
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.schedules import SCHEDULES
from kvraft_sim.schedules.rejoin import rejoin
from kvraft_sim.schedules.scripting import inject
from tests.support.consensus.engines import write


@pytest.mark.parametrize("off", ["link_epochs", "ask_again"])
def test_either_safety_check_alone_is_enough(off):
    assert "hangs" not in SCHEDULES["the_answer_to_a_probe_is_lost_alone"].run(off)


@pytest.fixture
def slowly(monkeypatch):
    """`slowly(world)`: bulk from A to B takes 3 s. The indexes of the entries that are sent."""

    def slow_down(world):
        send, sent = world.network.send, []

        def send_slowly(source, target, data, *, bulk):
            if not bulk or (source, target) != ("A", "B"):
                return send(source, target, data, bulk=bulk)
            sent.extend(entry.log_index for entry in messages.decode(data).entries)
            world.scheduler.after(3.0, partial(inject, world, source, target, data))
            return True

        monkeypatch.setattr(world.network, "send", send_slowly)
        return sent

    return slow_down


@pytest.mark.tier("slow")
def test_nothing_is_sent_twice_over_a_slow_link(cluster, slowly):
    cluster.boot("A")
    sent = slowly(cluster)
    for _ in range(40):
        cluster.write("A")
        cluster.run(0.1)
    cluster.until(cluster.converged)
    assert sent == sorted(set(sent)) != []


@pytest.mark.tier("slow")
def test_an_empty_disk_behind_a_slow_link_gets_everything_once(slowly):
    flow = replace(Settings().flow, append_bytes=1_000, window_appends=4)
    with World(settings=Settings(flow=flow)) as world:
        world.boot("A")
        write(world, 40)
        sent = slowly(world)
        rejoin(world, "B")
        world.until(world.converged, 60.0)
        assert sent == sorted(set(sent)) != []
        assert world.violations == []
