"""Handshakes: which peers are accepted, and who refuses this node."""

from typing import Final

from kvraft.consensus.links import Links
from kvraft.consensus.membership.state import PROTOCOL_MAX, PROTOCOL_MIN, Membership, family
from kvraft.consensus.port import ANY_MEMBER, Hello
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem

_DOUBTS: Final = (Code.DUPLICATE_PROCESS, Code.LOST_ENTRIES)
"""Refusals that say that this process must not count anywhere."""


class Handshake:
    """Checks every HELLO, on connections of either direction."""

    def __init__(self, shared: Shared, links: Links, membership: Membership) -> None:
        self._shared = shared
        self._links = links
        self._membership = membership
        self._forgetful: dict[int, Problem] = {}  # boot id -> the refusal of that process
        self._replacing: set[int] = set()
        """Boot ids of processes whose snapshot would replace what is committed here."""
        self.version = 0
        """The version that the cluster uses; who does not know it could not read the log."""
        self._outdated: dict[str, Problem] = {}  # member -> the refusal of its older kvraft
        self._reached_id = 0  # the cluster that a dial of this node has reached first

    def is_of_cluster(self, hello: Hello) -> bool:
        """Return whether a node is of this one's cluster, or of the one that it joins.

        An empty node joins only where its own settings have led it.
        """
        return hello.cluster_id == (self._membership.identity.cluster_id or self._reached_id) != 0

    def reached(self, hello: Hello) -> None:
        """Note whom a dial of this node has reached."""
        if self._membership.identity.rejoining:
            self._reached_id = self._reached_id or hello.cluster_id

    def outdated(self) -> list[Problem]:
        """Return why members are refused that run an older kvraft; the first release is silent."""
        away = [peer for peer in self._shared.peers if not self._links[peer].up]
        return [self._outdated[peer] for peer in away if peer in self._outdated]

    def check(self, hello: Hello) -> Problem | None:
        """Return why a connection with this peer must be refused, or None."""
        stranger = self._membership.cluster.refusal(hello)
        if stranger is not None and self._shared.switches.cluster_names:
            return stranger  # what else it says does not concern this cluster
        self._outdated.pop(hello.name, None)
        reason = self._stranger(hello)
        if reason is None:
            self._membership.saw(hello)
            reason = self._other_cluster(hello) or self._other_disk(hello)
            if reason is not None and self._is_elsewhere(hello):
                reason = Code.WRONG_ADDRESS.of(node=hello.name, peer=self._shared.name)
            reason = reason or self._forgetful.get(self._distrusted(hello))
        if reason is None and self._shared.switches.keep_holder:
            return self._taken(hello)
        return reason

    def distrust(self, peer: str, acknowledged: int) -> None:
        """Refuse a process that has lost acknowledged entries.

        It may run on an old copy of the disk, so another one with that disk is heard again.
        """
        hello = self._links[peer].hello
        assert hello is not None, f"{peer} has answered"
        reason = Code.LOST_ENTRIES.of(node=peer, index=acknowledged)
        self._forgetful[self._distrusted(hello)] = reason
        self._membership.suspect(hello.disk_id)
        self._shared.doors.reset(peer, str(reason), warning=True)

    def may_replace(self, peer: str) -> bool:
        """Return whether a snapshot of this peer may replace what is committed here.

        If not, the peer is asked for its HELLO again, and refused if that does not show why.
        """
        history, hello = self._membership.committed_history, self._links[peer].hello
        if hello is None:
            return True
        if not history.can_compare(hello):
            why = "its history is to be compared before its snapshot is taken"
            self._shared.doors.reset(peer, why)
            return False
        self._replacing.add(hello.boot_id)
        reason = self._other_disk(hello)
        if reason is not None:
            self._shared.doors.reset(peer, str(reason), warning=True)
        return reason is None

    def _distrusted(self, hello: Hello) -> int:
        return hello.boot_id if self._shared.switches.distrust_process else hello.disk_id

    def judge_again(self) -> None:
        """Close the connections that the new member table no longer allows."""
        for peer in self._shared.peers:
            link = self._links[peer]
            if link.hello is None or not (link.inbound or link.outbound):
                continue
            refused = self.check(link.hello)
            if refused is not None:
                self._shared.doors.reset(peer, str(refused), warning=True)

    def refused_by(self, peer: str, reason: Problem | None) -> None:
        """Note the reason with which a peer refused our dial, or None if it gave none.

        A peer that is not there any more may have been right: only its consent ends a doubt.
        """
        before = self._links[peer].refusal
        if reason is not None or (before is not None and before.code not in _DOUBTS):
            self._links[peer].refusal = reason
            self._count_doubts()

    def accepted_by(self, peer: str) -> None:
        """Drop a peer's refusal: it has accepted our dial, or is dialled no more."""
        self._links[peer].refusal = None
        self._count_doubts()

    def _count_doubts(self) -> None:
        refusals = self._links.refusals().values()
        self._membership.doubt(doubted=any(each.code in _DOUBTS for each in refusals))

    def _stranger(self, hello: Hello) -> Problem | None:
        mine = self._shared.name
        if hello.name == mine:
            return Code.OWN_NAME.of(node=mine)
        if why := self._no_member(hello):
            return why
        if hello.protocol_max < PROTOCOL_MIN or hello.protocol_min > PROTOCOL_MAX:
            theirs, ours = (
                f"{hello.protocol_min} to {hello.protocol_max}",
                f"{PROTOCOL_MIN} to {PROTOCOL_MAX}",
            )
            return Code.PROTOCOL_MISMATCH.of(
                node=hello.name, protocols=theirs, peer=mine, peer_protocols=ours
            )
        if hello.command_version < self.version:
            self._outdated[hello.name] = Code.VERSION_TOO_OLD.of(
                node=hello.name, version=hello.command_version, cluster_version=self.version
            )
            return self._outdated[hello.name]
        others, members = hello.members.keys(), self._shared.configuration.members
        if others and others != members and self._compares_names(hello):
            theirs, ours = ", ".join(sorted(others)), ", ".join(sorted(members))
            return Code.MEMBERS_DIFFER.of(
                node=hello.name, members=theirs, peer=mine, peer_members=ours
            )
        return None

    def _was_removed(self, hello: Hello) -> bool:
        """Return whether a node is a member by its table, and its name has been free since."""
        membership, name = self._membership, hello.name
        configurations = membership.configurations
        if name in configurations.names:
            free_at = configurations.listed[name].since if name in configurations.listed else 0
        else:
            free_at = self._shared.syncobj.applied
        return (
            0 < hello.members_index <= free_at
            and hello.is_disk(hello.members.get(name))
            and not hello.is_disk(membership.members.disks.get(name))
            and self.is_of_cluster(hello)
            and not membership.committed_history.differs(hello)
        )

    def _no_member(self, hello: Hello) -> Problem | None:
        """Return why a node is refused that is no member here; None: this node may just lag."""
        shared, name = self._shared, hello.name
        if self._was_removed(hello):
            return Code.REMOVED.of(node=name)
        if name in self._membership.configurations.names:
            return None
        if hello.is_configured and hello.cluster_id and shared.name in hello.members:
            if not self.is_of_cluster(hello):
                self._membership.saw_stranger(hello)
            elif hello.members_index > shared.syncobj.applied:
                return None
        if not shared.configuration.voters:
            shared.doors.dial_now(ANY_MEMBER)
            return Code.MEMBERS_UNKNOWN.of(peer=shared.name)
        known = ", ".join(sorted(shared.configuration.members | {shared.name}))
        return Code.NOT_A_MEMBER.of(node=name, members=known)

    def _compares_names(self, hello: Hello) -> bool:
        """Return whether both nodes must have the same members: one may vote by its `--peers`."""
        membership, mine = self._membership, self._membership.identity
        is_known = hello.is_disk(membership.members.disks.get(hello.name))
        by_the_log = (
            (hello.is_configured or membership.configurations.is_recorded)
            and (hello.cluster_id or hello.rejoining or is_known)
            and (mine.cluster_id or mine.rejoining)
        )
        return self._shared.switches.compare_names and not by_the_log

    def _taken(self, hello: Hello) -> Problem | None:
        """Refuse a process while another one has its name."""
        name, mine = hello.name, self._shared.name
        taken = self._links.is_taken(hello)
        if taken is None or self._may_be_copy(hello):
            return Code.NAME_CONTESTED.of(node=name)
        if not taken:
            return None
        holder = self._links[name].hello
        assert holder is not None, f"somebody runs as {name}"
        if hello.disk_id == holder.disk_id:
            return Code.DUPLICATE_PROCESS.of(node=name, peer=mine)
        return Code.WRONG_ADDRESS.of(node=name, peer=mine)

    def _is_elsewhere(self, hello: Hello) -> bool:
        """Return whether the peer that answers here has nothing to do with this process."""
        holder = self._links[hello.name].holder
        if holder is None or holder.boot_id == hello.boot_id:
            return False
        return family(holder.disk_id) != family(hello.disk_id)

    def _may_be_copy(self, hello: Hello) -> bool:
        """Return whether this may be the copy for which members are taking other identities.

        The member itself is the process that was here before, or has the identity that it told.
        Copies can have drawn others by themselves.
        """
        known = self._links[hello.name].hello
        is_new = known is None or known.boot_id != hello.boot_id
        drawn = known.next_disk_id if known is not None else 0
        return self._membership.renews and is_new and not hello.is_disk(drawn)

    def _other_cluster(self, hello: Hello) -> Problem | None:
        mine = self._membership.hello()
        ours, theirs = mine.cluster_id, hello.cluster_id
        if ours and theirs and ours != theirs:
            return Code.CLUSTER_ID_MISMATCH.of(
                node=hello.name, cluster_id=f"{theirs:016x}", peer_cluster_id=f"{ours:016x}"
            )
        if not ours and not theirs and mine.origin and hello.origin and mine.origin != hello.origin:
            return Code.BACKUP_MISMATCH.of(
                node=hello.name, backup=f"{hello.origin:016x}", peer_backup=f"{mine.origin:016x}"
            )
        if ours and not theirs and hello.origin and hello.origin != mine.origin:
            return Code.RESTORE_TOO_LATE.of(node=hello.name)
        return None

    def _other_disk(self, hello: Hello) -> Problem | None:
        if not self._shared.switches.disk_identity:
            return None
        membership, name, mine = self._membership, hello.name, self._shared.name
        members, cluster_id = membership.members, membership.identity.cluster_id
        known, me = membership.newest_id(members.disks.get(name, 0)), hello.members.get(mine)
        same_cluster = hello.cluster_id == cluster_id != 0
        knows_another = bool(me) and not membership.was_disk(me or 0)
        if self._links.up_to_date(hello).is_disk(known) or hello.rejoining:
            return None
        other = f"knows another one of {mine}" if knows_another and not membership.outside else ""
        if same_cluster and (other := other or self._other_history(hello)):
            return Code.HISTORY_MISMATCH.of(node=name, peer=mine, detail=other)
        if not known or (same_cluster and hello.members_index > members.index):
            return None  # if our table is older: accept its messages, but do not count them
        if knows_another:
            return Code.FOREIGN_NODE.of(node=name, peer=mine)
        return Code.DISK_MISMATCH.of(node=name)

    def _other_history(self, hello: Hello) -> str:
        """Return what is wrong with the history of a process that does not count here, or ""."""
        history = self._membership.committed_history
        if not self._shared.switches.compare_leader or not self._membership.members.disks:
            return ""
        if history.is_old(hello, self._membership.members):
            return ""  # this node may be the one with an old copy, and stops
        if history.differs(hello):
            return "has committed other entries"
        is_shown = history.is_shown(hello) or self._is_vouched_for(hello)
        if hello.boot_id in self._replacing and not is_shown:
            return f"does not show that it has what {self._shared.name} has committed"
        return ""

    def _is_vouched_for(self, hello: Hello) -> bool:
        """Return whether a member that is known here names this disk.

        A node that was away for many terms could not follow a leader with a new disk otherwise.
        """
        disks = self._membership.members.disks
        return any(
            other.is_disk(disks.get(peer)) and other.members.get(hello.name) == hello.disk_id
            for peer, other in self._links.hellos().items()
        )
