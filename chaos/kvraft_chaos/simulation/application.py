"""The application above consensus in a simulated node: a small ledger, or the real replica and
core.
"""

import importlib
import json
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from kvraft.consensus.interface import (
    Application,
    Applied,
    BarrierDone,
    Consensus,
    Failure,
    Loading,
    ProposeDone,
    SnapshotSource,
)
from kvraft.core.commands import (
    Bootstrap,
    CompareAndSet,
    Entry,
    Expect,
    Outcome,
    Put,
)
from kvraft.core.limits import ApplyLimits
from kvraft.core.machine import StateMachine
from kvraft.core.results import CasResult, Refused, Result
from kvraft.core.versions import NEWEST_VERSION
from kvraft.replica.batcher import AppliedBatch
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Denied, Done
from kvraft.replica.replica import Environment, OwnCommand, Replica
from kvraft_chaos.simulation.applied_log import HASH_EVERY, AppliedLog

# -- The ledger: registers, the order of applied operations, and the members
#
# It replaces the replica and the core to test consensus by itself. Its history of operation IDs
# shows a divergence at the step in which it happens.


BLOCK_BYTES = 400
"""Block size of an encoded state: small, so that snapshots in short runs have many blocks."""


@dataclass(frozen=True, slots=True)
class Command:
    """The command of a log entry."""

    kind: str
    """write, cas, bootstrap or disk."""
    identity: int = 0
    key: str = ""
    expected: str | None = None
    value: str | None = None
    members: tuple[tuple[str, int], ...] = ()

    def encode(self) -> bytes:
        """Return the entry's payload."""
        fields = [self.kind, self.identity, self.key, self.expected, self.value]
        return json.dumps([*fields, self.members], separators=(",", ":")).encode()


def decode(payload: bytes) -> Command:
    """Return the command in an entry's payload."""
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
        """Return the canonical encoding."""
        fields = [self.index, self.registers, self.history, self.cluster_id, self.disks]
        return json.dumps(fields, separators=(",", ":")).encode()


class LedgerLoading:
    """Loads a snapshot step by step, next to the live state."""

    def __init__(self, source: SnapshotSource, slice_bytes: int) -> None:
        self._source = source
        self._slice_bytes = slice_bytes
        self._data = bytearray()
        self.state: State | None = None

    def step(self) -> bool:
        """Read one slice; True once complete. Raises ValueError on a malformed state."""
        block = self._source.read(len(self._data), self._slice_bytes)
        self._data += block
        if block:
            return False
        self.state = State(*json.loads(bytes(self._data)))
        return True


class Ledger:
    """The `Application` of one simulated process."""

    def __init__(
        self,
        name: str,
        after: Callable[[float, Callable[[], None]], None],
        wake: Callable[[], None],
    ) -> None:
        """`after` runs a function later in this process; `wake` requests a tick soon."""
        self.name = name
        self.state = State()
        self.applied_from = 0
        """Index of the snapshot that this process started from or installed last."""
        self.leading: list[int] = []
        """The terms for which `on_leading` was called."""
        self.led_at: list[tuple[int, int]] = []
        """(term, applied index) at each call of `on_leading`."""
        self.join_requests = 0
        self.snapshot_every = 0
        """Entries between snapshots; 0: none."""
        self.slice_bytes = 16 * BLOCK_BYTES
        """How much of a snapshot one tick reads while loading it."""
        self.new_cluster_id = 1
        self.version = NEWEST_VERSION
        """The version that the cluster uses."""
        self._snapshotting = False
        self._snapshots_asked: list[Callable[[int], None]] = []
        self._snapshot_index = 0
        """Index of the last snapshot begun in this process."""
        self._after = after
        self._wake = wake
        self._engine: Consensus | None = None
        self._joining: set[tuple[str, int]] = set()

    def connect(self, engine: Consensus) -> None:
        """Connect the application to its consensus engine."""
        self._engine = engine

    def members_in(self, payload: memoryview) -> tuple[dict[str, int], tuple[()]] | None:
        """Return the disks that an entry assigns to members; their names never change here."""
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
        self._tell_members()
        return True

    def _tell_members(self) -> None:
        if self._engine is not None and self.state.cluster_id:
            disks = {name: disk_id for name, disk_id in self.state.disks.items() if disk_id}
            self._engine.set_members(self.state.cluster_id, disks, self.version)

    def begin_load(self, source: SnapshotSource) -> LedgerLoading:
        """Begin to load a state from `source`."""
        return LedgerLoading(source, self.slice_bytes)

    def adopt(self, loading: object, index: int) -> None:
        """Replace the state by the loaded one."""
        assert isinstance(loading, LedgerLoading)
        assert loading.state is not None
        assert loading.state.index <= index
        self.state = loading.state
        self.applied_from = index
        self._tell_members()

    def on_leading(self, term: int) -> None:
        """Bootstrap a new cluster once its disks have introduced themselves."""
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

    def on_following(self, leader: str | None, term: int, reason: str) -> None:
        """Do nothing: consensus itself answers pending proposals."""

    def on_join_request(self, name: str, disk_id: int, command_version: int) -> None:
        """Propose the new disk of a rejoining node, once per request."""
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
        """Propose other identities for members."""
        self.propose(Command("disk", members=tuple(sorted(disks.items()))), lambda _: None)

    def on_peer_message(self, peer: str, payload: bytes) -> None:
        """Do nothing: the ledger forwards nothing."""

    def on_peer_lost(self, peer: str) -> None:
        """Do nothing: the ledger forwards nothing."""

    def propose(self, command: Command, done: ProposeDone) -> None:
        """Propose a command on this node."""
        assert self._engine is not None
        self._engine.propose(command.encode(), done)
        self._wake()

    def barrier(self, done: BarrierDone) -> None:
        """Ask for a read barrier on this node."""
        assert self._engine is not None
        self._engine.read_barrier(done)
        self._wake()

    @property
    def history(self) -> list[int]:
        """The IDs of the applied operations, in order."""
        return self.state.history

    def expire(self) -> None:
        """Do nothing: the ledger has no deadlines."""

    def tick(self) -> None:
        """Take a snapshot if enough entries were applied since the last one."""
        wanted = self.snapshot_every or self._snapshots_asked
        if not wanted or self._snapshotting or self._engine is None:
            return
        count = self.state.index - max(self._snapshot_index, self.applied_from)
        if self._snapshots_asked or count >= self.snapshot_every:
            self.snapshot()

    def take_snapshot(self, deadline: float, done: Callable[[int], None]) -> None:
        """Take a snapshot soon."""
        del deadline
        self._snapshots_asked.append(done)
        self._wake()

    def snapshot(self) -> None:
        """Write the current state block by block."""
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


# -- An older release: its core applies what the present one applies beside it


PACKAGE = "kvraft_released"


class Release:
    """The `kvraft.core` of an older release, imported beside the present one."""

    def __init__(self, source: Path) -> None:
        """`source`: the folder that contains its `kvraft`."""
        files = list((source / "kvraft" / "core").glob("*.py"))
        if not files:
            raise FileNotFoundError(f"{source} contains no kvraft/core")
        with TemporaryDirectory() as folder:
            package = Path(folder, PACKAGE)
            package.mkdir()
            for file in files:
                text = file.read_text("utf-8").replace("kvraft.core", PACKAGE)
                (package / file.name).write_text(text, "utf-8")
            sys.path.insert(0, folder)
            try:
                names = [file.stem for file in files if file.stem != "__init__"]
                self._modules = {
                    name: importlib.import_module(f"{PACKAGE}.{name}") for name in names
                }
            finally:
                sys.path.remove(folder)

    def __getattr__(self, name: str) -> Any:
        """Return a function or class of the release."""
        found = [vars(module)[name] for module in self._modules.values() if name in vars(module)]
        if not found:
            raise AttributeError(name)
        return found[0]


def _comparable(results: Sequence[Result]) -> str:
    """Return results as text without the class names of enums, which differ between releases."""
    return re.sub(r"=<\w+\.", "=<", repr(results))


class OldCore:
    """The state machine of an older node. It applies what the present one applies beside it."""

    def __init__(self, release: Release, name: str, applied_log: AppliedLog) -> None:
        self._release, self._name, self._applied_log = release, name, applied_log
        self._machine = release.StateMachine()

    def apply(self, index: int, payload: bytes, results: Sequence[Result]) -> None:
        """Apply an entry as it is stored, and compare what is answered."""
        told = self._machine.apply(index, self._release.decode_entry(payload))
        if _comparable(told) != _comparable(results):
            detail = f"{self._name}, an older node, has other results at entry {index}"
            self._applied_log.report("release-divergence", detail)

    def load(self, machine: StateMachine) -> None:
        """Take over a state, as the present release writes it."""
        loader = self._release.StateLoader()
        loader.feed(encoded(machine))
        self._machine = loader.finish()

    def compare_state(self, machine: StateMachine) -> None:
        """Compare the bytes of a snapshot."""
        if encoded(self._machine) != encoded(machine):
            detail = f"{self._name}, an older node, has another state at entry {machine.index}"
            self._applied_log.report("release-divergence", detail)


def encoded(machine: Any) -> bytes:
    """Return a state as a snapshot has it."""
    frozen = machine.freeze()
    try:
        return b"".join(frozen.blocks())
    finally:
        frozen.release()


# -- The store: the real replica and core


PATIENCE = 2.0
"""Deadline of a client's request, in seconds."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """Limits that a run reduces so that a few seconds reach them."""

    apply: ApplyLimits = field(default_factory=ApplyLimits)
    replica: ReplicaLimits = field(default_factory=ReplicaLimits)


WIDE = Bounds()


class Registers:
    """Keys and values as text."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine

    def get(self, key: str) -> str | None:
        """Return a key's value; None if absent."""
        found = self._machine.get(key.encode())
        return None if found is None else found.value.decode()


@dataclass(frozen=True, slots=True)
class View:
    """The replicated state with the ledger's interface."""

    history: list[int]
    registers: Registers
    cluster_id: int
    disks: dict[str, int]


class Store(Replica):
    """The real replica and core with the interface of `Ledger`."""

    def __init__(
        self,
        name: str,
        environment: Environment,
        build_consensus: Callable[[Application], Consensus],
        *,
        make_room: Callable[[], None],
        command_version: int,
        applied_log: AppliedLog,
        snapshot_bytes: int,
        bounds: Bounds = WIDE,
        release: Release | None = None,
    ) -> None:
        """After `snapshot_bytes` of log a snapshot is due. `release`: an older one, whose core this
        node runs too.
        """
        limits = replace(bounds.replica, snapshot_log_bytes=snapshot_bytes)
        super().__init__(
            name, environment, build_consensus, election_ms=500, limits=limits, make_room=make_room
        )
        self._command_version = command_version
        self._apply_limits = bounds.apply
        self._applied_log = applied_log
        self._old = None if release is None else OldCore(release, name, applied_log)
        self.history: list[int] = []
        """The IDs of the applied operations, in order."""
        self.applied_from = 0
        self.leading: list[int] = []
        self.served: dict[str, object] = {}
        """The watches of this process by client (see `watching`)."""

    @property
    def state(self) -> View:
        """The state for checks and clients."""
        disks = {name: member.disk_id for name, member in self.machine.members.items()}
        machine = self.machine
        return View(self.history, Registers(machine), machine.cluster_id, disks)

    def apply(self, index: int, payload: bytes) -> AppliedBatch:
        """Apply an entry, and compare the result with that of other nodes."""
        applied_log = self._applied_log
        applied = applied_log.at.get(index)
        batch = super().apply(index, payload)
        if applied is None:
            self.history += applied_log.write(index, payload, batch, self.machine)
        else:
            applied_log.compare(self.name, index, payload, batch, self.machine)
            self.history += applied_log.order[len(self.history) : applied.identities]
        if self._old is not None:
            self._old.apply(index, payload, batch.results)
        if index % HASH_EVERY == 0 or index in applied_log.marked:
            self.compare_state()
        return batch

    def _decode(self, payload: bytes) -> Entry:
        return self._applied_log.entry(payload)

    def _submit_own(self, command: OwnCommand, done: Done) -> None:
        if isinstance(command, Bootstrap):
            command = replace(command, limits=self._apply_limits)
        super()._submit_own(command, done)

    def compare_state(self) -> None:
        """Compare the whole state with that of other nodes at this index."""
        self._applied_log.compare_state(self.name, self.machine)
        if self._old is not None:
            self._old.compare_state(self.machine)

    def adopt(self, loading: Loading, index: int) -> None:
        """Take over a loaded state, with the history of whoever applied its last entry first."""
        super().adopt(loading, index)
        if self._old is not None:
            self._old.load(self.machine)
        self.applied_from = index
        applied = self._applied_log.at.get(self.machine.index)
        count = 0 if applied is None else applied.identities
        self.history = self._applied_log.order[:count]
        if applied is not None:
            self.compare_state()

    def on_leading(self, term: int) -> None:
        """Note the term."""
        super().on_leading(term)
        if self._leading and self._command_version < NEWEST_VERSION:
            self._leading.upgrades.poll_at = inf  # older nodes know no upgrades
        self.leading.append(term)

    def propose(self, command: Command, done: ProposeDone) -> None:
        """Submit a command like a client of this node; a follower forwards it."""
        key, value = command.key.encode(), (command.value or "").encode()
        asked: Put | CompareAndSet = Put(key, value)
        if command.kind == "cas":
            old = command.expected
            expect = Expect(absent=True) if old is None else Expect(value=old.encode())
            asked = CompareAndSet(key, value, expect)

        def settled(outcome: Answer | Denied) -> None:
            done(_outcome(outcome))

        self.submit(asked, self.now() + PATIENCE, settled)

    def barrier(self, done: BarrierDone) -> None:
        """Ask for a read barrier like a client's read."""

        def settled(denied: Denied | None) -> None:
            done(None if denied is None else Failure.NO_QUORUM)

        self.read_barrier(self.now() + PATIENCE, settled)

    def snapshot(self) -> None:
        """Take a snapshot now."""
        self.take_snapshot(self.now() + PATIENCE, lambda _: None)


def _outcome(outcome: Answer | Denied) -> Applied | Failure:
    if isinstance(outcome, Denied):
        unknown = outcome.outcome is Outcome.UNKNOWN
        return Failure.LEADERSHIP_LOST if unknown else Failure.NO_QUORUM
    if isinstance(outcome.result, Refused):
        return Failure.NO_QUORUM
    succeeded = not isinstance(outcome.result, CasResult) or outcome.result.succeeded
    return Applied(outcome.index, succeeded)
