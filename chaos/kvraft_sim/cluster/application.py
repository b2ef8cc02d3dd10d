"""The real replica and state machine, as the application of a simulated node."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from kvraft.consensus.interface import (
    Applied,
    BarrierDone,
    Consensus,
    Failure,
    Loading,
    ProposeDone,
)
from kvraft.core.format.access_commands import RECOVERY, Mode
from kvraft.core.format.commands import As, Bootstrap, CompareAndSet, Entry, Expect, Outcome, Put
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import CasResult, Refused, Result
from kvraft.core.machine import EntryResult
from kvraft.core.tables.history import Revision
from kvraft.core.view import StoreView
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Done, RequestFailure
from kvraft.replica.replica import Environment, OwnCommand, Replica
from kvraft.replica.writes.batcher import InFlightEntry
from kvraft_sim.cluster.applied_log import HASH_EVERY, AppliedLog
from kvraft_sim.cluster.ledger import Command
from kvraft_sim.cluster.old_release import OldCore, Release

PATIENCE = 2.0
"""Timeout of a client request, in seconds."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The server's size and time limits. Simulations lower the limits so that a run reaches them
    within a few seconds.
    """

    apply: ApplyLimits = field(default_factory=ApplyLimits)
    replica: ReplicaLimits = field(default_factory=ReplicaLimits)


WIDE = Bounds()


class Registers:
    """Read-only view of the store, with keys and values as strings."""

    def __init__(self, store: StoreView) -> None:
        self._store = store

    def get(self, key: str) -> str | None:
        """Return a key's value, or None if the key does not exist."""
        found = self._store.keys.entry(key.encode())
        return None if found is None else found.value.decode()


@dataclass(frozen=True, slots=True)
class View:
    """Exposes the real state machine through the same attributes as the minimal test state machine,
    so that the checks work with both.
    """

    history: list[int]
    registers: Registers
    cluster_id: int
    disks: dict[str, int]


class Store(Replica):
    """The real kvraft replica, wrapped in the same interface as the minimal test state machine
    (`Ledger`).
    """

    def __init__(
        self,
        name: str,
        environment: Environment,
        consensus: Consensus,
        *,
        make_room: Callable[[], None],
        applied_log: AppliedLog,
        snapshot_bytes: int,
        bounds: Bounds = WIDE,
        release: Release | None = None,
        requires_access: bool = False,
        on_results: Callable[[Sequence[Result]], None] = lambda _: None,
    ) -> None:
        """Create the replica. It takes a snapshot after every `snapshot_bytes` of log. If `release`
        is given, the node also runs that older release's state machine. `on_results` is called for
        each applied entry.
        """
        limits = replace(bounds.replica, snapshot_log_bytes=snapshot_bytes)
        super().__init__(
            name,
            environment,
            consensus,
            election_ms=500,
            limits=limits,
            make_room=make_room,
            requires_access=requires_access,
        )
        self._apply_limits = bounds.apply
        self._applied_log, self._on_results = applied_log, on_results
        self._old = None if release is None else OldCore(release, name, applied_log)
        self.history: list[int] = []
        """The IDs of the applied operations, in order."""
        self.applied_from = 0
        self.leading: list[int] = []
        self.served: dict[str, object] = {}
        """The watch streams and lock streams that this process is serving to clients, by name."""

    @property
    def state(self) -> View:
        """A read-only view of the replicated state, for the invariant checks and the simulated
        clients.
        """
        disks = {name: member.disk_id for name, member in self.store.members.items()}
        return View(self.history, Registers(self.store), self.store.cluster_id, disks)

    @property
    def is_applying(self) -> bool:
        """Whether a large command is in progress, so that the state cannot be hashed."""
        return self._large.is_applying

    def _end_entry(
        self,
        payload: bytes,
        begun: float,
        flight: InFlightEntry | None,
        batch: EntryResult,
        changes: Sequence[Revision],
    ) -> None:
        """Publish an applied entry, and check that the results match those of the other nodes."""
        applied_log, index = self._applied_log, self.store.index
        applied = applied_log.at.get(index)
        super()._end_entry(payload, begun, flight, batch, changes)
        self._on_results(batch.results)
        if applied is None:
            self.history += applied_log.write(index, payload, batch, self.machine)
        else:
            applied_log.compare(self.name, index, payload, batch, self.machine)
            self.history += applied_log.order[len(self.history) : applied.identities]
        if self._old is not None:
            self._old.apply(index, payload, batch.results)
        if index % HASH_EVERY == 0 or index in applied_log.marked:
            self.compare_state()

    def _decode(self, payload: bytes) -> Entry:
        return self._applied_log.entry(payload)

    def _submit_own(self, command: OwnCommand, done: Done) -> None:
        if isinstance(command, Bootstrap):
            command = replace(command, limits=self._apply_limits)
        super()._submit_own(command, done)

    def compare_state(self) -> None:
        """Check that this node's state matches the other nodes' state at the same index."""
        self._applied_log.compare_state(self.name, self.machine)
        if self._old is not None:
            self._old.compare_state(self.machine)

    def adopt(self, loading: Loading, index: int) -> None:
        """Install a loaded snapshot, and restore the list of applied operation IDs up to the
        snapshot's index.
        """
        super().adopt(loading, index)
        if self._old is not None:
            self._old.load(self.machine)
        self.applied_from = index
        applied = self._applied_log.at.get(self.store.index)
        count = 0 if applied is None else applied.identities
        self.history = self._applied_log.order[:count]
        if applied is not None:
            self.compare_state()

    def on_leading(self, term: int) -> None:
        """Record the term in which this node became leader."""
        super().on_leading(term)
        self.leading.append(term)

    def propose(self, command: Command, done: ProposeDone) -> None:
        """Submit a command as a client of this node would. A follower forwards it to the leader."""
        key, value = command.key.encode(), (command.value or "").encode()
        asked: Put | CompareAndSet = Put(key, value)
        if command.kind == "cas":
            old = command.expected
            expect = Expect(absent=True) if old is None else Expect(value=old.encode())
            asked = CompareAndSet(key, value, expect)

        def settled(outcome: Answer | RequestFailure) -> None:
            done(_outcome(outcome))

        is_closed = self.store.access.mode is Mode.ON
        self.submit(As(RECOVERY, asked) if is_closed else asked, self.now() + PATIENCE, settled)

    def barrier(self, done: BarrierDone) -> None:
        """Request a read barrier, as the server does before it serves a linearizable read."""

        def settled(denied: RequestFailure | None) -> None:
            done(None if denied is None else Failure.NO_QUORUM)

        self.read_barrier(self.now() + PATIENCE, settled)

    def snapshot(self) -> None:
        """Take a snapshot now."""
        self.take_snapshot(self.now() + PATIENCE, lambda _: None)


def _outcome(outcome: Answer | RequestFailure) -> Applied | Failure:
    if isinstance(outcome, RequestFailure):
        unknown = outcome.outcome is Outcome.UNKNOWN
        return Failure.LEADERSHIP_LOST if unknown else Failure.NO_QUORUM
    if isinstance(outcome.result, Refused):
        return Failure.NO_QUORUM
    succeeded = not isinstance(outcome.result, CasResult) or outcome.result.succeeded
    return Applied(outcome.index, succeeded)
