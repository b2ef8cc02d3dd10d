"""The ledger, a minimal store of registers, the order of applied operations, and the members.

The ledger replaces the real replica and state machine, so that consensus is tested in isolation.
It records the IDs of applied operations, so a divergence between nodes is detected immediately.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from kvraft.consensus.interface import (
    Applied,
    BarrierDone,
    Consensus,
    Failure,
    Fitness,
    ProposeDone,
    SnapshotSource,
)
from kvraft.core.format.versions import NEWEST_VERSION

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
