"""New identities for the members, once a copy of one of their disks is in use elsewhere."""

from collections.abc import Callable, Mapping
from typing import Final

from kvraft.consensus.links import Links
from kvraft.consensus.membership.state import Membership
from kvraft.consensus.messages import NextDisk
from kvraft.consensus.port import Hello
from kvraft.consensus.shared import Shared

# A copy says that it is the disk that it was copied from, and nothing on it shows that it is not.
# So each member draws another identity, which no copy can have. It stores that before it tells the
# others, and claims both from then on. The leader gives the new ones to all members that it is in
# contact with, in one entry. From then on the copies come with a different disk, also after a
# restart of everything.
#
# A member that is away loses its place in the same entry: one node could otherwise count the
# member, another node its copy, and each would have a majority. Either may come back. Whoever is
# first draws an identity once it hears of that entry, and joins with it; the other one is refused.


RENEWS_SINCE: Final = 4
"""The first version of a cluster whose members all know `NextDisk`."""
NO_DISK: Final = 0
"""In the member table: nobody counts under this name."""


class Renewal:
    """Notices that a disk was copied, and has the members take other identities."""

    def __init__(
        self,
        shared: Shared,
        links: Links,
        membership: Membership,
        version: Callable[[], int],
    ) -> None:
        """`version` returns the cluster's version."""
        self._shared = shared
        self._links = links
        self._membership = membership
        self._version = version
        begun = bool(membership.identity.next_disk_id)  # before a restart
        self._since = shared.doors.now() if begun else None
        """Since when members have identities that the table does not give them."""
        self._told_at = self._proposed_at = float("-inf")
        links.on_rival = self._on_rival

    @property
    def pending(self) -> bool:
        """Whether `poll` has anything to do."""
        return self._since is not None

    # -- noticing
    def _on_rival(self, rival: Hello) -> None:
        """Begin, if a process that runs beside a member has that member's identity."""
        if rival.is_disk(self._membership.members.disks.get(rival.name)):
            self._begin()

    def on_next_disk(self, peer: str, message: NextDisk) -> None:
        """Note a member's next identity, and take one too."""
        counts = self._membership.counts(peer)  # by the identity that it has told before
        self._links.note_next_disk(peer, message.disk_id)
        disks = self._membership.members.disks
        if disks.get(peer) == message.disk_id:
            self._links.note_disks(disks)
        elif counts:
            self._membership.note_next_disk(peer, message.disk_id)
            self._begin()

    def table_changes(self, disks: Mapping[str, int], index: int) -> None:
        """Draw another identity to join with, if this member has lost its place."""
        if self._membership.is_left_out(disks, index):
            self._since = self._told_at = self._shared.doors.now()
            self._membership.take_next_disk(anew=True)

    def _begin(self) -> None:
        membership = self._membership
        if not self._shared.switches.renew_disks or self._version() < RENEWS_SINCE:
            return
        if membership.silent or self._since is not None:
            return
        self._since = self._told_at = self._shared.doors.now()
        membership.take_next_disk()
        self._shared.doors.wake()
        text = "a copy of a member's directory is in use: the members take identities that it lacks"
        self._shared.doors.event(text, warning=True)

    # -- the leader's part
    def poll(self, now: float, *, leading: bool) -> None:
        """Propose the new identities, once every member in contact has told its own."""
        membership, links, shared = self._membership, self._links, self._shared
        if not membership.identity.next_disk_id:  # the table has it
            self._since = None
            return
        assert self._since is not None, "something is pending"
        limit_s = shared.timing.election_max_ms / 1000
        if now - self._told_at > limit_s:  # a peer may have missed it while it was reconnecting
            self._told_at = now
            membership.take_next_disk()
        if not leading or now - self._proposed_at <= limit_s or membership.is_changing:
            return  # who joins with an earlier change cannot vote before it has applied that
        disks = {shared.name: membership.identity.next_disk_id}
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
