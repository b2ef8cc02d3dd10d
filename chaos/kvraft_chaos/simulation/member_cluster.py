"""A simulated cluster whose members change, and the requests that an operator sends to it."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import count

from kvraft.consensus.membership.addresses import Addresses
from kvraft.core.commands import Configure
from kvraft.core.members import voters, with_learners, without
from kvraft.core.results import Refused
from kvraft.replica.outcomes import Answer, Denied
from kvraft_chaos.simulation.application import PATIENCE as DEADLINE
from kvraft_chaos.simulation.applied_log import AppliedEntry
from kvraft_chaos.simulation.campaign import PATIENCE
from kvraft_chaos.simulation.client_process import application
from kvraft_chaos.simulation.world import World

Change = Callable[[Configure], Configure | Refused]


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

    def _on_applied(self, applied: AppliedEntry) -> None:
        for command in applied.entry.commands:
            if isinstance(command, Configure):
                self._check(command)
                self.listed = command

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
        return node.addresses.own

    def ask(self, at: str, change: Change) -> list[Answer | Denied | Refused]:
        """Send one membership change request to a node. Return an empty list, to which the outcome
        is appended when the request completes.
        """
        node, outcomes = self.world[at], list[Answer | Denied | Refused]()

        def submit() -> None:
            store = application(node)
            present = store.machine.configuration
            wanted = change(present)
            if isinstance(wanted, Refused):
                outcomes.append(wanted)
            elif wanted != present:
                store.submit(wanted, store.now() + DEADLINE, outcomes.append)

        node.post(submit)
        return outcomes

    def add(self, at: str, *names: str) -> list[Answer | Denied | Refused]:
        """Ask node `at` to add the named machines as learners."""
        addresses = {name: self.world[name].addresses.own for name in names}
        return self.ask(at, partial(with_learners, addresses=addresses))

    def remove(self, at: str, name: str) -> list[Answer | Denied | Refused]:
        """Ask node `at` to remove a member, even if only one voter would remain."""
        return self.ask(at, partial(without, name=name, allow_single=True))

    def insist(self, ask: Callable[[str], object], done: Callable[[], object]) -> None:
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
        self.insist(lambda at: self.add(at, *names), lambda: {*names} <= self.voters)

    def shrink(self, name: str) -> None:
        """Remove a member."""
        self.insist(lambda at: self.remove(at, name), lambda: name not in self.members)

    def is_recorded(self, names: Collection[str]) -> bool:
        """Return whether the log contains the current addresses of the named members."""
        wanted = (peer for peer in self.listed.peers if peer.name in names)
        return all(peer.address == self.world[peer.name].addresses.own for peer in wanted)
