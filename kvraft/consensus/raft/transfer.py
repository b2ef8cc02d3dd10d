"""Leadership transfer (Raft thesis 3.10): the target catches up, and then campaigns."""

from dataclasses import dataclass

from kvraft.consensus.interface import NotHandedOver, TransferDone
from kvraft.consensus.links import Links
from kvraft.consensus.messages import TimeoutNow
from kvraft.consensus.raft.elections import Elections
from kvraft.consensus.raft.leader import Leadership, LeaderState
from kvraft.consensus.shared import Shared

CATCH_UP_WRITES, ALL_WRITES = 3, 8
"""The number of consecutive disk writes for which a transfer's time limit allows: until the leader
steps down, and including the election.
"""


@dataclass(slots=True)
class _Transfer:
    to: str
    begun_at: float
    done: TransferDone
    is_urgent: bool
    has_sent_timeout_now: bool = False
    write_s: float = 0.0
    """The expected duration of each disk write for which the transfer waits."""


class Transfer:
    """Runs one leadership transfer at a time; new proposals are held back during the transfer."""

    def __init__(
        self, shared: Shared, links: Links, leadership: Leadership, elections: Elections
    ) -> None:
        self._shared = shared
        self._links = links
        self._leadership = leadership
        self._elections = elections
        self.current: _Transfer | None = None
        """The transfer in progress. It finishes when a new leader appears, or on a timeout."""

    def start(self, to: str | None, done: TransferDone, *, is_urgent: bool = False) -> None:
        """Begin a transfer. The target of an urgent one campaigns even if it cannot catch up.

        `to` is None if the caller has found no target, which fails the transfer.
        """
        shared, leader = self._shared, self._leadership.current
        if leader is None:
            done(NotHandedOver(f"{shared.name} does not lead"))
        elif self.current is not None:
            done(NotHandedOver(f"leadership is being handed to {self.current.to} already"))
        elif to == shared.name:
            done(None)
        elif to is not None and to not in shared.peers:
            done(NotHandedOver(f"{to} is not a member of this cluster"))
        elif to in shared.configuration.learners:
            done(NotHandedOver(f"{to} is a learner, and cannot lead yet", silent=True))
        elif not shared.peers:
            done(NotHandedOver(f"{shared.name} is the only member of this cluster"))
        else:
            self._start(leader, to, done, is_urgent=is_urgent)

    def _start(
        self, leader: LeaderState, to: str | None, done: TransferDone, *, is_urgent: bool
    ) -> None:
        now = self._shared.runtime.now()
        if to is None or not self._in_contact(leader, to, now):
            who = "no follower answers" if to is None else f"{to} does not answer"
            done(
                NotHandedOver(f"{who} as a voter; {self._shared.name} remains leader", silent=True)
            )
            return
        self.current = _Transfer(to, now, done, is_urgent)
        leader.proposals.holding = True
        self._shared.runtime.event(f"transferring leadership to {to}")
        self._shared.runtime.wake()

    def _in_contact(self, leader: LeaderState, peer: str, now: float) -> bool:
        """Return whether a peer responded recently. A transfer to a dead peer stalls writes.

        A slow peer qualifies if no majority has responded more recently than that peer.
        """
        age = leader.contact.age(peer, now)
        limit = max(self._shared.timing.transfer_contact_ms / 1000, leader.contact.quorum_age(now))
        return self._links[peer].outbound and age is not None and age <= limit

    def candidates(self, leader: LeaderState) -> list[str]:
        """Return the voters to which a transfer can begin, in no particular order."""
        now, others = (
            self._shared.runtime.now(),
            self._shared.configuration.voters - {self._shared.name},
        )
        return [it for it in others if self._links[it].up and self._in_contact(leader, it, now)]

    def poll(self, now: float) -> None:
        transfer, timing, leader = self.current, self._shared.timing, self._leadership.current
        if transfer is None:
            return
        transfer.write_s = self._write_s(transfer, leader, now)
        writes = ALL_WRITES if leader is None else CATCH_UP_WRITES
        disk_s = min(writes * transfer.write_s, timing.disk_patience_ms / 1000)
        limit_s = timing.election_max_ms / 1000 + disk_s
        waited_ms = (now - transfer.begun_at - disk_s) * 1000
        if waited_ms > timing.election_max_ms:
            missing = "did not take over" if transfer.has_sent_timeout_now else "did not catch up"
            why = f"{transfer.to} {missing} within {round(limit_s, 1) * 1000:.0f} ms"
            self.current = None
            transfer.done(NotHandedOver(why, may_yet=transfer.has_sent_timeout_now))
            if leader is not None:
                leader.proposals.release()
        elif (
            not transfer.has_sent_timeout_now
            and leader
            and self._is_ready(transfer, leader, waited_ms)
        ):
            transfer.has_sent_timeout_now = self._links.send(
                transfer.to, TimeoutNow(self._shared.term)
            )
            self._elections.expect_successor(now + disk_s if transfer.has_sent_timeout_now else now)

    def _write_s(self, transfer: _Transfer, leader: LeaderState | None, now: float) -> float:
        """Estimate a disk write's duration. A hung or silent target must not prolong a transfer,
        because writes wait meanwhile.
        """
        own_s = 0.0 if transfer.is_urgent else self._shared.disk_latency.estimate_s(now)
        if leader is None:
            return max(transfer.write_s, own_s)
        if not leader.contact.is_recent(transfer.to, now):
            return 0.0
        target = leader.replication.followers[transfer.to].latency
        usual_s = min(target.last_s, self._shared.timing.disk_stall_ms / 1000)
        # The target's unfinished write counts only as far as this node's disk is slow too.
        return max(transfer.write_s, usual_s, min(target.estimate_s(now), own_s))

    def _is_ready(self, transfer: _Transfer, leader: LeaderState, waited_ms: float) -> bool:
        """Return whether the target should campaign. `waited_ms` excludes the disks' time."""
        shared = self._shared
        # The follower is None if the transfer's target was removed from the cluster.
        follower = leader.replication.followers.get(transfer.to)
        if follower is None or not leader.proposals.in_log:
            return False
        if transfer.is_urgent and waited_ms > shared.timing.transfer_contact_ms:
            return True
        # Wait for pending proposals, but not indefinitely, as the disk may be stalled.
        last = shared.journal.last_index
        answered = shared.syncobj.applied == last or waited_ms > shared.timing.election_min_ms
        return follower.match == last and answered

    def lost(self, peer: str) -> None:
        """Stop reserving the election for a target whose connection has closed."""
        if self.current is not None and peer == self.current.to:
            self._elections.expect_successor(self._shared.runtime.now())

    def following(self, leader: str) -> None:
        """Finish the transfer, because another node has become leader."""
        transfer, self.current = self.current, None
        if transfer is not None:
            other = NotHandedOver(f"{leader} leads instead of {transfer.to}")
            transfer.done(None if leader == transfer.to else other)
