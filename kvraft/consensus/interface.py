"""The interface of consensus: the rest of the node calls `Consensus`, which calls `Application`.

Everything here runs on one thread and never blocks. Clock, random numbers and peers reach consensus
through `Runtime`, its disk through `log.NodeDisk`. The simulator implements what is behind both.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, StrEnum
from typing import Final, NamedTuple, NoReturn, Protocol

from kvraft.problems import Problem

ANY_MEMBER: Final = "the node of --join"
"""The peer name under which `--join` is dialled, as the name of that node is unknown."""


class Role(StrEnum):
    """The part a node plays, in Raft's words; REJOINING counts for nothing yet."""

    LEADER = "leader"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    REJOINING = "rejoining"


class Failure(Enum):
    """Why a proposal or a barrier has no result; the first two mean not applied."""

    NOT_LEADER = "not the leader"
    NO_QUORUM = "no quorum"
    LEADERSHIP_LOST = "leadership lost after proposing"
    """The entry may still commit: the outcome is unknown."""


@dataclass(frozen=True, slots=True)
class Applied:
    """A proposal that committed: its log index and what `Application.apply` returned."""

    index: int
    result: object


@dataclass(frozen=True, slots=True)
class NotHandedOver:
    """Why nobody has taken leadership over."""

    why: str
    may_yet: bool = False
    """The target was told to campaign: it may still hear of it, and lead."""
    silent: bool = False
    """Nobody answers who could take it."""


ProposeDone = Callable[[Applied | Failure], None]
TransferDone = Callable[[NotHandedOver | None], None]
BarrierDone = Callable[[Failure | None], None]
"""Called with None once this node has applied what was committed before the barrier was asked."""


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """One peer as this node sees it."""

    name: str
    connected: bool
    """Both directions: our connection is acknowledged and theirs is accepted."""
    match_index: int
    """Leader only, else 0."""
    contact_age_ms: int | None
    """Since the newest heartbeat that it answered was sent; None: never. Leader only."""
    is_learner: bool = False


@dataclass(frozen=True, slots=True)
class ConsensusStatus:
    """A snapshot of consensus for `status`, health and metrics; `counters` only grow."""

    name: str
    role: Role
    term: int
    leader: str | None
    commit_index: int
    applied_index: int
    last_index: int
    durable_index: int
    snapshot_index: int
    peers: tuple[PeerStatus, ...]
    disk_id: int = 0
    """The identity that the member table knows this node's disk by; 0: unknown."""
    counters: Mapping[str, int] = field(default_factory=dict)
    problems: tuple[Problem, ...] = ()
    """Why this node does not take part, which peers refuse it, and which are too old."""
    voters: tuple[str, ...] = ()
    """By this node's log, and by name. Empty, as the learners, while it does not know them."""
    learners: tuple[str, ...] = ()


class Committed(NamedTuple):
    """An entry that is committed; every leader of `known_in` or a later term has it."""

    log_index: int
    term: int
    """The entry's own term."""
    known_in: int
    """The term in which this was learned."""


class TermStart(NamedTuple):
    """The first entry of a term in a committed log."""

    log_index: int
    term: int
    digest: int
    """A checksum of the entry behind it; 0: that is not known yet."""


@dataclass(frozen=True, slots=True)
class Hello:
    """What a dialler says of itself, and an acceptor answers, before anything else travels.

    `cluster_id` is 0 before the bootstrap is applied; `origin` is the digest of the backup that the
    first state was restored from (0: empty). `boot_id` is random for each process start.
    """

    cluster_id: int
    origin: int
    name: str
    disk_id: int
    boot_id: int
    protocol_min: int
    protocol_max: int
    command_version: int
    endpoint: str
    """Where clients reach this node; for hints and `Members` only."""
    rejoining: bool = False
    """It comes with an empty disk and counts for nothing until its `MemberDisk` is committed."""
    members_index: int = 0
    """Log index at which its member table last changed: whose table is newer, when two differ."""
    memory_limit: int = 0
    """Bytes of memory that its process may use; 0: unknown."""
    committed: Committed | None = None
    """The newest entry that it knows to be committed; None: unknown."""
    term_starts: Sequence[TermStart] = ()
    """The newest up to that entry, without a gap: which history it is."""
    members: Mapping[str, int] = field(default_factory=dict)
    """The members that it knows, each with the disk that counts there (0: none yet). Its own name
    has its own disk once it may vote. Empty: unknown."""
    next_disk_id: int = 0
    """The identity that it takes next, and has already if the member table says so; 0: none."""
    cluster_name: str = ""
    """The name of its cluster; empty: unknown."""
    is_configured: bool = False
    """Whether it has its members from the log, where they can change."""
    is_learner: bool = False
    address: str = ""
    """Where other nodes reach it; empty: unknown."""
    meant_for: str = ""
    """Whom a dialler wants to reach; empty: unknown, or anybody."""
    reads_codes: bool = False
    """Whether it reads encoded refusals and warnings; nodes of 0.1 to 0.3 read only text."""

    def is_disk(self, disk_id: int | None) -> bool:
        """Return whether this is its disk, by the identity that it has or the one it takes next."""
        return bool(disk_id) and disk_id in (self.disk_id, self.next_disk_id)


class SnapshotSource(Protocol):
    """A verified, durable snapshot to load from."""

    @property
    def index(self) -> int:
        """Log index of the last entry it holds."""
        ...

    @property
    def term(self) -> int:
        """Term of that entry."""
        ...

    def read(self, offset: int, size: int) -> bytes:
        """Return up to `size` bytes of the state's encoding; empty at the end."""
        ...


class SnapshotSink(Protocol):
    """A snapshot being written by another thread; never blocks the caller."""

    def write(self, block: bytes) -> None:
        """Queue one block of the state's encoding."""
        ...

    def backlog_bytes(self) -> int:
        """Bytes queued and not yet written, so that the encoder can pause."""
        ...

    def commit(self, done: Callable[[], None]) -> None:
        """Fsync, make it CURRENT, trim the log behind it, then call `done`.

        Where a newer one is CURRENT or on its way, drop it instead and call `done` at once: the
        status says which is CURRENT then.
        """
        ...

    def abort(self) -> None:
        """Drop what was written."""
        ...


class Loading(Protocol):
    """A state being built from a snapshot in slices, beside the live one."""

    def step(self) -> bool:
        """Do about a millisecond of work; True once complete. Raises on a malformed state."""
        ...


class Listed(Protocol):
    """A member in a configuration."""

    @property
    def name(self) -> str:
        """Its name."""
        ...

    @property
    def address(self) -> str:
        """Where other nodes reach it; empty: unknown."""
        ...

    @property
    def is_learner(self) -> bool:
        """Whether it has no vote yet."""
        ...

    @property
    def since(self) -> int:
        """The log index that was applied when it was added."""
        ...


class Application(Protocol):
    """What consensus asks of the node above it; none of it may raise for a user's mistake."""

    def apply(self, index: int, payload: bytes) -> object:
        """Apply one committed entry; called once an index, in order. A raise stops the node."""
        ...

    def members_in(self, payload: memoryview) -> tuple[Mapping[str, int], Sequence[Listed]] | None:
        """The disks that an entry gives to members, and its configuration; asked as it is appended.

        Either may be empty. None for most entries.
        """
        ...

    def begin_load(self, source: SnapshotSource) -> Loading:
        """Start to build a state from `source`; the live state stays in use."""
        ...

    def adopt(self, loading: Loading, index: int) -> None:
        """Replace the state by the loaded one, which holds everything up to `index`."""
        ...

    def take_snapshot(self, deadline: float, done: Callable[[object], None]) -> None:
        """Take a snapshot of the present state; `done` is called once, however that ends."""
        ...

    def on_leading(self, term: int) -> None:
        """The node leads and has applied an entry of its own term: it may propose from now on."""
        ...

    def on_following(self, leader: str | None, term: int, reason: str) -> None:
        """The node does not lead (any more); `leader` is known and heard from, or None."""
        ...

    def on_join_request(self, name: str, disk_id: int, command_version: int) -> None:
        """Leader only: `name` comes with another disk; propose `MemberDisk`. May be repeated."""
        ...

    def on_new_disks(self, disks: Mapping[str, int]) -> None:
        """Leader only: propose these disks of members, in one entry."""
        ...

    def on_peer_message(self, peer: str, payload: bytes) -> None:
        """A message of the application from a peer (forwarding)."""
        ...

    def on_peer_lost(self, peer: str) -> None:
        """Messages sent to, or awaited from, this peer since its link came up may be lost."""
        ...


class EventSink(Protocol):
    """Where lines for people go."""

    def __call__(self, text: str, *, warning: bool = False) -> None:
        """Report one line; `warning`: somebody should look at it."""
        ...


class Runtime(Protocol):
    """Everything consensus needs of the world."""

    def now(self) -> float:
        """Monotonic seconds."""
        ...

    def random(self) -> float:
        """Uniform in [0, 1)."""
        ...

    def send(self, peer: str, message: bytes, *, bulk: bool) -> bool:
        """Hand one message to the outbound connection; False if it is down or, for bulk, full.

        Messages that are not bulk overtake bulk at piece boundaries.
        """
        ...

    def flush(self) -> None:
        """Let what was sent leave now: the caller is about to wait for the disk."""
        ...

    def dial_at(self, peer: str, address: str) -> None:
        """Keep a connection to this peer; its next dial goes to this address."""
        ...

    def forget(self, peer: str) -> None:
        """Dial this peer no more, and close both connections."""
        ...

    def dial_now(self, peer: str) -> None:
        """Dial this peer without waiting for the pause between dials."""
        ...

    def reset(self, peer: str, reason: str, *, warning: bool = False) -> None:
        """Close both connections of this peer; `warning`: somebody should look at the reason."""
        ...

    def wake(self) -> None:
        """Call `tick` soon (once, after what runs now)."""
        ...

    def wake_in(self, seconds: float) -> None:
        """Call `tick` about so much later."""
        ...

    def event(self, text: str, *, warning: bool = False) -> None:
        """A line for people: role changes with the reason, refused peers, conflicts."""
        ...

    def leave(self) -> None:
        """End the node in good order: it was removed from its cluster."""
        ...

    def fatal(self, reason: str) -> NoReturn:
        """Stop the node at once; nothing it has not yet sent may leave it."""
        ...


class LinkListener(Protocol):
    """What the connections to peers ask and tell."""

    def hello(self) -> Hello:
        """What this node says of itself now."""
        ...

    def check_hello(self, hello: Hello) -> Problem | None:
        """May this peer's connection be accepted (or, for an answer, kept)?"""
        ...

    def on_outbound_up(self, peer: str, ack: Hello, address: str) -> None:
        """Our dial of this address was acknowledged; messages may be sent."""
        ...

    def on_introduced(self, hello: Hello) -> None:
        """A dial of `ANY_MEMBER` was acknowledged; that connection is not kept."""
        ...

    def on_outbound_down(self, peer: str) -> None:
        """Our connection is lost; what was sent may be too."""
        ...

    def on_inbound_up(self, peer: str, hello: Hello) -> None:
        """The peer's dial was accepted by us."""
        ...

    def on_inbound_down(self, peer: str) -> None:
        """The peer's connection is lost."""
        ...

    def on_message(self, peer: str, message: bytes, *, more: bool = False) -> None:
        """One whole message arrived, and `more` with it.

        A malformed one raises `ProtocolError`, which closes the connection.
        """
        ...

    def on_piece(self, peer: str) -> None:
        """Part of a message arrived: the peer lives (a slow link must not look dead)."""
        ...

    def on_writable(self, peer: str) -> None:
        """A link that was full has room for bulk again."""
        ...

    def on_dial_failed(self, peer: str, address: str, refusal: Problem | None = None) -> None:
        """A dial was refused, closed or timed out (the fast path of an election waits for this).

        `refusal`: why the peer does not want to talk to this node.
        """
        ...


class Consensus(LinkListener, Protocol):
    """One node's consensus: proposals, barriers, snapshots, and its place among the peers."""

    # -- what the node above asks
    def propose(self, payload: bytes, done: ProposeDone) -> None:
        """Leader only; `done` is called exactly once. It leaves in the next tick, see `tick`."""
        ...

    @property
    def term(self) -> int:
        """The present term, together with `role`; cheap, for the head of every answer."""
        ...

    @property
    def role(self) -> Role:
        """The part this node plays now; cheap, for the hot path."""
        ...

    def read_barrier(self, done: BarrierDone) -> None:
        """ReadIndex (thesis 6.4) on any node; a follower asks the leader. `done` is called once.

        It begins in the next tick, see `tick`.
        """
        ...

    def status(self) -> ConsensusStatus:
        """Return the present state; cheap."""
        ...

    def transfer_leadership(self, to: str | None, done: TransferDone) -> None:
        """Hand leadership to `to` (None: the furthest peer); `done(None)` once it leads."""
        ...

    def bootstrap(self, without: Collection[str]) -> str | None:
        """An operator begins the cluster now, without these members; return why it cannot be."""
        ...

    def set_members(
        self, cluster_id: int, disks: Mapping[str, int], version: int = 0, name: str = ""
    ) -> None:
        """The replicated member table changed (or was loaded): which disk counts for each name.

        `name` is the cluster's, if all members have agreed on one.
        """
        ...

    def set_configuration(self, members: Sequence[Listed], *, is_recorded: bool) -> None:
        """The members in the state; called before `set_members`.

        `is_recorded`: they come from a configuration entry, not from the cluster's beginning.
        """
        ...

    def addresses(self) -> Mapping[str, str]:
        """The address that the log should have for each member; empty: none is known."""
        ...

    def known_peers(self) -> Mapping[str, Hello]:
        """The newest HELLO of every member heard from in this boot, and this node's own."""
        ...

    def quorum_reachable(self) -> bool:
        """Return False where requests must be answered NO_QUORUM now.

        That is a leader out of contact with a majority, and a follower that hears no leader or that
        the leader has not heard for one election timeout: it must not accept what it cannot
        forward.
        """
        ...

    def begin_snapshot(self) -> tuple[int, SnapshotSink]:
        """Start a snapshot of the state as applied right now; returns its index."""
        ...

    def keep_log(self, limit_bytes: int) -> None:
        """Keep up to so much log on disk for a follower that is far behind; at first, none."""
        ...

    def lagging_followers(self) -> Mapping[str, int]:
        """Leader only: the bytes that each follower lacks that is far behind, and can catch up."""
        ...

    def send_to_peer(self, peer: str, payload: bytes, *, bulk: bool = False) -> bool:
        """Send an application message; False: not handed over.

        Bulk is not, where the link is full; too much of the rest closes it.
        """
        ...

    # -- what the driver calls
    def tick(self) -> None:
        """Let time pass: timers, elections, apply; after each batch of events and `tick_ms`."""
        ...


class ApplyError(Exception):
    """This kvraft cannot apply an entry; the text has the exception and its notes."""

    def __init__(self, index: int, term: int | None, error: Exception) -> None:
        self.index = index
        why = ", ".join((f"{type(error).__name__}: {error}", *getattr(error, "__notes__", ())))
        super().__init__(f"entry {index} of term {term} cannot be applied: {why}")


class ProtocolError(Exception):
    """Bytes from a peer that are not of the protocol: its connection is closed and counted."""
