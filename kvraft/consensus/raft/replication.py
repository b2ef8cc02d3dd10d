"""Log replication: proposals and appends on the leader, and their reception by a follower."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from kvraft.consensus import messages
from kvraft.consensus.interface import Applied, Failure, ProposeDone
from kvraft.consensus.links import Links
from kvraft.consensus.log.journal import NO_OP, OVERHEAD, Entry
from kvraft.consensus.membership.handshake import Handshake
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.messages import Append, AppendAck, Heartbeat, Progress
from kvraft.consensus.raft.snapshots import SnapshotSender
from kvraft.consensus.shared import Shared
from kvraft.storage.errors import StorageError

# -- Proposals
#
# SyncObj's own callbacks may never fire, or report a wrong result, so none is given to it. What it
# appends shows in the journal, in the order proposed, and what it applies is matched by index. A
# leader that is deposed answers at once: NOT_LEADER for a proposal that was not appended,
# LEADERSHIP_LOST (unknown) for one that was.


class Proposals:
    """This leader's proposals; each is answered exactly once."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._held: list[tuple[bytes, ProposeDone]] = []
        self._queued: deque[tuple[bytes, ProposeDone]] = deque()
        self._appended: dict[int, ProposeDone] = {}
        self.holding = False
        """Whether new proposals are held back, until a leadership transfer has ended."""

    @property
    def in_log(self) -> bool:
        """Whether every proposal is in the log; SyncObj appends them at its next tick."""
        return not self._queued

    def propose(self, payload: bytes, done: ProposeDone) -> None:
        limit = self._shared.flow.append_bytes - OVERHEAD
        if len(payload) > limit:
            raise ValueError(f"entry of {len(payload)} bytes; at most {limit} (append_bytes)")
        if self.holding:
            self._held.append((payload, done))
            return
        self._queued.append((self._shared.syncobj.propose(payload), done))

    def release(self) -> None:
        """Propose what was held back; the leadership transfer has failed."""
        self.holding = False
        held, self._held = self._held, []
        for payload, done in held:
            self.propose(payload, done)

    def on_add(self, entry: Entry) -> None:
        """Match an appended entry with the oldest proposal that is not in the log yet."""
        if entry.command == NO_OP:
            return
        command, done = self._queued.popleft() if self._queued else (b"", None)
        if done is None or command is not entry.command:
            self._shared.fatal(
                f"SyncObj appends entry {entry.log_index}, which nobody proposed now"
            )
        self._appended[entry.log_index] = done

    def on_applied(self, index: int, result: object) -> None:
        """Answer the proposal that became entry `index`, if it was made here."""
        done = self._appended.pop(index, None)
        if done is not None:
            done(Applied(index, result))

    def fail(self) -> None:
        """Answer every pending proposal; this node has lost leadership."""
        if not self._shared.switches.single_callback:
            return
        # SyncObj drops the queued commands before it can lead again; `on_add` checks that.
        for _, done in (*self._held, *self._queued):
            done(Failure.NOT_LEADER)
        for done in self._appended.values():
            done(Failure.LEADERSHIP_LOST)


# -- Follower
#
# SyncObj truncates the log behind prevLogIdx even where the entries match, which could remove
# committed entries. So entries that are here already are cut off an append before SyncObj gets it,
# and it truncates only from the first entry that really conflicts. A conflict with a committed
# entry stops the node.


class AppendReceiver:
    """Appends from a leader: checks them against the log, has SyncObj store them, and answers."""

    def __init__(self, shared: Shared, links: Links, membership: Membership) -> None:
        self._shared = shared
        self._links = links
        self._membership = membership
        self._leader = ""
        self._matched = (0, 0)  # (term, index): up to there our log equals that term's leader's
        self._commit = 0  # newest commit index that is known to cover only matching entries

    # -- commit
    def note_commit(self, peer: str, term: int, commit: int) -> None:
        """Take over a leader's commit index, as far as our log is known to match its log."""
        self._leader = peer
        if self._matched[0] == term:
            self._commit = max(self._commit, min(commit, self._matched[1]))
        if self._commit > self._shared.journal.commit:
            self.follow(peer, term)

    def follow(self, peer: str, term: int) -> None:
        """Tell SyncObj who leads and what is committed, by an append without entries."""
        last = self._shared.journal.last_index, self._shared.journal.last_term
        self._shared.syncobj.append(peer, term, last, (), self._commit)

    # -- appends
    def on_append(self, peer: str, message: Append) -> None:
        """Store the entries that are missing here, or refuse the append; then answer."""
        if not self._shared.switches.normalise_appends:
            self._pass_unchanged(peer, message)
            return
        journal = self._shared.journal
        end = message.previous_index + len(message.entries)
        skip = max(journal.first_index - message.previous_index, 0)
        if skip > len(message.entries):
            # All entries are covered by our snapshot: they are committed, hence equal.
            self._accept(peer, message, end)
            return
        previous = message.previous_index + skip
        term = message.entries[skip - 1].term if skip else message.previous_term
        ours = journal.term_at(previous)
        if ours is None:
            self._answer(peer, message, index=journal.last_index + 1, success=False)
        elif ours != term:
            self._conflict(peer, message, previous, ours)
        else:
            self._store(peer, message, skip)
            self._accept(peer, message, end)

    def _store(self, peer: str, message: Append, skip: int) -> None:
        """Append the entries that are not here yet; the first `skip` of the message are."""
        journal, entries = self._shared.journal, message.entries
        base = message.previous_index
        first_given = skip
        while skip < len(entries) and journal.term_at(base + skip + 1) == entries[skip].term:
            if not journal.holds(base + skip + 1, entries[skip].command):
                self._membership.stop_permanently(
                    f"{peer} has another entry {base + skip + 1} of the same term: two clusters "
                    "have gone on from one"
                )
            skip += 1
        self._shared.counters["duplicates_trimmed"] += skip - first_given
        if skip == len(entries):
            return
        previous = base + skip
        if previous < journal.last_index and previous + 1 <= self._settled:
            self._membership.stop_permanently(
                f"{peer} would overwrite entry {previous + 1}, which is committed here"
            )
        term, end = journal.term_at(previous), base + len(entries)
        assert term is not None
        commit = max(self._commit, min(message.commit, end))  # with them, our log matches up to end
        self._shared.syncobj.append(peer, message.term, (previous, term), entries[skip:], commit)
        if journal.last_index != end:
            self._shared.fatal("SyncObj refused a normalised append")

    def _conflict(self, peer: str, message: Append, previous: int, ours: int) -> None:
        """Refuse an append whose previous entry differs from ours.

        The answer names the first entry of the conflicting term, so that the leader goes back one
        term at a time, not one entry.
        """
        floor, journal = self._settled, self._shared.journal
        if previous <= floor:
            self._membership.stop_permanently(
                f"{peer} contradicts entry {previous} (its term {message.previous_term}, "
                f"ours {ours}), which is committed here"
            )
        self._shared.counters["conflicts"] += 1
        retry = previous
        if self._shared.switches.fast_backtracking:
            while retry - 1 > floor and journal.term_at(retry - 1) == ours:
                retry -= 1
        self._answer(peer, message, index=retry, success=False)

    def _accept(self, peer: str, message: Append, end: int) -> None:
        matched = self._matched[1] if self._matched[0] == message.term else 0
        self._matched = (message.term, max(matched, end))
        self.note_commit(peer, message.term, message.commit)
        self._answer(peer, message, index=end, success=True)

    def _answer(self, peer: str, message: Append, *, index: int, success: bool) -> None:
        term, request = self._shared.term, message.term
        kind = AppendAck if self._membership.permissions.may_vote else Progress
        answer = kind(term, request, message.sequence, success, index)
        self._links.send_durable(peer, answer, hold=self._shared.switches.hold_acks_for_disk)

    def announce(self) -> None:
        """Acknowledge what this node holds, now that its acks count; nothing else would ask."""
        term, end = self._matched
        if term == self._shared.term and self._leader:
            ack = AppendAck(term, term, 0, True, end)
            self._links.send_durable(self._leader, ack)

    def _pass_unchanged(self, peer: str, message: Append) -> None:
        """Give the append to SyncObj unchanged (switch `normalise_appends` off, in tests only)."""
        journal = self._shared.journal
        base = message.previous_index
        end = base + len(message.entries)
        previous = (message.previous_index, message.previous_term)
        self._shared.syncobj.append(peer, message.term, previous, message.entries, message.commit)
        if journal.term_at(base) != message.previous_term:
            self._answer(peer, message, index=min(base, journal.last_index + 1), success=False)
        else:
            self._matched = (message.term, end)
            self._answer(peer, message, index=end, success=True)

    @property
    def _settled(self) -> int:
        """Index up to which the log is committed, and must never change."""
        return self._membership.committed_history.settled


# -- Leader
#
# SyncObj decides which entries to send; this decides whether they may leave now. To pause a
# follower, SyncObj is told that it is disconnected. The terms are those of etcd-io/raft: match,
# next, and the states Probe, Replicate and Snapshot (the last one is `Pause.SNAPSHOT` here).


class State(Enum):
    """How appends are sent to a follower."""

    PROBE = "one at a time, until an answer shows where its log matches ours"
    REPLICATE = "ahead of the answers, up to a window"


class Pause(Enum):
    """Why SyncObj must not send to a follower now."""

    PROBE = "a probe is unanswered"
    WINDOW = "too many appends are unanswered"
    LINK = "its link is full"
    SNAPSHOT = "it is receiving a snapshot"


@dataclass(slots=True)
class Follower:
    """A follower's progress, as the leader of one term knows it."""

    match: int = 0
    """Highest index up to which its log, durable on its disk, equals ours; counts for commit."""
    has_lost: bool = False
    """It came back without entries below `match`, which counts again once it shows them."""
    next: int | None = None
    """Index of the next entry to send; None until something was sent in this term."""
    resume_at: int = 1
    """The next index to send if everything in flight is lost."""
    commit_sent: int = 0
    """Newest commit index that was sent to it."""
    state: State = State.PROBE
    probe_sequence: int = 0
    """Sequence number of the unanswered probe, 0 if there is none."""
    probe_sent_at: float = 0.0
    probe_must_match: bool = False
    """The probe follows an entry that the follower has acknowledged; a refusal means that its disk
    has lost data."""
    probe_empty: bool = False
    """Probe without entries: those sent before may only be delayed, and are not sent twice."""
    stale_upto: int = 0
    """Refusals of appends up to this sequence number are stale: the leader has gone back since."""
    in_flight: deque[tuple[int, float]] = field(default_factory=deque)
    """Unanswered appends: sequence number and time of sending."""
    paused: Pause | None = None
    missed: bool = False
    """Whether an append was dropped because this leader's disk hung; SyncObj takes it for sent."""


class Replication:
    """Sends appends to all followers in one term as leader, and evaluates their answers."""

    def __init__(
        self,
        shared: Shared,
        links: Links,
        membership: Membership,
        handshake: Handshake,
        sender: SnapshotSender,
        *,
        peers: Sequence[str],
    ) -> None:
        self._shared = shared
        self._links = links
        self._membership = membership
        self._handshake = handshake
        self._sender = sender
        self._reported = 0
        """Up to where SyncObj knows that a majority holds the log."""
        self.followers = {
            peer: Follower(stale_upto=shared.last_append, resume_at=shared.journal.last_index + 1)
            for peer in peers
        }
        for peer in shared.peers:
            self.refresh(peer)

    def close(self) -> None:
        """Have SyncObj send to no follower; this node has lost leadership."""
        for peer in self.followers:
            self._shared.syncobj.disconnected(peer)

    def reconfigure(self) -> None:
        """Replicate to the current members only.

        So a voter never holds the entry that removes it, and never has to lead without a vote.
        """
        shared = self._shared
        for peer in [each for each in self.followers if each not in shared.peers]:
            del self.followers[peer]
            self._sender.stop(peer)
            shared.syncobj.disconnected(peer)
        for peer in [each for each in shared.peers if each not in self.followers]:
            self.followers[peer] = Follower(resume_at=shared.journal.last_index + 1)
            self.restart(peer)

    def restart(self, peer: str) -> None:
        """Probe again after a connection to or from the peer was lost or replaced.

        Appends in flight may be lost, and so may their answers.
        """
        follower = self.followers.get(peer)
        if follower is None:
            return
        if follower.paused is Pause.LINK:
            follower.paused = None
        if self._shared.switches.link_epochs:
            follower.paused = None
            self._probe_from(peer, follower, follower.resume_at)
        else:
            self.refresh(peer)

    def stop_snapshot(self, peer: str) -> None:
        """Stop sending a snapshot. If all of it has left, the next probe asks whether it arrived.

        A follower that is short of memory restarts to load it, and needs no newer one then.
        """
        out = self._sender.sending(peer)
        if out is not None and out.is_sent:
            self.followers[peer].resume_at = out.snapshot.index + 1
        self._sender.stop(peer)

    def forget_match(self, peer: str) -> None:
        """Discard the peer's acks: it has another disk now."""
        if peer in self.followers:
            self.followers[peer].match = 0

    def refresh(self, peer: str) -> None:
        """Tell SyncObj whether it may send to the peer."""
        if self._links[peer].outbound and self.followers[peer].paused is None:
            self._shared.syncobj.connected(peer)
        else:
            self._shared.syncobj.disconnected(peer)

    # -- sending, when SyncObj asks for it
    def on_append(self, peer: str, message: dict[str, Any]) -> bool:
        """Send what SyncObj wants sent, where it may leave now; SyncObj assumes that it did."""
        shared, follower = self._shared, self.followers[peer]
        if message["term"] != shared.term:
            return False
        if self._shared.disk_stalled:
            follower.missed = True
            return False
        if follower.paused is not None or not self._links[peer].outbound:
            return False
        if "serialized" in message:
            self._send_snapshot(peer)
            return True
        previous, entries = message["prevLogIdx"], message["entries"]
        if previous is None:  # SyncObj's next index is beyond our log: set it right
            shared.syncobj.next_index(peer, shared.journal.last_index + 1)
            return True
        if entries and follower.next is not None and follower.next - 1 > previous:
            skip = min(len(entries), follower.next - 1 - previous)
            shared.counters["resends_trimmed"] += skip
            previous, entries = previous + skip, entries[skip:]
        if follower.probe_empty:
            entries = ()
        if entries or follower.state is State.PROBE:
            self._send(peer, follower, previous, entries)
        return True

    def _send(self, peer: str, follower: Follower, previous: int, entries: Sequence[Entry]) -> None:
        shared = self._shared
        if len(entries) > 1 or (entries and not entries[0].command):
            try:
                entries = shared.journal.with_commands(entries)
            except StorageError as error:
                self._pause(peer, Pause.SNAPSHOT)
                # An older snapshot is of no use: the log behind it is dropped with the damage.
                self._sender.replace_entries(peer, shared.syncobj.applied, error)
                return
        now = shared.runtime.now()
        for part in self._parts(entries):
            pause = self._send_part(peer, follower, previous, part, now)
            if pause is not None:
                self._pause(peer, pause)
                return
            previous += len(part)

    def _send_part(
        self,
        peer: str,
        follower: Follower,
        previous: int,
        part: tuple[Entry, ...],
        now: float,
    ) -> Pause | None:
        shared = self._shared
        previous_term = shared.journal.term_at(previous)
        assert previous_term is not None, f"entry {previous} is sent and not in the log"
        shared.last_append += 1
        append = Append(
            shared.term, shared.last_append, previous, previous_term, shared.syncobj.commit, part
        )
        if not self._links.send(peer, append, bulk=True):
            follower.next = previous + 1
            return Pause.LINK
        follower.next = previous + len(part) + 1
        follower.commit_sent = append.commit
        follower.in_flight.append((shared.last_append, now))
        if follower.state is State.PROBE and shared.switches.probe:
            follower.probe_sequence, follower.probe_sent_at = shared.last_append, now
            follower.probe_must_match = previous <= follower.match
            return Pause.PROBE
        follower.state = State.REPLICATE
        return Pause.WINDOW if len(follower.in_flight) >= shared.flow.window_appends else None

    def _parts(self, entries: Sequence[Entry]) -> list[tuple[Entry, ...]]:
        """Split entries into appends of at most `append_bytes`."""
        if len(entries) == 1:  # the hot path; `Proposals.propose` sees to it that one always fits
            return [tuple(entries)]
        limit, parts = self._shared.flow.append_bytes, []
        part: list[Entry] = []
        size = 0
        for entry in entries:
            needs = messages.entry_bytes(entry.command)
            if part and size + needs > limit:
                parts.append(tuple(part))
                part, size = [], 0
            part.append(entry)
            size += needs
        parts.append(tuple(part))
        return parts

    # -- answers
    def on_answer(self, peer: str, message: AppendAck | Progress) -> None:
        """Handle a follower's answer to an append of this term."""
        shared, follower = self._shared, self.followers[peer]
        in_flight = follower.in_flight
        while in_flight and in_flight[0][0] <= message.sequence:
            in_flight.popleft()
        if message.success:
            self._accepted(peer, follower, message)
        else:
            self._refused(peer, follower, message)
        if follower.paused is Pause.WINDOW and len(in_flight) <= shared.flow.window_appends // 2:
            self._resume(peer, follower)

    def _accepted(self, peer: str, follower: Follower, message: AppendAck | Progress) -> None:
        shared = self._shared
        if message.index > shared.journal.last_index:
            if shared.switches.term_on_acks and self._membership.counts(peer):
                shared.fatal(
                    f"{peer} acknowledges entry {message.index}, our log ends at "
                    f"{shared.journal.last_index}: one of the two logs is not what it claims"
                )
            return
        self._membership.has_compared(peer)
        follower.has_lost &= message.index < follower.match
        self.note_position(peer, message.index, counts=isinstance(message, AppendAck))
        if follower.probe_sequence and message.sequence > follower.stale_upto:
            follower.state = State.REPLICATE
            follower.probe_sequence, follower.probe_empty = 0, False
            follower.next = follower.resume_at
            self._resume(peer, follower)

    def note_position(self, peer: str, index: int, *, counts: bool) -> None:
        """Note that the peer's log equals ours up to `index`.

        `counts`: it is durable on a voter's disk, so it counts towards commit.
        """
        follower = self.followers[peer]
        follower.resume_at = max(follower.resume_at, index + 1)
        if counts and self._membership.counts(peer):
            follower.match = max(follower.match, index)
            if index > self._reported:
                self.report_majority()

    def _refused(self, peer: str, follower: Follower, message: AppendAck | Progress) -> None:
        expected = follower.state is State.REPLICATE or follower.probe_sequence
        is_stale = message.sequence <= follower.stale_upto or not expected
        if is_stale and self._shared.switches.probe:
            return
        if follower.probe_must_match and follower.probe_sequence == message.sequence:
            # It has lost entries that it acknowledged, and may have forgotten its votes as well.
            follower.has_lost = True
            self._handshake.distrust(peer, follower.match)
            return
        self._shared.counters["refusals"] += 1
        self._probe_from(peer, follower, message.index)

    def _probe_from(
        self, peer: str, follower: Follower, index: int, *, empty: bool = False
    ) -> None:
        """Return to probing, from `index` or, if that is higher, from behind the peer's match.

        `empty`: send no entries with the probe, because those in flight may only be delayed.
        """
        index = max(min(index, self._shared.journal.last_index + 1), follower.match + 1)
        follower.resume_at = index
        if follower.state is State.REPLICATE or not empty:  # else an earlier probe's answer is good
            follower.stale_upto = self._shared.last_append
        follower.state = State.PROBE
        follower.probe_sequence, follower.probe_empty = 0, empty
        follower.in_flight.clear()
        follower.next = index
        if follower.paused is not Pause.SNAPSHOT:
            self._resume(peer, follower)

    # -- pausing
    def _pause(self, peer: str, why: Pause) -> None:
        """Tell SyncObj that the peer is disconnected; that also ends a burst it is sending."""
        self.followers[peer].paused = why
        self._shared.syncobj.disconnected(peer)

    def _resume(self, peer: str, follower: Follower) -> None:
        shared = self._shared
        follower.paused = None
        following = follower.next or 1
        if following <= shared.journal.first_index:
            self._send_snapshot(peer)
            return
        shared.syncobj.next_index(peer, following)
        self.refresh(peer)
        shared.runtime.wake()

    def _send_snapshot(self, peer: str) -> None:
        self._pause(peer, Pause.SNAPSHOT)
        self._sender.start(peer)

    def snapshot_done(self, peer: str, index: int, *, counts: bool) -> None:
        """Resume appends, if the peer's log up to `index` covers the snapshot being sent."""
        follower, out = self.followers[peer], self._sender.sending(peer)
        if out is not None and index >= out.snapshot.index:
            self._sender.stop(peer)
            self.note_position(peer, out.snapshot.index, counts=counts)
            follower.paused = None
            self._probe_from(peer, follower, out.snapshot.index + 1)

    def on_writable(self, peer: str) -> None:
        """Resume a follower that was paused because its link was full."""
        follower = self.followers.get(peer)
        if follower is not None and follower.paused is Pause.LINK:
            self._resume(peer, follower)

    # -- commit
    def report_majority(self) -> bool:
        """Tell SyncObj how far a majority holds the log on disk; True if it may now commit.

        Any majority will do, with or without this leader's own disk (Raft thesis 10.2.1).
        """
        shared, journal = self._shared, self._shared.journal
        durable = shared.switches.leader_counts_own_disk
        held = {shared.name: journal.durable_index if durable else journal.last_index}
        for peer, follower in self.followers.items():
            held[peer] = 0 if follower.has_lost else follower.match
        index = shared.configuration.reached(held, 0)
        if index <= self._reported:
            return False
        self._reported = index
        commits = index > shared.syncobj.commit
        shared.syncobj.held(index)
        return commits

    def send_commit(self, least: int) -> None:
        """Send the commit index to every follower that has not been sent `least` or more."""
        shared, commit = self._shared, self._shared.syncobj.commit
        for peer, follower in self.followers.items():
            if follower.commit_sent < least and not self._shared.disk_stalled:
                follower.commit_sent = commit
                self._links.send(peer, Heartbeat(shared.term, 0, 0, commit))

    # -- time limits
    def poll(self, now: float) -> None:
        """Probe followers whose answer is overdue: the append or the answer may be lost."""
        if not self._shared.switches.ask_again:
            return
        timing = self._shared.timing
        for peer, follower in self.followers.items():
            if follower.probe_sequence:
                overdue = now - follower.probe_sent_at > timing.election_min_ms / 1000
            else:
                # Acks wait for the follower's disk, which may be slow: allow them more time.
                oldest = follower.in_flight[0][1] if follower.in_flight else now
                overdue = now - oldest > 2 * timing.election_max_ms / 1000
            missed = follower.missed and not self._shared.disk_stalled
            if (overdue or missed) and follower.paused is not Pause.SNAPSHOT:
                follower.missed = False
                self._shared.counters["asked_again"] += 1
                self._probe_from(peer, follower, follower.resume_at, empty=True)


# -- Commits, of which the next append tells the followers, or a message of its own
#
# A message at once would wake them just when the caller's next write needs the processor.


_NEVER = float("inf")


class CommitNotices:
    """Tells followers of commits that no append has carried for `tell_commit_ms`."""

    def __init__(self, shared: Shared, replication: Replication) -> None:
        self._shared = shared
        self._replication = replication
        self.newest = shared.journal.commit
        """The newest commit index for which a notice was scheduled."""
        self.check_at = _NEVER
        """When to call `send`."""
        self._notify_at = _NEVER  # when followers must know of the newest commit
        self._due = 0  # the commit index that every follower must have been sent at `check_at`

    def schedule(self) -> None:
        """Note that the leader's commit index has grown."""
        self.newest = self._shared.syncobj.commit
        pause_s = self._shared.timing.tell_commit_ms / 1000
        self._notify_at = self._shared.runtime.now() + pause_s
        if self.check_at == _NEVER:
            self.check_at, self._due = self._notify_at, self.newest
            self._shared.runtime.wake_in(pause_s)

    def send(self, now: float) -> None:
        """Send the commit index to followers that lack it.

        While more is being committed, only to those that lack the one of the last check.
        """
        commit = self._shared.syncobj.commit
        if now >= self._notify_at:
            self._notify_at = self.check_at = _NEVER
            self._replication.send_commit(commit)
        else:
            self._replication.send_commit(self._due)
            self.check_at, self._due = self._notify_at, commit
            self._shared.runtime.wake_in(self._notify_at - now)
