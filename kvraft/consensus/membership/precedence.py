"""Decides which of two processes that use the same node name is the member.

A former machine of a member can boot again, with an empty data directory or with a superseded disk
ID. The member table decides between the two machines, so the order of their connections does not
matter. Two processes never prevail over each other, so a name does not change hands back and forth.
"""

from typing import Final

from kvraft.consensus.interface import Hello
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.shared import Shared

_LEADERLESS_TIMEOUTS: Final = 2
"""Election timeouts without a leader after which a node trusts a peer's newer member table."""


class Precedence:
    """Compares the handshakes of two processes that claim the same node name."""

    def __init__(self, shared: Shared, membership: Membership) -> None:
        self._shared = shared
        self._membership = membership
        self.led_at = shared.runtime.now()
        """Time at which this node last had a leader, or else the time of its start."""
        self.has_leader = False
        self.copy_met_at = float("-inf")
        """Time at which a detected copy last competed with another process for a name."""

    def prevails(self, one: Hello, other: Hello) -> bool:
        """Return whether the newest member table that this node knows of favours `one`."""
        if self._supersedes(other, one):
            return False
        if self._is_recorded(other):
            is_newer = self._supersedes(one, other) and self._continues_history(one)
            return is_newer or self._is_source(one, other)
        return self._is_recorded(one) or self._supersedes(one, other)

    def displaces(self, one: Hello, other: Hello) -> bool:
        """Return whether `one` takes the name from `other` now.

        A cloned cluster can also show a newer member table. A node therefore keeps the disk in its
        own table while it has a leader, which would send it any real change of that table.
        """
        limit_s = _LEADERLESS_TIMEOUTS * self._shared.timing.election_max_ms / 1000
        is_leaderless = self._shared.runtime.now() - self.led_at > limit_s
        return self.prevails(one, other) and (is_leaderless or not self._is_recorded(other))

    def needs_rotation(self, holder: Hello, rival: Hello) -> bool:
        """Return whether only new disk IDs can lock out a rival that has the member's disk ID.

        A copy that runs beside its source would take the member's place at the source's next
        restart. The source of a connected copy is not locked out, because a quorum may need it. A
        copy cannot vote, so its rotation waits until there is a leader to finish it.
        """
        is_needed = self.has_leader if rival.is_copy else not self.prevails(holder, rival)
        return is_needed and not holder.is_copy

    def may_be_clone(self, hello: Hello, now: float) -> bool:
        """Return whether a running rotation must distrust a newly started peer.

        If a detected copy explains the rotation, copies of other members would be detected as well.
        Refusing every restarted member would then only keep a quorum from forming.
        """
        return hello.is_copy or now - self.copy_met_at > self._shared.timing.rotation_ms / 1000

    def _is_recorded(self, hello: Hello) -> bool:
        disks = self._membership.disks
        return hello.is_disk(disks.newest_id(disks.current.get(hello.name, 0)))

    def _is_source(self, one: Hello, other: Hello) -> bool:
        """Return whether `other` is a copy of the recorded disk `one`, and so cannot vote yet."""
        return other.is_copy and not one.is_copy and self._is_recorded(one)

    def _supersedes(self, one: Hello, other: Hello) -> bool:
        """Return whether `one` has the newest table, which lists its disk and not the other."""
        membership, disk_id = self._membership, one.members.get(one.name)
        return (
            one.cluster_id == membership.local.identity.cluster_id != 0
            and one.members_index > max(other.members_index, membership.disks.stored.index)
            and one.is_disk(disk_id)
            and not other.is_disk(disk_id)
        )

    def _continues_history(self, hello: Hello) -> bool:
        """Return whether a peer's table lists this node's disk, and its log agrees with ours."""
        own_disk = hello.members.get(self._shared.name)
        is_listed = self._membership.hello().is_disk(own_disk)
        return is_listed and not self._membership.committed_history.differs(hello)
