"""The member table, which maps each node name to the ID of its disk (data directory).

A node counts toward a quorum only if it runs on the listed disk. The table is stored in the
write-ahead log. The node metadata has a copy from the bootstrap or the last disk ID rotation.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from kvraft.consensus.log.journal import Entry, Members
from kvraft.consensus.membership.identity import LocalNode
from kvraft.consensus.shared import Shared

_KEPT_DISK_IDS: Final = 64
"""Number of previous IDs of its own disk that a node remembers after disk ID rotations."""


class DiskTable:
    def __init__(self, shared: Shared, local: LocalNode) -> None:
        self._shared = shared
        self._local = local
        self._unapplied: list[tuple[Entry, Mapping[str, int]]] = []
        self.replayed: Mapping[str, int] = {}
        """The members' disk IDs in the state machine; they may be outdated during log replay."""
        cluster_id, metadata = local.identity.cluster_id, local.identity.metadata
        if metadata.members_index > self.stored.index:  # a crash lost the newer WAL record
            disks = {name: disk_id for name, disk_id in metadata.members.items() if disk_id}
            shared.journal.set_members(Members(cluster_id, metadata.members_index, disks))

    @property
    def stored(self) -> Members:
        """The members' disk IDs as stored on disk, as of the last change that was applied."""
        return self._shared.journal.members

    @property
    def initial(self) -> Mapping[str, int]:
        """The members' disk IDs recorded at bootstrap, used until the log has such IDs."""
        return self._local.identity.metadata.members

    @property
    def current(self) -> Mapping[str, int]:
        """The members' disk IDs, including changes that are in the log but not yet applied."""
        disks = self._shared.journal.members.disks
        if self._unapplied and disks:
            for change in filter(self._is_ahead, self._unapplied):
                disks = {**disks, **change[1]}
        return disks

    @property
    def is_changing(self) -> bool:
        """Whether the log contains an unapplied change to the members' disk IDs."""
        return any(map(self._is_ahead, self._unapplied))

    @property
    def excludes_own_disk(self) -> bool:
        """Whether the cluster has registered disk IDs, but not this node's disk ID."""
        disks = self.stored.disks
        return bool(disks) and disks.get(self._shared.name) != self._local.identity.disk_id

    def by_member(self) -> dict[str, int]:
        """Return each member's disk ID, or 0 for a member without a registered disk."""
        disks = self.stored.disks or self.initial
        return {name: disks.get(name, 0) for name in (self._shared.name, *self._shared.peers)}

    def newest_id(self, disk_id: int) -> int:
        """Return the announced replacement for `disk_id`, or `disk_id` itself if there is none."""
        for known, following in self._local.identity.metadata.successors:
            if known == disk_id:
                return following
        return disk_id

    def set_initial(self, disks: Mapping[str, int], origin: int) -> None:
        """Store the initial members, and the digest of the backup that the cluster starts from."""
        metadata = self._local.identity.metadata
        self._local.save_metadata(replace(metadata, members=disks, origin=origin))

    def on_add(self, entry: Entry, disks: Mapping[str, int]) -> None:
        """Use a member's new disk ID as soon as it is in the log, even uncommitted (thesis 4.1).

        The entry may already be committed without this node knowing. A process may still be running
        on the member's old disk, and its votes and acks must no longer count toward a quorum.
        """
        if disks and entry.log_index > self.stored.index:
            self._unapplied = [*filter(self._is_ahead, self._unapplied), (entry, disks)]

    def apply(self, table: Members) -> bool:
        """Store the members' disk IDs from the state machine; return whether they changed.

        The cluster ID reaches the disk first, so that a crash never leaves the members' disk IDs
        without their cluster ID.
        """
        old, local = self.stored, self._local
        self.replayed = table.disks
        if table.cluster_id and not self.initial:
            local.save_metadata(replace(local.identity.metadata, members=self.by_member()))
        if (old.cluster_id, old.disks) == (table.cluster_id, table.disks):
            return False
        if table.index < old.index:
            return False  # after a restart, old entries are applied again
        self.finish_rotation(table)
        self._shared.journal.set_members(table)
        if table.cluster_id != local.identity.cluster_id:
            local.save_cluster(table.cluster_id, rejoining=local.identity.rejoining)
        return True

    def note_next_id(self, peer: str, disk_id: int) -> None:
        """Store a member's new disk ID, which distinguishes the member from copies of its disk."""
        known, metadata = self.current.get(peer, 0), self._local.identity.metadata
        is_news = known not in (0, disk_id) and self.newest_id(known) != disk_id
        if is_news and self._shared.switches.know_successors:
            others = [pair for pair in metadata.successors if pair[0] != known]
            newest = [*others, (known, disk_id)][-2 * len(self._shared.peers) :]
            self._local.save_metadata(replace(metadata, successors=newest))

    def _is_ahead(self, change: tuple[Entry, object]) -> bool:
        entry, journal = change[0], self._shared.journal
        in_log = journal.term_at(entry.log_index) == entry.term
        return in_log and entry.log_index > journal.members.index

    def finish_rotation(self, table: Members) -> None:
        """Switch to this node's new disk ID once the cluster has registered that ID.

        The other members' new IDs are saved too, because the log entry that contains them may not
        have arrived yet. After a crash, the node needs them to reject copies of the members' disks.
        """
        old = self._local.identity.metadata
        if old.next_disk_id and table.disks.get(self._shared.name) == old.next_disk_id:
            members = {name: table.disks.get(name, 0) for name in self.by_member()}
            ids = [*old.disk_ids, old.next_disk_id][-_KEPT_DISK_IDS:]
            self._local.save_metadata(
                replace(
                    old, members=members, members_index=table.index, disk_ids=ids, next_disk_id=0
                )
            )
