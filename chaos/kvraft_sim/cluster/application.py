"""The two state machines that a simulated node can run on top of Raft: a minimal key-value store
for tests (the ledger), or the real kvraft state machine.
"""

import importlib
import json
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from zlib import crc32

from kvraft.consensus.interface import (
    Applied,
    BarrierDone,
    Consensus,
    Failure,
    Fitness,
    Loading,
    ProposeDone,
    SnapshotSource,
)
from kvraft.core.format.access_commands import RECOVERY, Mode
from kvraft.core.format.commands import As, Bootstrap, CompareAndSet, Entry, Expect, Outcome, Put
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.results import CasResult, Refused, Result
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.machine import EntryResult, StateMachine
from kvraft.core.tables.history import Revision
from kvraft.core.view import StoreView
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Done, RequestFailure
from kvraft.replica.replica import Environment, OwnCommand, Replica
from kvraft.replica.writes.batcher import InFlightEntry
from kvraft_sim.cluster.applied_log import HASH_EVERY, AppliedLog

# -- The ledger: registers, the order of applied operations, and the members
#
# The ledger replaces the real replica and state machine, so that consensus is tested in isolation.
# It records the IDs of applied operations, so a divergence between nodes is detected immediately.


BLOCK_BYTES = 400
"""Snapshot block size. It is small so that even short runs produce snapshots with many blocks."""


@dataclass(frozen=True, slots=True)
class Command:
    """A command for the minimal test state machine, as stored in a Raft log entry."""

    kind: str
    """The command type: "write", "cas" (compare-and-set), "bootstrap", or "disk" (which records the
    IDs of members' data directories).
    """
    identity: int = 0
    key: str = ""
    expected: str | None = None
    value: str | None = None
    members: tuple[tuple[str, int], ...] = ()

    def encode(self) -> bytes:
        """Encode the command as the payload of a log entry."""
        fields = [self.kind, self.identity, self.key, self.expected, self.value]
        return json.dumps([*fields, self.members], separators=(",", ":")).encode()


def decode(payload: bytes) -> Command:
    """Decode the payload of a log entry into a command."""
    kind, identity, key, expected, value, members = json.loads(payload)
    return Command(kind, identity, key, expected, value, tuple(map(tuple, members)))


@dataclass(slots=True)
class State:
    """The replicated state."""

    index: int = 0
    registers: dict[str, str | None] = field(default_factory=dict)
    history: list[int] = field(default_factory=list)
    cluster_id: int = 0
    disks: dict[str, int] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Return the canonical encoding of the state."""
        fields = [self.index, self.registers, self.history, self.cluster_id, self.disks]
        return json.dumps(fields, separators=(",", ":")).encode()


class LedgerLoading:
    """Loads a snapshot incrementally, without touching the live state."""

    def __init__(self, source: SnapshotSource, slice_bytes: int) -> None:
        self._source = source
        self._slice_bytes = slice_bytes
        self._data = bytearray()
        self.state: State | None = None

    def step(self) -> bool:
        """Read the next part of the snapshot, and return True when loading is complete. Raises
        ValueError if the snapshot is malformed.
        """
        block = self._source.read(len(self._data), self._slice_bytes)
        self._data += block
        if block:
            return False
        self.state = State(*json.loads(bytes(self._data)))
        return True


class Ledger:
    """A minimal key-value state machine, used to test consensus without the real state machine."""

    def __init__(
        self,
        name: str,
        after: Callable[[float, Callable[[], None]], None],
        wake: Callable[[], None],
    ) -> None:
        """Create the test state machine. `after` schedules a callback in this process, and `wake`
        requests an event loop iteration.
        """
        self.name = name
        self.state = State()
        self.applied_from = 0
        """Log index of the snapshot that this process most recently loaded or installed."""
        self.leading: list[int] = []
        """The terms in which this process was the leader."""
        self.led_at: list[tuple[int, int]] = []
        """The term and the applied index at each moment when this process became leader."""
        self.join_requests = 0
        self.has_waiters = True
        """Whether a follower applies each entry promptly, as it does for a watcher."""
        self.snapshot_every = 0
        """Number of log entries between snapshots; 0 disables automatic snapshots."""
        self.slice_bytes = 16 * BLOCK_BYTES
        """Number of snapshot bytes to load per event loop iteration."""
        self.new_cluster_id = 1
        self.version = NEWEST_VERSION
        """The cluster's protocol version."""
        self._snapshotting = False
        self._snapshots_asked: list[Callable[[int], None]] = []
        self._snapshot_index = 0
        """Log index of the last snapshot that this process started."""
        self._after = after
        self._wake = wake
        self._engine: Consensus | None = None
        self._joining: set[tuple[str, int]] = set()

    def connect(self, engine: Consensus) -> None:
        self._engine = engine

    @staticmethod
    def members_in(payload: memoryview) -> tuple[dict[str, int], tuple[()]] | None:
        """If a log entry records the IDs of members' data directories, return those IDs by member
        name. Otherwise return None. This test state machine never adds or removes members.
        """
        is_disk = bytes(payload[:7]) == b'["disk"'
        return (dict(decode(bytes(payload)).members), ()) if is_disk else None

    def apply(self, index: int, payload: bytes) -> object:
        """Apply one committed entry."""
        state = self.state
        assert index > state.index, f"entry {index} applied after {state.index}"
        state.index = index
        command = decode(payload)
        if command.kind in ("bootstrap", "disk"):
            return self._apply_members(command)
        state.history.append(command.identity)
        if command.kind == "cas" and state.registers.get(command.key) != command.expected:
            return False
        state.registers[command.key] = command.value
        return True

    def _apply_members(self, command: Command) -> bool:
        state = self.state
        if command.kind == "disk":
            state.disks.update(command.members)
        elif not state.cluster_id:
            state.cluster_id = command.identity
            state.disks.update(command.members)
        self._publish_members()
        return True

    def _publish_members(self) -> None:
        if self._engine is not None and self.state.cluster_id:
            disks = {name: disk_id for name, disk_id in self.state.disks.items() if disk_id}
            self._engine.set_members(self.state.cluster_id, disks, self.version)

    def begin_load(self, source: SnapshotSource) -> LedgerLoading:
        return LedgerLoading(source, self.slice_bytes)

    def adopt(self, loading: object, index: int) -> None:
        """Replace the current state with the loaded snapshot."""
        assert isinstance(loading, LedgerLoading)
        assert loading.state is not None
        assert loading.state.index <= index
        self.state = loading.state
        self.applied_from = index
        self._publish_members()

    def on_leading(self, term: int) -> None:
        """Record the term in which this node became leader. If the cluster is new, bootstrap it
        once the peers have reported the IDs of their data directories.
        """
        assert self._engine is not None
        self.leading.append(term)
        self.led_at.append((term, self._engine.status().applied_index))
        self._joining.clear()
        if not self.state.cluster_id:
            self._bootstrap(term, tries=10)

    def _bootstrap(self, term: int, tries: int) -> None:
        engine = self._engine
        assert engine is not None
        if self.state.cluster_id or not self.leading or engine.status().term != term:
            return
        known = engine.known_peers()
        if tries and len(known) <= len(engine.status().peers):
            self._after(0.05, lambda: self._bootstrap(term, tries - 1))
            return
        members = tuple(sorted((name, hello.disk_id) for name, hello in known.items()))
        bootstrap = Command("bootstrap", self.new_cluster_id, members=members)
        self.propose(bootstrap, lambda _: None)

    def on_following(
        self, leader: str | None, term: int, reason: str, silent_s: float = 0.0
    ) -> None:
        """Do nothing, because the consensus engine itself fails the pending proposals."""

    def on_join_request(self, name: str, disk_id: int, command_version: int) -> None:
        """Propose a log entry that records the ID of a rejoining node's new data directory, unless
        the same proposal is already pending.
        """
        del command_version
        assert self._engine is not None
        self.join_requests += 1
        if not self.state.cluster_id or (name, disk_id) in self._joining:
            return
        self._joining.add((name, disk_id))

        def settled(outcome: Applied | Failure) -> None:
            if isinstance(outcome, Failure):
                self._joining.discard((name, disk_id))

        self.propose(Command("disk", members=((name, disk_id),)), settled)

    def on_new_disks(self, disks: Mapping[str, int]) -> None:
        """Propose a log entry that assigns new IDs to the members' data directories."""
        self.propose(Command("disk", members=tuple(sorted(disks.items()))), lambda _: None)

    def fitness(self, name: str) -> Fitness:
        """Return the defaults, because this test state machine exchanges no status reports."""
        del name
        return Fitness()

    def on_peer_message(self, peer: str, payload: bytes) -> None:
        """Do nothing, because this test state machine does not forward requests between nodes."""

    def on_peer_lost(self, peer: str) -> None:
        """Do nothing, because this test state machine does not forward requests between nodes."""

    def propose(self, command: Command, done: ProposeDone) -> None:
        assert self._engine is not None
        self._engine.propose(command.encode(), done)
        self._wake()

    def barrier(self, done: BarrierDone) -> None:
        """Request a read barrier, and call `done` when a linearizable read is safe or has
        failed.
        """
        assert self._engine is not None
        self._engine.read_barrier(done)
        self._wake()

    @property
    def history(self) -> list[int]:
        """The IDs of the applied operations, in order."""
        return self.state.history

    def expire(self) -> None:
        """Do nothing, because requests to this test state machine have no deadlines."""

    def tick(self) -> None:
        """Take a snapshot if enough entries were applied since the last one."""
        wanted = self.snapshot_every or self._snapshots_asked
        if not wanted or self._snapshotting or self._engine is None:
            return
        count = self.state.index - max(self._snapshot_index, self.applied_from)
        if self._snapshots_asked or count >= self.snapshot_every:
            self.snapshot()

    def take_snapshot(self, deadline: float, done: Callable[[int], None]) -> None:
        """Request a snapshot in the next loop iteration."""
        del deadline
        self._snapshots_asked.append(done)
        self._wake()

    def snapshot(self) -> None:
        """Write a snapshot of the current state, block by block."""
        assert self._engine is not None
        self._snapshotting = True
        self._snapshot_index, sink = self._engine.begin_snapshot()
        data = self.state.encode()
        for offset in range(0, len(data), BLOCK_BYTES):
            sink.write(data[offset : offset + BLOCK_BYTES])
        asked, self._snapshots_asked = self._snapshots_asked, []

        def committed() -> None:
            self._snapshotting = False
            for done in asked:
                done(self._snapshot_index)

        sink.commit(committed)


# -- An older release's state machine, run alongside the current one


class Release:
    """The `kvraft.core` package of an older release, imported alongside the current version."""

    def __init__(self, source: Path) -> None:
        """Import the release from `source`, the directory that contains its `kvraft` package."""
        core = source / "kvraft" / "core"
        files = [file.relative_to(core) for file in core.rglob("*.py")]
        if not files:
            raise FileNotFoundError(f"{source} contains no kvraft/core")
        # Python caches modules by name, so each source directory needs its own package name.
        alias = f"kvraft_released_{crc32(bytes(source.resolve())):08x}"
        with TemporaryDirectory() as folder:
            package = Path(folder, alias)
            for file in files:
                text = (core / file).read_text("utf-8").replace("kvraft.core", alias)
                (package / file).parent.mkdir(parents=True, exist_ok=True)
                (package / file).write_text(text, "utf-8")
            sys.path.insert(0, folder)
            try:
                names = [
                    ".".join(it.with_suffix("").parts) for it in files if it.stem != "__init__"
                ]
                self._modules = {name: importlib.import_module(f"{alias}.{name}") for name in names}
            finally:
                sys.path.remove(folder)
        self.version: int = self.NEWEST_VERSION
        """The newest cluster version that the release supports."""

    def __getattr__(self, name: str) -> Any:
        """Look up a function or class in the older release."""
        found = [vars(module)[name] for module in self._modules.values() if name in vars(module)]
        if not found:
            raise AttributeError(name)
        return found[0]


def _comparable(results: Sequence[Result]) -> str:
    """Format results as text, without the names of enum classes, which releases may change."""
    return re.sub(r"(?<==<)\w+\.", "", repr(results))


class OldCore:
    """An older release's state machine, which applies the same entries as the current version so
    that their results can be compared.
    """

    def __init__(self, release: Release, name: str, applied_log: AppliedLog) -> None:
        self._release, self._name, self._applied_log = release, name, applied_log
        self._machine = release.StateMachine()

    def apply(self, index: int, payload: bytes, results: Sequence[Result]) -> None:
        """Apply a log entry, and report any difference from the current version's results."""
        entry = self._release.decode_entry(payload)
        old_results = self._machine.apply_whole(index, entry).results
        if _comparable(old_results) != _comparable(results):
            detail = f"{self._name}, an older node, has other results at entry {index}"
            self._applied_log.report("release-divergence", detail)

    def load(self, machine: StateMachine) -> None:
        """Load a snapshot written by the current version into the old state machine."""
        loader = self._release.StateLoader()
        loader.feed(encoded(machine))
        self._machine = loader.finish()

    def compare_state(self, machine: StateMachine) -> None:
        """Check that the old and the current state machine produce identical snapshots."""
        if encoded(self._machine) != encoded(machine):
            detail = (
                f"{self._name}, an older node, has another state at entry {machine.store.index}"
            )
            self._applied_log.report("release-divergence", detail)


def encoded(machine: Any) -> bytes:
    """Serialize a state machine in the snapshot format."""
    frozen = machine.freeze()
    try:
        return b"".join(frozen.blocks())
    finally:
        frozen.release()


# -- The real replica and state machine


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
