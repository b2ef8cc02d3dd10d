"""A simulated machine, which runs at most one process of the real node."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import NoReturn, Protocol, TypeVar

from pysyncobj import syncobj

from kvraft.consensus import messages as wire
from kvraft.consensus.engine import RaftEngine
from kvraft.consensus.interface import Application, Committed, Consensus, Hello, Role, TermStart
from kvraft.consensus.log.journal import (
    Entry,
    Journal,
    JournalError,
    NodeDisk,
    QueuedSnapshot,
    payload_of,
)
from kvraft.consensus.log.syncobj import LEADER
from kvraft.consensus.membership.addresses import Addresses
from kvraft.consensus.membership.identity import NodeIdentity
from kvraft.consensus.messages import AppendAck, HeartbeatAck, PreVoteAnswer, ReadAsk, VoteAnswer
from kvraft.consensus.settings import Flow, Switches, Timing
from kvraft.core.commands import members_in
from kvraft.core.members import voters
from kvraft.core.versions import NEWEST_VERSION
from kvraft.datadir.open_disk import (
    Backup,
    check_members,
    check_name,
    prepare_rejoin,
    refuse_stopped,
)
from kvraft.datadir.quarantine import obstacles, other_members
from kvraft.node.iteration import LoopIteration
from kvraft.problems import Code, Problem
from kvraft.replica.housekeeping import Housekeeping
from kvraft.replica.interface import BackupReader
from kvraft.storage.directory import DamagedDirectory, DataDirectory
from kvraft.storage.errors import DamagedFile, StorageError
from kvraft.storage.node_metadata import NodeMetadata, read_metadata
from kvraft.storage.snapshots import SnapshotStore
from kvraft.storage.wal import WriteAheadLog
from kvraft_chaos.simulation.application import WIDE, Bounds, Ledger, Release, Store
from kvraft_chaos.simulation.applied_log import AppliedLog
from kvraft_chaos.simulation.chance import Chance
from kvraft_chaos.simulation.disk import (
    UNLIMITED_BYTES,
    Crash,
    DiskSpeed,
    Loss,
    SimulatedDisk,
    SimulatedWriter,
    crash_at,
)
from kvraft_chaos.simulation.invariants import Invariants, LogView, Observed
from kvraft_chaos.simulation.network import NodeNetwork, Reach
from kvraft_chaos.simulation.scheduler import NodeClock, Scheduler

# -- Time and random numbers in PySyncObj
#
# Our own code gets both as arguments. PySyncObj uses the globals `syncobj.monotonicTime` and
# `syncobj.random`, so these are replaced by those of the node whose code is running.


T = TypeVar("T")


class Running(Protocol):
    """The node whose code is running."""

    local_time: Callable[[], float]
    """Monotonic seconds of this node."""
    random: Callable[[], float]
    """Returns this node's next random number in [0, 1)."""


def _nobody() -> float:
    raise AssertionError("PySyncObj asks for time or chance outside any node's step")


class _Nobody:
    """Stands for the running node while none runs."""

    def __init__(self) -> None:
        self.local_time: Callable[[], float] = _nobody
        self.random: Callable[[], float] = _nobody


_globals = vars(syncobj)
"""Changed at every step of a node; setting a module's attribute would take longer."""


@contextmanager
def world_of_nodes() -> Iterator[None]:
    """While this context is active, PySyncObj uses the running node's clock and random numbers."""
    before = syncobj.monotonicTime, syncobj.random
    syncobj.monotonicTime, syncobj.random = _nobody, _Nobody()
    try:
        yield
    finally:
        syncobj.monotonicTime, syncobj.random = before


def run_as(node: Running, action: Callable[[], T]) -> T:
    """Run `action` as code of `node`, then restore the previous node."""
    seen = _globals
    before = seen["random"]
    seen["monotonicTime"], seen["random"] = node.local_time, node
    try:
        return action()
    finally:
        seen["monotonicTime"], seen["random"] = before.local_time, before


# -- A node's log, of a running process or on disk


DATA = "data"
"""The path of the data directory on every simulated disk."""


class LiveLog:
    """The log of a running process."""

    def __init__(self, journal: Journal, stored_index: Callable[[], int] = lambda: 0) -> None:
        """`stored_index` looks at the disk itself."""
        self._journal = journal
        self._stored_index = stored_index

    @property
    def first_index(self) -> int:
        """Index of the oldest entry kept."""
        return self._journal.first_index

    @property
    def last_index(self) -> int:
        """Index of the newest entry."""
        return self._journal.last_index

    @property
    def durable_index(self) -> int:
        """Index up to which the log would survive a power loss."""
        journal = self._journal
        # While a repair writes entries again, the journal does not count their first records.
        is_rewritten = journal._sequences[0] > journal.durable_sequence  # noqa: SLF001 - a check
        return max(journal.durable_index, self._stored_index() if is_rewritten else 0)

    def entry(self, index: int) -> tuple[int, bytes] | None:
        """Return (term, command) of an entry; None: it is not in the log, or damaged."""
        entries = self._journal.entries
        at = index - entries[0].log_index
        if not 0 <= at < len(entries):
            return None
        command, _, term = entries[at]
        if not command:
            found = self.between(index, index)
            if not found:
                return None
            command = found[0].command
        return term, command

    def between(self, first: int, last: int) -> list[Entry]:
        """Return entries `first` to `last`, which must exist; none if one is damaged."""
        below = self._journal.first_index
        try:
            return list(self._journal.whole(first - below, last + 1 - below))
        except StorageError:
            return []


def stored_log(disk: SimulatedDisk, name: str) -> LiveLog:
    """Return the log that a restart would find, by running the real recovery on a copy of the
    disk.
    """
    twin = disk.clone()
    try:
        directory = DataDirectory.open(twin, DATA, name, rejoin=False, new_disk_id=1)
        log = WriteAheadLog.open(twin, directory.wal_path, disk_id=directory.identity.disk_id)
        journal = Journal(log)
        snapshot = SnapshotStore.open(twin, directory.snapshot_path).current
    except StorageError:
        return stored_log(SimulatedDisk(), name)  # a restart could use nothing
    if snapshot is not None:
        journal.align(snapshot.index, snapshot.term)
        journal.on_durable(log.sequence)
    return LiveLog(journal)


# -- The process of a node, with simulated disk and network


ENTRY_BYTES = 300
"""Approximate size of an entry in campaigns, for the replica's own accounting."""
_COUNTING = (AppendAck, HeartbeatAck, PreVoteAnswer, VoteAnswer)
"""Messages that decide who leads, what is committed, and what may be read."""
_READ_ASK = wire.encode(ReadAsk(0, 0))[0]
LEAVE_S = 0.05
_ID_BITS = 1 << 52
"""IDs come from one random double, which has 53 bits."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The settings of a run. The defaults are for scripts: nothing is random."""

    timing: Timing = field(default_factory=lambda: Timing(scrub_pause_ms=3_600_000))
    """Files are scrubbed only in runs that damage them."""
    flow: Flow = field(default_factory=lambda: Flow(snapshot_chunk_bytes=512))
    """Tiny chunks, so that snapshots of short histories have many."""
    switches: Switches = field(default_factory=Switches)
    delay: tuple[float, float] = (0.001, 0.001)
    """Shortest and longest delay of a link, in seconds."""
    tick_delay: float = 0.0
    """Longest pause between an event and the following tick."""
    tick_jitter: float = 0.0
    """How much longer than `tick_ms` a tick may take, as a fraction."""
    snapshot_every: int = 0
    """Entries between snapshots; 0: only when a script asks for one."""
    bounds: Bounds = WIDE
    replica: bool = False
    """Whether to use the real replica and core instead of the small ledger."""
    segment_bytes: int = 16 << 10
    """Segment size of the log, so that short runs have several."""


class FatalError(BaseException):
    """The node stopped itself. Not derived from Exception, so that no code of the node can catch
    it.
    """


class StartsAgainError(BaseException):
    """The node replaces its own process, like FatalError."""


class _WatchedDisk(NodeDisk):
    """The simulated disk; reports the snapshot files that are begun."""

    def __init__(
        self,
        wal: WriteAheadLog,
        store: SnapshotStore,
        directory: DataDirectory,
        writer: SimulatedWriter,
        begun: Callable[[], None],
    ) -> None:
        super().__init__(wal, store, directory, writer)
        self._begun = begun

    def create(self, index: int, term: int) -> QueuedSnapshot:
        """Begin a snapshot file."""
        self._begun()
        return super().create(index, term)


class Process:
    """One process from start to end; also the `Runtime` of its engine."""

    def __init__(self, node: "SimulatedNode", settings: Settings) -> None:
        """Open the data. StorageError, FatalError: the real node would refuse to start too."""
        self._node = node
        self.now = node.local_time
        """Monotonic seconds. The clock's own method, because it is called all the time."""
        self.random = node.random
        """Returns a uniform random number in [0, 1)."""
        self.wake = node.wake
        """Requests a tick soon."""
        self._network = node.shared.network
        self._seen_commit = self._seen_term_led = self._seen_length = -1
        self._seen_history: object = None
        self._settings = settings
        self.fatal_reason: str | None = None
        self.disk_failed = False
        self._damaged_files = 0
        self.events: list[str] = []
        """Readable log lines."""
        self.book: dict[str, str] = {}
        """Where it dials each peer, if its node has addresses."""
        chance = node.chance
        new_disk_id = chance.below(_ID_BITS) | 1
        self.directory = DataDirectory.open(
            node.disk, DATA, node.name, rejoin=node.rejoin, new_disk_id=new_disk_id
        )
        refuse_stopped(self.directory)
        check_name(self.directory, node.cluster_name)
        if settings.switches.compare_names and not node.addresses.join:
            check_members(node.disk, self.directory, node.peers)
        if node.rejoin:
            prepare_rejoin(node.disk, self.directory)
        self._store = SnapshotStore.open(node.disk, self.directory.snapshot_path)
        self.wal = WriteAheadLog.open(
            node.disk,
            self.directory.wal_path,
            segment_bytes=settings.segment_bytes,
            disk_id=self.directory.identity.disk_id,
        )
        self.writer = self._build_writer()
        self.ledger = self._build_application()
        self._inside = self.engine._shared  # noqa: SLF001 - the checks look inside on every step
        self._journal = self._inside.journal
        self.log = LiveLog(self._journal, self._stored_index)
        self.turn = LoopIteration(self.ledger, self.engine, self.now, self._housekeeping())
        self.engine.start()

    def _stored_index(self) -> int:
        """Return where the log of a disk that was damaged would end after a power loss."""
        if not self._node.disk.damaged:
            return 0
        twin = self._node.disk.clone()
        twin.power_loss(self._node.disk_chance, Loss.EVERYTHING)
        return stored_log(twin, self._node.name).last_index

    def _housekeeping(self) -> Callable[[], None]:
        """Return what to do once a second."""
        if isinstance(self.ledger, Ledger):
            return lambda: None
        self._keeper = Housekeeping(self.ledger, self, self.memory_limit())
        return self._keeper.check

    def _build_writer(self) -> SimulatedWriter:
        return SimulatedWriter(
            self.wal,
            speed=self._node.speed,
            chance=self._node.disk_chance,
            after=self._after,
            on_durable=self._durable,
            on_error=self._disk_error,
        )

    def _build_application(self) -> Ledger | Store:
        node, settings = self._node, self._settings
        if settings.replica:
            return Store(
                node.name,
                self,
                self._build_engine,
                make_room=lambda: self._keeper.make_room(),  # noqa: PLW0108 - built later
                command_version=node.command_version,
                applied_log=node.shared.applied_log,
                snapshot_bytes=settings.snapshot_every * ENTRY_BYTES or 1 << 40,
                bounds=settings.bounds,
                release=node.release,
            )
        ledger = Ledger(node.name, self._after, self.wake)
        ledger.snapshot_every = settings.snapshot_every
        ledger.new_cluster_id = node.chance.below(_ID_BITS) | 1
        ledger.connect(self._build_engine(ledger))
        return ledger

    def _build_engine(self, application: Application) -> RaftEngine:
        node, settings, mine = self._node, self._settings, self.directory.identity
        mark = self.directory.facts.committed
        identity = NodeIdentity(
            disk_id=mine.disk_id,
            boot_id=node.chance.below(_ID_BITS) | 1,
            cluster_id=mine.cluster_id,
            origin=mine.origin,
            rejoining=mine.rejoining,
            cluster_name=self.directory.cluster_name or node.cluster_name,
            command_version=node.command_version,
            endpoint=f"{node.name}:4379",
            metadata=self.directory.facts.metadata,
            committed=None if mark is None else Committed(*mark),
            term_starts=[TermStart(*start) for start in self.directory.facts.term_starts],
            addresses=node.addresses,
        )
        self.engine = RaftEngine(
            node.name,
            tuple(name for name in node.peers if name != node.name),
            identity=identity,
            directory=self,
            log=self.wal,
            disk=_WatchedDisk(
                self.wal, self._store, self.directory, self.writer, self._snapshot_begun
            ),
            runtime=self,
            application=application,
            timing=settings.timing,
            flow=settings.flow,
            switches=node.switches,
        )
        return self.engine

    def save_identity(self, cluster_id: int, rejoining: bool) -> None:  # noqa: FBT001 - a door
        """Save the cluster that this disk belongs to."""
        mine = replace(self.directory.identity, cluster_id=cluster_id, rejoining=rejoining)
        self._save(lambda: self.directory.save_identity(mine))

    def save_metadata(self, metadata: NodeMetadata) -> None:
        """Save whether this disk may vote."""
        self._save(lambda: self.directory.facts.save(metadata))

    def save_name(self, name: str) -> None:
        """Save the cluster's name."""
        self._save(lambda: self.directory.save_name(name))

    def _save(self, action: Callable[[], None]) -> None:
        try:
            action()
        except StorageError:
            self.disk_failed = True  # now the node is right to stop
            raise

    def _after(self, seconds: float, action: Callable[[], None]) -> None:
        self._node.after(self, seconds, action)

    def _snapshot_begun(self) -> None:
        self._node.shared.count("snapshots")
        # Another node that loads the snapshot must get the same state.
        if isinstance(self.ledger, Store):
            self.ledger.compare_state()

    # -- `Host`: the machine's disk and memory
    def free_disk_bytes(self) -> int:
        """Return the free disk space, without counting it on an unlimited disk."""
        disk = self._node.disk
        limited = disk.capacity_bytes < UNLIMITED_BYTES
        return disk.free_bytes("/") if limited else UNLIMITED_BYTES

    def memory_limit(self) -> int:
        """Return the bytes of memory that this process may use; 0: unknown."""
        return self._node.memory_limit

    def memory_used(self) -> int:
        """Return the bytes of memory that this process uses."""
        return self._node.memory_used

    def start_again(self) -> NoReturn:
        """Replace this process by a new one with the same data."""
        self._node.own_restarts += 1
        raise StartsAgainError

    def begin(self) -> None:
        """Run the first tick."""
        self.engine.tick()

    def crash(self) -> None:
        """End the process; pending disk writes are partly done."""
        self.writer.crash(self._node.disk)

    def _durable(self, sequence: int) -> None:
        self.engine.on_durable(sequence)

    def _disk_error(self, error: StorageError) -> None:
        self.disk_failed = True
        self.fatal(str(error))

    def send(self, peer: str, message: bytes, *, bulk: bool) -> bool:
        """Send a message."""
        if self.fatal_reason is not None:
            return False
        if self._node.wiped or message[0] == _READ_ASK:
            self._check(message)
        return self._network.send(self._node.name, peer, message, bulk=bulk)

    def _check(self, message: bytes) -> None:
        """Check for messages that a node must never send, even if they rarely cause harm."""
        node, said = self._node, wire.decode(message)
        if isinstance(said, ReadAsk):
            if said.nonce in node.asked:
                node.shared.invariants.report("asks-under-an-old-number", f"{node.name}: {said}")
            node.asked.add(said.nonce)
        # A node that rejoins with another disk must not take part in decisions yet. One that has
        # joined can lose its place again while an ack waits for its disk.
        is_outside = self.engine._membership.facts.must_join  # noqa: SLF001 - as `_inside`
        if isinstance(said, _COUNTING) and is_outside and not self._journal.vote.rejoined:
            node.shared.invariants.report("counts-too-early", f"{node.name}: {said}")

    def flush(self) -> None:
        """Do nothing: messages are sent at once."""

    def dial_at(self, peer: str, address: str) -> None:
        """Keep a connection to a peer, at this address from the next dial on."""
        is_new = peer not in self.book
        self.book[peer] = address
        if is_new:
            self._after(0.0, lambda: self._network.connect(self._node.name, peer))

    def forget(self, peer: str) -> None:
        """Dial a peer no more, and close both connections in a later tick."""
        self.book.pop(peer, None)
        self._after(0.0, lambda: self._network.close(self._node.name, peer))

    def leave(self) -> None:
        """End soon, as a removed node does."""
        self._node.shared.count("removed_nodes_told")
        self._after(LEAVE_S, self._node.crash)

    def dial_now(self, peer: str) -> None:
        """Connect without a pause."""
        self._node.shared.network.dial_now(self._node.name, peer)

    def reset(self, peer: str, reason: str, *, warning: bool = False) -> None:
        """Close both connections; callbacks run in a later tick."""
        del warning
        self._node.note(f"resets {peer}: {reason}")
        name, network = self._node.name, self._node.shared.network
        self._after(0.0, lambda: network.close(name, peer))

    def wake_in(self, seconds: float) -> None:
        """Request a tick soon. Work takes no simulated time, so its pauses take none either."""
        del seconds
        self.wake()

    def event(self, text: str, *, warning: bool = False) -> None:
        """Add a line to the readable log."""
        self.events.append(text)
        self._node.note(text)
        if warning and self.counted("damaged_files") > self._damaged_files:
            self._damaged_files += 1
            self._node.shared.count("files_healed")
            if not self._node.disk.damaged:
                self._node.shared.invariants.report("false-damage", f"{self._node.name}: {text}")

    def fatal(self, reason: str) -> NoReturn:
        """Stop the node."""
        self.fatal_reason = reason
        raise FatalError(reason)

    def counters(self) -> Mapping[str, int]:
        """Return the disk's counters."""
        return {"fsyncs": self.wal.fsyncs}

    def open_backup(self) -> BackupReader:
        """Open the CURRENT snapshot."""
        return Backup(self._store)

    @property
    def leads(self) -> bool:
        """Whether it considers itself leader."""
        return self._inside.syncobj.state == LEADER

    @property
    def receives_snapshot(self) -> bool:
        """Whether a snapshot from a peer is arriving."""
        return self.engine._receiver.incoming is not None  # noqa: SLF001 - as `_inside`

    def counted(self, counter: str) -> int:
        """Return one of the counters of its consensus engine."""
        return self._inside.counters[counter]

    @property
    def holds(self) -> bool:
        """Whether its proposals wait for a leadership transfer."""
        leader = self.engine._leadership.current  # noqa: SLF001 - as `_inside`
        return leader is not None and leader.proposals.holding

    @property
    def role(self) -> Role:
        """Its Raft role."""
        return self.engine.status().role

    @property
    def term(self) -> int:
        """Its current term."""
        return self._inside.term

    @property
    def commit_index(self) -> int:
        """The highest index that it knows to be committed."""
        return self._inside.syncobj.commit

    def has_moved(self) -> bool:
        """Whether anything changed that the invariants check."""
        journal, history = self._journal, self.ledger.history
        if (
            journal.commit == self._seen_commit
            and history is self._seen_history
            and len(history) == self._seen_length
            and (self._inside.syncobj.state != LEADER or journal.vote.term == self._seen_term_led)
        ):
            return False
        self._seen_commit = journal.commit
        self._seen_term_led = journal.vote.term if self._inside.syncobj.state == LEADER else 0
        self._seen_history, self._seen_length = history, len(history)
        return True

    def watch_cuts(self, on_cut: Callable[[int], None]) -> None:
        """Call `on_cut(index)` before the log is truncated from there on."""
        self._inside.journal.on_cut = on_cut

    def is_member(self) -> bool:
        """Whether it is a voter with its current disk."""
        voter = self.role is not Role.REJOINING
        return voter and self.engine.hello().is_disk(self.ledger.state.disks.get(self._node.name))


# -- The machine: a disk, a clock, and at most one process


CLOCK_STEP = 1e-9
"""Times that differ by less are equal; a wait must move the clock forward."""


@dataclass(slots=True)
class ClusterEnvironment:
    """What all nodes of a cluster share."""

    scheduler: Scheduler
    network: NodeNetwork
    invariants: Invariants
    settings: Settings
    nodes: dict[str, "SimulatedNode"]
    members: Sequence[str]
    seed: int
    trace: Callable[[str], None]
    applied_log: AppliedLog
    counters: dict[str, int] = field(default_factory=dict)
    process_ended: list[Callable[[str, bool], None]] = field(default_factory=list)
    """Called with (node, whether the power was lost) when a process ends."""

    def count(self, what: str) -> None:
        """Increment a counter of the run."""
        self.counters[what] = self.counters.get(what, 0) + 1


class SimulatedNode:
    """A machine and, if it is running, its process."""

    def __init__(self, name: str, shared: ClusterEnvironment) -> None:
        self.name = name
        self.shared = shared
        self._scheduler = shared.scheduler
        self.disk = SimulatedDisk()
        self.clock = NodeClock(shared.scheduler)
        self.speed = DiskSpeed()
        self.chance = Chance(shared.seed, f"node {name}")
        self.local_time = self.clock.read
        self.random = self.chance.random
        self.disk_chance = Chance(shared.seed, f"disk {name}")
        self.process: Process | None = None
        self.powered = True
        self.paused = False
        self.peers: Collection[str] = shared.members
        """The names in its --peers."""
        self.addresses = Addresses()
        """Those in its settings; without an own one, names lead to nodes by themselves."""
        self.cluster_name = ""
        """The name of its cluster in its settings."""
        self.rejoin = False
        """Start with --rejoin."""
        self.wiped = False
        """Whether its disk was lost and it is not a voter again yet."""
        self.replaced = False
        """Whether another node may have its place."""
        self.command_version = NEWEST_VERSION
        """The newest version that its next process knows."""
        self.release: Release | None = None
        """The older release whose core its next process runs too."""
        self.memory_limit = self.memory_used = 0
        """Bytes of memory that its process may use (0: unknown), and uses."""
        self.asked: set[int] = set()
        """IDs of the read requests that its processes sent to leaders."""
        self.own_restarts = 0
        """How often one of its processes has replaced itself."""
        self.refusal: str | None = None
        """Why the last start failed, or why the last process stopped itself."""
        self._refused_with = NodeMetadata()  # the node metadata on the disk at that time
        settings = shared.settings
        self.switches = settings.switches
        self._poll_pause, self._poll_jitter = settings.timing.tick_ms / 1000.0, settings.tick_jitter
        self._tick_delay = settings.tick_delay
        self._backlog: list[Callable[[], object]] = []
        self._stored: LogView = stored_log(self.disk, name)
        self._tick_due = False
        self._ticked_at = 0.0

    def reach(self) -> Reach:
        """Return what a connection attempt finds now."""
        if not self.powered:
            return Reach.SILENT
        return Reach.SERVING if self.process else Reach.REFUSING

    def dials(self, target: str) -> bool:
        """Whether its process keeps a connection to that node."""
        if self.addresses.own:
            return self.process is not None and target in self.process.book
        return target in self.peers

    def address_of(self, target: str) -> str:
        """Return where its process dials a peer, or with its own name, where it listens."""
        if target == self.name or self.process is None:
            return self.addresses.own
        return self.process.book.get(target, "")

    def resolve(self, target: str) -> str:
        """Return which node a new connection reaches: here each name belongs to one."""
        return target

    def engine(self) -> Consensus:
        """Return the consensus engine of the running process."""
        assert self.process is not None
        return self.process.engine

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        self.shared.trace(f"{self.name} {text}")

    def post(self, action: Callable[[], object]) -> None:
        """Run `action` on this node's loop: later if it is paused, never if the process ends
        first.
        """
        if self.process is None:
            return
        if self.paused:
            self._backlog.append(action)
            return
        self.run(action)

    def run(self, action: Callable[[], object]) -> None:
        """Run code of the process and check the result; afterwards it ticks soon if it asked to."""
        process = self.process
        assert process is not None
        try:
            run_as(self, action)
        except StartsAgainError:
            self.crash()
            self.start()
            return
        except FatalError as error:
            self._stopped_itself(str(error))
            return
        except AssertionError as error:
            self._failed(error)
            return
        if self.process is process and process.has_moved():
            self.shared.invariants.observe(self, self.shared.nodes)

    def after(self, process: Process, seconds: float, action: Callable[[], object]) -> None:
        """Run `action` on this node's loop in `seconds`, if `process` is still running then."""
        self._scheduler.after(seconds, lambda: self._due(process, action))

    def _due(self, process: Process, action: Callable[[], object]) -> None:
        if self.process is process:
            self.post(action)

    def wake(self) -> None:
        """Schedule a tick after the current event."""
        if self._tick_due or self.process is None:
            return
        self._tick_due = True
        process = self.process
        self._scheduler.after(self._tick_delay * self.random(), lambda: self._turn(process))

    def _turn(self, process: Process) -> None:
        self._tick_due = False
        if self.process is process and not self.paused:
            self._ticked_at = self._scheduler.now
            self.run(process.turn.take)

    def _poll(self, process: Process) -> None:
        """Poll at least this often; a recent tick counts as a poll."""
        if self.process is not process:
            return
        scheduler, pause = self._scheduler, self._poll_pause
        since = scheduler.now - self._ticked_at
        if self.paused:
            since = 0.0
        elif since > pause - CLOCK_STEP:
            self._ticked_at, since = scheduler.now, 0.0
            self.run(process.turn.poll)
        else:
            self.run(process.turn.check_timers)  # it has just taken a turn
        jitter = 1.0 + self._poll_jitter * self.random()
        scheduler.after(pause * jitter - since, lambda: self._poll(process))

    def problems(self) -> Sequence[Problem]:
        """Return the warnings of its consensus engine; none while it is down."""
        return () if self.process is None else self.process.engine.status().problems

    def refused_by(self, peer: str | None) -> Code | None:
        """Return the code with which a peer refuses this node, if it does."""
        codes = {
            it.fields["refused_by"]: it.code for it in self.problems() if "refused_by" in it.fields
        }
        return codes.get(peer or "")

    def _refuse(self, reason: str) -> None:
        self.refusal, self._refused_with = reason, NodeMetadata()
        with suppress(StorageError):
            self._refused_with = read_metadata(self.disk.clone(), DATA)

    @property
    def is_removed(self) -> bool:
        """Whether it refuses to run because it was removed from its cluster."""
        return self.refusal is not None and self._refused_with.is_removed

    @property
    def is_diverged(self) -> bool:
        """Whether it refuses to run because another node contradicts its committed entries."""
        return self.refusal is not None and bool(self._refused_with.stopped)

    def _stopped_itself(self, reason: str) -> None:
        """Handle a process that stopped itself, which is allowed only after a fault."""
        self.note(f"stops: {reason}")
        self._refuse(reason)
        self.shared.count("stops")
        expected = self.process is not None and self.process.disk_failed
        self.crash()
        if not expected:
            self.shared.invariants.report("node-stopped", f"{self.name}: {reason}")

    def _failed(self, error: AssertionError) -> None:
        self.note(f"fails: {error}")
        self._refuse(f"assertion: {error}")
        self.crash()
        self.shared.invariants.report("assertion", f"{self.name}: {error}")

    def start(self, *, crash_after_steps: int | None = None) -> bool:
        """Start a process with the data on disk; False: it refused to start or died while
        starting.
        """
        assert self.process is None
        self.powered = True
        self.paused = False
        self.refusal = None
        self.shared.network.node_up(self.name)
        if crash_after_steps is not None:
            self.disk.on_step = crash_at(crash_after_steps, self.disk_chance.below(2000))
        try:
            process = run_as(self, self._open)
        except Crash:
            self.disk.kill()
            self._keep_stored()
            return False
        except (StorageError, FatalError) as error:
            self._refuse(str(error))
            self.note(f"refuses to start: {error}")
            self.disk.kill()
            self._keep_stored()
            return False
        finally:
            self.disk.on_step = None
        self.process = process
        self._tick_due = False
        self._ticked_at = -1.0  # so that the first tick comes at once
        self.shared.invariants.process_started(self.name)
        process.watch_cuts(lambda index: self.shared.invariants.cut(self, index))
        self.shared.network.start(self.name)
        self.run(process.begin)
        self._poll(process)
        return True

    def _open(self) -> Process:
        """Make a process; as in `kvraft.node.server`, damaged data is set aside if safe."""
        try:
            return Process(self, self.shared.settings)
        except (DamagedFile, JournalError) as error:
            if not (error.needs_rejoin and self.rejoin):
                raise
            self.disk.kill()
            heard = self._roll_call()
            others = other_members(self.name, self.peers, heard)
            with closing(DamagedDirectory(self.disk, DATA)) as directory:
                if why := next(obstacles(directory, others, heard), None):
                    raise StorageError(f"{error.fact}; {why}") from error
                self.note(f"sets its data aside: {error.fact}")
                self.shared.count("disks_set_aside")
                self.wiped = True
                directory.set_aside()
        return Process(self, self.shared.settings)

    def _roll_call(self) -> dict[str, Hello]:
        """Return the HELLO of every node that would answer a dial."""
        network = self.shared.network
        return {
            name: node.engine().hello()
            for name, node in self.shared.nodes.items()
            if node.process is not None and not node.paused and network.is_whole(self.name, name)
        }

    def crash(self, *, power: bool = False, keep: int = 0, loss: Loss | None = None) -> None:
        """Kill the process, or (`power`) cut the machine's power, so that unsynced data is lost and
        peers notice nothing.

        The first `keep` portions in flight on each connection still arrive. `loss` says how much
        unsynced data survives, and that no pending disk write had begun; by default both are
        random.
        """
        process, self.process = self.process, None
        self._backlog.clear()
        self.paused = False
        if process is not None and loss is None:
            process.crash()
        if power:
            self.powered = False
            self.disk.power_loss(self.disk_chance, loss)
        else:
            self.disk.kill()
        self._keep_stored()  # first: others may commit by what still arrives
        self.shared.network.node_down(self.name, silent=power, keep=keep)
        for told in self.shared.process_ended:
            told(self.name, power)

    def wipe(self) -> None:
        """Put an empty disk into a machine that is down."""
        assert self.process is None
        self.disk.wipe()
        self.wiped = True
        self._keep_stored()

    def insert(self, disk: SimulatedDisk) -> SimulatedDisk:
        """Put another disk into a machine that is down; return the old one."""
        assert self.process is None
        before, self.disk = self.disk, disk
        self._keep_stored()
        return before

    def pause(self) -> None:
        """Suspend the process (SIGSTOP)."""
        self.paused = self.process is not None

    def resume(self) -> None:
        """Continue the process (SIGCONT), which then handles everything that arrived."""
        self.paused = False
        backlog, self._backlog = self._backlog, []
        for action in backlog:
            self.post(action)

    def _keep_stored(self) -> None:
        self._stored = stored_log(self.disk, self.name)

    @property
    def leads(self) -> bool:
        """Whether it considers itself leader."""
        return self.process is not None and self.process.leads

    @property
    def holds(self) -> bool:
        """Whether its proposals wait for a leadership transfer."""
        return self.process is not None and self.process.holds

    @property
    def term(self) -> int:
        """Its current term."""
        return self.process.term if self.process else 0

    @property
    def commit_index(self) -> int:
        """The highest index that it knows to be committed."""
        return self.process.commit_index if self.process else 0

    @property
    def log(self) -> LogView:
        """Its log; if it is down, the log that a restart would find."""
        return self.process.log if self.process else self._stored

    @property
    def ledger(self) -> Ledger | Store:
        """The application of the running process."""
        assert self.process is not None, f"{self.name} is down"
        return self.process.ledger

    @property
    def applied(self) -> list[int]:
        """The IDs of the operations it applied."""
        return self.process.ledger.history if self.process else []

    @property
    def voters(self) -> set[str]:
        """The voters by the newest configuration in its log, without asking its engine."""
        if self.process is None or not self.addresses.own:
            return set()
        assert isinstance(self.ledger, Store)
        machine, log = self.ledger.machine, self.process.log
        first = max(machine.index + 1, log.first_index)
        for entry in reversed(log.between(first, log.last_index)):
            _, listed = members_in(payload_of(entry.command)) or ({}, ())
            if listed:
                return {peer.name for peer in listed if not peer.is_learner}
        return voters(machine.configuration) or {*self.peers}

    @property
    def disk_lost(self) -> bool:
        """Whether its disk is damaged, or was lost and it is not a voter again yet."""
        if self.wiped and self.process is not None and self.process.is_member():
            self.wiped = False
        return self.wiped or self.replaced or bool(self.disk.rotten())


_: type[Observed] = SimulatedNode
