"""Decides which of two processes that use the same node name is the member.

A former machine of a member can boot again, with an empty data directory or with a superseded disk
ID. The member table decides between the two machines, so the order of their connections does not
matter. Two processes never prevail over each other, so a name does not change hands back and forth.
"""

from collections.abc import Callable
from typing import Final

from kvraft.consensus.interface import Hello
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.shared import Shared

_LEADERLESS_TIMEOUTS: Final = 2
"""Election timeouts without a leader after which a node trusts a peer's newer member table."""


class Precedence:
    """Compares the handshakes of two processes that claim the same node name."""

    def __init__(
        self, shared: Shared, membership: Membership, has_all_voters: Callable[[], bool]
    ) -> None:
        """`has_all_voters` returns whether there is a leader, and every voter stores entries."""
        self._shared = shared
        self._membership = membership
        self._has_all_voters = has_all_voters
        self.led_at = shared.runtime.now()
        """Time at which this node last had a leader, or else the time of its start."""
        self.copy_met_at = float("-inf")
        """Time at which a process on a copied data directory last competed for a node name."""

    def prevails(self, one: Hello, other: Hello) -> bool:
        """Return whether the process `one`, and not `other`, is the member with their node name.

        The newest member table (node names and disk IDs) that this node knows of decides.
        """
        if self._supersedes(other, one):
            return False
        if self._is_recorded(other):
            is_newer = self._supersedes(one, other) and self._continues_history(one)
            return is_newer or self._is_source(one, other)
        return self._is_recorded(one) or self._supersedes(one, other)

    def displaces(self, one: Hello, other: Hello) -> bool:
        """Return whether the process `one` should now replace `other`, which has the same name.

        A cloned cluster can also present a newer member table. While this node has a leader, it
        therefore keeps the process whose disk ID is in its own table, because the leader would
        replicate any real change of that table.
        """
        limit_s = _LEADERLESS_TIMEOUTS * self._shared.timing.election_max_ms / 1000
        is_leaderless = self._shared.runtime.now() - self.led_at > limit_s
        return self.prevails(one, other) and (is_leaderless or not self._is_recorded(other))

    def needs_rotation(self, holder: Hello, rival: Hello) -> bool:
        """Return whether a disk ID rotation is needed to lock out `rival`.

        `rival` has the same node name and disk ID as the connected process, `holder`. If `rival`
        runs on a copy of the holder's data directory, it would take the member's place at the
        holder's next restart. A copy cannot vote, so that rotation waits for all voters: it would
        take the vote from an absent one. If `holder` runs on the copy, `rival` is not locked out,
        because a quorum may need it.
        """
        is_needed = self._has_all_voters() if rival.is_copy else not self.prevails(holder, rival)
        return is_needed and not holder.is_copy

    def may_be_clone(self, hello: Hello, now: float) -> bool:
        """Return whether a peer that started during a disk ID rotation may be an undetected clone.

        If a detected copy of a data directory caused the rotation, copies of other members would be
        detected as well. Only detected copies are then distrusted, because refusing every restarted
        member would just keep a quorum from forming.
        """
        return hello.is_copy or now - self.copy_met_at > self._shared.timing.rotation_ms / 1000

    def _is_recorded(self, hello: Hello) -> bool:
        disks = self._membership.disks
        return hello.is_disk(disks.newest_id(disks.current.get(hello.name, 0)))

    def _is_source(self, one: Hello, other: Hello) -> bool:
        """Return whether `one` runs on the registered disk, and `other` on a non-voting copy."""
        return other.is_copy and not one.is_copy and self._is_recorded(one)

    def _supersedes(self, one: Hello, other: Hello) -> bool:
        """Return whether `one` has the newest member table, with its disk ID and not `other`'s."""
        membership, disk_id = self._membership, one.members.get(one.name)
        return (
            one.cluster_id == membership.local.identity.cluster_id != 0
            and one.members_index > max(other.members_index, membership.disks.stored.index)
            and one.is_disk(disk_id)
            and not other.is_disk(disk_id)
        )

    def _continues_history(self, hello: Hello) -> bool:
        """Return whether a peer's member table lists this node's disk, and the two logs agree."""
        own_disk = hello.members.get(self._shared.name)
        is_listed = self._membership.hello().is_disk(own_disk)
        return is_listed and not self._membership.committed_history.differs(hello)
