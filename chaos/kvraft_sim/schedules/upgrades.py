"""Tests of upgrades: a cluster uses a newer version only when every member supports it."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial

from kvraft.consensus.interface import OLDEST_VERSION, Applying, Consensus, Hello
from kvraft.consensus.messages import Join
from kvraft.core import machine as core_machine
from kvraft.core.checks.members import replacing, without
from kvraft.core.format.commands import (
    Acquire,
    Action,
    ActionKind,
    Bootstrap,
    LockMode,
    Member,
    MemberDisk,
    Put,
    Reason,
    Update,
    Upgrade,
)
from kvraft.core.format.decimals import Exact
from kvraft.core.format.results import Refused, UpdateResult
from kvraft.core.format.versions import NEWEST_VERSION, known_version
from kvraft.core.machine import EntryResult
from kvraft.core.view import StoreView
from kvraft.problems import Code
from kvraft.replica import availability
from kvraft.replica.cluster import member_checks, upgrades
from kvraft.replica.cluster.reconfiguration import BUSY
from kvraft.replica.cluster.upgrades import Upgrades
from kvraft.replica.outcomes import Done
from kvraft.replica.replica import Replica
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, edited, replaced, together
from kvraft_sim.scenarios.members.cluster import Cluster
from kvraft_sim.schedules.clients import REPLICA, Submission, answered, digests, machine, replica
from kvraft_sim.schedules.rejoin import rejoin
from kvraft_sim.schedules.scripting import Findings, arrivals, decoded, findings, mutant, schedule


def versions(world: World) -> set[int]:
    """Return the protocol versions that the nodes' state machines currently use."""
    return {machine(world, name).store.version for name in world.names}


@schedule(settings=REPLICA)
def a_cluster_waits_for_its_last_node(world: World) -> Findings:
    """The cluster version must not advance until the last node, C, is upgraded. The test uses a
    JSON update whose result depends on the version.
    """
    world["C"].command_version = OLDEST_VERSION
    begin = Update(b"j", (Action(ActionKind.SET, b'{"price":0.10}'),))
    count = Update(b"j", (Action(ActionKind.JSON_ADD, 1, "/n"),))
    world.boot("A")
    world.run(5.0)
    early = versions(world) != {OLDEST_VERSION}
    answered(world, "B", begin)
    answered(world, "B", count)
    states = [digests(world)]
    world.crash("C")
    world["C"].command_version = NEWEST_VERSION
    world.restart("C")
    took = world.until(lambda: versions(world) == {NEWEST_VERSION})
    answered(world, "B", begin)
    answered(world, "B", count)
    states.append(digests(world))
    found = machine(world, "A").store.keys.entry(b"j")
    return findings(
        used_too_early=early,
        states_differ=any(len(set(each)) > 1 for each in states),
        late=took > 5.0,
        cut_a_number=found is None or found.value != b'{"price":0.10,"n":1}',
    )


@schedule(settings=REPLICA)
def an_upgrade_lets_no_disk_in(world: World) -> Findings:
    """An upgrade must not let a node with an empty disk bypass the rejoin procedure.

    C restarts with a newer release and an empty disk. When the leader records C's new version, it
    must not also register the new disk, because C has not asked to rejoin yet.
    """
    world["C"].command_version = OLDEST_VERSION
    world.boot("A")
    world.run(5.0)
    row = machine(world, "A").store.members["C"]
    world["C"].command_version = NEWEST_VERSION
    rejoin(world, "C")
    asked = arrivals(world, "C", "A")
    peers = replica(world, "A").consensus.known_peers
    world.until(lambda: peers()["C"].disk_id != row.disk_id)
    world.network.links["C", "A"].delay = (2.0, 2.0)
    world.until(lambda: decoded(asked, Join))
    early = machine(world, "A").store.members["C"] != row
    world.network.links["C", "A"].delay = (0.001, 0.001)
    world.until(lambda: versions(world) == {NEWEST_VERSION}, 20)
    return findings(another_disk=early)


@schedule(settings=REPLICA)
def newer_commands_wait_for_the_upgrade(world: World) -> Findings:
    """While C runs the older release, the nodes convert or refuse what C could not apply."""
    world["C"].command_version = OLDEST_VERSION
    world.boot("A")
    world.until(lambda: versions(world) == {OLDEST_VERSION})
    answered(world, "A", Put(b"j", b'{"n":1}'))
    convertible, *newer = (
        Submission(world, "B", command)
        for command in (
            Update(b"j", (Action(ActionKind.JSON_ADD, Exact("0.10"), "/n"),)),
            Update(b"j", (Action(ActionKind.JSON_ADD, Exact("0.10000000000000001"), "/n"),)),
            Acquire(b"turn", (b"j",), LockMode.TURN, wait_ms=0),
        )
    )
    world.until(lambda: convertible.outcomes and all(each.outcomes for each in newer))
    return findings(
        refused_needlessly=not isinstance(convertible.result, UpdateResult),
        accepted=any(each.result and not isinstance(each.result, Refused) for each in newer),
    )


SETTLE_S = 3.0
"""Seconds after which the leader has performed any upgrade or promotion that is possible."""


def mixed_cluster(world: World, names: str, **versions: int) -> Cluster:
    """Start a cluster that A leads. The nodes in `versions` run an older release."""
    cluster = Cluster(world, names)
    for name, version in versions.items():
        world[name].command_version = version
    world.hold_timers(*names[1:])
    world.restart(*names)
    world.lead("A")
    world.release_timers()
    world.run(SETTLE_S)
    return cluster


def _install_newest(world: World, name: str) -> None:
    world.crash(name)
    world[name].command_version = NEWEST_VERSION
    world.restart(name)
    world.run(SETTLE_S)


def _is_reported_as_old(world: World, name: str) -> bool:
    return any(it.is_about(name, Code.VERSION_TOO_OLD) for it in world["A"].problems())


def _removal(cluster: Cluster, at: str, name: str) -> Reason | None:
    """Ask a node to remove a member with --force; return the reason for a refusal, or None."""
    outcomes = cluster.ask(at, partial(without, name=name, allow_single=False, force=True))
    cluster.world.until(lambda: outcomes)
    if outcomes[0] == BUSY:  # the leader has yet to record the addresses
        cluster.world.until(lambda: cluster.listed.generation)
        return _removal(cluster, at, name)
    return getattr(outcomes[0], "reason", None)


def _bootstrap_and_lose_c(world: World) -> Cluster:
    """Start a new cluster, crash C once A leads, and return when A has applied the bootstrap."""
    cluster = Cluster(world, "ABC")
    world.hold_timers("B", "C")
    world.restart(*"ABC")
    _run_until(world, lambda: world.leads("A"))
    world.crash("C")
    _run_until(world, lambda: machine(world, "A").store.cluster_id)
    world.release_timers()
    return cluster


def _run_until(world: World, condition: Callable[[], object]) -> None:
    """Like `World.until`, in steps that are shorter than a commit."""
    limit = world.now + 2 * SETTLE_S
    while not condition():
        assert world.now < limit, world.summary()
        world.run(0.000_1)


@schedule(settings=REPLICA)
def a_new_cluster_serves_only_at_the_newest_version(world: World) -> Findings:
    """A write arrives between the bootstrap and the first upgrade, and a voter stays down."""
    _bootstrap_and_lose_c(world)
    early = Submission(world, "A", Put(b"early", b""))
    world.run(SETTLE_S)
    late = Submission(world, "B", Put(b"late", b""))
    world.run(SETTLE_S)
    is_newest = {machine(world, name).store.version for name in "AB"} == {NEWEST_VERSION}
    return findings(served_too_early=early.result, blocked=not (is_newest and late.result))


@schedule(size=4, settings=REPLICA)
def a_change_waits_for_the_recorded_addresses(world: World) -> Findings:
    """Before the log has the addresses, the operator replaces C by D, with the address of B."""
    cluster = _bootstrap_and_lose_c(world)
    leading = replica(world, "A").leader_state
    assert leading is not None
    leading.reconfiguration.poll_at = replica(world, "A").now() + 1.0  # the request comes first
    world.until(lambda: machine(world, "A").store.version == NEWEST_VERSION)
    cluster.ask("A", partial(replacing, old="C", name="D", address=world["B"].addresses.own))
    world.run(SETTLE_S)
    return findings(shared_address="D" in cluster.members, blocked=not cluster.listed.generation)


@schedule(size=4, settings=REPLICA)
def an_upgrade_skips_an_absent_learner(world: World) -> Findings:
    """The cluster upgrades without the learner D, which later starts with the older release."""
    cluster = mixed_cluster(world, "ABC", C=OLDEST_VERSION, D=OLDEST_VERSION)
    cluster.join("D", "A")
    cluster.repeat_until(lambda at: cluster.add(at, "D"), lambda: "D" in cluster.members)
    _install_newest(world, "C")
    if machine(world, "A").store.version != NEWEST_VERSION:
        return {"blocked"}
    world.restart("D")
    world.run(SETTLE_S)
    is_promoted, is_reported = "D" in cluster.voters, _is_reported_as_old(world, "D")
    refusal = _removal(cluster, "B", "D")
    return findings(promoted=is_promoted, unexplained=not is_reported, stuck=refusal)


@schedule(settings=REPLICA)
def an_upgrade_skips_a_voter_that_never_joined(world: World) -> Findings:
    """The cluster is bootstrapped without C, which starts with an older release, then upgraded."""
    cluster = Cluster(world, "ABC")
    for name in "ABC":
        world[name].command_version = OLDEST_VERSION
    for name in "AB":
        world[name].start()
    world.run(0.5)
    world["A"].post(lambda: world["A"].engine().bootstrap(["C"]))
    world.run(2 * SETTLE_S)
    for name in "AB":
        _install_newest(world, name)
    if machine(world, "A").store.version != NEWEST_VERSION:
        return {"blocked"}
    world.restart("C")
    world.run(SETTLE_S)
    is_accepted, is_reported = cluster.disks["C"], _is_reported_as_old(world, "C")
    _install_newest(world, "C")
    return findings(
        accepted=is_accepted, unexplained=not is_reported, left_out=not cluster.disks["C"]
    )


@schedule(settings=REPLICA)
def an_upgrade_waits_until_a_dead_voter_is_removed(world: World) -> Findings:
    cluster = mixed_cluster(world, "ABC", C=OLDEST_VERSION)
    world.crash("C")
    world.run(SETTLE_S)
    is_early = machine(world, "A").store.version != OLDEST_VERSION
    refusal = _removal(cluster, "B", "C")
    world.run(SETTLE_S)
    is_late = machine(world, "A").store.version != NEWEST_VERSION
    return findings(used_too_early=is_early, blocked=refusal or is_late)


# -- Mutants


@mutant(a_new_cluster_serves_only_at_the_newest_version, "served-too-early")
def serves_at_any_cluster_version() -> Patch:
    """Bug: a new cluster accepts requests before the leader has raised its version."""
    return replaced(availability, "OLDEST_VERSION", 0)


@mutant(a_new_cluster_serves_only_at_the_newest_version, "blocked")
def first_upgrade_waits_for_absent_voters() -> Patch:
    """Bug: a new cluster never serves if a node dies just after the bootstrap."""
    return replaced(upgrades, "OLDEST_VERSION", 0)


@mutant(a_change_waits_for_the_recorded_addresses, "shared-address")
def members_change_before_the_addresses_are_recorded() -> Patch:
    """Bug: the leader accepts a membership change that was checked against empty addresses."""
    return replaced(member_checks, "has_addresses", lambda _: True)


@mutant(an_upgrade_skips_an_absent_learner, "blocked")
def upgrade_waits_for_absent_learners() -> Patch:
    """Bug: a learner that has never started blocks the upgrade of the cluster."""

    def no_members(*_: object) -> tuple[str, ...]:
        return ()

    return replaced(upgrades, "skipped", no_members)


@mutant(an_upgrade_skips_a_voter_that_never_joined, "blocked")
def upgrade_waits_for_voters_that_never_joined() -> Patch:
    """Bug: a cluster that was bootstrapped without a member never upgrades."""
    return replaced(upgrades, "never_joined", lambda _: set())


@mutant(an_upgrade_waits_until_a_dead_voter_is_removed, "used-too-early")
def upgrade_skips_absent_voters_unasked() -> Patch:
    """Bug: the leader upgrades the cluster as soon as the nodes of the old release are down."""

    def absent(state: StoreView, connected: Collection[str]) -> tuple[str, ...]:
        return tuple(sorted(state.members.keys() - connected))

    return replaced(upgrades, "skipped", absent)


@mutant(a_cluster_waits_for_its_last_node, "used-too-early")
def upgrade_without_the_last_node() -> Patch:
    """Bug: the leader enables a new protocol version before all members support it."""

    def all_know(*_: object) -> list[str]:
        return []

    connected_members = upgrades.connected_members

    def as_new_as_this(consensus: Consensus) -> dict[str, Hello]:
        connected = connected_members(consensus)
        return {
            name: replace(each, command_version=NEWEST_VERSION) for name, each in connected.items()
        }

    return together(
        replaced(upgrades, "connected_members", as_new_as_this),
        replaced(upgrades, "obstacles", all_know),
        replaced(core_machine, "members_behind", all_know),
    )


@mutant(a_cluster_waits_for_its_last_node, "states-differ")
def meaning_by_the_header_of_an_entry() -> Patch:
    """Bug: followers use the newest protocol version while the leader still uses the old one."""
    apply = Replica.apply

    def by_header(self: Replica, index: int, payload: bytes) -> EntryResult | Applying:
        if self.leader != self.name:
            self.machine._context.version = NEWEST_VERSION  # noqa: SLF001 - the bug is injected here
        return apply(self, index, payload)

    return replaced(Replica, "apply", by_header)


@mutant(an_upgrade_lets_no_disk_in, "another-disk")
def version_noted_with_the_disk_of_a_hello() -> Patch:
    """Bug: recording a member's version also records the unverified ID of its data directory."""
    submit = Replica._submit_own  # noqa: SLF001 - the bug is injected here

    def as_announced(self: Replica, command: Bootstrap | MemberDisk | Upgrade, done: Done) -> None:
        if isinstance(command, MemberDisk):
            announced = self.consensus.known_peers().get(command.member.name)
            if announced is not None:
                member = replace(command.member, disk_id=announced.disk_id)
                command = MemberDisk(member)
        submit(self, command, done)

    def announced_version(_: Upgrades, member: Member, hellos: Mapping[str, Hello]) -> int:
        announced = hellos.get(member.name)
        return (
            known_version(member.command_version)
            if announced is None
            else announced.command_version
        )

    return together(
        replaced(Replica, "_submit_own", as_announced),
        replaced(Upgrades, "_version", announced_version),
    )


@mutant(newer_commands_wait_for_the_upgrade, "command-too-new")
def command_proposed_before_the_upgrade() -> Patch:
    """Bug: a node proposes commands that a member of the older release cannot apply."""
    return edited(Replica, "submit", "OLDEST_VERSION <= version < NEWEST_VERSION", "False")


@mutant(newer_commands_wait_for_the_upgrade, "refused-needlessly")
def exact_operand_refused_before_the_upgrade() -> Patch:
    """Bug: during an upgrade, a node refuses an exact operand that a float can carry."""
    return edited(Replica, "submit", "with_floats(command)", "command")
