"""The header of etcd's responses, and the member IDs in it."""

from functools import lru_cache
from hashlib import blake2b

from kvraft.etcd import header_pb2
from kvraft.replica.interface import Node


@lru_cache(maxsize=256)
def member_id(cluster_id: int, name: str, since: int) -> int:
    """Return a member's ID, which is never 0. A name that is added again gets a new ID."""
    digest = blake2b(f"{cluster_id}/{since}/{name}".encode(), digest_size=8).digest()
    return int.from_bytes(digest) or 1


class Headers:
    """Fills the response headers of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._member_id = 0

    def fill(self, header: header_pb2.ResponseHeader, revision: int) -> None:
        node = self._node
        header.cluster_id = node.machine.cluster_id
        header.member_id = self._member_id or self._find_member_id()
        header.revision = revision
        header.raft_term = node.term

    def _find_member_id(self) -> int:
        node, machine = self._node, self._node.machine
        for peer in machine.configuration.peers:
            if peer.name == node.name:
                self._member_id = member_id(machine.cluster_id, peer.name, peer.since)
        return self._member_id
