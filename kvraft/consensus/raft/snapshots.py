"""Snapshots: sent to a follower that is too far behind, received, and taken of the own state."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from kvraft.consensus.interface import Loading, SnapshotSink
from kvraft.consensus.links import Links
from kvraft.consensus.membership.handshake import Handshake
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.messages import Progress, SnapshotAck, SnapshotChunk
from kvraft.consensus.raft.repair import Repair
from kvraft.consensus.shared import Shared
from kvraft.storage.errors import StorageError
from kvraft.storage.snapshot_file import SnapshotFile

# -- Leader: sending
#
# Chunks are sent ahead of their answers, up to a window, while writes go on. If a connection to or
# from the peer is lost, or answers are overdue, the sender goes back to what was acknowledged.


@dataclass(slots=True)
class Outgoing:
    """A snapshot on its way to a follower."""

    snapshot: SnapshotFile
    acked: int = 0
    sent: int = 0
    asked_at: float = 0.0
    patience_s: float = 0.0
    """Seconds to wait for an answer; doubles after each missing one."""

    @property
    def is_sent(self) -> bool:
        """Whether all of it has left: the follower may be loading it."""
        return self.sent >= self.snapshot.state_bytes


class SnapshotSender:
    """Sends snapshots, at most one at a time to each follower."""

    def __init__(self, shared: Shared, links: Links, repair: Repair) -> None:
        self._shared = shared
        self._links = links
        self._repair = repair
        self._to: dict[str, Outgoing] = {}
        self._waiting: dict[str, int] = {}
        """Followers that need a new snapshot, and the first index at which it may end."""

    def start(self, peer: str, least: int = 0) -> None:
        """Send the newest snapshot, or a new one if that ends before `least`, or is damaged."""
        self.stop(peer)
        current = self._shared.disk.current
        if current is None or current.index < least or current is self._repair.snapshot:
            self._waiting[peer] = least
            self._repair.take_snapshot()
            return
        snapshot = self._shared.disk.pin()
        assert snapshot is not None, "there is a newest one"
        self._shared.counters["snapshots_sent"] += 1
        self._shared.runtime.event(f"sends snapshot {snapshot.index} to {peer}")
        patience_s = self._shared.timing.election_min_ms / 1000
        self._to[peer] = Outgoing(snapshot, patience_s=patience_s)
        self.pump(peer)

    def replace_entries(self, peer: str, last: int, error: StorageError) -> None:
        """Send a snapshot in place of entries up to `last`, which the log's damage may concern."""
        self._repair.log_damaged(error)
        self.start(peer, last)

    def stop(self, peer: str) -> None:
        self._waiting.pop(peer, None)
        out = self._to.pop(peer, None)
        if out is not None:
            self._shared.disk.unpin(out.snapshot)

    def sending(self, peer: str) -> Outgoing | None:
        """Return the snapshot that is on its way to a peer."""
        return self._to.get(peer)

    def stop_all(self) -> None:
        for peer in [*self._to, *self._waiting]:
            self.stop(peer)

    def pump(self, peer: str) -> None:
        """Send chunks until the window is full."""
        out = self._to.get(peer)
        if out is None:
            return
        flow = self._shared.flow
        limit = out.acked + flow.snapshot_window * flow.snapshot_chunk_bytes
        total = out.snapshot.state_bytes
        while out.sent < min(limit, total) or out.sent == total == 0:
            try:
                data = out.snapshot.read(out.sent, flow.snapshot_chunk_bytes)
            except StorageError as error:
                self._repair.snapshot_damaged(out.snapshot, error)
                self.start(peer, out.snapshot.index)
                return
            if not self._send(peer, out, data) or total == 0:
                return  # continued by `on_writable` or by the time limit
            out.sent += len(data)

    def _send(self, peer: str, out: Outgoing, data: bytes) -> bool:
        out.asked_at = self._shared.runtime.now()
        snapshot, shared = out.snapshot, self._shared
        total, commit = snapshot.state_bytes, shared.syncobj.commit
        chunk = SnapshotChunk(
            shared.term, snapshot.index, snapshot.term, out.sent, total, commit, data
        )
        return self._links.send(peer, chunk, bulk=True)

    def on_ack(self, peer: str, message: SnapshotAck) -> bool:
        """Send the next chunks; return True if the follower has installed the snapshot."""
        out = self._to.get(peer)
        if out is None or message.index != out.snapshot.index:
            return False
        if message.installed:
            return True
        out.asked_at = self._shared.runtime.now()
        if message.offset < out.acked:
            out.sent = message.offset  # the receiver has lost some chunks
        out.acked = min(message.offset, out.snapshot.state_bytes)
        out.sent = max(out.sent, out.acked)
        self.pump(peer)
        return False

    def poll(self, now: float) -> None:
        """Send a window again whose answer is overdue, and new snapshots that are done."""
        for peer, least in list(self._waiting.items()):
            self.start(peer, least)
        if not self._to or not self._shared.switches.ask_again:
            return
        for peer, out in list(self._to.items()):
            if now - out.asked_at > out.patience_s:
                self._shared.counters["asked_again"] += 1
                out.asked_at, out.patience_s = now, 2 * out.patience_s
                out.sent = min(out.acked, max(out.snapshot.state_bytes - 1, 0))
                self.pump(peer)


# -- Follower: receiving
#
# A snapshot is written to disk, made the newest one there, and loaded beside the live state, which
# it then replaces; only then does SyncObj hear of it. SyncObj's own transfer moves the commit index
# with every chunk, leaves gaps after a reconnect, and ignores a failed load, which stops the node
# here.


class _Stage(Enum):
    RECEIVING = 0
    COMMITTING = 1
    LOADING = 2


@dataclass(slots=True)
class _Incoming:
    peer: str
    term: int
    """Term of the leader that sent the newest chunk."""
    index: int
    snapshot_term: int
    total: int
    sink: SnapshotSink
    offset: int = 0
    stage: _Stage = _Stage.RECEIVING
    loading: Loading | None = None
    owes_ack: bool = False

    def includes(self, chunk: SnapshotChunk) -> bool:
        theirs = chunk.index, chunk.snapshot_term, chunk.total
        return (self.index, self.snapshot_term, self.total) == theirs


class SnapshotReceiver:
    """Receives and installs snapshots, one at a time."""

    def __init__(
        self,
        shared: Shared,
        links: Links,
        membership: Membership,
        handshake: Handshake,
        repair: Repair,
    ) -> None:
        self._shared = shared
        self._repair = repair
        self._links = links
        self._membership = membership
        self._handshake = handshake
        self.incoming: _Incoming | None = None
        """The snapshot that is being received or installed."""
        self.disk_busy = False
        """Whether this node's own snapshot is being committed. Of two at once, the older one could
        win."""
        self._waiting: list[Callable[[], None]] = []

    @property
    def index(self) -> int:
        """Last index of the snapshot that is being committed here, or 0."""
        incoming = self.incoming
        if incoming is None or incoming.stage is _Stage.RECEIVING:
            return 0
        return incoming.index

    def on_chunk(self, peer: str, message: SnapshotChunk) -> None:
        """Take the next chunk, and say which is due after it."""
        shared = self._shared
        if not shared.switches.clamp_snapshot_commit:
            shared.syncobj.snapshot_piece(peer, message.term, message.commit)
        if self._is_known(message.index, message.snapshot_term):
            self._installed(peer, message.term, message.index)
            return
        ours = shared.journal.term_at(message.index)
        if ours is not None and message.index <= self._membership.committed_history.settled:
            self._membership.stop_permanently(
                f"the snapshot of {peer} contradicts entry {message.index} (its term "
                f"{message.snapshot_term}, ours {ours}), which is committed here"
            )
        if not self._handshake.may_replace(peer):
            return
        incoming = self.incoming
        if incoming is not None and incoming.stage is not _Stage.RECEIVING:
            incoming.peer, incoming.term = peer, message.term
            return  # it is complete; the answer follows once it is installed
        if message.offset == 0 and (incoming is None or not incoming.includes(message)):
            incoming = self._begin(peer, message)
        if incoming is None or not incoming.includes(message):
            ack = SnapshotAck(shared.term, message.term, message.index, 0, installed=False)
            self._links.send(peer, ack)
            return
        incoming.peer, incoming.term = peer, message.term
        if message.offset == incoming.offset:
            incoming.sink.write(message.data)
            incoming.offset += len(message.data)
        incoming.owes_ack = True

    def drop(self, peer: str) -> None:
        """Drop a partly received snapshot; after a reconnect the sender starts again."""
        incoming = self.incoming
        if incoming and incoming.peer == peer and incoming.stage is _Stage.RECEIVING:
            incoming.sink.abort()
            self.incoming = None

    def poll(self) -> bool:
        """Continue the installation; return whether there is more to do at once."""
        incoming = self.incoming
        if incoming is None or incoming.stage is _Stage.COMMITTING:
            return False
        if self._is_known(incoming.index, incoming.snapshot_term):
            # The log has reached its end meanwhile, so it is not needed. A newer one may be on disk
            # already, which it must not replace.
            if incoming.stage is _Stage.RECEIVING:
                incoming.sink.abort()
            self._finish(incoming)
            return False
        if incoming.stage is _Stage.RECEIVING:
            self._acknowledge(incoming)
            if incoming.offset == incoming.total and not self.disk_busy:
                incoming.stage = _Stage.COMMITTING
                incoming.sink.commit(lambda: self._durable(incoming))
            return False
        assert incoming.loading is not None
        try:
            if not incoming.loading.step():
                return True
        except StorageError as error:
            self._unreadable(error)
        else:
            self._adopt(incoming, incoming.loading)
        return False

    def _unreadable(self, error: StorageError) -> None:
        """Give up the snapshot that is being loaded; the sender's next question begins it again."""
        current = self._shared.disk.current
        assert current is not None
        self._repair.snapshot_damaged(current, error)
        self.incoming = None
        self.notify_waiting()

    def _begin(self, peer: str, message: SnapshotChunk) -> _Incoming:
        if self.incoming is not None:
            self.incoming.sink.abort()
        sink = self._shared.disk.create(message.index, message.snapshot_term)
        self._shared.runtime.event(f"receives snapshot {message.index} from {peer}")
        self.incoming = _Incoming(
            peer, message.term, message.index, message.snapshot_term, message.total, sink
        )
        return self.incoming

    def _acknowledge(self, incoming: _Incoming) -> None:
        """Acknowledge a chunk, but only while the disk keeps up: that makes the sender wait."""
        flow = self._shared.flow
        room = flow.snapshot_window * flow.snapshot_chunk_bytes
        if incoming.owes_ack and incoming.sink.backlog_bytes() <= room:
            incoming.owes_ack = False
            ack = SnapshotAck(
                self._shared.term, incoming.term, incoming.index, incoming.offset, installed=False
            )
            self._links.send(incoming.peer, ack)

    def _durable(self, incoming: _Incoming) -> None:
        """Load the snapshot, which is now the newest on disk."""
        current = self._shared.disk.current
        assert current is not None
        if self._is_known(incoming.index, incoming.snapshot_term):
            self._finish(incoming)
            return
        incoming.loading = self._shared.application.begin_load(current)
        incoming.stage = _Stage.LOADING
        self._shared.runtime.wake()

    def _adopt(self, incoming: _Incoming, loading: Loading) -> None:
        shared, index = self._shared, incoming.index
        if shared.syncobj.is_leader:
            shared.fatal(f"leads, and lacks snapshot {index} that another leader sent")
        # A log that ends before the snapshot, or differs at its end, has nothing committed behind
        # it.
        shared.journal.reset(index, incoming.snapshot_term)
        if not shared.syncobj.load(index, incoming.snapshot_term):
            shared.fatal(f"SyncObj did not adopt snapshot {index}")
        shared.application.adopt(loading, index)
        shared.counters["snapshots_installed"] += 1
        shared.runtime.event(f"installed snapshot {index} from {incoming.peer}")
        self._finish(incoming)

    def when_done(self, told: Callable[[], None]) -> None:
        """Call `told` once no snapshot is being committed or installed here."""
        if self.index or self.disk_busy:
            self._waiting.append(told)
        else:
            told()

    def notify_waiting(self) -> None:
        """Call those that wait for the end of an installation or a commit."""
        waiting, self._waiting = self._waiting, []
        for told in waiting:
            self.when_done(told)

    def _finish(self, incoming: _Incoming) -> None:
        self.incoming = None
        self.notify_waiting()
        self._installed(incoming.peer, incoming.term, incoming.index)

    def _installed(self, peer: str, term: int, index: int) -> None:
        """Tell the sender, once the log's record of the snapshot is durable."""
        shared = self._shared
        if not self._membership.permissions.may_vote:
            self._links.send_durable(peer, Progress(shared.term, term, 0, True, index))
            return
        ack = SnapshotAck(shared.term, term, index, index, installed=True)
        self._links.send_durable(peer, ack)

    def _is_known(self, index: int, term: int) -> bool:
        return self._shared.syncobj.applied >= index or self._shared.journal.term_at(index) == term


# -- The node's own snapshots


@dataclass(slots=True)
class OwnSnapshot:
    """The sink of this node's own snapshot; drops it if a newer one is arriving from the leader."""

    shared: Shared
    receiver: SnapshotReceiver
    trim: Callable[[int], None]
    """Drops the log that a snapshot up to this index covers."""
    index: int
    sink: SnapshotSink

    def write(self, block: bytes) -> None:
        """Queue one block of the state's encoding."""
        self.sink.write(block)

    def backlog_bytes(self) -> int:
        """Bytes queued and not yet written."""
        return self.sink.backlog_bytes()

    def abort(self) -> None:
        """Discard the snapshot."""
        self.sink.abort()

    def commit(self, done: Callable[[], None]) -> None:
        """Make the snapshot durable and trim the log behind it, then call `done`."""
        current, receiver = self.shared.disk.current, self.receiver
        # One that ends at the same entry is replaced: it may be damaged, which nobody has noticed.
        is_older = current is not None and current.index > self.index
        if is_older or receiver.index >= self.index or receiver.disk_busy:
            self.sink.abort()
            self.receiver.when_done(done)  # another attempt before that would be dropped too
            return
        self.receiver.disk_busy = True
        self.sink.commit(lambda: self._committed(done))

    def _committed(self, done: Callable[[], None]) -> None:
        self.receiver.disk_busy = False
        shared = self.shared
        shared.counters["snapshots_taken"] += 1
        self.trim(self.index)
        done()
        self.receiver.notify_waiting()
        shared.runtime.wake()
