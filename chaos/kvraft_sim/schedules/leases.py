"""Tests of leases, keepalives and cluster time."""

from math import inf
from typing import Any

from kvraft.consensus.interface import Applying
from kvraft.core.apply.lease_lifecycle import Lifetimes
from kvraft.core.format.commands import Command, Entry, LeaseGrant, LeaseKeepAlive
from kvraft.core.format.results import LeaseResult
from kvraft.core.machine import EntryResult, InProgress, StateMachine
from kvraft.replica.cluster.leadership import ClusterClock
from kvraft.replica.outcomes import Answer, Done
from kvraft.replica.replica import Replica
from kvraft.replica.writes.keepalives import KeepAlives
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, edited, replaced, together
from kvraft_sim.schedules.clients import (
    REPLICA,
    TTL_MS,
    Submission,
    answered,
    digests,
    machine,
    put,
    replica,
)
from kvraft_sim.schedules.scripting import Findings, findings, leader, mutant, schedule

STEP = 0.01
LATE = 0.5
"""Seconds by which a lease may outlive its TTL while the leader does not change. This covers the
interval between expiry checks (a quarter of the TTL), one commit, and one event loop iteration.
"""


@schedule(settings=REPLICA)
def a_lease_ends_in_time_and_takes_its_keys(world: World) -> Findings:
    """Leases expire by the timestamps in the log, even if the nodes' clocks differ widely."""
    for name, zero in zip(world.names, (0.0, 50.0, 1000.0), strict=True):
        world[name].clock.offset = zero
    world.boot("A")
    granted_at = world.now
    lease = answered(world, "B", LeaseGrant(TTL_MS))
    assert isinstance(lease, LeaseResult)
    answered(world, "C", put("held", 1, lease.lease_id))
    equal = set(digests(world))
    while (
        machine(world, "A").store.describe_lease(lease.lease_id) and world.now < granted_at + 10.0
    ):
        world.run(STEP)
    took = world.now - granted_at
    world.until(lambda: len({machine(world, name).store.index for name in world.names}) == 1)
    left = [name for name in world.names if machine(world, name).store.keys.entry(b"held")]
    return findings(
        states_differ=len(equal) != 1,
        ended_early=took < TTL_MS / 1000,
        ended_late=took > TTL_MS / 1000 + LATE,
        keys_outlive_their_lease=left,
    )


@schedule(settings=REPLICA)
def a_keepalive_counts_once_it_is_committed(world: World) -> Findings:
    world.boot("A")
    lease = answered(world, "A", LeaseGrant(TTL_MS))
    assert isinstance(lease, LeaseResult)
    world.cut_off("A")
    alone = Submission(world, "A", LeaseKeepAlive(lease.lease_id))
    world.run(4.0)
    world.heal()
    world.until(lambda: alone.outcomes)
    return findings(acknowledged_alone=isinstance(alone.result, LeaseResult))


@schedule(settings=REPLICA)
def cluster_time_never_runs_backwards(world: World) -> Findings:
    world.boot("A")
    answered(world, "A", LeaseGrant(60_000))
    world.run(3.0)
    answered(world, "A", put("k", 1))
    world.until(
        lambda: (
            machine(world, "B").store.cluster_time_ms == machine(world, "A").store.cluster_time_ms
        )
    )
    before = machine(world, "B").store.cluster_time_ms
    world.crash("A")
    world.until(lambda: world.leader() in ("B", "C") and world.leads(leader(world)))
    answered(world, leader(world), put("k", 2))
    after = machine(world, leader(world)).store.cluster_time_ms
    return findings(stands_still=before < 2_000, ran_backwards=after < before)


LEASE = 7


@schedule(settings=REPLICA)
def a_keepalive_is_answered_by_a_later_entry(world: World) -> Findings:
    """A keepalive must not be merged with a renewal that is already in flight. The TTL counts from
    the timestamp of the renewal's log entry, which must not precede the keepalive.
    """
    world.boot("A")
    answered(world, "A", LeaseGrant(60 * TTL_MS, LEASE))
    counters = replica(world, "A").counters
    before = counters()["commands"]
    first = Submission(world, "A", LeaseKeepAlive(LEASE))
    world.until(lambda: counters()["commands"] > before)
    assert not first.outcomes, "the first renewal is in flight"
    repeats = [Submission(world, "A", LeaseKeepAlive(LEASE)) for _ in range(5)]
    world.until(lambda: all(each.outcomes for each in (first, *repeats)))
    indexes = [
        it.index for each in (first, *repeats) for it in each.outcomes if isinstance(it, Answer)
    ]
    return findings(
        counted_from_before=indexes[0] in indexes[1:],
        not_merged=counters()["commands"] > before + 2,
    )


@schedule(settings=REPLICA)
def a_keepalive_on_the_leader_saves_its_lease(world: World) -> Findings:
    """The keepalive arrives just in time, but is proposed only after the lease's deadline."""
    world.boot("A")
    expires_at = world.now + TTL_MS / 1000
    answered(world, "A", LeaseGrant(TTL_MS, LEASE))
    world.run(expires_at - world.now - 0.002)
    sent_at = world.now
    is_renewed = isinstance(answered(world, "A", LeaseKeepAlive(LEASE)), LeaseResult)
    world.until(lambda: LEASE not in machine(world, "A").store.leases)
    return findings(
        expired_while_queued=not is_renewed,
        ended_early=is_renewed and world.now < sent_at + TTL_MS / 1000,
    )


# -- Mutants


@mutant(a_keepalive_is_answered_by_a_later_entry, "counted-from-before")
def keepalive_joins_a_renewal_in_flight() -> Patch:
    """Bug: a repeated keepalive gets the result of a renewal that was sent before it arrived."""
    on_outcome = KeepAlives._on_outcome  # noqa: SLF001 - the bug is injected here

    def for_all(self: KeepAlives, user: Any, leases: Any, repeats: Any, outcome: Any) -> None:
        for lease_id in list(repeats.by_lease):
            leases[lease_id] += repeats.by_lease.pop(lease_id)
        on_outcome(self, user, leases, repeats, outcome)

    return replaced(KeepAlives, "_on_outcome", for_all)


@mutant(a_keepalive_on_the_leader_saves_its_lease, "expired-while-queued")
def cluster_time_ignores_queued_keepalives() -> Patch:
    """Bug: a lease expires while its keepalive waits in the leader's queue."""
    advance = ClusterClock.advance
    return replaced(ClusterClock, "advance", lambda self, now, _: advance(self, now, inf))


@mutant(a_lease_ends_in_time_and_takes_its_keys, "states-differ")
def lease_expired_by_local_clock() -> Patch:
    """Bug: each node expires leases by its own clock instead of by the timestamps in the log."""
    apply = Replica.apply

    def by_own_clock(self: Replica, index: int, payload: bytes) -> EntryResult | Applying:
        own_ms = int(self.now() * 1000)
        context = self.machine._context  # noqa: SLF001 - the bug is injected here
        context.cluster_time_ms = max(context.cluster_time_ms, own_ms)
        return apply(self, index, payload)

    return replaced(Replica, "apply", by_own_clock)


@mutant(a_lease_ends_in_time_and_takes_its_keys, "keys-outlive-their-lease")
def expiry_without_its_keys() -> Patch:
    """Bug: the keys of an expired lease are not deleted."""
    return edited(Lifetimes, "_end_lease", "for key in keys]", "for key in ()]")


@mutant(a_keepalive_counts_once_it_is_committed, "acknowledged-alone")
def keepalive_acknowledged_before_commit() -> Patch:
    """Bug: the leader acknowledges a lease keepalive before it is committed."""
    submit = Replica.submit

    def answers_first(
        self: Replica, command: Command, deadline: float, done: Done, connection: str = ""
    ) -> None:
        machine = self.machine
        if isinstance(command, LeaseKeepAlive):
            lease = machine.store.describe_lease(command.lease_id)
            if lease is not None:
                outcome = LeaseResult(command.lease_id, lease.ttl_ms, lease.ttl_ms)
                done(Answer(outcome, machine.store.revision, machine.store.index))
                submit(self, command, deadline, lambda _: None)
                return
        submit(self, command, deadline, done, connection)

    return replaced(Replica, "submit", answers_first)


@mutant(cluster_time_never_runs_backwards, "ran-backwards")
def cluster_time_backwards_after_failover() -> Patch:
    """Bug: a new leader restarts log timestamps at zero, so the cluster's clock runs backwards."""
    start, apply = ClusterClock.__init__, StateMachine.apply

    def from_nothing(self: ClusterClock, _: int, now: float, *limits_ms: int) -> None:
        start(self, 0, now, *limits_ms)

    def as_it_comes(self: StateMachine, index: int, entry: Entry) -> EntryResult | InProgress:
        if entry.stamp_ms is not None:
            self._context.cluster_time_ms = entry.stamp_ms
        return apply(self, index, entry)

    return together(
        replaced(ClusterClock, "__init__", from_nothing),
        replaced(StateMachine, "apply", as_it_comes),
    )
