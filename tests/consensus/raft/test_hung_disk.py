"""A node's reaction to disk calls that do not return."""

from dataclasses import replace

import pytest

from kvraft.problems import Code
from kvraft.storage.errors import DiskFailed
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World

pytestmark = pytest.mark.tier("slow")

PLAIN = Settings()
EVICTING = replace(PLAIN, flow=replace(PLAIN.flow, log_tail_bytes=0))
SNAPSHOTS = replace(EVICTING, snapshot_every=10)


@pytest.fixture
def world(request):
    with World(settings=getattr(request, "param", PLAIN)) as world:
        world.boot("A")
        yield world
        assert world.violations == []


def hung_operation(node):
    return next((it.fields["operation"] for it in node.problems() if it.code is Code.DISK_HUNG), "")


def write(world, count=1, at="A"):
    for _ in range(count):
        outcome = world.write(at)
        world.until(lambda: outcome.acknowledged)  # noqa: B023 - called at once


def hang_calls(node):
    """Let only reads and metadata writes hang, and return the function that resumes them."""
    writer = node.process.writer
    run, writer._run_calls = writer._run_calls, lambda: None

    def resume():
        writer._run_calls = run
        run()

    return resume


def leave_behind(world, name):
    world.crash(name)
    write(world, 40)
    world.run(0.2)


def save_floor(node):
    node.run(lambda: node.engine().raise_floor(2, is_caught_up=True, is_closed=True))


@pytest.mark.parametrize("world", [EVICTING, SNAPSHOTS], ids=["log", "snapshot"], indirect=True)
class TestReadsForALaggingFollower:
    def test_a_slow_read_delays_only_that_follower(self, world):
        leave_behind(world, "C")
        resume = hang_calls(world["A"])
        world.restart("C")
        world.run(0.5)
        write(world)
        assert world["C"].log.last_index < 10

        resume()

        world.until(world.converged, limit=0.4)
        assert world.leads("A")

    def test_a_leader_with_a_hung_read_hands_over(self, world):
        leave_behind(world, "C")
        hang_calls(world["A"])
        world.restart("C")

        world.until(world.converged)

        assert world.leader() == "B"
        assert hung_operation(world["A"]) == "read"
        world.lead("A")
        world.until(lambda: world.leader() in ("B", "C"), limit=11.0)


@pytest.mark.parametrize("world", [SNAPSHOTS], indirect=True)
def test_loading_a_received_snapshot_resumes_after_a_hung_read(world):
    leave_behind(world, "C")
    world.restart("C")
    resume = hang_calls(world["C"])
    world.until(lambda: hung_operation(world["C"]) == "read")

    resume()

    world.until(lambda: world.converged() and not hung_operation(world["C"]))
    assert world["C"].process.counted("snapshots_installed") == 1


@pytest.mark.parametrize("name", ["A", "B"], ids=["leader", "follower"])
def test_nothing_is_stored_or_sent_ahead_of_a_metadata_write(world, name):
    world.crash("C")
    world.run(0.2)
    node = world[name]
    resume, stored = (
        hang_calls(node),
        {each: world[each].process.wal.durable for each in name + "B"},
    )
    save_floor(node)
    outcome = world.write("A")
    world.run(1.0)
    assert not outcome.done
    assert not node.engine().status().is_floor_saved
    assert stored == {each: world[each].process.wal.durable for each in stored}

    resume()

    world.until(lambda: outcome.acknowledged)
    assert node.engine().status().is_floor_saved


def test_a_node_sends_no_handshake_during_a_metadata_write(world):
    resume = hang_calls(world["B"])
    save_floor(world["B"])
    world.reset("A", "B")
    world.until(lambda: hung_operation(world["B"]) == "metadata write")
    link = world["A"].engine()._links["B"]
    assert not link.inbound
    assert not link.outbound

    resume()

    world.until(lambda: link.up)


def test_a_metadata_write_that_fails_late_stops_the_node(world):
    def fail(floor):
        attempts.append(floor)
        raise DiskFailed("floor", "fsync", "injected")

    node, attempts = world["B"], []
    resume, node.process.directory.floor.save = hang_calls(node), fail
    save_floor(node)
    save_floor(node)

    resume()

    world.until(lambda: node.process is None)
    assert len(attempts) == 1


def test_a_transfer_to_a_hung_follower_does_not_depose_the_leader(world):
    world.until(world.converged)
    hang_calls(world["B"])
    save_floor(world["B"])
    world.until(lambda: hung_operation(world["B"]))
    term = world["A"].term

    world.transfer("A", "B")
    world.run(1.5)

    assert world.leads("A")
    assert world["A"].term == term


def test_a_hung_majority_acknowledges_nothing_and_holds_no_elections(world):
    world["A"].speed.hangs = world["B"].speed.hangs = True
    outcome, term = world.write("A"), world["A"].term

    world.run(6.0)

    assert not outcome.acknowledged
    assert [hung_operation(world[name]) for name in "ABC"] == ["log write", "log write", ""]
    assert world["C"].term == term
