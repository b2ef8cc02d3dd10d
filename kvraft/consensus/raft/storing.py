"""Decides whether a peer stores entries, for every rule that needs a storing majority.

A connection proves nothing: the peer may be frozen, or its disk may hang or be full. The leader
judges by acknowledgements. Followers send each other no entries, so they rely on status reports.
"""

from kvraft.consensus.interface import Fitness, Space
from kvraft.consensus.links import Links
from kvraft.consensus.raft.leader import Leadership
from kvraft.consensus.shared import Shared


class StoringPeers:
    """This node's view of which peers can help to commit an entry."""

    def __init__(self, shared: Shared, links: Links, leadership: Leadership) -> None:
        self._shared, self._links, self._leadership = shared, links, leadership

    def stores_entries(self, peer: str) -> bool:
        """Return whether a peer stores and acknowledges entries, however slowly."""
        fitness = self._shared.application.fitness(peer)
        has_space = fitness.space is not Space.FULL
        return self._links[peer].up and has_space and self.is_responsive(peer, fitness)

    def is_responsive(self, peer: str, fitness: Fitness) -> bool:
        """Return whether a peer responds as a member, and its disk does not appear to hang."""
        shared, leader = self._shared, self._leadership.current
        if leader is None:
            return fitness.is_reporting and fitness.is_active and not fitness.is_hung
        # The follower's own report decides if this leader cannot time it: at the start of the
        # term, during a snapshot, and while an empty probe is unanswered.
        now, follower = shared.runtime.now(), leader.replication.followers[peer]
        latency, is_behind = follower.latency, follower.match < shared.journal.last_index
        is_untimed = is_behind and not (latency.awaited and latency.last_s)
        hangs = latency.hangs(now, shared.timing) or (is_untimed and fitness.is_hung)
        return leader.contact.is_recent(peer, now) and not hangs

    def has_all_voters(self, leader: str | None) -> bool:
        """Return whether every voter stores entries, as both this node and its leader see it."""
        shared, voters = self._shared, self._shared.configuration.voters
        if leader is None or not all(map(self.stores_entries, voters - {shared.name})):
            return False
        reach = shared.application.fitness(leader).reach
        return reach is None or all(map(reach.get, voters - {leader}))
