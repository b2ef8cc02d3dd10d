"""A simulated cluster whose members change, and the requests that an operator sends to it."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import count

from kvraft.consensus.log.pickles import payload_of
from kvraft.consensus.membership.addresses import Addresses
from kvraft.core.checks.members import voters, with_learners, without
from kvraft.core.format.commands import Bootstrap, Configure, Member, MemberDisk
from kvraft.core.format.encoding import members_in
from kvraft.core.format.results import Refused
from kvraft.replica.outcomes import Answer, RequestFailure
from kvraft.storage.directory import identity_of
from kvraft.storage.errors import StorageError
from kvraft.storage.node_metadata import read_metadata
from kvraft_sim.cluster.application import PATIENCE as DEADLINE
from kvraft_sim.cluster.applied_log import AppliedEntry
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.node import SimulatedNode
from kvraft_sim.cluster.node_log import DATA, stored_log
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import SimulatedDisk
from kvraft_sim.scenarios.campaign import PATIENCE

Change = Callable[[Configure], Configure | Refused]


def disk_ids(disk: SimulatedDisk) -> set[int]:
    """Return the earlier, current and pending IDs of the data directory on a disk."""
    try:
        metadata = read_metadata(disk, DATA)
        return {identity_of(disk, DATA).disk_id, *metadata.disk_ids, metadata.next_disk_id} - {0}
    except StorageError:
        return set()


class Cluster:
    """A simulated cluster as its operator sees it: the machines, and the membership that the Raft
    log records.
    """

    def __init__(self, world: World, first: Sequence[str]) -> None:
        """Configure the initial members in `first`. Other machines stay off until they join."""
        self.world = world
        self.in_use = set(first)
        """Names of the machines that are in use. The simulator restarts their nodes after an
        exit.
        """
        self.listed = Configure(0, ())
        """The newest membership configuration that any node has applied."""
        self.disks: dict[str, int] = {}
        """The disk ID that the applied log records for each member."""
        self.listeners: list[Callable[[Configure, Configure, int], None]] = []
        """Callbacks that get the old and the new configuration, and the log index of the change."""
        self.former_members: set[str] = set()
        """The names that have been removed from the cluster at any time."""
        self.erased: set[SimulatedNode] = set()
        """The machines whose disk was erased, while the cluster still lists their former disk."""
        self.dead: set[str] = set()
        """The members whose machines have failed, and stay off while they are being replaced."""
        self._listed_index = 0
        self._first = tuple(first)
        self._numbers = count(1)
        addresses = {name: self.new_address(name) for name in world.names}
        for name, node in world.nodes.items():
            node.peers = self._first if name in first else ()
            others = {each: addresses[each] for each in node.peers if each != name}
            node.addresses = Addresses(addresses[name], others)
        world.shared.applied_log.listeners.append(self._on_applied)

    def new_address(self, name: str) -> str:
        """Return an address that has never been used."""
        return f"{name.lower()}{next(self._numbers)}:4380"

    @property
    def members(self) -> list[str]:
        """The names of all voters and learners."""
        return [peer.name for peer in self.listed.peers] or [*self._first]

    @property
    def voters(self) -> set[str]:
        """The names of the voters."""
        return voters(self.listed) or {*self._first}

    def fewest_voters(self) -> int:
        """Return the smallest number of voters in the applied or any pending configuration.

        A removal whose outcome is unknown is in effect on every node whose log contains it.
        """
        sizes = [len(self.voters)]
        for name in self.voters:
            node = self.world[name]
            log = node.process.log if node.process else stored_log(node.disk, name)
            for entry in log.between(max(self._listed_index + 1, log.first_index), log.last_index):
                _, listed = members_in(payload_of(entry.command)) or ({}, ())
                if listed:
                    sizes.append(sum(not peer.is_learner for peer in listed))
        return min(sizes)

    @property
    def awaited(self) -> set[str]:
        """The names of the new members of all unfinished replacements."""
        return {each.new for each in self.listed.replacements}

    @property
    def free(self) -> list[str]:
        """The names that a new member can have."""
        taken = {*self.members, *self.awaited}
        return [name for name in self.world.names if name not in taken]

    def _on_applied(self, applied: AppliedEntry) -> None:
        for command, result in zip(applied.entry.commands, applied.results, strict=True):
            if isinstance(command, Configure):
                self._check(command)
                self._configure(command, applied.index)
            elif isinstance(command, Bootstrap) and not self.disks:
                self.disks = {member.name: member.disk_id for member in command.members}
            elif isinstance(command, MemberDisk) and not isinstance(result, Refused):
                self._record(command.member)

    def _configure(self, new: Configure, index: int) -> None:
        before, names = self.listed, self.members
        self.listed, self._listed_index = new, index
        self.world.shared.trace(f"entry {index}: {new}")
        for name in {*names} - {*self.members}:
            self.former_members.add(name)
            self.disks.pop(name, None)
            self.world[name].replaced = False
        for listener in self.listeners:
            listener(before, new, index)

    def _record(self, member: Member) -> None:
        self.disks[member.name] = member.disk_id
        owner = self.old_machine_of(member.name)
        self.world.shared.trace(f"{member} is recorded: {owner.machine if owner else member.name}")
        if member.disk_id:
            self.world[member.name].replaced = owner is not None
        address = next((it.address for it in self.listed.peers if it.name == member.name), "")
        if owner and owner in self.erased and address not in ("", owner.addresses.own):
            detail = f"{owner.machine} is empty, and the log has {member.name} at {address}"
            self.world.invariants.report("former-machine-recorded", detail)
        self.erased -= {owner}

    def old_machine_of(self, name: str) -> SimulatedNode | None:
        """If the disk that the log records for a member is in one of the member's former machines,
        and not in its current machine, return that former machine. Otherwise return None.
        """
        recorded = self.disks.get(name)
        if recorded in disk_ids(self.world[name].disk):
            return None
        namesakes = [old for old in self.world.old_machines.values() if old.name == name]
        return next((old for old in namesakes if recorded in disk_ids(old.disk)), None)

    def bring_back(self, name: str) -> None:
        """Start the machine of a dead member again, unless a new machine has taken its name."""
        if name not in self.dead or name not in self.world.nodes:
            return
        self.dead.remove(name)
        self.in_use.add(name)
        if self.world[name].process is None and self.world[name].start():
            self.world.shared.trace(f"{name} comes back")
            if name not in self.members:
                self.world.shared.count("removed_members_revived")

    def _check(self, new: Configure) -> None:
        shared, names = self.world.shared, {peer.name for peer in new.peers}
        if new.generation != self.listed.generation + 1 or len(voters(new) ^ self.voters) > 1:
            shared.invariants.report("two-changes-at-once", f"{new} follows {self.listed}")
        if not voters(new) <= {*self.members}:
            shared.invariants.report("voter-at-once", f"{new} follows {self.listed}")
        for what, changed in (
            ("learners_added", names - {*self.members}),
            ("promotions", voters(new) - self.voters),
            ("removals", {*self.members} - names),
        ):
            for _ in changed:
                shared.count(what)

    def boot(self) -> None:
        """Start the initial members, and wait until the log contains their addresses."""
        for name in self._first:
            self.world[name].start()
        self.world.until(lambda: all(self.world[it].ledger.state.cluster_id for it in self._first))
        self.world.until(lambda: self.listed.generation)

    def join(self, name: str, member: str) -> str:
        """Prepare a machine to join the cluster through `member`: erase its disk, set `--join`, and
        assign a new address. Return that address.
        """
        node = self.world[name]
        self.world.wipe(name)
        node.peers, node.rejoin = (), True
        node.addresses = Addresses(self.new_address(name), join=self.world[member].addresses.own)
        self.in_use.add(name)
        self.dead.discard(name)
        return node.addresses.own

    def ask(self, at: str, change: Change) -> list[Answer | RequestFailure | Refused]:
        """Send one membership change request to a node. Return an empty list, to which the outcome
        is appended when the request completes.
        """
        node, outcomes = self.world[at], list[Answer | RequestFailure | Refused]()

        def submit() -> None:
            store = application(node)
            present = store.machine.store.configuration
            wanted = change(present)
            if isinstance(wanted, Refused):
                outcomes.append(wanted)
            elif wanted != present:
                store.submit(wanted, store.now() + DEADLINE, outcomes.append)

        node.post(submit)
        return outcomes

    def add(self, at: str, *names: str) -> list[Answer | RequestFailure | Refused]:
        """Ask node `at` to add the named machines as learners."""
        addresses = {name: self.world[name].addresses.own for name in names}
        return self.ask(at, partial(with_learners, addresses=addresses))

    def remove(self, at: str, name: str) -> list[Answer | RequestFailure | Refused]:
        """Ask node `at` to remove a member, even if only one voter would remain."""
        return self.ask(at, partial(without, name=name, allow_single=True))

    def repeat_until(self, ask: Callable[[str], object], done: Callable[[], object]) -> None:
        """Send a request to the current leader repeatedly, until `done()` is true."""
        world = self.world
        end = world.now + PATIENCE
        while not done():
            assert world.now < end, f"not done; {world.summary()}"
            if (leader := world.leader()) is not None:
                ask(leader)
            world.run(0.05)

    def grow(self, *names: str) -> None:
        """Start new nodes, add them to the cluster, and wait until they are voters."""
        for name in names:
            self.join(name, self.world.leader() or min(self.voters))
            self.world[name].start()
        self.repeat_until(lambda at: self.add(at, *names), lambda: {*names} <= self.voters)

    def shrink(self, name: str) -> None:
        """Remove a member."""
        self.repeat_until(lambda at: self.remove(at, name), lambda: name not in self.members)

    def is_recorded(self, names: Collection[str]) -> bool:
        """Return whether the log contains the current addresses of the named members."""
        wanted = (peer for peer in self.listed.peers if peer.name in names)
        return all(peer.address == self.world[peer.name].addresses.own for peer in wanted)
