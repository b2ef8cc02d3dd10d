"""Tests of the forwarding of requests from a follower to the leader."""

from dataclasses import replace
from functools import partial

from kvraft.core.format.commands import Get, Outcome, Txn
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.replica.writes.forwarding import Forwarder
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, edited
from kvraft_sim.schedules.clients import REPLICA, Submission, answered, machine, put
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule

NARROW = replace(
    REPLICA, flow=replace(REPLICA.flow, control_buffer_bytes=16_000, send_buffer_bytes=8_000)
)


@schedule(settings=REPLICA)
def a_forwarded_write_with_a_lost_response_is_unknown(world: World) -> Findings:
    """The leader commits a write that a follower forwarded, but the response is lost. The follower
    must report the outcome as unknown.
    """
    world.boot("A")
    world.network.links["A", "B"].delay = (0.2, 0.2)
    asked = Submission(world, "B", put("k", 7))
    world.until(lambda: machine(world, "A").store.keys.entry(b"k"))
    world.reset("A", "B")
    world.until(lambda: asked.outcomes)
    world.network.links["A", "B"].delay = (0.001, 0.001)
    world.until(partial(machine(world, "B").store.keys.entry, b"k"))
    outcome = asked.outcomes[0]
    refused = isinstance(outcome, RequestFailure) and outcome.outcome is Outcome.NOT_APPLIED
    return findings(refused_but_applied=refused, answered=isinstance(outcome, Answer))


@schedule(settings=REPLICA)
def nothing_is_forwarded_that_no_answer_can_follow(world: World) -> Findings:
    """A follower can send to the leader, but the connection in the other direction is broken. A
    write sent to the follower must still get a response within a second.
    """
    world.boot("A")
    world.network.reset("A", "B")
    world.run(0.01)
    asked = Submission(world, "B", put("k", 7))
    world.until(lambda: asked.outcomes)
    took = world.now - asked.sent_at
    world.run(0.5)
    answered(world, "B", put("k", 8))
    return findings(unanswered=took > 1.0)


@schedule(settings=NARROW)
def many_large_answers_break_no_link(world: World) -> Findings:
    """A follower forwards 200 reads whose combined responses far exceed the link's buffer."""
    world.boot("A")
    large = int("1" * 4_000)
    answered(world, "A", put("large", large))
    asked = [Submission(world, "B", Txn(None, (Get(b"large"),))) for _ in range(200)]
    world.until(lambda: all(each.outcomes for each in asked))
    written = [Submission(world, "B", put(f"k{number}", large)) for number in range(200)]
    world.until(lambda: all(each.outcomes for each in written))
    outcome = [each.outcomes[0] for each in written]
    return findings(
        unanswered=not all(each.result for each in asked),
        unknown=any(
            isinstance(each, RequestFailure) and each.outcome is Outcome.UNKNOWN for each in outcome
        ),
    )


@schedule(settings=REPLICA)
def a_write_forwarded_to_a_deposed_leader_is_unknown(world: World) -> Findings:
    """The leader is paused with its connections open. A forwarded write must fail with an unknown
    outcome soon after the next election.
    """
    world.boot("A")
    world["A"].pause()
    asked = Submission(world, "B", put("k", 7))
    world.until(lambda: asked.outcomes)
    took = world.now - asked.sent_at
    outcome = asked.outcomes[0]
    unknown = isinstance(outcome, RequestFailure) and outcome.outcome is Outcome.UNKNOWN
    return findings(not_unknown=not unknown, unanswered=took > 2.5)


# -- Mutants


@mutant(a_forwarded_write_with_a_lost_response_is_unknown, "refused-but-applied")
def forwarded_write_reported_as_not_applied() -> Patch:
    """Bug: a follower that loses its leader reports forwarded commands as not applied."""
    return edited(Forwarder, "_give_up", "Outcome.UNKNOWN", "Outcome.NOT_APPLIED")
