"""Leadership transfer (Raft thesis 3.10): the target catches up, and then campaigns."""

from dataclasses import dataclass

from kvraft.consensus.interface import NotHandedOver, TransferDone
from kvraft.consensus.links import Links
from kvraft.consensus.messages import TimeoutNow
from kvraft.consensus.raft.leader import Leadership, LeaderState
from kvraft.consensus.shared import Shared


@dataclass(slots=True)
class _Transfer:
    to: str
    deadline: float
    done: TransferDone
    told: bool = False


class Transfer:
    """Runs one leadership transfer at a time; new proposals are held back during the transfer."""

    def __init__(self, shared: Shared, links: Links, leadership: Leadership) -> None:
        self._shared = shared
        self._links = links
        self._leadership = leadership
        self.current: _Transfer | None = None
        """The transfer in progress. It finishes when a new leader appears, or on a timeout."""

    def start(self, to: str | None, done: TransferDone) -> None:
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
            self._start(leader, to or self._most_caught_up(leader), done)

    def _start(self, leader: LeaderState, to: str | None, done: TransferDone) -> None:
        now = self._shared.runtime.now()
        if to is None or not self._in_contact(leader, to, now):
            who = "no follower answers" if to is None else f"{to} does not answer"
            done(
                NotHandedOver(f"{who} as a voter; {self._shared.name} remains leader", silent=True)
            )
            return
        limit = self._shared.timing.election_max_ms / 1000
        self.current = _Transfer(to, now + limit, done)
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

    def _most_caught_up(self, leader: LeaderState) -> str | None:
        now = self._shared.runtime.now()
        candidates = [
            (leader.replication.followers[peer].match, peer)
            for peer in self._shared.configuration.voters - {self._shared.name}
            if self._links[peer].up and self._in_contact(leader, peer, now)
        ]
        return max(candidates)[1] if candidates else None

    def poll(self, now: float) -> None:
        transfer, shared, leader = self.current, self._shared, self._leadership.current
        if transfer is None:
            return
        if now > transfer.deadline:
            missing = "did not take over" if transfer.told else "did not catch up"
            why = f"{transfer.to} {missing} within {shared.timing.election_max_ms} ms"
            self.current = None
            transfer.done(NotHandedOver(why, may_yet=transfer.told))
            if leader is not None:
                leader.proposals.release()
        elif not transfer.told and leader is not None and leader.proposals.in_log:
            last = shared.journal.last_index
            # The follower is None if the transfer's target was removed from the cluster.
            follower = leader.replication.followers.get(transfer.to)
            # Wait for pending proposals, but not indefinitely, as the disk may be stalled.
            half = shared.timing.election_max_ms / 2000
            answered = shared.syncobj.applied == last or now > transfer.deadline - half
            if follower is not None and follower.match == last and answered:
                transfer.told = self._links.send(transfer.to, TimeoutNow(shared.term))

    def following(self, leader: str) -> None:
        """Finish the transfer, because another node has become leader."""
        transfer, self.current = self.current, None
        if transfer is not None:
            other = NotHandedOver(f"{leader} leads instead of {transfer.to}")
            transfer.done(None if leader == transfer.to else other)
