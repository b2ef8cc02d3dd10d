"""Tests of membership changes, including bugs reported in other Raft implementations."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from kvraft.consensus.engine import RaftEngine
from kvraft.consensus.interface import Hello, Listed
from kvraft.consensus.log.records import Entry
from kvraft.consensus.membership import peer_check
from kvraft.consensus.membership.addresses import AddressBook, Addresses
from kvraft.consensus.membership.config_log import Configurations
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.membership.peer_set import PeerSet
from kvraft.consensus.messages import Moved, encode
from kvraft.consensus.quorum import Configuration
from kvraft.consensus.settings import Flow
from kvraft.core.checks.members import replacing, without
from kvraft.core.format.commands import Configure, Reason
from kvraft.core.view import StoreView
from kvraft.problems import Code, Problem
from kvraft.replica.cluster import leadership, member_checks
from kvraft.replica.cluster.reconfiguration import Reconfiguration
from kvraft.replica.outcomes import Done
from kvraft.replica.replica import Replica
from kvraft.replica.resources import Resources
from kvraft.storage.errors import DiskFailed
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import Step
from kvraft_sim.runtime.patches import Patch, replaced, together
from kvraft_sim.scenarios.members.cluster import Cluster
from kvraft_sim.schedules.scripting import (
    Findings,
    findings,
    lose_unsynced,
    mutant,
    process,
    schedule,
)

REAL = Settings(replica=True, flow=Flow(log_tail_bytes=0))
"""Settings that use the real state machine, and discard all log entries that a snapshot covers."""
SETTLE_S = 3.0
"""Seconds that a test waits for the cluster to promote a learner, elect a leader, or tell a node
that it was removed.
"""


def bootstrapped(world: World, names: str) -> Cluster:
    """Bootstrap a cluster of the named members, with A as the leader."""
    cluster = Cluster(world, names)
    cluster.boot()
    world.lead("A")
    world.run(0.4)
    return cluster


def _learners(cluster: Cluster, names: str) -> None:
    """Add the named nodes as learners and start them. Wait until the cluster has recorded the IDs
    of their data directories, which happens before their promotion.
    """
    world = cluster.world
    for name in names:
        cluster.join(name, "A")
    cluster.repeat_until(lambda at: cluster.add(at, *names), lambda: {*names} <= {*cluster.members})
    world.restart(*names)
    world.until(lambda: all(process(world, name).is_member() for name in names))


def _swap(cluster: Cluster, old: str, new: str) -> None:
    """Replace a healthy member, even if another member is down."""
    change = partial(replacing, old=old, name=new, address=cluster.join(new, "A"), force=True)
    cluster.world.restart(new)
    cluster.repeat_until(lambda at: cluster.ask(at, change), lambda: old not in cluster.members)


def _split(world: World, side: Iterable[str], other: Iterable[str]) -> None:
    for one in side:
        for two in other:
            world.cut(one, two)


def serves(world: World) -> bool:
    """Return whether the cluster acknowledges a write within a few seconds."""
    end = world.now + 2 * SETTLE_S
    while world.now < end:
        leader = world.leader()
        outcome = None if leader is None else world.write(leader)
        world.run(0.1)
        if outcome is not None and outcome.acknowledged:
            return True
    return False


def _voters(world: World, name: str) -> str:
    return "".join(world[name].engine().status().voters)


def _reason(world: World, outcomes: Sequence[object]) -> Reason | None:
    world.until(lambda: outcomes)
    return getattr(outcomes[0], "reason", None)


def _snapshot(world: World, *names: str) -> None:
    for name in names:
        world[name].post(world[name].ledger.snapshot)
    world.run(0.3)


# -- Voters change one at a time, and a change takes effect when it is appended


@schedule(size=5, settings=REAL)
def leaders_of_two_terms_change_one_voter_each(world: World) -> Findings:
    """A leader must commit an entry of its own term before it changes the membership. See the 2015
    correction to the Raft thesis, and jgroups-raft #38.
    """
    cluster = bootstrapped(world, "ABC")
    cluster.grow("D")
    _learners(cluster, "E")
    for link in ("AB", "AC", "AD", "BD"):
        world.network.links[link[0], link[1]].delay = (0.02, 0.02)
    world.until(lambda: "E" in _voters(world, "A"), SETTLE_S)
    for name in "BCD":
        world.reset("A", name)
    # Partition A and E from the other nodes, so that only they have the entry that makes E a voter.
    _split(world, "AE", "BCD")
    world.hold_timers("C", "D")
    world.until(lambda: world["B"].leads)
    term = world["B"].term
    world.reset("B", "D")
    world.cut("B", "D")
    world.release_timers()
    world.run(0.25)
    # Ask the new leader B to remove A. If B wrongly accepted, B and C alone would be a majority.
    cluster.remove("B", "A")
    world.write("B")
    world.run(0.2)
    world.crash("B", "C")
    world.heal()
    world.hold_timers("D", "E")
    world.until(lambda: world.leads("A") and world["A"].term > term)
    return findings(does_not_serve=not serves(world))


@schedule(size=5, settings=REAL, guards={"members_on_append": "leader-completeness"})
def a_follower_forgets_that_changes_were_committed(world: World) -> Findings:
    """Followers must not elect a second leader under an outdated membership (etcd #2397, #7625)."""
    cluster = bootstrapped(world, "ABC")
    _learners(cluster, "DE")
    world.cut_off("C")
    world.until(lambda: len(cluster.voters) == 5)
    world.run(0.1)
    lose_unsynced(world, "B")
    _split(world, "BC", "ADE")
    world.write("A")
    world.run(0.3)
    world.network.heal("B", "C")
    world.network.heal("C", "B")
    world.restart("B")
    world.run(2 * SETTLE_S)
    return findings(minority_leads=world["B"].leads or world["C"].leads)


@schedule(size=5, settings=REAL)
def two_changes_are_asked_for_at_once(world: World) -> Findings:
    """A second membership change must be rejected until the first is committed. PySyncObj's own
    membership code allows both.
    """
    cluster = bootstrapped(world, "ABCDE")
    first, second = cluster.remove("A", "D"), cluster.remove("A", "E")
    reasons = [_reason(world, first), _reason(world, second)]
    return findings(both_taken=reasons != [None, Reason.OVERLOAD])


@schedule(size=5, settings=REAL)
def a_disk_that_comes_back_is_a_change_too(world: World) -> Findings:
    cluster = bootstrapped(world, "ABCDE")
    world.wipe("E")
    world["E"].rejoin = True
    for name in "BCD":
        world[name].speed.extra = 0.25
    last = world["A"].log.last_index
    world.restart("E")
    world.until(lambda: world["A"].log.last_index > last)
    reason = _reason(world, cluster.remove("A", "D"))
    return findings(both_taken=reason is not Reason.OVERLOAD)


@schedule(size=5, settings=REAL)
def a_disk_comes_back_during_a_change(world: World) -> Findings:
    cluster = bootstrapped(world, "ABCDE")
    # Commit one write first, because a new leader proposes nothing else until the first entry of
    # its term is committed.
    write = world.write("A")
    world.until(lambda: write.acknowledged)
    world.wipe("E")
    world["E"].rejoin = True
    for name in "BC":
        world[name].speed.extra = 1.5
    last = world["A"].log.last_index
    removal = cluster.ask("A", partial(without, name="D", allow_single=False, force=True))
    world.restart("E")
    world.run(1.2)
    both = not removal and world["A"].log.last_index > last + 1
    world.until(lambda: process(world, "E").is_member(), 20.0)
    return findings(both_taken=both)


@schedule(size=4, settings=REAL)
def the_leader_is_lost_while_it_removes_a_voter(world: World) -> Findings:
    """The leader crashes while removing a voter, and the other nodes must still elect a leader.

    In a nats-server bug (2026), a node whose log ended with its own removal neither campaigned nor
    voted.
    """
    cluster = bootstrapped(world, "ABC")
    cluster.grow("D")
    world.run(0.4)
    _split(world, "A", "BC")
    cluster.remove("A", "D")
    world.run(0.1)
    world.crash("A")
    return findings(does_not_serve=not serves(world))


@schedule(size=4, settings=REAL, guards={"vote_for_newcomers": "does-not-serve"})
def a_lagging_node_votes_for_a_new_member(world: World) -> Findings:
    """A lagging node must vote for a new member that it does not know yet (octo-im #43)."""
    cluster = bootstrapped(world, "ABC")
    world.crash("C")
    _swap(cluster, "B", "D")
    world.crash("A", "B")
    world.restart("C")
    return findings(does_not_serve=not serves(world))


@schedule(size=4, settings=REAL, guards={"vote_for_newcomers": "does-not-serve"})
def a_lagging_voter_knows_the_candidates_former_disk(world: World) -> Findings:
    cluster = bootstrapped(world, "ABC")
    world.crash("C")
    _swap(cluster, "B", "D")
    _swap(cluster, "D", "B")
    world.crash("A", "D")
    world.restart("C")
    return findings(does_not_serve=not serves(world))


# -- Changes that are not committed


def _overwritten(world: World, *, by_snapshot: bool) -> Findings:
    cluster = bootstrapped(world, "ABCDE")
    world.cut_off("A")
    cluster.remove("A", "E")
    world.run(0.05)
    had_it = _voters(world, "A") == "ABCD"
    _snapshot(world, "A")
    world.until(lambda: world.leader() != "A" and world.leads(world.leader() or "A"))
    for name in "BCDE":
        world.reset("A", name)
    if by_snapshot:
        serves(world)
        _snapshot(world, *"BCDE")
    world.heal()
    world.run(1.0)
    kept = _voters(world, "A") != "ABCDE"
    world.crash("A")
    world.restart("A")
    return findings(not_proposed=not had_it, change_kept=kept or _voters(world, "A") != "ABCDE")


@schedule(size=5, settings=REAL)
def a_change_is_overwritten_after_an_own_snapshot(world: World) -> Findings:
    """A snapshot must not contain an uncommitted membership change (nats-server, 2026)."""
    return _overwritten(world, by_snapshot=False)


@schedule(size=5, settings=REAL)
def a_change_is_replaced_by_the_leaders_snapshot(world: World) -> Findings:
    """Installing a snapshot must undo an uncommitted membership change (openraft #1808)."""
    return _overwritten(world, by_snapshot=True)


@schedule(size=4, settings=REAL)
def all_restart_with_their_first_settings(world: World) -> Findings:
    """A restart must not undo promotions or removals (etcd #19557, #19563, #20995)."""
    cluster = bootstrapped(world, "ABC")
    cluster.grow("D")
    _snapshot(world, "A")
    cluster.shrink("C")
    serves(world)
    _snapshot(world, "B")
    lose_unsynced(world, *"ABCD")
    world.restart(*"ABD")
    wrong = [name for name in "ABD" if _voters(world, name) != "ABD"]
    return findings(old_members=wrong, does_not_serve=not serves(world))


# -- Learners


@schedule(size=4, settings=REAL)
def a_learner_never_starts(world: World) -> Findings:
    """A learner that never starts must not be promoted (etcd #15096). It must not count towards the
    quorum, and must be removable (etcd #3477).
    """
    cluster = bootstrapped(world, "ABC")
    cluster.join("D", "A")
    cluster.add("A", "D")
    world.run(SETTLE_S)
    promoted = "D" in cluster.voters
    world.crash("C")
    stuck = not serves(world) or _reason(world, cluster.remove("A", "D")) is not None
    return findings(promoted=promoted, does_not_serve=stuck)


@schedule(size=3, settings=REAL)
def one_voter_waits_for_two_learners(world: World) -> Findings:
    """A single-node cluster must not grow to just two voters (etcd #6420), and an address change
    must not promote a learner (etcd #21736).
    """
    cluster = bootstrapped(world, "A")
    _learners(cluster, "B")
    world.crash("B")
    world["B"].addresses = replace(world["B"].addresses, own=cluster.new_address("B"))
    world.restart("B")
    world.run(SETTLE_S)
    early, lost = cluster.voters != {"A"}, not cluster.is_recorded("B")
    cluster.grow("C")
    world.until(lambda: len(cluster.voters) == 3, SETTLE_S)
    return findings(promoted=early, address_lost=lost)


@schedule(size=3, settings=REAL)
def the_first_node_restarts_alone_after_it_has_grown(world: World) -> Findings:
    """While replaying its log, the founding node must not act as a single-node cluster again
    (nats-server, 2026).
    """
    cluster = bootstrapped(world, "A")
    cluster.grow("B", "C")
    world.run(0.1)
    lose_unsynced(world, *"ABC")
    world.restart("A")
    world.run(SETTLE_S)
    led = world["A"].leads
    world.wipe("A")
    world["A"].rejoin = True
    world.restart(*"ABC")
    world.run(SETTLE_S)
    return findings(minority_leads=led, second_store=world["A"].leads)


@schedule(size=2, settings=REAL, guards={"lone_vote_durable": "leads-a-term-twice"})
def the_only_voter_loses_power_as_it_is_elected(world: World) -> Findings:
    cluster = bootstrapped(world, "A")
    _learners(cluster, "B")
    world.crash("A")
    world["A"].speed.extra = 0.5
    world.restart("A")
    world.until(lambda: world["A"].leads)
    term = world["A"].term
    lose_unsynced(world, "A")
    world["A"].speed.extra = 0.0
    world.restart("A")
    world.until(lambda: world["A"].leads)
    return findings(leads_a_term_twice=world["A"].term == term)


@schedule(size=4, settings=replace(REAL, flow=Flow(append_bytes=2_500, window_appends=1)))
def a_learner_restarts_before_it_has_applied_anything(world: World) -> Findings:
    """The leader dials a joining node before that node has learned the cluster ID."""
    cluster = bootstrapped(world, "ABC")
    for _ in range(100):
        world.write("A")
        world.run(0.01)
    cluster.grow("D")
    cluster.shrink("C")
    cluster.join("C", "D")
    cluster.add("A", "C")
    world.restart("C")

    def fail(step: Step) -> None:
        if "identity" in step.path:
            raise DiskFailed(step.path, step.operation, "Input/output error")

    world["C"].disk.on_step = fail
    world.until(lambda: world["C"].process is None)
    world.cut("C", "D")
    world.restart("C")
    world.run(1.0)
    world.heal()
    world.run(SETTLE_S + 1.0)
    return findings(never_joins="C" not in cluster.voters)


@schedule(size=6, settings=REAL)
def a_member_is_added_while_another_is_down(world: World) -> Findings:
    """Adding a member must succeed while a minority is down (etcd #16798, #21667)."""
    cluster = bootstrapped(world, "ABCDE")
    world.crash("E")
    cluster.join("F", "B")
    world.restart("F")
    refused = _reason(world, cluster.add("C", "F"))
    world.run(SETTLE_S + 1.0)
    return findings(refused=refused or "F" not in cluster.voters)


@schedule(size=4, settings=REAL)
def a_learner_has_too_little_memory(world: World) -> Findings:
    cluster = bootstrapped(world, "ABC")
    world["D"].memory_limit = 32 << 20
    _learners(cluster, "D")
    world.run(SETTLE_S)
    reported = Code.PROMOTION_NEEDS_MEMORY in {it.code for it in application(world["A"]).problems()}
    found = findings(
        promoted="D" in cluster.voters or not reported, does_not_serve=not serves(world)
    )
    world["D"].memory_limit = 1 << 50
    world.until(lambda: "D" in cluster.voters, SETTLE_S)
    return found


# -- Removing members


@schedule(size=4, settings=REAL)
def the_leader_is_removed(world: World) -> Findings:
    """A removed leader must not stay in office and serve stale reads (etcd #22652)."""
    cluster = bootstrapped(world, "ABC")
    world["D"].memory_limit = 32 << 20  # With too little memory, D stays a learner.
    _learners(cluster, "D")
    world.transfer("A", "D")
    world.run(0.3)
    to_learner = world["A"].holds or world.leader() != "A"
    reason = _reason(world, cluster.remove("B", "A"))
    without_vote = world["A"].leads and "A" not in _voters(world, "A")
    cluster.shrink("A")
    return findings(
        hands_over_to_a_learner=to_learner,
        leads_without_a_vote=without_vote or reason is not Reason.NOT_LEADER,
    )


@schedule(size=3, settings=REAL)
def the_node_with_the_newest_data_is_not_removed(world: World) -> Findings:
    cluster = bootstrapped(world, "ABC")
    world["B"].speed.extra = 1.5
    world.write("A")
    world.run(1.2)
    behind = _reason(world, cluster.remove("A", "C"))
    world.crash("B")
    down = _reason(world, cluster.remove("A", "C"))
    return findings(majority_lost={behind, down} != {Reason.MEMBER_SILENT})


@schedule(size=6, settings=REAL)
def removed_nodes_come_back(world: World) -> Findings:
    """Removed nodes must not disrupt the cluster (hashicorp/raft #524), and their votes must not
    count (nats-server, 2026).
    """
    cluster = bootstrapped(world, "ABC")
    cluster.grow("D", "E")
    world.lead("D")
    world.crash("A", "B")
    for name in "AB":
        cluster.shrink(name)
    term = world["D"].term
    world.restart("A", "B")
    world.run(SETTLE_S)
    unmarked = [name for name in "AB" if world[name].process is not None or world[name].start()]
    disturbed = world["D"].term != term
    cluster.grow("F")
    cluster.shrink("C")
    for name in "ABC":
        world.wipe(name)
        world[name].rejoin = True
    world.restart(*"ABC")
    world.run(SETTLE_S)
    second = [name for name in "ABC" if world[name].term]
    return findings(not_told=unmarked, disturbed=disturbed, second_store=second)


@schedule(size=3, settings=REAL)
def a_removal_is_taken_back(world: World) -> Findings:
    cluster = bootstrapped(world, "ABC")
    cluster.shrink("C")
    world.until(lambda: world["C"].process is None, SETTLE_S)
    cluster.grow("C")
    world.crash("A")
    return findings(does_not_serve=not serves(world))


@schedule(size=3, settings=REAL)
def a_name_is_added_again_while_its_removed_node_runs(world: World) -> Findings:
    cluster = bootstrapped(world, "ABC")
    cluster.shrink("C")
    cluster.add("A", "C")
    world.run(SETTLE_S)
    return findings(removed_disk_votes="C" in cluster.voters or world["C"].process is not None)


# -- Changing addresses


@schedule(size=3, settings=REAL)
def members_move_one_after_the_other(world: World) -> Findings:
    """Members change their addresses one at a time, without updating the other nodes' settings."""
    cluster = bootstrapped(world, "ABC")
    for name in "BCA":
        world.crash(name)
        world[name].addresses = replace(world[name].addresses, own=cluster.new_address(name))
        world.restart(name)
        world.run(2 * SETTLE_S)
    return findings(address_lost=not cluster.is_recorded("ABC"), does_not_serve=not serves(world))


@schedule(size=3, settings=REAL)
def an_old_address_is_announced_during_the_dial_of_the_new_one(world: World) -> Findings:
    """A member's old address is announced while the leader is dialing the new address. The leader
    must record the address that it actually connected to.
    """
    cluster = bootstrapped(world, "ABC")
    leader, old, new = world["A"], world["B"].addresses.own, cluster.new_address("B")
    world.crash("B")
    world["B"].addresses = replace(world["B"].addresses, own=new)
    world.network.cut("A", "B", noticed=False)
    world.restart("B")
    world.until(lambda: world.network.dialled("A", "B") == new)
    late = encode(Moved(process(world, "A").engine.term, "B", old))
    world.heal()
    # While the leader is dialing B, keep telling it B's old address. A single message is not
    # enough, because B and C keep announcing the new address.
    for _ in range(100):
        leader.post(lambda: leader.engine().on_message("C", late))
        world.run(0.001)
    world.run(SETTLE_S)
    return findings(address_lost=not cluster.is_recorded("B"))


@schedule(size=5, settings=REAL)
def all_members_move_while_they_are_stopped(world: World) -> Findings:
    """The cluster must recover after all members have restarted at new addresses.

    A, B and C are configured with each other's new addresses. D and E each know the new address of
    only one other member.
    """
    cluster = bootstrapped(world, "ABC")
    cluster.grow("D", "E")
    world.crash(*"ABCDE")
    at = {name: cluster.new_address(name) for name in "ABCDE"}
    for name in "ABC":
        world[name].addresses = Addresses(at[name], {it: at[it] for it in "ABC" if it != name})
    for name, member in ("DB", "EC"):
        world[name].addresses = Addresses(at[name], join=at[member])
    world.restart(*"ABCDE")
    world.run(3 * SETTLE_S)
    return findings(address_lost=not cluster.is_recorded(at), does_not_serve=not serves(world))


@schedule(size=3, settings=REAL)
def all_members_move_and_join_by_an_alias(world: World) -> Findings:
    """The cluster must recover if all members restart at new addresses, and reach each other
    through host name aliases.
    """
    cluster = bootstrapped(world, "ABC")
    world.crash(*"ABC")
    at = {name: cluster.new_address(name) for name in "ABC"}
    for name, member in ("AB", "BA", "CB"):
        world[name].addresses = Addresses(at[name], join=at[member].upper())
    world.restart(*"ABC")
    world.run(2 * SETTLE_S)
    return findings(address_lost=not cluster.is_recorded(at), does_not_serve=not serves(world))


@schedule(size=5, settings=REAL)
def a_leader_that_listens_on_every_address_is_found(world: World) -> Findings:
    """If a leader has no address in its own configuration, it must give joining nodes the address
    that the Raft log records for it.
    """
    cluster = bootstrapped(world, "ABC")
    cluster.grow("D")
    world.lead("D")
    local = process(world, "D").engine._membership.local  # noqa: SLF001 - the network needs the address
    local.identity = replace(local.identity, addresses=Addresses())
    cluster.join("E", "A")
    world.restart("E")
    cluster.add("A", "E")
    world.run(SETTLE_S + 1.0)
    return findings(never_joins="E" not in cluster.voters)


@schedule(size=3, settings=REAL)
def an_empty_node_dials_while_its_namesake_is_down(world: World) -> Findings:
    """An empty node from another cluster connects by mistake, and must not replace the stopped
    member that has the same name.
    """
    cluster = bootstrapped(world, "ABC")
    disk_id = application(world["A"]).store.members["C"].disk_id
    world.wipe("C")
    world["C"].rejoin = True
    world["C"].addresses = replace(world["C"].addresses, own=cluster.new_address("C"))
    world.restart("C")
    world.run(SETTLE_S)
    return findings(place_taken=application(world["A"]).store.members["C"].disk_id != disk_id)


@schedule(size=5, settings=REAL)
def copies_at_new_addresses_leave_the_originals_alone(world: World) -> Findings:
    """Copies of A, B and D start at new addresses. They must not dial the original C and E, whose
    addresses are still in their logs.
    """
    cluster = bootstrapped(world, "ABC")
    cluster.grow("D", "E")
    world.crash(*"ABD")
    at = {name: cluster.new_address(name) for name in "ABCD"}
    for name in "AB":
        world[name].addresses = Addresses(at[name], {it: at[it] for it in "ABC" if it != name})
    world["D"].addresses = Addresses(at["D"], join=at["B"])
    world.restart(*"ABD")
    world.run(3 * SETTLE_S)
    reached = [name for name in "CE" if world.network.is_up("A", name)]
    return findings(original_dialled=reached, does_not_serve=not serves(world))


# -- Mutants


def _nothing(*_: object, **__: object) -> None:
    """Do nothing."""


@mutant(leaders_of_two_terms_change_one_voter_each, "leader-completeness")
def change_before_own_entry() -> Patch:
    """Bug: a leader changes the membership before committing an entry of its own term."""
    after_tick = RaftEngine._after_tick  # noqa: SLF001 - the bug is injected here

    def at_once(self: RaftEngine) -> None:
        shared, leader = self._shared, self._leadership.current
        has_applied_the_rest = shared.syncobj.applied >= shared.journal.last_index - 1
        if leader and not leader.may_propose and has_applied_the_rest:
            leader.may_propose = True
            shared.application.on_leading(shared.term)
        after_tick(self)

    return replaced(RaftEngine, "_after_tick", at_once)


@mutant(two_changes_are_asked_for_at_once, "two-changes-at-once")
def two_changes_at_once() -> Patch:
    """Bug: a membership change is proposed before the previous change is committed."""

    def may_change(self: Reconfiguration) -> bool:
        return not self._membership.is_joining

    return replaced(Reconfiguration, "_may_change", may_change)


@mutant(a_disk_that_comes_back_is_a_change_too, "both-taken")
def change_beside_a_new_disk() -> Patch:
    """Bug: a membership change is proposed while a node's rejoin entry is still uncommitted."""

    def may_change(self: Reconfiguration) -> bool:
        return not self._membership.is_configuring

    return replaced(Reconfiguration, "_may_change", may_change)


@mutant(a_disk_comes_back_during_a_change, "both-taken")
def new_disk_beside_a_change() -> Patch:
    """Bug: a node's rejoin entry is proposed while a membership change is still uncommitted."""
    join = leadership.MemberProposer.join

    def regardless(self: leadership.MemberProposer, *given: Any) -> None:
        before, self.is_configuring = self.is_configuring, False
        join(self, *given)
        self.is_configuring = before

    return replaced(leadership.MemberProposer, "join", regardless)


@mutant(the_leader_is_lost_while_it_removes_a_voter, "does-not-serve")
def removed_node_gets_its_removal() -> Patch:
    """Bug: the leader keeps replicating to a voter while that voter's removal is uncommitted."""
    reconfigured = RaftEngine._reconfigured  # noqa: SLF001 - the bug is injected here

    def to_all(self: RaftEngine) -> None:
        names = self._membership.configurations.names
        self._shared.peers = tuple(sorted(names - {self._shared.name}))
        reconfigured(self)

    return replaced(RaftEngine, "_reconfigured", to_all)


@mutant(a_change_is_replaced_by_the_leaders_snapshot, "change-kept")
def overwritten_change_stays() -> Patch:
    """Bug: a membership change stays in effect after its log entry is discarded."""
    set_applied = Configurations.set_applied

    def keeping(self: Configurations, entry: Entry, members: Sequence[Listed]) -> bool:
        if members:
            set_applied(self, members, entry.log_index + (1 << 20), is_recorded=True)
        return bool(members)

    def unless_older(
        self: Configurations, members: Sequence[Listed], index: int, *, is_recorded: bool
    ) -> None:
        if index >= self._applied.log_index:
            set_applied(self, members, index, is_recorded=is_recorded)

    return together(
        replaced(Configurations, "on_add", keeping),
        replaced(Configurations, "set_applied", unless_older),
    )


@mutant(all_restart_with_their_first_settings, "old-members")
def snapshot_without_members() -> Patch:
    """Bug: the membership stored in a snapshot is not passed to the consensus engine."""
    adopt = Replica.adopt

    def silently(self: Replica, *given: Any) -> None:
        with replaced(RaftEngine, "set_configuration", _nothing):
            adopt(self, *given)

    return replaced(Replica, "adopt", silently)


@mutant(the_first_node_restarts_alone_after_it_has_grown, "quorum-retention")
def log_not_read_for_members() -> Patch:
    """Bug: after a restart, a node ignores the uncommitted membership changes in its log."""
    build = Membership.__init__

    def without_log(self: Membership, *given: Any) -> None:
        with replaced(Configurations, "on_add", _nothing):
            build(self, *given)

    return replaced(Membership, "__init__", without_log)


@mutant(a_learner_never_starts, "does-not-serve")
def learners_count() -> Patch:
    """Bug: learners are counted when computing the quorum size."""

    def majority(self: Configuration) -> int:
        return len(self.members) // 2 + 1

    return replaced(Configuration, "majority", property(majority))


@mutant(a_learner_never_starts, "promoted")
def promoted_before_catching_up() -> Patch:
    """Bug: a learner is promoted even if it has not caught up."""
    return together(
        replaced(Reconfiguration, "_obstacle", _nothing),
        replaced(member_checks, "before_promotion", _nothing),
    )


@mutant(one_voter_waits_for_two_learners, "promoted")
def lone_learner_promoted() -> Patch:
    """Bug: a single-node cluster promotes one learner without waiting for a second learner."""
    waiting = Reconfiguration._waiting  # noqa: SLF001 - the bug is injected here

    def impatient(self: Reconfiguration, *given: Any) -> dict[str, Problem | None]:
        waits, unpaired = waiting(self, *given), Code.PROMOTION_NEEDS_LEARNER
        return {name: None if why and why.code is unpaired else why for name, why in waits.items()}

    return replaced(Reconfiguration, "_waiting", impatient)


@mutant(a_learner_has_too_little_memory, "promoted")
def small_learner_promoted() -> Patch:
    """Bug: a learner is promoted even if it has too little memory for the state."""
    return replaced(Resources, "too_small", _nothing)


@mutant(the_leader_is_removed, "leads-without-a-vote")
def leader_removes_itself() -> Patch:
    """Bug: a leader proposes its own removal without transferring leadership first."""

    def request(
        self: Reconfiguration, store: StoreView, wanted: Configure, _: float, done: Done
    ) -> None:
        self._propose(store, wanted, done)

    return replaced(Reconfiguration, "request", request)


@mutant(the_node_with_the_newest_data_is_not_removed, "majority-lost")
def removal_costs_the_majority() -> Patch:
    """Bug: a voter is removed even if the remaining voters are down or lagging."""
    return together(
        replaced(member_checks, "lacking", _nothing),
        replaced(member_checks, "down_beside", _nothing),
    )


@mutant(removed_nodes_come_back, "not-told")
def removed_node_not_marked() -> Patch:
    """Bug: a removed node ignores its removal and keeps dialing the cluster."""
    return replaced(Membership, "removed", _nothing)


@mutant(all_members_move_while_they_are_stopped, "address-lost")
def moves_not_passed_on() -> Patch:
    """Bug: a node does not tell its peers about a member's new address."""
    return replaced(PeerSet, "_announce_moves", _nothing)


@mutant(an_old_address_is_announced_during_the_dial_of_the_new_one, "address-lost")
def connected_where_the_next_dial_goes() -> Patch:
    """Bug: if a peer's address changes while connecting, the new one is recorded unverified."""
    outbound_up = RaftEngine.on_outbound_up

    def at_next(self: RaftEngine, peer: str, ack: Hello, _: str) -> None:
        outbound_up(self, peer, ack, self._peer_set._dialled.get(peer, ""))  # noqa: SLF001

    return replaced(RaftEngine, "on_outbound_up", at_next)


@mutant(all_members_move_and_join_by_an_alias, "address-lost")
def aliased_member_not_recorded() -> Patch:
    """Bug: a member's address is not recorded if the member was reached through an alias."""
    return replaced(PeerSet, "_is_aliased", _nothing)


@mutant(an_empty_node_dials_while_its_namesake_is_down, "place-taken")
def empty_node_dialled_back() -> Patch:
    """Bug: any node that claims a member's name can change that member's address."""

    def believing(self: PeerSet, hello: Hello) -> None:
        self._book.learn(hello.name, hello.address)
        self._dial(hello.name)

    return replaced(PeerSet, "on_dialled_by", believing)


@mutant(a_name_is_added_again_while_its_removed_node_runs, "removed-disk-votes")
def removed_disk_takes_its_name_back() -> Patch:
    """Bug: a removed node is accepted again when a new member is added under its name."""
    was_removed = peer_check._was_removed  # noqa: SLF001 - the bug is injected here

    def only_unlisted(view: peer_check.View, hello: Hello) -> bool:
        return not view.is_listed and was_removed(view, hello)

    return replaced(peer_check, "_was_removed", only_unlisted)


@mutant(copies_at_new_addresses_leave_the_originals_alone, "original-dialled")
def copies_dial_recorded_addresses() -> Patch:
    """Bug: nodes copied to new addresses connect to the original nodes listed in their logs."""
    return replaced(AddressBook, "is_elsewhere", lambda _: False)


@mutant(a_learner_restarts_before_it_has_applied_anything, "never-joins")
def early_dial_never_returned() -> Patch:
    """Bug: a new node never connects to the members that contacted it before it had joined."""
    return replaced(PeerSet, "_dial_the_rest", _nothing)
