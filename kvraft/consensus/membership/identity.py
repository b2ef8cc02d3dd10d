"""This node's identity, and the node metadata that its data directory stores."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

from kvraft.consensus.interface import Committed, TermStart
from kvraft.consensus.membership.addresses import Addresses
from kvraft.storage.node_metadata import NodeMetadata

ROTATED_BITS: Final = 32
"""The low bits of a disk ID, which a rotation replaces; the others identify the disk."""


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """This node's identity, from its data directory and the start of this process."""

    disk_id: int
    boot_id: int
    cluster_id: int
    """0 until this directory has seen its cluster's bootstrap."""
    origin: int
    """Digest of the backup that the state was restored from; 0 if it began empty."""
    rejoining: bool
    command_version: int
    endpoint: str
    cluster_name: str = ""
    """As all members have agreed on it or, until then, from the settings; empty: unknown."""
    memory_limit: int = 0
    """Bytes of memory that this process may use; 0 if unknown."""
    metadata: NodeMetadata = field(default_factory=NodeMetadata)
    committed: Committed | None = None
    """The newest entry that this disk is known to have committed."""
    term_starts: Sequence[TermStart] = ()
    """Starts of terms, which may be older than the log."""
    next_disk_id: int = 0
    """The ID that this disk takes once the member table lists it; 0: none."""
    addresses: Addresses = field(default_factory=Addresses)


class Directory(Protocol):
    """The data directory. What is saved is durable on return, so the calls block; they are rare."""

    def save_identity(self, cluster_id: int, rejoining: bool) -> None:  # noqa: FBT001 - as stored
        """Save the cluster ID, and whether the node is rejoining."""

    def save_metadata(self, metadata: NodeMetadata) -> None:
        """Save the node metadata."""

    def save_name(self, name: str) -> None:
        """Save the name that the members of the cluster have agreed on."""


class LocalNode:
    """Holds the current identity, and writes every change of it to the data directory."""

    def __init__(self, identity: NodeIdentity, directory: Directory) -> None:
        self._directory = directory
        self.original_disk_id = identity.disk_id
        self.identity = identity
        self._adopt(identity.metadata)

    @property
    def disk_ids(self) -> tuple[int, ...]:
        """The IDs that this disk had, has, or takes next."""
        metadata = self.identity.metadata
        return self.original_disk_id, *metadata.disk_ids, metadata.next_disk_id

    def save_metadata(self, metadata: NodeMetadata) -> None:
        self._adopt(metadata)
        self._directory.save_metadata(metadata)

    def save_cluster(self, cluster_id: int, *, rejoining: bool) -> None:
        self.identity = replace(self.identity, cluster_id=cluster_id, rejoining=rejoining)
        self._directory.save_identity(cluster_id, rejoining)

    def _adopt(self, metadata: NodeMetadata) -> None:
        disk_id = metadata.disk_ids[-1] if metadata.disk_ids else self.original_disk_id
        self.identity = replace(
            self.identity, metadata=metadata, disk_id=disk_id, next_disk_id=metadata.next_disk_id
        )


def family(disk_id: int) -> int:
    """Return the part that all IDs of a disk share, including those of its copies."""
    return disk_id >> ROTATED_BITS
