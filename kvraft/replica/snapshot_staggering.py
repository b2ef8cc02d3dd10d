"""Lets the nodes write their snapshots one after the other.

All nodes apply the same log, so their snapshots fall due together. Writing one slows a node down,
and the nodes may share a disk or a processor. The order is only advice: if a message is lost, two
snapshots overlap, and no peer can delay a snapshot for longer than the log's limit allows.
"""

from math import inf

from kvraft.consensus.interface import Consensus
from kvraft.replica.limits import SNAPSHOT_DELAY_SHARE, ReplicaLimits
from kvraft.replica.peer_messages import WritingSnapshot, encode


class SnapshotStaggering:
    """Announces this node's snapshots, and delays a due snapshot while a peer writes one."""

    def __init__(self, consensus: Consensus, limits: ReplicaLimits, name: str) -> None:
        self._consensus, self._limits, self._name = consensus, limits, name
        self._peer_writes_until = -inf
        self._due_since: tuple[float, int] | None = None
        """The time and the log's size at which the waiting snapshot fell due."""

    def may_begin(self, now: float, log_bytes: int, due_bytes: int) -> bool:
        """Return whether a snapshot that is due may begin. Ties are broken by the nodes' names."""
        due_at, size = self._due_since = self._due_since or (now, log_bytes)
        peers = self._peers()
        rank = sum(peer < self._name for peer in peers)
        most_growth = due_bytes // SNAPSHOT_DELAY_SHARE * (rank + 1) // (len(peers) + 1)
        pause_s = rank * self._limits.snapshot_turn_ms / 1000
        starts_at = max(due_at, self._peer_writes_until) + pause_s
        return now >= starts_at or log_bytes - size >= most_growth

    def stop_waiting(self) -> None:
        """Note that no snapshot is due any longer."""
        self._due_since = None

    def announce(self) -> None:
        """Tell the peers that this node writes a snapshot. Repeat this once per second."""
        for peer in self._peers():
            self._consensus.send_to_peer(peer, encode(WritingSnapshot()))

    def on_announcement(self, now: float) -> None:
        self._peer_writes_until = now + self._limits.snapshot_notice_ms / 1000

    def _peers(self) -> list[str]:
        return [peer for peer in self._consensus.known_peers() if peer != self._name]
