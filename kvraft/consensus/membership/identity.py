"""This node's identity, and the node metadata that its data directory stores."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Protocol

from kvraft.consensus.interface import Committed, Frontends, TermStart
from kvraft.consensus.log.disk_queue import DiskQueue
from kvraft.consensus.membership.addresses import Addresses
from kvraft.storage.node_metadata import NodeMetadata
from kvraft.storage.serving_floor import ServingFloor

ROTATES_SINCE: Final = 4
"""The first cluster version in which all members support disk ID rotation."""
ROTATED_BITS: Final = 32
"""A disk ID rotation replaces this many low bits of the ID, and keeps the high bits."""


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """This node's identity: its disk, boot and cluster IDs, settings and stored metadata."""

    disk_id: int
    boot_id: int
    cluster_id: int
    """The cluster's ID; 0 until this node has applied the bootstrap entry."""
    origin: int
    """Digest of the backup that the state was restored from; 0 if the store started empty."""
    rejoining: bool
    command_version: int
    endpoint: str
    cluster_name: str = ""
    """The cluster name that all members agreed on, or else the configured name; may be empty."""
    memory_limit: int = 0
    """Bytes of memory that this process may use; 0 if unknown."""
    metadata: NodeMetadata = field(default_factory=NodeMetadata)
    committed: Committed | None = None
    """The newest committed entry that is recorded on this disk."""
    term_starts: Sequence[TermStart] = ()
    """The log index at which each recent term starts, even if that entry has been trimmed."""
    next_disk_id: int = 0
    """The ID that this node's disk will have after the pending disk ID rotation; 0 if none."""
    addresses: Addresses = field(default_factory=Addresses)
    bootstrap_size: int = 0
    """Number of initial members in the settings; 0 if `rejoin` prevents an automatic bootstrap."""
    frontends: Frontends | None = None
    floor: ServingFloor | None = None
    """The log position that a restarted node must apply again before it serves data. None if the
    data directory is new, or was written by an older release.
    """


class Directory(Protocol):
    """Saves metadata in the data directory. Calls are rare, and block until the data is durable."""

    def save_identity(self, cluster_id: int, rejoining: bool) -> None:  # noqa: FBT001 - as stored
        """Save the cluster ID, and whether the node is rejoining."""

    def save_metadata(self, metadata: NodeMetadata) -> None:
        """Save the node metadata."""

    def save_name(self, name: str) -> None:
        """Save the cluster name that all members have agreed on."""

    def save_floor(self, floor: ServingFloor) -> None:
        """Save the serving floor."""


class LocalNode:
    """Holds this node's `NodeIdentity`, and writes every change to the data directory.

    A change takes effect in memory at once. If the disk is slow, `DiskQueue.is_saving` keeps the
    change from peers until it is durable.
    """

    def __init__(self, identity: NodeIdentity, directory: Directory, queue: DiskQueue) -> None:
        self._directory, self._save = directory, queue.save
        self._saved_floor = identity.floor
        self.original_disk_id = identity.disk_id
        self.identity = identity
        self._adopt(identity.metadata)

    @property
    def disk_ids(self) -> tuple[int, ...]:
        """All IDs of this node's disk: earlier IDs, the current ID, and any pending new ID."""
        metadata = self.identity.metadata
        return self.original_disk_id, *metadata.disk_ids, metadata.next_disk_id

    def new_disk_id(self, random: float) -> int:
        """Return a new ID for this node's disk, given a random number in [0, 1)."""
        drawn = int(random * (1 << ROTATED_BITS)) | 1
        return family(self.original_disk_id) << ROTATED_BITS | drawn

    def save_metadata(self, metadata: NodeMetadata) -> None:
        self._adopt(metadata)
        self._save(partial(self._directory.save_metadata, metadata))

    def save_cluster(self, cluster_id: int, *, rejoining: bool) -> None:
        self.identity = replace(self.identity, cluster_id=cluster_id, rejoining=rejoining)
        self._save(partial(self._directory.save_identity, cluster_id, rejoining))

    def save_name(self, name: str) -> None:
        self._save(partial(self._directory.save_name, name))

    @property
    def is_floor_saved(self) -> bool:
        return self._saved_floor == self.identity.floor

    def save_floor(self, floor: ServingFloor) -> None:
        def write() -> None:
            self._directory.save_floor(floor)
            self._saved_floor = floor

        self._save(write)
        self.identity = replace(self.identity, floor=floor)

    def _adopt(self, metadata: NodeMetadata) -> None:
        disk_id = metadata.disk_ids[-1] if metadata.disk_ids else self.original_disk_id
        self.identity = replace(
            self.identity, metadata=metadata, disk_id=disk_id, next_disk_id=metadata.next_disk_id
        )


def family(disk_id: int) -> int:
    """Return the high bits of a disk ID, which stay the same when the ID is rotated."""
    return disk_id >> ROTATED_BITS
