"""Leader-only state: created when this node wins an election, and dropped when it steps down."""

from collections.abc import Sequence
from math import inf

from kvraft.consensus.links import Links
from kvraft.consensus.membership.handshake import Handshake
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.raft.elections import LeaderContact
from kvraft.consensus.raft.log_retention import LaggingFollowers
from kvraft.consensus.raft.repair import Repair
from kvraft.consensus.raft.replication import CommitNotices, Proposals, Replication
from kvraft.consensus.raft.snapshots import SnapshotSender
from kvraft.consensus.shared import Shared


class LeaderState:
    """The state that exists only while this node is the leader of one term."""

    def __init__(
        self,
        shared: Shared,
        links: Links,
        membership: Membership,
        handshake: Handshake,
        repair: Repair,
        *,
        peers: Sequence[str],
    ) -> None:
        self.may_propose = False
        """Whether this leader has applied an entry of its own term, and so may propose."""
        self.is_blocked = False
        """Whether this leader's disk hangs, and its followers cannot commit without that disk."""
        self.stuck_since = inf
        """Since when this leader has reached no majority that stores entries."""
        self.elected_at = shared.runtime.now()
        self.contact = LeaderContact(shared, links, membership)
        self.sender = SnapshotSender(shared, links, repair)
        self.replication = Replication(
            shared, links, membership, handshake, self.sender, peers=peers
        )
        self.lagging = LaggingFollowers(shared, links, self.replication, self.sender, self.contact)
        self.commit_notices = CommitNotices(shared, self.replication)
        self.proposals = Proposals(shared)

    def reconfigure(self) -> None:
        self.replication.reconfigure()
        self.contact.reconfigure()
        self.lagging.reconfigure()

    def forget(self, peer: str) -> None:
        """Discard a peer's acknowledgements, because the peer now runs on a different disk."""
        self.contact.forget(peer)
        self.replication.forget_match(peer)

    def discount_silence(self, now: float, limit_ms: int) -> None:
        """Keep partitions out of the latencies: a node with a slow disk answers heartbeats."""
        for peer, follower in self.replication.followers.items():
            if follower.latency.awaited and (self.contact.age(peer, now) or 0.0) > limit_ms / 1000:
                follower.latency.silent_at = now

    def close(self) -> None:
        """Stop replicating and fail the pending proposals, because this node has stepped down."""
        self.sender.stop_all()
        self.replication.close()
        self.proposals.fail()


class Leadership:
    """Holds this node's leader state for other components. The state is None on a follower."""

    current: LeaderState | None = None
