"""Scripted tests in which a member's old machine runs at the same time as its new machine."""

from dataclasses import replace

from kvraft_chaos.simulation.member_cluster import Cluster, disk_ids
from kvraft_chaos.simulation.node import SimulatedNode
from kvraft_chaos.simulation.schedule import Findings, findings, schedule
from kvraft_chaos.simulation.schedules.members import REAL, SETTLE_S, bootstrapped, serves
from kvraft_chaos.simulation.world import World


def _copy(cluster: Cluster, name: str) -> SimulatedNode:
    """Start a member on a copy of its directory at a new address, and return its old machine."""
    world, node = cluster.world, cluster.world[name]
    world.crash(name)
    old = world.leave_behind(name, node.disk.copy_files())
    node.addresses, node.wiped = replace(node.addresses, own=cluster.new_address(name)), True
    node.start()
    return old


@schedule(settings=REAL)
def the_source_of_a_waiting_copy_completes_the_quorum(world: World) -> Findings:
    """A copy that cannot vote must not keep its source out."""
    cluster = bootstrapped(world, "ABC")
    world.crash("B")
    old = _copy(cluster, "C")
    world.run(0.3)
    old.start()
    stalls = not serves(world)
    world.crash("C")
    return findings(does_not_serve=stalls, lost=world.lost())


@schedule(settings=REAL)
def a_stray_copy_waits_for_a_restart_of_its_source(world: World) -> Findings:
    """A copy that has run beside its source must never take the member's place."""
    cluster = bootstrapped(world, "ABC")
    old = _copy(cluster, "C")
    world.crash("C")
    old.start()
    world.run(0.3)
    world.restart("C")
    world.run(SETTLE_S)
    old.crash()
    world.run(2 * SETTLE_S)
    return findings(place_taken=cluster.old_machine_of("C") is not old)


@schedule(settings=REAL)
def a_waiting_copy_is_copied_again(world: World) -> Findings:
    """The second copy must not keep the disk ID that the first copy has generated."""
    cluster = bootstrapped(world, "ABC")
    world.crash("A", "B")
    _copy(cluster, "C")
    first = _copy(cluster, "C")
    shared = disk_ids(first.disk)
    world.restart("A", "B")
    world.until(lambda: not world["C"].disk_lost)
    return findings(shares_a_disk_id=cluster.disks["C"] in shared)


@schedule(settings=REAL)
def a_node_is_copied_while_its_new_disk_id_is_being_recorded(world: World) -> Findings:
    """The cluster registers the first copy's ID, and must still accept the second copy."""
    cluster = bootstrapped(world, "ABC")
    before = cluster.disks["C"]
    _copy(cluster, "C")
    world.until(lambda: cluster.disks["C"] != before)
    world.crash("C")  # before C learns of the commit
    _copy(cluster, "C")
    world.run(2 * SETTLE_S)
    world.crash("B")
    return findings(does_not_serve=not serves(world))


@schedule(size=4, settings=REAL)
def a_node_is_copied_before_it_has_joined(world: World) -> Findings:
    """The source has no data, but it must not pass for the member that its copy becomes."""
    cluster = bootstrapped(world, "ABC")
    cluster.join("D", "A")
    world.restart("D")
    old = _copy(cluster, "D")
    cluster.insist(lambda at: cluster.add(at, "D"), lambda: "D" in cluster.voters)
    return findings(shares_a_disk_id=cluster.disks["D"] in disk_ids(old.disk))


@schedule(settings=REAL)
def a_move_is_confirmed_while_the_source_runs(world: World) -> Findings:
    """A confirmation states that the source is gone, so it must fail while peers see the source."""
    cluster = bootstrapped(world, "ABC")
    old = _copy(cluster, "C")
    world.crash("C")
    old.start()
    world.run(0.3)
    world.restart("C")
    world.until(lambda: world["C"].refused_by("A"))
    errors: list[str | None] = []
    world["C"].post(lambda: errors.append(world["C"].engine().confirm_move()))
    return findings(confirmed=errors == [None])


@schedule(settings=REAL)
def the_last_member_moves_and_restarts(world: World) -> Findings:
    """The only remaining member must keep starting with its first `--peers` after a move."""
    cluster = bootstrapped(world, "ABC")
    for name in "BC":
        cluster.shrink(name)
    _copy(cluster, "A")
    world["A"].post(world["A"].engine().confirm_move)
    world.run(SETTLE_S)
    world.crash("A")
    world.restart("A")
    return findings(does_not_serve=not serves(world))


def _source_runs_again(cluster: Cluster) -> SimulatedNode:
    """Copy C's directory, leave the copy stopped, and return the running source."""
    old = _copy(cluster, "C")
    cluster.world.crash("C")
    old.start()
    cluster.world.run(1.5)
    return old


@schedule(size=5, settings=REAL)
def a_copy_meets_its_source_without_a_leader(world: World) -> Findings:
    """A rotation cannot finish without a leader, and would keep returning members out."""
    cluster = bootstrapped(world, "ABCDE")
    world.crash("B", "D", "E")
    _source_runs_again(cluster)
    world.restart("C")
    world.until(lambda: world["C"].refused_by("A"))
    return findings(rotates=world["A"].engine().hello().next_disk_id)


@schedule(settings=REAL)
def the_leader_restarts_while_a_copy_is_locked_out(world: World) -> Findings:
    """A rotation that a detected copy has caused must not keep a restarted member out."""
    old = _source_runs_again(bootstrapped(world, "ABC"))
    world["A"].pause()
    world.restart("C")
    world.until(lambda: world["B"].engine().hello().next_disk_id)
    world.crash("A", "C")
    old.crash()
    world.restart("A")
    return findings(does_not_serve=not serves(world))


@schedule(settings=REAL)
def a_move_is_confirmed_beside_an_empty_learner(world: World) -> Findings:
    """A learner that does not know the members rejects everyone, which is no sign of the source."""
    cluster = bootstrapped(world, "A")
    cluster.join("B", "A")
    cluster.insist(lambda at: cluster.add(at, "B"), lambda: "B" in cluster.members)
    _copy(cluster, "A")
    world.restart("B")
    world.until(lambda: world["A"].refused_by("B"))
    world["A"].post(world["A"].engine().confirm_move)
    return findings(does_not_serve=not serves(world))


@schedule(size=5, settings=REAL)
def a_revoked_member_returns_while_commits_stall(world: World) -> Findings:
    """The member announces its new disk ID until that is committed, which must rotate no other."""
    cluster = bootstrapped(world, "ABCDE")
    world.crash("E")
    _source_runs_again(cluster)
    world.restart("C")
    world.until(lambda: not cluster.disks["E"])
    world.crash("C")
    world.run(SETTLE_S)
    rotated = cluster.disks["B"]
    for name in "BCD":
        world.network.links[name, "A"].delay = (0.3, 0.3)
    world.restart("E")
    world.until(lambda: world["E"].engine().hello().next_disk_id)
    world.run(0.1)  # the followers have the new ID in their logs, but it is not committed
    world.hold_timers("B", "D")
    world["A"].pause()
    world.run(1.2)
    rotates = world["B"].engine().hello().next_disk_id or cluster.disks["B"] != rotated
    world["A"].resume()
    world.release_timers("B", "D")
    world.until(lambda: cluster.disks["E"])
    return findings(rotates=rotates)
