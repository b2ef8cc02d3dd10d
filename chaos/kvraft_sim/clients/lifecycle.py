"""Starts, crashes and restarts the simulated clients, and checks their results after the run."""

from collections.abc import Sequence
from functools import partial

from kvraft.core.machine import StateMachine
from kvraft_sim.checks.leases import SAMPLE, Availability, LeaseChecks
from kvraft_sim.checks.model import ModelChecks
from kvraft_sim.clients.locks import (
    COUNTER,
    MIX,
    LockHolder,
    LockWorkload,
    UnreleasedLocks,
)
from kvraft_sim.clients.mutations import MutationSender, UnresolvedRequests
from kvraft_sim.clients.random_operations import (
    ACCOUNTS,
    DEPOSIT,
    Numbers,
    RandomOperations,
    RunRecords,
    draw_profile,
)
from kvraft_sim.clients.watches import Bookmark, ClientWatch
from kvraft_sim.cluster.applied_log import AppliedEntry, MutationTally
from kvraft_sim.cluster.client_process import ClientProcess
from kvraft_sim.cluster.handlers import application
from kvraft_sim.cluster.nemesis import CLIENTS
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.randomness import RandomStream

LEVEL = 10.0
"""Seconds within which all nodes of an idle cluster must reach the same applied index."""


class Clients:
    """All simulated clients of a run, and the responses that they received.

    Create this object before the first log entry is applied, because it maintains a reference model
    of the store that must see every entry.
    """

    def __init__(
        self, world: World, seed: int, horizon: float, names: Sequence[str] = CLIENTS
    ) -> None:
        """Prepare the clients listed in `names`. Even if `names` is empty, every applied log entry
        is checked against the reference model of the store.
        """
        self._world = world
        self._names = names
        self._seed = seed
        self._horizon = horizon
        self._lives = 0
        applied_log = world.shared.applied_log
        self.tally = MutationTally(applied_log)
        self._availability = Availability(world.nodes)
        self.model = ModelChecks(applied_log)
        self.watch = LeaseChecks(applied_log, self._availability, self.model.model)
        applied_log.listeners += [self.model.on_applied, self.watch.on_applied]
        applied_log.listeners.append(partial(check_sums, self.model))
        bounds = world.settings.bounds
        profile = draw_profile(seed)
        self._lock_kinds = RandomStream(seed, "locking").mix(MIX)
        numbers = Numbers(RandomStream(seed, "values"), profile.large)
        self._records = RunRecords(self.tally, self.watch, self.model, numbers, bounds, profile)
        self._notebooks = {name: UnresolvedRequests() for name in CLIENTS}
        self._bookmarks = {name: Bookmark() for name in CLIENTS}
        self._watching: dict[str, ClientWatch] = {}
        self._running: dict[str, RandomOperations] = {}
        self._lock_notes = {name: (UnresolvedRequests(), UnreleasedLocks()) for name in CLIENTS}
        self._locking: dict[str, tuple[LockWorkload, MutationSender]] = {}
        self.crashes = 0
        for name in CLIENTS:
            world.front.add_client(name)

    @property
    def done(self) -> int:
        """Number of operations that received a response."""
        return self.tally.done

    @property
    def undecided(self) -> int:
        """Number of keys for which the consistency check was inconclusive. This is always 0,
        because the checks for these clients never time out.
        """
        return 0

    def prepare(self) -> None:
        """Do nothing: these clients need no preparation."""

    def start(self) -> None:
        """Start all clients. They stop when the fault injection phase is over."""
        world = self._world
        for name in self._names:
            self._start(name)
        self._sample_availability()
        world.front.crash_client = self.crash
        world.scheduler.after(self._horizon, self._stop)

    def _start(self, name: str) -> None:
        world = self._world
        self._lives += 1
        rng = RandomStream(self._seed, f"client {name} {self._lives}")
        process = ClientProcess(name, world.scheduler, world.front, rng)
        window = self._records.bounds.apply.session_window
        sending = MutationSender(
            process, self.tally, self._notebooks[name], now=lambda: world.now, window=window
        )
        workload = RandomOperations(process, self._records, sending)
        self._running[name] = workload
        watching = ClientWatch(process, self.model, self._bookmarks[name], self._records.bounds)
        self._watching[name] = watching
        watching.stopped = self._horizon <= 0.0
        process.begin(watching.run())
        workload.start()
        self._start_locking(name)

    def _start_locking(self, name: str) -> None:
        """Start a second process that runs the client's lock operations. This process has its own
        random number stream.
        """
        world = self._world
        rng = RandomStream(self._seed, f"locks {name} {self._lives}")
        process = ClientProcess(name, world.scheduler, world.front, rng)
        window = self._records.bounds.apply.session_window
        kept, open_locks = self._lock_notes[name]
        sending = MutationSender(
            process, self.tally, kept, now=lambda: world.now, window=window, task="/locks"
        )
        holder = LockHolder(process, sending, open_locks, (self.model, self.watch))
        locking = LockWorkload(holder, self._lives, self._lock_kinds)
        self._locking[name] = locking, sending
        locking.start()

    def crash(self, name: str, seconds: float) -> None:
        """Kill a client, and restart it without its in-memory state after `seconds`."""
        workload = self._running.pop(name, None)
        if workload is None:
            return
        self.crashes += 1
        workload.crash()
        locking, sending = self._locking.pop(name)
        locking.crash()
        self.tally.crash(sending.crash())
        self._world.scheduler.after(seconds, lambda: self._return(name))

    def _return(self, name: str) -> None:
        if self._horizon > 0.0:
            self._start(name)

    def _stop(self) -> None:
        self._horizon = 0.0
        for workload in self._running.values():
            workload.stop()
        for locking, _ in self._locking.values():
            locking.stop()
        for watching in self._watching.values():
            watching.stopped = True

    def _sample_availability(self) -> None:
        self._availability.sample(self._world.now)
        self._world.scheduler.after(SAMPLE, self._sample_availability)

    def judge(self) -> None:
        """Compare the responses that clients received with the state of the recovered cluster."""
        world = self._world
        machines = level(world)
        for name, machine in machines.items():
            self.tally.check_durable(name, machine.store.index)
            world.shared.applied_log.compare_state(name, machine)
        if machines:
            machine = next(iter(machines.values()))
            self.model.check_state(machine.store)
            self._check_watches()
        self.watch.judge()
        self._check_mutations()

    def _check_mutations(self) -> None:
        """Check how often each mutation was applied. The simulation must not run afterwards."""
        self.tally.check()

    def _check_watches(self) -> None:
        """Check that every watch catches up with the latest revision within the time limit."""
        world = self._world
        marks = [self._bookmarks[name] for name in self._running]
        end = world.now + LEVEL
        while not all(self._has_caught_up(mark) for mark in marks) and world.now < end:
            world.run(0.1)
        for mark in marks:
            if mark.subscription is None or mark.position is None or mark.position.through is None:
                world.invariants.report("watch-behind", "a watch never began")
            else:
                mark.subscription.check_end(mark.position.through)

    def _has_caught_up(self, mark: Bookmark) -> bool:
        through = None if mark.position is None else mark.position.through
        return (
            mark.subscription is not None and through is not None and through >= self.model.newest
        )


def check_sums(model: ModelChecks, applied: AppliedEntry) -> None:
    """Check the application-level invariants: transfers preserve the total balance, no account is
    overdrawn, and no increment made under a lock is lost.
    """
    report = model.applied_log.report
    for change in applied.changes:
        entries = model.model.entries_at(change.revision)
        balances = [int(entries[key].value) if key in entries else 0 for key in ACCOUNTS]
        if any(balances) and (sum(balances) != DEPOSIT * len(ACCOUNTS) or min(balances) < 0):
            report("bank-sum", f"{balances} at revision {change.revision}")
        for key, after, before, _ in change.events:
            if key == COUNTER and after is not None:
                count = 0 if before is None else int(before[0])
                if int(after[0]) != count + 1:
                    report("increment-lost", f"{after[0]!r} follows {count}: entry {applied.index}")


def level(world: World) -> dict[str, StateMachine]:
    """Wait until all nodes reach the same applied index, and return their state machines. Report a
    violation on timeout.
    """
    end = world.now + LEVEL
    while True:
        nodes = [node for node in world.nodes.values() if node.process is not None]
        machines = {node.name: application(node).machine for node in nodes}
        is_level = len({machine.store.index for machine in machines.values()}) == 1
        if is_level and len(machines) == len(world.nodes):
            return machines
        if world.now > end:
            world.invariants.report("no-convergence", f"not level: {world.summary()}")
            return {}
        world.run(0.05)
