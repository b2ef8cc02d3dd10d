"""The header of etcd's responses, and the member IDs in it."""

from hashlib import blake2b

from kvraft.core.format.commands import Peer
from kvraft.etcd import header_pb2
from kvraft.replica.interface import Node


def member_id(cluster_id: int, peer: Peer) -> int:
    """Return a member's ID, which is never 0. A name that is added again gets a new ID."""
    digest = blake2b(f"{cluster_id}/{peer.since}/{peer.name}".encode(), digest_size=8).digest()
    return int.from_bytes(digest) or 1


class Headers:
    """Fills the response headers of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._member_id = 0

    def fill(self, header: header_pb2.ResponseHeader, revision: int) -> None:
        """Fill a header. Its term is the newest one in which this node has known a leader.

        Patroni distrusts every node that reports a lower term than another node has reported. The
        term of a candidate that is cut off would therefore discredit the healthy nodes.
        """
        node = self._node
        header.cluster_id = node.store.cluster_id
        header.member_id = self._member_id or self._find_member_id()
        header.revision = revision
        header.raft_term = node.leader_term

    def member_id(self, name: str | None) -> int:
        """Return the ID of the member with this name, or 0 if there is no such member."""
        store = self._node.store
        peers = (peer for peer in store.configuration.peers if peer.name == name)
        return next((member_id(store.cluster_id, peer) for peer in peers), 0)

    def _find_member_id(self) -> int:
        """Look up this node's ID, and keep it once the node's own data directory is registered.

        A node that is still replaying the log may see an earlier member with the same name.
        """
        node = self._node
        found, member = self.member_id(node.name), node.store.members.get(node.name)
        if member is not None and node.status().disk_id in (member.disk_id, 0):  # 0: in memory
            self._member_id = found
        return found
