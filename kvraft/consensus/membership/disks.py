"""Which disk belongs to which name: the member table, and every change to it.

The table gives each name one disk, and only a node with that disk counts. The journal stores the
table. The node metadata stores the initial members, and the table of the last disk ID rotation.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from kvraft.consensus.log.journal import Entry, Members
from kvraft.consensus.membership.identity import LocalNode
from kvraft.consensus.shared import Shared

_KEPT_DISK_IDS: Final = 64
"""How many of its own IDs a disk remembers."""


class DiskTable:
    """Maps the names of the members to their disk IDs."""

    def __init__(self, shared: Shared, local: LocalNode) -> None:
        self._shared = shared
        self._local = local
        self._unapplied: list[tuple[Entry, Mapping[str, int]]] = []
        self.replayed: Mapping[str, int] = {}
        """The table of the state machine. After a restart, it is older than `stored` at first."""
        cluster_id, metadata = local.identity.cluster_id, local.identity.metadata
        if metadata.members_index > self.stored.index:  # a crash kept it out of the journal
            disks = {name: disk_id for name, disk_id in metadata.members.items() if disk_id}
            shared.journal.set_members(Members(cluster_id, metadata.members_index, disks))

    @property
    def stored(self) -> Members:
        """The newest table that was ever applied on this disk."""
        return self._shared.journal.members

    @property
    def initial(self) -> Mapping[str, int]:
        """The disks that were heard before this disk's first vote; valid until there is a table."""
        return self._local.identity.metadata.members

    @property
    def current(self) -> Mapping[str, int]:
        """The stored table, with the changes that are in the log but not applied."""
        disks = self._shared.journal.members.disks
        if self._unapplied and disks:
            for change in filter(self._is_ahead, self._unapplied):
                disks = {**disks, **change[1]}
        return disks

    @property
    def is_changing(self) -> bool:
        """Whether the log has a change of disks that is not applied yet."""
        return any(map(self._is_ahead, self._unapplied))

    @property
    def excludes_own_disk(self) -> bool:
        """Whether there is a table, and it has another disk or none under this node's name."""
        disks = self.stored.disks
        return bool(disks) and disks.get(self._shared.name) != self._local.identity.disk_id

    def by_member(self) -> dict[str, int]:
        """Return every member's disk (0: none), from the initial members until there is a table."""
        disks = self.stored.disks or self.initial
        return {name: disks.get(name, 0) for name in (self._shared.name, *self._shared.peers)}

    def newest_id(self, disk_id: int) -> int:
        """Return the ID that a disk must present: its next one, if it has announced one."""
        for known, following in self._local.identity.metadata.successors:
            if known == disk_id:
                return following
        return disk_id

    def set_initial(self, disks: Mapping[str, int], origin: int) -> None:
        """Store the initial members, and the digest of the backup that they start from."""
        metadata = self._local.identity.metadata
        self._local.save_metadata(replace(metadata, members=disks, origin=origin))

    def on_add(self, entry: Entry, disks: Mapping[str, int]) -> None:
        """Note a change once it is in the log, not only once it is committed (thesis 4.1).

        A node may have the entry without knowing that it is committed. The new disk counts by then,
        and the old one must not: it may still be in use somewhere.
        """
        if disks and entry.log_index > self.stored.index:
            self._unapplied = [*filter(self._is_ahead, self._unapplied), (entry, disks)]

    def apply(self, table: Members) -> bool:
        """Adopt the table of the state machine; return whether the stored table has changed."""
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
        """Store the ID that a member's disk takes next; a copy of that disk cannot present it."""
        known, metadata = self.current.get(peer, 0), self._local.identity.metadata
        is_news = known not in (0, disk_id) and self.newest_id(known) != disk_id
        if is_news and self._shared.switches.know_successors:
            others = [pair for pair in metadata.successors if pair[0] != known]
            newest = [*others, (known, disk_id)][-2 * len(self._shared.peers) :]
            self._local.save_metadata(replace(metadata, successors=newest))

    def _is_ahead(self, change: tuple[Entry, object]) -> bool:
        """Return whether the entry is still in the log, and not in the stored table yet."""
        entry, journal = change[0], self._shared.journal
        in_log = journal.term_at(entry.log_index) == entry.term
        return in_log and entry.log_index > journal.members.index

    def finish_rotation(self, table: Members) -> None:
        """Switch to this disk's next ID, if the table lists it.

        The table is stored with the ID: others may have the entry on disk before this node, which
        must know after a crash that it counts, and that copies of the others do not.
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
