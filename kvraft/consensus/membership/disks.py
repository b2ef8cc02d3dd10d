"""The member table, which maps each node name to a disk ID, and all changes to that table.

Only the node with the listed disk counts towards a quorum. The journal stores the table. The node
metadata stores the initial members, and the table as of the last disk ID rotation.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from kvraft.consensus.log.journal import Entry, Members
from kvraft.consensus.membership.identity import LocalNode
from kvraft.consensus.shared import Shared

_KEPT_DISK_IDS: Final = 64
"""Number of its own previous disk IDs that a node remembers."""


class DiskTable:
    def __init__(self, shared: Shared, local: LocalNode) -> None:
        self._shared = shared
        self._local = local
        self._unapplied: list[tuple[Entry, Mapping[str, int]]] = []
        self.replayed: Mapping[str, int] = {}
        """The state machine's member table; during log replay, it can be older than `stored`."""
        cluster_id, metadata = local.identity.cluster_id, local.identity.metadata
        if metadata.members_index > self.stored.index:  # a crash lost the journal's record
            disks = {name: disk_id for name, disk_id in metadata.members.items() if disk_id}
            shared.journal.set_members(Members(cluster_id, metadata.members_index, disks))

    @property
    def stored(self) -> Members:
        """The newest member table that this node has ever applied."""
        return self._shared.journal.members

    @property
    def initial(self) -> Mapping[str, int]:
        """The disk IDs known before this node's first vote; used until there is a member table."""
        return self._local.identity.metadata.members

    @property
    def current(self) -> Mapping[str, int]:
        """The stored member table, including the changes that are in the log but not applied."""
        disks = self._shared.journal.members.disks
        if self._unapplied and disks:
            for change in filter(self._is_ahead, self._unapplied):
                disks = {**disks, **change[1]}
        return disks

    @property
    def is_changing(self) -> bool:
        """Whether the log contains an unapplied change to the member table."""
        return any(map(self._is_ahead, self._unapplied))

    @property
    def excludes_own_disk(self) -> bool:
        """Whether a member table exists and does not list this disk under this node's name."""
        disks = self.stored.disks
        return bool(disks) and disks.get(self._shared.name) != self._local.identity.disk_id

    def by_member(self) -> dict[str, int]:
        """Return each member's disk ID (0 if none), from the table or else the initial members."""
        disks = self.stored.disks or self.initial
        return {name: disks.get(name, 0) for name in (self._shared.name, *self._shared.peers)}

    def newest_id(self, disk_id: int) -> int:
        """Return the ID that a disk must present: its announced next ID, or else the given ID."""
        for known, following in self._local.identity.metadata.successors:
            if known == disk_id:
                return following
        return disk_id

    def set_initial(self, disks: Mapping[str, int], origin: int) -> None:
        """Store the initial members, and the digest of the backup that the cluster starts from."""
        metadata = self._local.identity.metadata
        self._local.save_metadata(replace(metadata, members=disks, origin=origin))

    def on_add(self, entry: Entry, disks: Mapping[str, int]) -> None:
        """Adopt a disk change as soon as it is in the log, even if uncommitted (Raft thesis 4.1).

        The entry may be committed without this node knowing. In that case the new disk counts, and
        the old disk, which may still be in use, must not count.
        """
        if disks and entry.log_index > self.stored.index:
            self._unapplied = [*filter(self._is_ahead, self._unapplied), (entry, disks)]

    def apply(self, table: Members) -> bool:
        """Adopt the state machine's member table; return whether the stored table changed.

        The cluster ID is saved before the loop can write the table's log record, so a crash never
        leaves a table without the ID.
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
        """Store a member's announced next disk ID, which a copy of its disk cannot present."""
        known, metadata = self.current.get(peer, 0), self._local.identity.metadata
        is_news = known not in (0, disk_id) and self.newest_id(known) != disk_id
        if is_news and self._shared.switches.know_successors:
            others = [pair for pair in metadata.successors if pair[0] != known]
            newest = [*others, (known, disk_id)][-2 * len(self._shared.peers) :]
            self._local.save_metadata(replace(metadata, successors=newest))

    def _is_ahead(self, change: tuple[Entry, object]) -> bool:
        """Return whether the entry is still in the log and not yet part of the stored table."""
        entry, journal = change[0], self._shared.journal
        in_log = journal.term_at(entry.log_index) == entry.term
        return in_log and entry.log_index > journal.members.index

    def finish_rotation(self, table: Members) -> None:
        """Switch to this disk's next ID if the member table lists that ID.

        The table is stored with the ID, because the entry may not be in this node's log yet. After
        a crash, the node must know that its disk counts and that copies of other disks do not.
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
