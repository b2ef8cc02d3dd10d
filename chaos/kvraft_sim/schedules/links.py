"""Tests of links of which one connection breaks and loses a response."""

from dataclasses import replace

from kvraft.consensus.messages import AppendAck, Message, SnapshotAck, VoteAnswer
from kvraft_sim.cluster.world import World
from kvraft_sim.schedules.scripting import PLAIN, Findings, decoded, findings, ledger, schedule

SNAPSHOTS = replace(PLAIN, flow=replace(PLAIN.flow, log_tail_bytes=0, snapshot_chunk_bytes=300))


def lose_the_response(world: World, source: str, target: str, kind: type[Message]) -> bool:
    """Reset the connection from `source` to `target`, and return whether a message of type `kind`
    was lost with it.
    """
    back = decoded(world.network.in_flight(source, target), kind)
    world.network.reset(source, target)
    world.network.heal(source, target)
    return bool(back)


@schedule(
    seeds=(0, 1, 2),
    guards={"link_epochs+ask_again": "hangs", "link_epochs": "slow"},
)
def the_answer_to_a_probe_is_lost_alone(world: World) -> Findings:
    world.boot("C")
    world.network.cut("B", "A", noticed=False)
    world.lead("A")  # A is elected with C's vote, and then probes B to find where their logs match.
    for _ in range(5):
        world.write("A")
    world.run(0.15)
    lost = lose_the_response(world, "B", "A", AppendAck)
    begun = world.now
    while world["B"].applied != world["A"].applied and world.now - begun < 30.0:
        world.run(0.02)
    took = world.now - begun
    return findings(nothing_was_lost=not lost, hangs=took >= 30.0, slow=took > 0.1)


@schedule(guards={"link_epochs+ask_again": "another-term-was-needed"})
def the_answer_to_a_vote_request_is_lost_alone(world: World) -> Findings:
    world.boot("A")
    world.hold_timers("C")
    world.crash("A")
    votes: list[VoteAnswer] = []
    while not votes:  # Wait until B starts an election and C's vote is in flight.
        world.run(0.0005)
        votes = decoded(world.network.in_flight("C", "B"), VoteAnswer)
    term = world["B"].term
    lost = lose_the_response(world, "C", "B", VoteAnswer)
    begun = world.now
    while not world["B"].leads and world.now - begun < 10.0:
        world.run(0.01)
    return findings(
        nothing_was_lost=not lost,
        slow=world.now - begun > 0.7,
        another_term_was_needed=world["B"].term != term,
    )


@schedule()
def a_late_hello_keeps_no_living_process_out(world: World) -> Findings:
    """B restarts twice while partitioned from A. A late HELLO message from B's earlier process must
    not displace the running process.
    """
    world.boot("A")
    world.cut("A", "B")
    world.crash("B")
    world.restart("B")
    late = world["B"].engine().hello()
    world.crash("B")
    world.restart("B")
    world.heal()
    world.run(3.0)
    world.network.deliver_old_hello(late, "A")
    world.run(3.0)
    up = world.network.is_up("A", "B") and world.network.is_up("B", "A")
    world.crash("C")
    write = world.write("A")
    world.run(1.0)
    return findings(kept_out=not up, no_quorum=not write.acknowledged)


@schedule(settings=SNAPSHOTS, guards={"link_epochs+ask_again": "hangs"})
def the_answers_of_a_snapshot_window_are_lost_alone(world: World) -> Findings:
    world.boot("A")
    world.crash("B")
    # Write enough data that the leader cannot send the whole snapshot without waiting for
    # acknowledgements.
    for at in range(300):
        world.write("A", key=f"k{at}")
    world.run(0.5)
    world["A"].post(world["A"].ledger.snapshot)
    world.run(1.0)
    world.network.links["B", "A"].delay = (0.05, 0.05)
    world.restart("B")
    world.write("A")
    back = []
    # Wait until the follower's acknowledgements of snapshot chunks are in flight.
    for _ in range(5000):
        world.run(0.001)
        back = decoded(world.network.in_flight("B", "A"), SnapshotAck)
        if back:
            break
    lost = lose_the_response(world, "B", "A", SnapshotAck)
    world.network.links["B", "A"].delay = (0.001, 0.001)
    begun = world.now
    while world["B"].applied != world["A"].applied and world.now - begun < 30.0:
        world.run(0.02)
    return findings(
        nothing_was_lost=not lost,
        hangs=world.now - begun >= 30.0,
        lost=world.lost(),
        no_snapshot_was_installed=world["B"].ledger.applied_from == 0,
    )


@schedule(settings=SNAPSHOTS, seeds=(0, 1, 2))
def a_reconnect_in_the_middle_of_a_snapshot_leaves_no_gap(world: World) -> Findings:
    world.boot("A")
    for _ in range(12):
        world.write("A")
    world.run(0.3)
    world["B"].post(world["B"].ledger.snapshot)
    world.run(0.5)
    good = world["B"].engine().status().snapshot_index
    world.crash("B")
    for _ in range(300):
        world.write("A")
    world.run(0.5)
    world["A"].post(world["A"].ledger.snapshot)
    world.run(1.0)
    world.restart("B")
    resets = 0
    for _ in range(6):
        world.run(0.013)
        if world["B"].ledger.applied_from <= good:
            world.reset("A", "B")
            resets += 1
    world.until(world.converged, 20)
    world.crash("B", power=True)
    world.restart("B")
    world.until(world.converged, 20)
    return findings(no_snapshot=good == 0, not_interrupted=resets == 0, lost=world.lost())


@schedule(settings=SNAPSHOTS)
def a_snapshot_transfer_has_flow_control(world: World) -> Findings:
    world.boot("A")
    world.crash("B")
    for _ in range(300):
        world.write("A")
    world.run(0.5)
    world["A"].post(world["A"].ledger.snapshot)
    world.run(1.0)
    size = len(ledger(world, "A").state.encode())
    before = world.network.streams.delivered
    world.restart("B")
    world.until(world.converged, 20)
    messages = world.network.streams.delivered - before
    chunks = size // SNAPSHOTS.flow.snapshot_chunk_bytes + 1
    return findings(flood=messages > 6 * chunks + 200, no_chunks=messages < chunks)
