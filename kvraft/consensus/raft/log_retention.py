"""Tracks lagging followers, and retains the part of the log that they still need.

After installing a snapshot, a follower needs the log entries that follow it. If the leader had
already trimmed them, the follower would need another snapshot, and might never catch up. The leader
therefore retains its log, up to a size limit, as long as the follower makes progress.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from kvraft.consensus.links import Links
from kvraft.consensus.raft.elections import LeaderContact
from kvraft.consensus.raft.replication import Replication
from kvraft.consensus.raft.snapshots import SnapshotSender
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem

POLL_INTERVAL_S: Final = 0.25
"""Interval between checks of the followers' replication lag."""
BEHIND_POLLS: Final = 8
"""A follower is lagging if it lacks entries that were committed this many polls ago."""
NEAR_POLLS: Final = 2
"""A lagging follower has caught up once it has all entries committed this many polls ago."""
WARNED_POLLS: Final = 4
"""Number of consecutive polls for which a follower must lag before a warning is reported."""
SILENT_POLLS: Final = 8
"""Number of consecutive polls for which a follower must be silent before a warning is reported."""
ENTRY_BYTES: Final = 2 << 10
"""Bytes added to the size of each entry when checking the log retention limit. This is over ten
times an entry's real memory overhead, so the limit also keeps memory use low.
"""


class Position(NamedTuple):
    """A follower's replication progress."""

    log_index: int
    """The follower's match index, or the index of the snapshot that it is receiving."""
    snapshot_bytes: int = 0
    """Size of the snapshot being sent to the follower; 0 if there is none."""
    received_bytes: int = 0
    may_be_loading: bool = False


@dataclass(slots=True)
class _LaggingFollower:
    position: Position
    behind_polls: int = 0
    """Number of consecutive polls in which the follower was lagging."""
    silent_polls: int = 0
    """Number of consecutive polls in which the follower was connected, but did not respond."""
    lacks_bytes: int = 0
    least_bytes: float = inf
    """The smallest lag, in bytes, since the follower fell behind. A new low means progress."""
    awaited_until: float = -inf
    """Time until which the log is retained for the follower."""


class LaggingFollowers:
    """Tracks the followers' replication lag during one term as leader."""

    def __init__(
        self,
        shared: Shared,
        links: Links,
        replication: Replication,
        sender: SnapshotSender,
        contact: LeaderContact,
    ) -> None:
        self._shared = shared
        self._links = links
        self._replication = replication
        self._sender = sender
        self._contact = contact
        self._followers: dict[str, _LaggingFollower] = {}
        self._commits = deque([0] * BEHIND_POLLS, BEHIND_POLLS)  # the commit index at each poll
        self.reconfigure()

    def reconfigure(self) -> None:
        self._followers = {
            peer: self._followers.get(peer) or _LaggingFollower(self._position(peer))
            for peer in self._shared.peers
        }

    def poll(self, now: float) -> None:
        self.watch_all(now)
        self._commits.append(self._shared.syncobj.commit)

    def watch_all(self, now: float) -> None:
        """Update which followers are lagging, and which of those are catching up."""
        for peer, follower in self._followers.items():
            self._watch(peer, now)
            follower.silent_polls = follower.silent_polls + 1 if self._is_silent(peer) else 0
            starts_lagging = follower.behind_polls == WARNED_POLLS and not follower.silent_polls
            if starts_lagging or follower.silent_polls == SILENT_POLLS:
                self._shared.runtime.event(str(self._warning(peer)))

    def _watch(self, peer: str, now: float) -> None:
        follower, position = self._followers[peer], self._position(peer)
        before, follower.position = follower.position, position
        follower.behind_polls = follower.behind_polls + 1 if self._is_behind(peer) else 0
        if not follower.behind_polls or position.snapshot_bytes != before.snapshot_bytes:
            follower.least_bytes = inf
        if not follower.behind_polls:
            return
        follower.lacks_bytes = self._lacks(position)
        if position == before:
            return
        patience_s = self._shared.timing.lagging_follower_ms / 1000
        # allow for the time that the follower needs to load the snapshot
        if position.may_be_loading:
            load_s = position.snapshot_bytes / self._shared.flow.load_bytes
            follower.awaited_until = now + patience_s + load_s
        elif follower.lacks_bytes < follower.least_bytes:
            follower.least_bytes, follower.awaited_until = follower.lacks_bytes, now + patience_s

    def needed(self, index: int, now: float, limit_bytes: int) -> int:
        """Return the index up to which the log can be trimmed. Entries that a lagging follower
        still needs are kept, up to `limit_bytes`.
        """
        journal = self._shared.journal
        for follower in self._followers.values():
            has = follower.position.log_index
            if now < follower.awaited_until and journal.first_index <= has < index:
                size = journal.bytes_behind(has) + ENTRY_BYTES * (journal.last_index - has)
                if size < limit_bytes:
                    index = has
        return index

    def lacking(self) -> dict[str, int]:
        """Return the lag in bytes of each lagging follower that does not need a new snapshot."""
        behind = [peer for peer, follower in self._followers.items() if follower.behind_polls]
        first = self._shared.journal.first_index
        positions = {peer: self._position(peer) for peer in behind}
        return {peer: self._lacks(at) for peer, at in positions.items() if at.log_index >= first}

    def lag_bytes(self, peer: str) -> int:
        """Return the size of the entries and of the snapshot that a follower has yet to store."""
        return self._lacks(self._position(peer))

    def problems(self) -> Iterator[Problem]:
        """Yield a warning for each follower that has been lagging or silent for several polls."""
        for peer, follower in self._followers.items():
            is_lagging = follower.behind_polls >= WARNED_POLLS and self._is_behind(peer)
            if is_lagging or (follower.silent_polls >= SILENT_POLLS and self._is_silent(peer)):
                yield self._warning(peer)

    def _is_silent(self, peer: str) -> bool:
        if self._contact.is_recent(peer, self._shared.runtime.now()) or not self._links[peer].up:
            return False
        # A joining node answers no heartbeats, so only its reports show that it is alive.
        fitness = self._shared.application.fitness(peer)
        return fitness.is_active or not fitness.is_reporting

    def _warning(self, peer: str) -> Problem:
        if self._is_silent(peer):
            return Code.PEER_SILENT.of(peer=peer)
        follower, is_learner = self._followers[peer], peer in self._shared.configuration.learners
        code = Code.LEARNER_LAGGING if is_learner else Code.FOLLOWER_LAGGING
        is_new = (
            follower.behind_polls * POLL_INTERVAL_S < self._shared.timing.lagging_follower_ms / 1000
        )
        if self._shared.runtime.now() >= follower.awaited_until and not is_new:
            code = Code.LEARNER_STALLED if is_learner else Code.FOLLOWER_STALLED
        return code.of(peer=peer, lag_mib=(follower.lacks_bytes >> 20) + 1)

    def _is_behind(self, peer: str) -> bool:
        position = self._position(peer)
        least_index = self._commits[-NEAR_POLLS if self._followers[peer].behind_polls else 0]
        lacks = bool(position.snapshot_bytes) or position.log_index < least_index
        return lacks and self._links[peer].up

    def _position(self, peer: str) -> Position:
        out = self._sender.sending(peer)
        if out is None:
            return Position(self._replication.followers[peer].resume_at - 1)
        return Position(out.snapshot.index, out.snapshot.state_bytes, out.acked, out.is_sent)

    def _lacks(self, position: Position) -> int:
        in_log = self._shared.journal.bytes_behind(position.log_index)
        return in_log + position.snapshot_bytes - position.received_bytes


class LogRetention:
    """Trims the log after snapshots; a leader retains the entries that lagging followers need."""

    def __init__(self, shared: Shared, lagging: Callable[[], LaggingFollowers | None]) -> None:
        self._shared = shared
        self._lagging = lagging
        self._untrimmed = 0  # snapshot index up to which the log still has to be trimmed; 0 if none
        self._dropped = 0  # sequence number below which the deletion of segments was requested
        self.poll_at = -inf
        self.limit_bytes = 0
        """Maximum bytes of log retained for a lagging follower; depends on free disk space."""

    def poll(self, now: float) -> None:
        """Trim the retained log as soon as no follower needs it."""
        self.poll_at, index = now + POLL_INTERVAL_S, self._untrimmed
        if lagging := self._lagging():
            lagging.poll(now)
        if index and self._needed(index) == index:
            self._untrimmed = 0
            self._drop(index)
        # A restart or a received snapshot also leaves segments that the log no longer needs.
        journal = self._shared.journal
        sequence = journal.trim(journal.first_index, 0)
        if sequence > self._dropped and self._shared.disk.has_segment_before(sequence):
            self._drop(journal.first_index)

    def trim(self, index: int) -> None:
        """Drop the entries that the snapshot at `index` covers, unless a follower needs them."""
        now = self._shared.runtime.now()
        if lagging := self._lagging():
            lagging.watch_all(now)
        needed = self._needed(index)
        self._untrimmed = index if needed < index else 0
        self._drop(needed)

    def _needed(self, index: int) -> int:
        now, lagging = self._shared.runtime.now(), self._lagging()
        return lagging.needed(index, now, self.limit_bytes) if lagging else index

    def _drop(self, index: int) -> None:
        shared = self._shared
        self._dropped = sequence = shared.journal.trim(index, shared.flow.log_tail_bytes)
        shared.disk.keep_term_starts(shared.journal.older_starts)
        shared.disk.drop_before(sequence)
