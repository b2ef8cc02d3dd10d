"""Tests in which the addresses in a node's settings are outdated."""

from dataclasses import replace

from kvraft.consensus.interface import Hello
from kvraft.consensus.membership import join_search
from kvraft.consensus.membership.addresses import AddressBook, Addresses
from kvraft.consensus.membership.claims import Claims
from kvraft.consensus.membership.join_search import FALLBACK_S
from kvraft.consensus.membership.precedence import Precedence
from kvraft.problems import Code, Problem
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import SimulatedDisk
from kvraft_sim.runtime.patches import Patch, replaced
from kvraft_sim.scenarios.members.cluster import Cluster
from kvraft_sim.schedules.members import REAL, SETTLE_S, bootstrapped, serves
from kvraft_sim.schedules.scripting import Findings, findings, mutant, process, schedule

_SEARCH_S = FALLBACK_S + 3 * SETTLE_S
"""Seconds within which a node with a dead `--join` address must find its cluster."""


def _replace_machine(cluster: Cluster, name: str) -> SimulatedNode:
    """Replace a member by a new machine of the same name, and return the old machine."""
    old = cluster.world.leave_behind(name, SimulatedDisk())
    cluster.shrink(name)
    cluster.grow(name)
    cluster.world.run(0.5)
    return old


def _start_empty(node: SimulatedNode) -> None:
    node.crash()
    node.wipe()
    node.rejoin = True
    node.start()


def _disk(world: World, at: str, name: str) -> int:
    return world[at].ledger.state.disks[name]


def _check(node: SimulatedNode, hello: Hello) -> Problem | None:
    """Return a node's answer to a handshake."""
    answers: list[Problem | None] = []
    node.post(lambda: answers.append(node.engine().check_hello(hello)))
    return answers[0]


# -- A member's former machine boots again


@schedule(size=3, settings=REAL)
def a_former_machine_boots_empty_before_the_member(world: World) -> Findings:
    """The leader must not register the empty disk, although the member is down for a long time."""
    old = _replace_machine(bootstrapped(world, "ABC"), "C")
    disk_id = _disk(world, "A", "C")
    world.crash(*"ABC")
    _start_empty(old)
    world.restart("A", "B")
    world.run(2 * SETTLE_S)
    is_informed = old.refused_by("B") is Code.FORMER_ADDRESS
    world.crash("A")
    world.restart("C")
    return findings(
        not_told=not is_informed,
        does_not_serve=not serves(world),
        place_taken=_disk(world, "B", "C") != disk_id,
    )


@schedule(size=3, settings=REAL)
def an_empty_node_rejoins_at_an_edited_address(world: World) -> Findings:
    """Member C loses its disk and restarts at a new address. The cluster must accept the empty
    node, because the other members' `--peers` settings list that address.
    """
    cluster = bootstrapped(world, "ABC")
    world.crash(*"ABC")
    address = cluster.new_address("C")
    for name in "AB":
        given = world[name].addresses
        world[name].addresses = replace(given, peers={**given.peers, "C": address})
    world["C"].addresses = replace(world["C"].addresses, own=address)
    _start_empty(world["C"])
    world.restart("A", "B")
    world.run(2 * SETTLE_S)
    return findings(never_joins=not process(world, "C").is_member())


def _keeps_serving(world: World, at: str, peer: str) -> Findings:
    """Check that the store serves, and that node `at` then keeps its connections with `peer`."""
    found = findings(does_not_serve=not serves(world))
    link = process(world, at).engine._links[peer]  # noqa: SLF001 - no status shows reconnections
    world.run(1.0)
    epoch = link.epoch
    world.run(SETTLE_S)
    is_rotating = world[at].engine().hello().next_disk_id
    return found | findings(flaps=link.epoch != epoch, taken_for_a_copy=is_rotating)


@schedule(size=3, settings=REAL, seeds=(0, 1, 2))
def the_recorded_disk_displaces_an_empty_node(world: World) -> Findings:
    """Node B is connected to an empty node at C's recorded address when C itself dials B."""
    cluster = bootstrapped(world, "ABC")
    world.crash(*"ABC")
    old = world.leave_behind("C", SimulatedDisk())
    new = world["C"]
    new.insert(old.insert(SimulatedDisk()))
    new.addresses = replace(new.addresses, own=cluster.new_address("C"))
    _start_empty(old)
    world.restart("B")
    world.until(lambda: world.network.is_up("B", "C"))
    new.start()
    return _keeps_serving(world, "B", "C")


@schedule(size=5, settings=REAL)
def a_lagging_member_prefers_the_newer_disk(world: World) -> Findings:
    """B has missed the replacement of E's machine, and is connected to the old machine. B must
    switch to E's new machine, which is the only node that can be elected.
    """
    cluster = bootstrapped(world, "ABCDE")
    world.crash("B")
    old = _replace_machine(cluster, "E")
    world.crash("C")
    write = world.write("A")
    world.until(lambda: write.acknowledged)
    world.crash(*"ADE")
    world.cut("C", old.machine)  # Otherwise C tells the old machine that it was removed.
    world.cut(old.machine, "C")
    old.start()
    world.restart("B", "C")
    world.until(lambda: world.network.is_up("B", "E"))
    world.restart("E")
    return _keeps_serving(world, "B", "E")


def _source_boots_first(cluster: Cluster, *up: str) -> Findings:
    """Move C to a new machine with a copy of its disk, and crash all nodes. Start C's old machine
    and the nodes in `up` first, and then C. Check that the cluster accepts C and keeps serving.
    """
    world = cluster.world
    world.crash("C")
    old = world.leave_behind("C", world["C"].disk.copy_files())
    world["C"].addresses = replace(old.addresses, own=cluster.new_address("C"))
    world.restart("C")
    world.run(SETTLE_S)
    world.crash(*(name for name in up if name != "B"))  # so that only C can be elected
    write = world.write("A")
    world.until(lambda: write.acknowledged)
    world.crash(*world.names)
    old.start()
    world.restart(*up)
    world.run(1.0)
    world.restart("C")
    found = _keeps_serving(world, "B", "C")
    return found | findings(refused=world["C"].refused_by("B"))


@schedule(size=3, settings=REAL, seeds=(0, 1))
def the_source_of_a_move_boots_before_the_moved_node(world: World) -> Findings:
    return _source_boots_first(bootstrapped(world, "ABC"), "B")


@schedule(size=5, settings=REAL, seeds=(0, 1))
def a_member_that_missed_a_move_meets_the_source_first(world: World) -> Findings:
    cluster = bootstrapped(world, "ABCDE")
    world.crash("B")
    return _source_boots_first(cluster, "B", "D")


@schedule(size=3, settings=REAL)
def a_newer_table_does_not_displace_a_working_member(world: World) -> Findings:
    """A clone of C presents newer membership data to B. B must reject the clone while the cluster
    has a leader, and also without a leader if the clone's data does not list B's disk.
    """
    bootstrapped(world, "ABC")
    world.run(SETTLE_S)
    real = world["C"].engine().hello()
    disk_id = real.disk_id + 2
    members = {**real.members, "C": disk_id}
    clone = replace(real, boot_id=9, disk_id=disk_id, members=members, members_index=1 << 20)
    with_leader = _check(world["B"], clone)
    world.crash("A")
    world.hold_timers("C")
    world.network.cut("B", "C", noticed=False)
    world.run(SETTLE_S + 1.0)
    without_b = _check(world["B"], replace(clone, members={**members, "B": 0}))
    return findings(place_taken=with_leader is None or without_b is None)


@schedule(size=3, settings=REAL)
def an_empty_node_waits_while_the_recorded_disk_is_dialled(world: World) -> Findings:
    """B has accepted C's connection, but has not reached C. An empty node must not displace C."""
    cluster = bootstrapped(world, "ABC")
    world.crash("B")
    world["B"].addresses = replace(world["B"].addresses, dial={"C": cluster.new_address("C")})
    world.restart("B")
    world.run(1.0)
    real = world["C"].engine().hello()
    empty = replace(real, boot_id=9, disk_id=9, cluster_id=0, members_index=0, rejoining=True)
    return findings(place_taken=_check(world["B"], empty) is None)


# -- The `--join` address is dead


def _joins(world: World, name: str) -> Findings:
    world.run(_SEARCH_S)
    return findings(never_joins=not process(world, name).is_member())


@schedule(size=4, settings=REAL)
def a_dead_join_address_falls_back_on_peers(world: World) -> Findings:
    """No member dials D before D is added, so only `--peers` can lead D to the cluster."""
    cluster = bootstrapped(world, "ABC")
    node = world["D"]
    node.addresses = Addresses(node.addresses.own, {"B": world["B"].addresses.own}, join="gone:1")
    _start_empty(node)
    world.run(_SEARCH_S)
    is_informed = Code.NOT_ADDED in {it.code for it in node.problems()}
    cluster.add("A", "D")
    return _joins(world, "D") | findings(not_told=not is_informed)


@schedule(size=4, settings=REAL)
def a_dead_join_address_falls_back_on_members_that_dial(world: World) -> Findings:
    """D restarts empty, and its `--join` address leads to a removed member whose disk is empty too.
    D must join through the members that dial it.
    """
    cluster = bootstrapped(world, "ABC")
    cluster.grow("D")
    cluster.shrink("A")
    world.crash("A", "D")
    _start_empty(world["A"])
    _start_empty(world["D"])
    return _joins(world, "D")


@schedule(size=4, settings=REAL)
def the_second_join_address_is_tried(world: World) -> Findings:
    cluster = bootstrapped(world, "ABC")
    own = cluster.join("D", "B")
    world["D"].addresses = Addresses(own, join=f"gone:4380,{world['B'].addresses.own}")
    world.restart("D")
    world.run(FALLBACK_S - 0.5)
    return findings(never_joins=Code.NOT_ADDED not in {it.code for it in world["D"].problems()})


def _is_captured(world: World, join: str, *callers: Hello) -> bool:
    """Start an empty D, and let other clusters dial it. Return whether D dials one of them back."""
    node = world["D"]
    node.peers, node.addresses = (), replace(node.addresses, peers={}, join=join)
    _start_empty(node)
    dialled = set()
    for _ in range(int(4 * _SEARCH_S)):
        for hello in callers:
            _check(node, hello)
        world.run(0.25)
        dialled |= {*process(world, "D").book.values()}
    return any(hello.address in dialled for hello in callers)


def _foreign(world: World, cluster_id: int) -> Hello:
    """Return the handshake of a member of another cluster, which has its own member named D."""
    hello = world["A"].engine().hello()
    members = {**hello.members, "D": 0}
    return replace(hello, cluster_id=cluster_id, members=members, address=f"x{cluster_id}:4380")


@schedule(size=4, settings=REAL)
def another_cluster_dials_a_node_that_waits_to_be_added(world: World) -> Findings:
    bootstrapped(world, "ABC")
    join = f"gone:4380,{world['A'].addresses.own}"
    return findings(captured=_is_captured(world, join, _foreign(world, 1)))


@schedule(size=4, settings=REAL)
def two_clusters_dial_a_node_whose_join_address_is_dead(world: World) -> Findings:
    bootstrapped(world, "ABC")
    callers = _foreign(world, 1), _foreign(world, 2)
    return findings(captured=_is_captured(world, "gone:4380", *callers))


# -- Mutants


def _never(*_: object) -> bool:
    return False


@mutant(a_former_machine_boots_empty_before_the_member, "place-taken")
def former_address_trusted() -> Patch:
    """Bug: an empty node is accepted at an address that the member has left."""
    return replaced(AddressBook, "is_outdated", _never)


@mutant(the_recorded_disk_displaces_an_empty_node, "does-not-serve")
def first_connection_keeps_the_name() -> Patch:
    """Bug: an empty node keeps a member's name when the member's recorded disk connects."""
    return replaced(Precedence, "prevails", _never)


@mutant(an_empty_node_waits_while_the_recorded_disk_is_dialled, "place-taken")
def inbound_connection_unprotected() -> Patch:
    """Bug: an empty node displaces a member that has connected, but was not dialled back yet."""
    return replaced(Precedence, "displaces", _never)


@mutant(a_lagging_member_prefers_the_newer_disk, "does-not-serve")
def own_table_always_decides() -> Patch:
    """Bug: a lagging member stays connected to a disk that the cluster has superseded."""
    return replaced(Precedence, "_supersedes", _never)


@mutant(a_newer_table_does_not_displace_a_working_member, "place-taken")
def newer_table_displaces_at_once() -> Patch:
    """Bug: a clone with newer membership data displaces a member even while there is a leader."""
    return replaced(Precedence, "displaces", Precedence.prevails)


@mutant(a_newer_table_does_not_displace_a_working_member, "place-taken")
def newer_table_of_any_history() -> Patch:
    """Bug: a clone displaces a member at a peer that the clone's membership data does not list."""
    return replaced(Precedence, "_continues_history", lambda *_: True)


@mutant(a_dead_join_address_falls_back_on_members_that_dial, "never-joins")
def empty_machine_ends_the_search() -> Patch:
    """Bug: if an empty node at the `--join` address refuses a joiner, no other peer is tried."""
    return replaced(join_search, "_is_from_member", lambda _: True)


@mutant(another_cluster_dials_a_node_that_waits_to_be_added, "captured")
def fallback_despite_a_live_member() -> Patch:
    """Bug: an empty node dials another cluster, although a member answers at `--join`."""
    return replaced(join_search, "_is_from_member", _never)


@mutant(two_clusters_dial_a_node_whose_join_address_is_dead, "captured")
def fallback_on_any_cluster() -> Patch:
    """Bug: an empty node picks one of two clusters that both list it as a member."""
    add = Claims.add

    def only_the_first(self: Claims, hello: Hello) -> None:
        if all(each.cluster_id == hello.cluster_id for each in self.callers):
            add(self, hello)

    return replaced(Claims, "add", only_the_first)
