"""Tests of slow disks and of a slow `apply`."""

from dataclasses import replace

from kvraft.consensus.interface import NotHandedOver
from kvraft.consensus.log.journal import Journal
from kvraft.consensus.raft.deferred_appends import DeferredAppends
from kvraft.consensus.raft.elections import Elections
from kvraft.consensus.raft.replication import Proposals
from kvraft.consensus.raft.succession import Succession
from kvraft.consensus.raft.transfer import Transfer
from kvraft.problems import Code
from kvraft.replica.writes.batcher import Batcher
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import Outcome, World
from kvraft_sim.runtime.patches import Patch, replaced
from kvraft_sim.runtime.processor import Costs
from kvraft_sim.scenarios.slowness import BULK_VALUE, check_queues, with_small_queues
from kvraft_sim.schedules.clients import REPLICA, machine
from kvraft_sim.schedules.scripting import PLAIN, Findings, findings, mutant, process, schedule

SMALL_QUEUES = with_small_queues(PLAIN)
LONG_TIMEOUT = replace(PLAIN, timing=PLAIN.timing.with_election_timeout(5_000))


def slow_down(world: World, names: str, fsync_s: float) -> None:
    """Let each fsync of the named nodes take about `fsync_s`."""
    for name in names:
        world[name].speed.fsync = (0.95 * fsync_s, 1.05 * fsync_s)


def keep_writing(world: World, seconds: float, pause_s: float = 0.25) -> list[Outcome]:
    """Send the leader a write after each pause, and check the nodes' queues."""
    writes = []
    for _ in range(round(seconds / pause_s)):
        if leader := world.leader():
            writes.append(world.write(leader, BULK_VALUE.decode()))
        world.run(pause_s)
        check_queues(world)
    return writes


@schedule()
def an_election_ends_on_slow_disks(world: World) -> Findings:
    world.boot("A")
    slow_down(world, "ABC", 1.5)
    world.crash("A")
    return findings(no_service=not any(it.acknowledged for it in keep_writing(world, 10.0)))


@schedule()
def a_transfer_ends_on_slow_disks(world: World) -> Findings:
    world.boot("A")
    slow_down(world, "ABC", 1.5)
    keep_writing(world, 2.0)
    outcomes: list[NotHandedOver | None] = []
    world["A"].post(lambda: world["A"].engine().transfer_leadership("B", outcomes.append))
    world.until(lambda: outcomes, 15.0)
    return findings(not_handed_over=outcomes != [None])


@schedule(settings=LONG_TIMEOUT)
def a_leader_with_a_stalling_disk_hands_over(world: World) -> Findings:
    """Each stall ends before the followers' election timeout does."""
    world.boot("A")
    slow_down(world, "A", 6.0)
    writes = keep_writing(world, 3.0)
    return findings(stays=world.leader() == "A", no_service=not writes[-1].acknowledged)


@schedule()
def a_leader_without_a_healthier_follower_keeps_leading(world: World) -> Findings:
    world.boot("A")
    slow_down(world, "ABC", 3.0)
    term = world["A"].term
    keep_writing(world, 4.0)  # until its first write ends, a slow disk looks like a hung one
    writes = keep_writing(world, 10.0)
    return findings(
        deposed=world["A"].term > term,
        no_service=not writes[0].acknowledged or any(it.failure for it in writes),
    )


@schedule(settings=SMALL_QUEUES)
def a_slow_disk_fills_no_leaders_memory(world: World) -> Findings:
    """The bound makes all writes wait for the leader's disk, so the leader must hand over."""
    world.boot("A")
    slow_down(world, "A", 1.0)
    keep_writing(world, 2.0, 0.05)
    return findings(stays=world.leader() == "A")


@schedule(settings=SMALL_QUEUES)
def a_slow_disk_fills_no_followers_memory(world: World) -> Findings:
    """The leader has no window in bytes."""
    world.boot("A")
    process(world, "A").set_flow(replace(SMALL_QUEUES.flow, backlog_bytes=1 << 30))
    slow_down(world, "C", 1.0)
    writes = keep_writing(world, 1.5, 0.05)
    slow_down(world, "C", 0.001)
    world.until(world.converged, 2.0)
    return findings(no_service=not all(it.acknowledged for it in writes))


@schedule(settings=Settings(flow=replace(SMALL_QUEUES.flow, backlog_bytes=20_000), replica=True))
def a_slow_apply_fills_no_followers_memory(world: World) -> Findings:
    """The leader's window is so wide that the follower stores entries faster than it applies."""
    world.boot("A")
    world["C"].processor.costs = Costs(command_s=0.08)
    keep_writing(world, 6.0, 0.025)
    warnings = [(it.code, it.fields.get("peer")) for it in world["A"].problems()]
    world["C"].processor.costs = Costs()
    world.until(lambda: world["C"].applied == world["A"].applied)
    return findings(not_reported=(Code.FOLLOWER_LAGGING, "C") not in warnings)


@schedule(settings=REPLICA)
def cluster_time_stands_still_in_repeated_stalls(world: World) -> Findings:
    """After the first stall, the leader accepts writes, but still acknowledges no keepalive."""
    world.boot("A")
    before_ms = machine(world, "A").store.cluster_time_ms
    slow_down(world, "ABC", 8.0)
    keep_writing(world, 14.0, 1.0)
    slow_down(world, "ABC", 0.001)
    keep_writing(world, 4.0, 1.0)
    return findings(leases_aged=machine(world, "A").store.cluster_time_ms - before_ms > 9_000)


# -- Mutants


@mutant(an_election_ends_on_slow_disks, "no-service")
def election_timer_ignores_the_disk() -> Patch:
    """Bug: the election timer runs while a node stores its vote."""
    return replaced(Elections, "_waits_for_disk", lambda *_: False)


@mutant(a_transfer_ends_on_slow_disks, "not-handed-over")
def transfer_limit_ignores_the_disk() -> Patch:
    """Bug: a leadership transfer has a fixed time limit."""
    return replaced(Transfer, "_write_s", lambda *_: 0.0)


@mutant(a_leader_with_a_stalling_disk_hands_over, "stays")
def stalling_leader_stays() -> Patch:
    """Bug: a leader with a stalling disk never hands over."""
    return replaced(Succession, "_successor", lambda *_: None)


@mutant(a_leader_without_a_healthier_follower_keeps_leading, "deposed")
def stalling_leader_hands_over_to_anybody() -> Patch:
    """Bug: a leader with a stalling disk hands over to a follower that is just as slow."""
    return replaced(Succession, "_is_faster", lambda *_: True)


@mutant(a_slow_disk_fills_no_leaders_memory, "too-much-unsynced")
def leader_outruns_its_disk() -> Patch:
    """Bug: a leader appends entries however many of them wait for its disk."""
    return replaced(Proposals, "_is_disk_behind", lambda _: False)


@mutant(a_slow_disk_fills_no_followers_memory, "too-much-unsynced")
def follower_accepts_every_append() -> Patch:
    """Bug: a follower accepts entries however many of them wait for its disk or for `apply`."""
    return replaced(DeferredAppends, "is_full", lambda _: False)


@mutant(a_slow_apply_fills_no_followers_memory, "too-much-unapplied")
def unapplied_entries_are_not_counted() -> Patch:
    """Bug: a follower accepts entries however many of them wait for `apply`."""
    return replaced(Journal, "memory_between", lambda *_: 0)


@mutant(cluster_time_stands_still_in_repeated_stalls, "leases-aged")
def cluster_time_runs_in_a_stall() -> Patch:
    """Bug: leases age while all disks stall for a second time."""
    return replaced(Batcher, "is_stalled", lambda *_: False)
