"""The interface between the API and the replica."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from kvraft.consensus.interface import ConsensusStatus
from kvraft.core.commands import Command
from kvraft.core.machine import StateMachine
from kvraft.problems import Problem
from kvraft.replica.contention import Contention
from kvraft.replica.locks import LockHub
from kvraft.replica.outcomes import BarrierDone, Denied, Done
from kvraft.replica.reports import PeerReport
from kvraft.replica.timings import Timings
from kvraft.replica.watches import WatchHub


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """All that `status` shows of one node."""

    consensus: ConsensusStatus
    cluster_id: int
    disk_id: int
    revision: int
    cluster_time_ms: int
    keys: int
    leases: int
    state_bytes: int
    version: str
    counters: Mapping[str, int]
    """Counters since this process started: entries, fsyncs, commands, snapshots and others."""
    upgrade_waits_for: Sequence[str] = ()
    """What keeps the cluster from using the newest version that this node knows."""
    problems: Sequence[Problem] = ()
    """What an operator should know or do about this node."""
    state_limit_bytes: int = 0
    """Most bytes of keys and values that the cluster accepts."""
    heard: Mapping[str, PeerReport] = field(default_factory=dict)
    """What the other members have said of themselves."""
    learners_wait_for: Mapping[str, Problem | None] = field(default_factory=dict)
    """Why each learner is no voter yet; only a leader knows."""


@dataclass(frozen=True, slots=True)
class StateHash:
    """One node's hash of the whole state at a log index (hex of blake2b-256)."""

    node: str
    index: int
    revision: int
    digest: str


class BackupReader(Protocol):
    """The newest snapshot file, which stays readable while newer ones are made."""

    index: int
    revision: int
    total_bytes: int

    def read(self, offset: int, size: int) -> bytes:
        """Return up to `size` bytes of the file; OSError if it cannot be read.

        BLOCKING: call it on a worker thread, one call at a time.
        """
        ...

    def close(self) -> None:
        """Close the file."""
        ...


class Node(Protocol):
    """One node, as the API sees it.

    Runs on the loop's thread. Each callback is called on it, exactly once and at the latest when
    its `deadline` has passed; possibly before the method returns.
    """

    name: str
    machine: StateMachine
    """The state, for reading only. Installing a snapshot replaces the object: keep no reference."""
    watches: WatchHub
    locks: LockHub
    contention: Contention
    timings: Timings

    @property
    def overloaded(self) -> Denied | None:
        """The refusal for new commands, if one is known without checking; else None."""
        ...

    @property
    def term(self) -> int:
        """The current Raft term."""
        ...

    @property
    def cluster_name(self) -> str:
        """The name of this node's cluster; empty: it has none."""
        ...

    @property
    def leader(self) -> str | None:
        """The leader's name, as far as this node knows."""
        ...

    def quorum_reachable(self) -> bool:
        """Return whether requests that need a quorum can be served now."""
        ...

    def cut_off_ms(self) -> int:
        """Return how long ago this node last reached a majority, also before its start."""
        ...

    def endpoints(self) -> Mapping[str, str]:
        """Return each known node's address for clients, this one included."""
        ...

    def now(self) -> float:
        """Return monotonic seconds, the clock of every `deadline` here."""
        ...

    def submit(self, command: Command, deadline: float, done: Done) -> None:
        """Order and apply one command, which a follower forwards to the leader once."""
        ...

    def read_barrier(self, deadline: float, done: BarrierDone, reads: int = 1) -> None:
        """Call `done(None)` when a read of `machine` in the same turn of the loop is linearizable.

        `reads` is the number of reads that wait for it, which counts towards the limit.
        """
        ...

    def status(self) -> NodeStatus:
        """Return the current figures; cheap."""
        ...

    def state_hash(self, deadline: float, done: Callable[[list[StateHash] | Denied], None]) -> None:
        """Propose a marker, and collect the hashes that nodes report before `deadline`."""
        ...

    def transfer_leadership(self, to: str | None, deadline: float, done: BarrierDone) -> None:
        """Hand leadership over; `done(None)` once another node leads."""
        ...

    def hold_upgrade(self, deadline: float, done: BarrierDone, *, hold: bool) -> None:
        """Keep the cluster from using a newer version, or let it; `done(None)` once stored."""
        ...

    def begin(self, without: Collection[str]) -> str | None:
        """Begin a new cluster without these members; return why that cannot be."""
        ...

    def take_snapshot(self, deadline: float, done: Callable[[int | Denied], None]) -> None:
        """Take a snapshot; `done` gets its index once it is durable and the newest."""
        ...

    def open_backup(self) -> BackupReader:
        """Open the newest snapshot file, in the turn in which `take_snapshot` was done."""
        ...
