"""Disk ID rotation: the members take new IDs once a copy of one of their disks is in use.

A copy presents the ID of the disk that it was copied from, and nothing on it shows that it is a
copy. So each member draws a new ID, which no copy can have. It stores that ID before it announces
it, and claims both from then on. The leader registers the new IDs of all members that it is in
contact with, in one entry. From then on the copies have unknown disks, also after all restart.

A member that is away loses its disk in the same entry: one node could otherwise count the member,
another node its copy, and each would have a majority. Either may come back. The first to hear of
that entry draws a new ID and joins with it; the other one is refused.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from kvraft.consensus.links import Links
from kvraft.consensus.membership.identity import ROTATED_BITS, family
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.messages import NextDisk
from kvraft.consensus.shared import Shared

ROTATES_SINCE: Final = 4
"""The first version of a cluster whose members all know `NextDisk`."""
NO_DISK: Final = 0
"""In the member table: no disk counts under this name."""


class DiskIdRotation:
    """Draws and announces this disk's next ID; on the leader, proposes those of all members."""

    def __init__(self, shared: Shared, links: Links, membership: Membership) -> None:
        self._shared = shared
        self._links = links
        self._membership = membership
        self._local = membership.local
        self._since = shared.runtime.now() if self._local.identity.next_disk_id else None
        """Since when members have IDs that the table does not list; it survives a restart."""
        self._told_at = self._proposed_at = self._runs_until = float("-inf")

    @property
    def pending(self) -> bool:
        """Whether `poll` has anything to do."""
        return self._since is not None

    def is_running(self, now: float) -> bool:
        """Whether this disk has recently drawn an ID that the table does not list yet."""
        return now < self._runs_until and bool(self._local.identity.next_disk_id)

    @property
    def may_start(self) -> bool:
        membership = self._membership
        is_supported = (
            self._shared.switches.renew_disks and membership.cluster_version >= ROTATES_SINCE
        )
        return is_supported and not self.pending and membership.permissions.may_vote

    def start(self) -> None:
        """Start a rotation, if possible: a copy of a member's disk is in use."""
        if not self.may_start:
            return
        self._draw()
        self._shared.runtime.wake()
        text = "a copy of a member's directory is in use: the members take identities that it lacks"
        self._shared.runtime.event(text, warning=True)

    def on_next_disk(self, peer: str, message: NextDisk) -> None:
        """Note a member's next ID, and draw one too."""
        counts = self._membership.counts(peer)  # by the ID that it has presented before
        self._links.note_next_disk(peer, message.disk_id)
        table = self._membership.disks
        if table.stored.disks.get(peer) == message.disk_id:
            table.replayed = table.stored.disks
            self._links.update_disk_ids()
        elif counts:
            table.note_next_id(peer, message.disk_id)
            self.start()

    def table_changes(self, disks: Mapping[str, int], index: int) -> None:
        """Draw an ID to join with, if the new table gives this member no disk.

        The member was away when a copy was noticed, and its own copy may have any earlier ID.
        """
        name, old = self._shared.name, self._membership.disks.stored
        is_listed = name in self._membership.configurations.applied.members
        # After a restart, old entries are applied again.
        if index >= old.index and is_listed and name in old.disks and name not in disks:
            self._draw()

    def _draw(self) -> None:
        """Draw this disk's next ID, store it, and then announce it."""
        runtime, local = self._shared.runtime, self._local
        self._since = self._told_at = runtime.now()
        drawn = int(runtime.random() * (1 << ROTATED_BITS)) | 1
        disk_id = family(local.original_disk_id) << ROTATED_BITS | drawn
        local.save_metadata(replace(local.identity.metadata, next_disk_id=disk_id))
        self._runs_until = runtime.now() + self._shared.timing.rotation_ms / 1000
        self._announce()

    def _announce(self) -> None:
        for peer in self._shared.peers:
            self._links.send(peer, NextDisk(self._shared.term, self._local.identity.next_disk_id))

    def poll(self, now: float, *, leading: bool) -> None:
        """Propose the new IDs, once every member in contact has announced its own."""
        membership, links, shared = self._membership, self._links, self._shared
        if not self._local.identity.next_disk_id:  # the table lists it
            self._since = None
            return
        assert self._since is not None, "something is pending"
        limit_s = shared.timing.election_max_ms / 1000
        if now - self._told_at > limit_s:  # a peer may have missed it while it was reconnecting
            self._told_at = now
            self._announce()
        if not leading or now - self._proposed_at <= limit_s or membership.disks.is_changing:
            return  # a node that joins by an earlier change cannot vote before it has applied that
        disks = {shared.name: self._local.identity.next_disk_id}
        for peer in shared.peers:
            link = links[peer]
            if not link.up or link.hello is None or not membership.counts(peer):
                continue
            if link.hello.next_disk_id:
                disks[peer] = link.hello.next_disk_id
            elif now - self._since <= limit_s:
                return
        if shared.configuration.is_quorum(disks):
            self._proposed_at = now
            shared.application.on_new_disks(dict.fromkeys(shared.peers, NO_DISK) | disks)
