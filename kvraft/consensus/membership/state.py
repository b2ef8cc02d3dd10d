"""Membership: how a cluster begins, whose votes count, and how a node rejoins with a new disk."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NoReturn, Protocol

from kvraft.consensus.links import Links
from kvraft.consensus.log.journal import FIRST_INDEX, Entry, Members, payload_of
from kvraft.consensus.membership.addresses import Addresses
from kvraft.consensus.membership.config_log import Configurations
from kvraft.consensus.membership.divergence import CommittedHistory
from kvraft.consensus.membership.names import ClusterName
from kvraft.consensus.messages import Join, NextDisk
from kvraft.consensus.port import ANY_MEMBER, Committed, Hello, Listed, TermStart
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem
from kvraft.storage.standing import Standing

# -- The beginning of a cluster: when an empty disk may cast its first vote
#
# Every member must have been heard, and none may have data that the new cluster would leave behind.
# This is recorded, with the disks that were heard, before the first vote. After a crash of all
# nodes, a disk that is in the record of a member which may vote may therefore vote too.


@dataclass(frozen=True, slots=True)
class FirstMembers:
    """The members that a cluster begins with, by name, each with its disk (0: not heard)."""

    disks: Mapping[str, int]
    origin: int
    """Digest of the backup that a member was restored from; 0 if all are empty."""


class Beginning:
    """Decides, from what peers say, whether a node without a cluster may begin one."""

    def __init__(self, shared: Shared, links: Links) -> None:
        self._shared = shared
        self._links = links
        self.seen: dict[str, Hello] = {}
        """The newest HELLO under each name, including those of refused connections."""
        self.stranger: Hello | None = None
        """The newest one of a node with data that is unknown here, and has this one as a member."""

    def members(self, mine: Hello, without: Collection[str] | None = None) -> FirstMembers | None:
        """Return the members with whom this disk may begin or join a beginning; None: not yet.

        `without`: members that an operator has given up.
        """
        heard = self._heard()
        for hello in heard.values():
            counted = hello.members.get(mine.name) == mine.disk_id
            if counted and not (mine.rejoining and hello.cluster_id) and not self._has_others(mine):
                return FirstMembers(hello.members, mine.origin or hello.origin)
        is_minority = not self._shared.configuration.is_quorum({mine.name, *heard})
        if self.obstacles(mine, without) or (without is not None and is_minority):
            return None
        disks = {peer: heard[peer].disk_id if peer in heard else 0 for peer in self._shared.peers}
        origins = {mine.origin, *(hello.origin for hello in heard.values())}
        return FirstMembers({**disks, mine.name: mine.disk_id}, max(origins))

    def obstacles(self, mine: Hello, without: Collection[str] | None = None) -> list[Problem]:
        """Return what keeps this disk from bootstrapping a cluster."""
        heard, refusals = self._heard(), self._links.refusals()
        found = []
        for peer in self._shared.peers:
            hello = heard.get(peer) or self.seen.get(peer)
            if hello is not None and (data := _data_of(hello, mine.name)):
                code = Code.RESTORE_CLUSTER_EXISTS if mine.origin else Code.CLUSTER_EXISTS
                found.append(code.of(peer=peer, detail=data))
            elif peer in refusals:
                found.append(refusals[peer])
            elif peer not in heard and peer not in (without or ()):
                code = Code.RESTORE_MEMBER_ABSENT if mine.origin else Code.MEMBER_ABSENT
                found.append(code.of(peer=peer))
        if self.stranger is not None:
            found.append(_members_changed(self.stranger))
        if without is None and not any(hello.origin for hello in (mine, *heard.values())):
            back = sorted(hello.name for hello in (mine, *heard.values()) if hello.rejoining)
            if back:
                found.append(Code.MEMBERS_AWAIT_DATA.of(members=", ".join(back)))
        return found

    def with_data(self) -> list[str]:
        """Return the members that last said that they have data."""
        return sorted(name for name, one in self.seen.items() if one.cluster_id)

    def _has_others(self, mine: Hello) -> bool:
        """Return whether a member has data of a cluster in which this disk does not count."""
        others = [one for one in self.seen.values() if one.members.get(mine.name) != mine.disk_id]
        return any(_data_of(one, mine.name) for one in others)

    def _heard(self) -> dict[str, Hello]:
        links = {peer: self._links[peer] for peer in self._shared.peers}
        return {peer: link.hello for peer, link in links.items() if link.up and link.hello}


def _data_of(hello: Hello, name: str) -> str | None:
    """Return which data of the peer a new cluster with `name` would leave behind, or None."""
    if hello.cluster_id:
        return f"has the data of cluster {hello.cluster_id:016x}"
    if hello.members.get(hello.name):
        other = "with another disk of" if hello.members.get(name) else "without"
        return f"has begun {other} {name}"
    return None


def _members_changed(stranger: Hello) -> Problem:
    such_as = f", such as {stranger.address}" if stranger.address else ""
    cluster_id = f"{stranger.cluster_id:016x}"
    return Code.MEMBERS_CHANGED.of(peer=stranger.name, cluster_id=cluster_id, detail=such_as)


# -- Whose votes count, and the way back after a lost disk
#
# The member table gives each name one disk, and only a node with that disk counts: the votes and
# acks of a lost one are forgotten. A node with another one, because it lost its disk or never had
# an entry, sends no vote and no ack that counts. It asks the leader to propose `MemberDisk`. Once
# that entry is committed and its log is durable, it becomes a voter again, but without a vote in
# the present term: with its former disk it may have voted already.


PROTOCOL_MIN, PROTOCOL_MAX = 1, 1
_DRAWN_BITS: Final = 32
"""Bits of an identity that are drawn anew; the others show which disk it belongs to."""
_IDENTITIES: Final = 64
"""Identities that a disk remembers of itself."""
REMOVED_ADVICE: Final = (
    "was removed from its cluster, and does not run on this data any more; to add it again, start "
    "it on an empty directory with --join, and run `kvraft member add`"
)
STOPPED_ADVICE: Final = (
    "it stays stopped until you have decided which data to keep: see `kvraft resume --help`"
)


@dataclass(frozen=True, slots=True)
class Identity:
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
    standing: Standing = field(default_factory=Standing)
    committed: Committed | None = None
    """The newest entry that this disk is known to have committed."""
    term_starts: Sequence[TermStart] = ()
    """Starts of terms, which may be older than the log."""
    next_disk_id: int = 0
    """The identity that this disk takes once the member table has it; 0: none."""
    addresses: Addresses = field(default_factory=Addresses)


class Directory(Protocol):
    """The data directory. What is saved is durable on return, so the calls block; they are rare."""

    def save_identity(self, cluster_id: int, rejoining: bool) -> None:  # noqa: FBT001 - a door
        """Save the cluster id, and whether the node is rejoining."""
        ...

    def save_standing(self, standing: Standing) -> None:
        """Save what this disk may do."""
        ...

    def save_name(self, name: str) -> None:
        """Save the name that the members of the cluster have agreed on."""
        ...


class Membership:
    """The member table as applied here, and whether this node counts in it."""

    def __init__(
        self, shared: Shared, links: Links, identity: Identity, directory: Directory
    ) -> None:
        self._shared = shared
        self._links = links
        self._directory = directory
        standing = identity.standing
        self.identity = replace(
            identity,
            disk_id=standing.disk_ids[-1] if standing.disk_ids else identity.disk_id,
            next_disk_id=standing.next_disk_id,
        )
        self.cluster = ClusterName(identity.cluster_name, directory.save_name)
        self.committed_history = CommittedHistory(shared, identity.committed, self._contradicted)
        self._beginning = Beginning(shared, links)
        self._own_id = identity.disk_id
        self._renews_until = float("-inf")
        self._greet_at = float("inf")
        self._voter_from = 0  # sequence of the record that makes this node a voter
        self._restore_table(identity)
        self.configurations = Configurations(shared)
        self._unapplied: list[tuple[Entry, Mapping[str, int]]] = []
        """Entries in the log that change the member table and are not applied yet."""
        for entry in shared.journal.entries:
            self.on_add(entry)
        self._asked_at, self._told_at = float("-inf"), self._as_if_told_at()
        self._doubted = False
        self._ends_at = 0.0  # when to stop, after a member has contradicted the history
        vote = shared.journal.vote
        self._lost_disk = identity.rejoining and not vote.rejoined
        self._suspects: dict[int, int] = {}
        """Disks that have lost entries in one process, each with the boot id of the process whose
        log was found to be whole since."""
        self.outside = False
        """Whether this node's disk is not the one in the table, so that it must join first."""
        self.waits = False
        """Whether this node belongs to no cluster yet and must not vote."""
        self.may_lead_no_more = False
        """Whether another process runs under this name, a member has contradicted the history, or
        this node was removed."""
        self.silent = False
        """Whether this node sends nothing that counts: no vote, no ack, no heartbeat answer."""
        self._take_disk(self.members)
        self._update_rights()
        if identity.rejoining and vote.rejoined:
            self._persist(shared.journal.members.cluster_id, rejoining=False)
        self.committed_history.check_log()

    def _as_if_told_at(self) -> float:
        """Return a time that makes the first report come soon; what is new needs a moment."""
        timing = self._shared.timing
        since_s = (timing.rejoin_report_ms - timing.greet_again_ms) / 1000
        at_once = self.identity.rejoining and not self.identity.addresses.join
        return float("-inf") if at_once else self._shared.doors.now() - since_s

    def _restore_table(self, identity: Identity) -> None:
        """Take the member table that was stored with this disk's identity, if it is newer."""
        standing = identity.standing
        if standing.members_index > self.members.index:
            disks = {name: disk_id for name, disk_id in standing.members.items() if disk_id}
            table = Members(identity.cluster_id, standing.members_index, disks)
            self._shared.journal.set_members(table)

    # -- who counts
    @property
    def members(self) -> Members:
        return self._shared.journal.members

    def on_add(self, entry: Entry) -> None:
        """Note a change of members once it is in the log, not only once committed (thesis 4.1).

        A node may have the entry without knowing that it is committed. The new disk counts by then,
        and the old one must not: it may still be in use somewhere.
        """
        found = self._shared.application.members_in(payload_of(entry.command))
        if found is None and not self.configurations.unapplied:
            return
        given, listed = found or ({}, ())
        if given and entry.log_index > self.members.index:
            self._unapplied = [*filter(self._is_ahead, self._unapplied), (entry, given)]
        self.configurations.on_add(entry, listed)

    def _is_ahead(self, one: tuple[Entry, object]) -> bool:
        """Return whether the entry is still in the log, and not in the table yet."""
        entry = one[0]
        in_log = self._shared.journal.term_at(entry.log_index) == entry.term
        return in_log and entry.log_index > self.members.index

    @property
    def is_changing(self) -> bool:
        """Whether the log has a change of disks that is not applied yet."""
        return any(map(self._is_ahead, self._unapplied))

    @property
    def _disks(self) -> Mapping[str, int]:
        """The member table with the changes that are in the log but not applied."""
        disks = self._shared.journal.members.disks
        if self._unapplied and disks:
            for one in filter(self._is_ahead, self._unapplied):
                disks = {**disks, **one[1]}
        return disks

    def _update_rights(self) -> None:
        disks, switches = self.members.disks, self._shared.switches
        self._slot_empty = bool(disks) and disks.get(self._shared.name) != self.identity.disk_id
        voters = self._shared.configuration.voters - {self._shared.name}
        self._placeless = sorted(voters - disks.keys()) if disks else []
        self.outside = self._lost_disk or self._slot_empty
        self.waits = switches.hear_all and not (
            self.identity.cluster_id or self.identity.standing.members
        )
        self.may_lead_no_more = (
            self._doubted or bool(self._ends_at) or self.identity.standing.is_removed
        )
        self.silent = (
            (switches.rejoin_silence and self.outside) or self.waits or self.may_lead_no_more
        )

    @property
    def unsettled(self) -> bool:
        """Whether `poll` has anything to do."""
        return self.outside or self.silent or not self.identity.cluster_id or bool(self._placeless)

    @property
    def lacks_first_state(self) -> bool:
        """Whether this node lacks the backup that the cluster begins with, and so must not lead."""
        expected = self.identity.standing.origin and not self.identity.origin
        return bool(expected) and self._shared.journal.last_index == FIRST_INDEX

    @property
    def may_campaign(self) -> bool:
        """Whether this node may stand for election."""
        is_voter = self._shared.name in self._shared.configuration.voters
        return is_voter and not self.silent and not self.lacks_first_state

    def counts(self, peer: str) -> bool:
        """Return whether this peer's votes, acks and heartbeat answers count here."""
        if not self._shared.switches.disk_identity:
            return True
        hello, disks = self._links[peer].hello, self._disks
        if hello is None:
            return False
        if disks:
            # True for a rejoining node from the moment its entry is applied here; until it is a
            # voter it sends nothing that counts.
            boot_id = self._suspects.get(hello.disk_id, hello.boot_id)
            known = disks.get(peer, 0)
            return boot_id == hello.boot_id and (
                hello.is_disk(self.newest_id(known)) or self._is_successor(hello, known)
            )
        if hello.rejoining:
            return False
        if not hello.cluster_id and self.identity.standing.members.get(peer) == hello.disk_id:
            return True  # known from its HELLO, before its first state was applied
        return self.identity.cluster_id in (0, hello.cluster_id)

    def newest_id(self, known: int) -> int:
        """Return which identity the disk known by this one must show: the next, if it told that."""
        for disk, following in self.identity.standing.successors:
            if disk == known:
                return following
        return known

    def _is_successor(self, hello: Hello, known: int) -> bool:
        """Return whether the known disk has taken another identity, of which this node learns late.

        It may be needed for a majority before the entry that says so can arrive.
        """
        is_newer = hello.members_index > self.members.index
        return is_newer and family(hello.disk_id) == family(known) != 0

    def may_lead(self, peer: str) -> bool:
        """Return whether this peer's appends may be taken, even if our table is outdated."""
        if self.counts(peer) or self.identity.cluster_id == 0 or self._is_of_cluster(peer):
            return True
        self._ask_again(peer)
        return False

    def may_stand(self, peer: str) -> bool:
        """Return whether this peer can get a vote here (thesis 4.1).

        It may have become a voter by entries that this node lacks, and need its vote.
        """
        if self.counts(peer):
            return True
        hello, shared = self._links[peer].hello, self._shared
        is_voter = peer in shared.configuration.voters
        known = self._disks.get(peer)
        if hello is None or (family(hello.disk_id) == family(known) if known else is_voter):
            return False  # a copy of a known disk, or one of those that may claim a lost place
        if hello.members_index > self.members.index and self._is_of_cluster(peer):
            return shared.switches.vote_for_newcomers
        self._ask_again(peer)
        return False

    def _is_of_cluster(self, peer: str) -> bool:
        hello = self._links[peer].hello
        return hello is not None and hello.cluster_id == self.identity.cluster_id

    def _ask_again(self, peer: str) -> None:
        """Ask a peer that leads or campaigns for a new HELLO, if it has joined since its last."""
        hello = self._links[peer].hello
        if hello is not None and hello.rejoining and self._links[peer].outbound:
            self._shared.doors.reset(peer, "it has joined since it connected")

    # -- handshake
    def hello(self) -> Hello:
        """Return what this node says of itself."""
        identity, committed = self.identity, self.committed_history.newest
        known_to = committed.log_index if committed else 0
        listed = self.configurations.listed.get(self._shared.name)
        return Hello(
            cluster_id=identity.cluster_id,
            origin=identity.origin or identity.standing.origin,
            name=self._shared.name,
            disk_id=identity.disk_id,
            boot_id=identity.boot_id,
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            command_version=identity.command_version,
            endpoint=identity.endpoint,
            rejoining=self._lost_disk,
            members_index=self.members.index,
            memory_limit=identity.memory_limit,
            committed=committed,
            term_starts=self._shared.journal.term_starts(known_to) if known_to else (),
            members=self._named(),
            cluster_name=self.cluster.name,
            next_disk_id=identity.next_disk_id,
            is_configured=self.configurations.is_recorded,
            is_learner=self._shared.name in self._shared.configuration.learners,
            address=identity.addresses.own or (listed.address if listed else ""),
            reads_codes=True,
        )

    def _named(self) -> dict[str, int]:
        """Return every member with the disk that counts for it here."""
        disks = self.members.disks or self.identity.standing.members
        return {name: disks.get(name, 0) for name in (self._shared.name, *self._shared.peers)}

    def saw(self, hello: Hello) -> None:
        """Remember a peer's HELLO, whether its connection is accepted or not."""
        self._beginning.seen[hello.name] = hello

    def saw_stranger(self, hello: Hello) -> None:
        """Remember a node with data that has this one as a member, and is unknown here."""
        self._beginning.stranger = hello

    def doubt(self, *, doubted: bool) -> None:
        """Note whether a peer says that another process runs under this node's name."""
        if doubted != self._doubted:
            self._doubted = doubted
            self._update_rights()

    def suspect(self, disk_id: int) -> None:
        """Count no process with this disk before its log was compared: one has lost entries."""
        self._suspects[disk_id] = 0

    def has_compared(self, peer: str) -> None:
        """Note that the peer's log has what it should have."""
        hello = self._links[peer].hello
        if self._suspects and hello is not None and hello.disk_id in self._suspects:
            self._suspects[hello.disk_id] = hello.boot_id

    # -- the table changes
    def set_members(self, cluster_id: int, disks: Mapping[str, int], index: int) -> None:
        """Take over the member table of the state at `index`."""
        old, new = self.members, Members(cluster_id, index, dict(disks))
        if cluster_id and not self.identity.standing.members:
            self._save_standing(replace(self.identity.standing, members=self._named()))
        if (old.cluster_id, old.disks) == (new.cluster_id, new.disks):
            return
        if index < old.index:
            return  # after a restart, old entries are applied again
        self._take_disk(new)
        self._shared.journal.set_members(new)
        if cluster_id != self.identity.cluster_id:
            self._persist(cluster_id, rejoining=self._lost_disk)
        self._update_rights()

    def set_configuration(
        self, members: Sequence[Listed], index: int, *, is_recorded: bool
    ) -> None:
        """Take over the members of the state at `index`."""
        self.configurations.set_applied(members, index, is_recorded=is_recorded)
        addresses, standing = {each.name: each.address for each in members}, self.identity.standing
        settings = self.identity.addresses
        is_at_home = addresses.get(self._shared.name) == settings.own
        given = settings.given if is_at_home else standing.given
        noted = replace(standing, addresses=addresses, given=given)
        # After a restart, old entries are applied again.
        if is_recorded and noted != standing and index >= self.members.index:
            self._save_standing(noted)
        self._update_rights()

    def removed(self) -> None:
        """Mark this disk, and end: its node is no member any more."""
        if not self.identity.standing.is_removed:
            self._save_standing(replace(self.identity.standing, is_removed=True))
            self._update_rights()
            self._shared.doors.event(f"{self._shared.name} {REMOVED_ADVICE}", warning=True)
            self._shared.doors.leave()

    # -- identities (`renewal`)
    def take_next_disk(self, *, anew: bool = False) -> None:
        """Store which identity this disk takes next, then tell the peers.

        `anew`: a copy may have the one drawn before.
        """
        if anew or not self.identity.next_disk_id:
            drawn = int(self._shared.doors.random() * (1 << _DRAWN_BITS)) | 1
            disk_id = family(self._own_id) << _DRAWN_BITS | drawn
            self.identity = replace(self.identity, next_disk_id=disk_id)
            self._save_standing(replace(self.identity.standing, next_disk_id=disk_id))
            limit_s = self._shared.timing.renewal_ms / 1000
            self._renews_until = self._shared.doors.now() + limit_s
        for peer in self._shared.peers:
            self._links.send(peer, NextDisk(self._shared.term, self.identity.next_disk_id))

    def note_next_disk(self, peer: str, disk_id: int) -> None:
        """Store which identity a member's disk takes next: a copy of it cannot show that."""
        known = self._disks.get(peer, 0)
        is_news = known not in (0, disk_id) and self.newest_id(known) != disk_id
        if is_news and self._shared.switches.know_successors:
            standing = self.identity.standing
            others = [one for one in standing.successors if one[0] != known]
            newest = [*others, (known, disk_id)][-2 * len(self._shared.peers) :]
            self._save_standing(replace(standing, successors=newest))

    def _take_disk(self, table: Members) -> None:
        """Take the next identity, if the table has it.

        The table is stored with it: others may have the entry on disk before this node, which must
        know after a crash that it counts, and that copies of the others do not.
        """
        new, standing = self.identity.next_disk_id, self.identity.standing
        if new and table.disks.get(self._shared.name) == new:
            self._renews_until = float("-inf")
            self.identity = replace(self.identity, disk_id=new, next_disk_id=0)
            self._save_standing(
                replace(
                    standing,
                    members={name: table.disks.get(name, 0) for name in self._named()},
                    members_index=table.index,
                    disk_ids=[*standing.disk_ids, new][-_IDENTITIES:],
                    next_disk_id=0,
                )
            )

    @property
    def renews(self) -> bool:
        """Whether members are taking other identities, because a copy of a disk is in use."""
        return self._shared.doors.now() < self._renews_until

    def was_disk(self, disk_id: int) -> bool:
        """Return whether this disk has, had, or takes this identity."""
        identity = self.identity
        known = (self._own_id, *identity.standing.disk_ids, identity.next_disk_id)
        return disk_id in known

    def is_behind(self, hello: Hello) -> bool:
        """Return whether a member has not heard yet that this one took another identity."""
        known = hello.members.get(self._shared.name, 0)
        return known not in (0, self.identity.disk_id) and self.was_disk(known)

    def is_left_out(self, disks: Mapping[str, int], index: int) -> bool:
        """Return whether this member loses its place with this table.

        It was away when a copy was noticed, and its own copy may have been here meanwhile.
        """
        if index < self.members.index:
            return False  # after a restart, old entries are applied again
        name = self._shared.name
        is_listed = name in self.configurations.applied.members
        return is_listed and name in self.members.disks and name not in disks

    # -- the way into a cluster
    def poll(self, now: float, leader: str | None) -> None:
        """Take this node's next step into a cluster, if there is one."""
        if self._ends_at and now > self._ends_at:
            self._shared.fatal(f"{self.identity.standing.stopped}; {STOPPED_ADVICE}")
        if self.waits:
            first = self._beginning.members(self.hello())
            if first is not None:
                self._begin(first)
        if self._lost_disk and self.members.disks and not self._slot_empty:
            self._become_voter()
        elif self.outside and now - self._asked_at > self._shared.timing.election_min_ms / 1000:
            self._asked_at = now
            self._ask_to_join(leader)
        self._report(now, leader)
        if now > self._greet_at and not leader:
            self._greet_again()

    def begin(self, without: Collection[str]) -> str | None:
        """Begin the cluster without these members, for an operator; return why not, or None."""
        strangers = sorted(set(without) - set(self._shared.peers))
        if strangers:
            return f"{', '.join(strangers)}: not among the other members"
        if self.identity.cluster_id or not (self.waits or self._lost_disk):
            return f"{self._shared.name} belongs to a cluster that has begun already"
        if not self._shared.configuration.voters or self.configurations.is_recorded:
            return f"{self._shared.name} joins a cluster that has begun already"
        obstacles = self._beginning.obstacles(self.hello(), without)
        first = self._beginning.members(self.hello(), without)
        if first is None:
            return "; ".join(map(str, obstacles)) or "a majority must be heard"
        self._begin(first)
        self._greet_again()
        return None

    def _begin(self, first: FirstMembers) -> None:
        """Record the first members, before the first vote: after a crash this disk may vote too."""
        standing = replace(self.identity.standing, members=first.disks, origin=first.origin)
        self._save_standing(standing)
        if self._lost_disk:
            self._lost_disk = False
            self._persist(self.identity.cluster_id, rejoining=False)
        self._update_rights()
        self._greet_at = self._shared.doors.now() + self._shared.timing.greet_again_ms / 1000
        self._shared.doors.event(f"{self._shared.name} may vote: it has heard all that it needs to")

    def _greet_again(self) -> None:
        """Reconnect once, so that a peer that cannot hear all others learns that this node has."""
        self._greet_at = float("inf")
        for peer in self._shared.peers:
            self._shared.doors.reset(peer, "says again who is heard")

    def _become_voter(self) -> None:
        """Become a voter, once all that this node holds is on disk."""
        journal = self._shared.journal
        if not self._voter_from:
            self._voter_from = (
                journal.spend_vote()
                if self._shared.switches.rejoin_burned_vote
                else journal.sequence
            )
        if journal.durable_sequence >= self._voter_from:
            self._lost_disk = False
            self._update_rights()
            self._persist(self.members.cluster_id, rejoining=False)
            name = self._shared.name
            if name in self._shared.configuration.learners:
                self._shared.doors.event(
                    f"joined: {name} is a learner until the leader promotes it"
                )
            else:
                self._shared.doors.event(f"rejoined: {name} is a full member again")

    def _ask_to_join(self, leader: str | None) -> None:
        if leader is not None and leader != self._shared.name:
            # The leader's own disk may be the one that is replaced, so it may still lead.
            identity = self.identity
            disk_id = identity.next_disk_id or identity.disk_id
            join = Join(self._shared.term, disk_id, identity.command_version)
            # Only with the present table on disk: after a crash, an older one would have this disk
            # draw another identity, when the leader has given it this one.
            self._links.send_durable(leader, join)

    # -- status
    def _report(self, now: float, leader: str | None) -> None:
        if now - self._told_at > self._shared.timing.rejoin_report_ms / 1000:
            self._told_at = now
            for problem in self.problems(leader):
                self._shared.doors.event(str(problem), warning=True)

    def problems(self, leader: str | None) -> list[Problem]:
        """Return why a node takes no part, or would take none if another failed."""
        if self._lost_disk or self._slot_empty:
            return (self._cluster_unknown() if leader is None else []) or self._rejoining(leader)
        if self.waits:
            what = "was restored from a backup" if self.identity.origin else "is empty"
            context = f"{self._shared.name} takes no part yet. Its data directory {what}, and "
            return [each.after(context) for each in self._beginning.obstacles(self.hello())]
        if leader is None:
            return [*self._undialled(), *self._without_place()]
        # All is well until another node fails, and nobody would know why it is not then.
        return self._undialled(for_ms=self._shared.timing.rejoin_report_ms)

    def _without_place(self) -> list[Problem]:
        """Return which members can help to elect no leader, and the way out if one is needed."""
        if not self._placeless:
            return []
        away, others = ", ".join(self._placeless), ", ".join(sorted(self.members.disks))
        return [Code.CANNOT_VOTE.of(absent=away, members=others)]

    def _undialled(self, for_ms: int = 0) -> list[Problem]:
        """Return which peers answer this node and do not dial it, as if they had an old address."""
        peers = ", ".join(self._links.one_way(self._shared.doors.now() - for_ms / 1000))
        if not peers:
            return []
        by_the_log = self.configurations.is_recorded or self.identity.addresses.join
        where = "at" if by_the_log else "in --peers of"
        return [Code.ONE_WAY_CONNECTION.of(node=self._shared.name, peers=peers, detail=where)]

    def _cluster_unknown(self) -> list[Problem]:
        """Return why an empty node has not found the members, where they may have changed."""
        name, join = self._shared.name, self.identity.addresses.join
        if self.identity.cluster_id:
            return []
        if (refusal := self._links[ANY_MEMBER].refusal) is not None:
            if not refusal.is_about(name, Code.NOT_A_MEMBER):
                return [refusal.after(f"{name} is refused by {ANY_MEMBER}, at {join}: ")]
            own = self.identity.addresses.own or "HOST:PORT"
            return [Code.NOT_ADDED.of(node=name, address=own)]
        if self._beginning.stranger is not None:
            return [_members_changed(self._beginning.stranger).after(f"{name} is empty, and ")]
        if not join:
            return []
        return self._undialled() or [Code.JOIN_UNREACHABLE.of(node=name, address=join)]

    def _rejoining(self, leader: str | None) -> list[Problem]:
        name, full = self._shared.name, self._beginning.with_data()
        missing = ", ".join(peer for peer in self._shared.peers if not self._links[peer].up)
        if self.waits and leader is None and not full:
            absent = f"; not there yet: {missing}" if missing else ""
            return [Code.DIRECTORY_EMPTY.of(node=name, detail=absent)]
        doing = "joining" if name in self._shared.configuration.learners else "rejoining"
        joining = Code.JOINING.of(
            node=name, detail=doing, leader=leader or "none", absent=missing or "nobody"
        )
        found = [joining, *self._undialled()]
        if full and not (leader or missing or self._shared.configuration.is_quorum(full)):
            found.append(Code.DATA_IN_MINORITY.of(members=", ".join(full)))
        return found

    # -- disk
    def _contradicted(self, reason: str) -> None:
        """Take no further part, and stop after a moment in which the other side can hear of it."""
        if not self._ends_at:
            self._save_standing(replace(self.identity.standing, stopped=reason))
            linger_s = self._shared.timing.greet_again_ms / 1000
            self._ends_at = self._shared.doors.now() + linger_s
            self._update_rights()
            self._shared.doors.event(f"takes part no more: {reason}", warning=True)

    def stop_for_good(self, reason: str) -> NoReturn:
        """Stop until an operator has decided what to keep: this may be the only good copy."""
        self._save_standing(replace(self.identity.standing, stopped=reason))
        self._shared.fatal(f"{reason}; {STOPPED_ADVICE}")

    def _save_standing(self, standing: Standing) -> None:
        self.identity = replace(self.identity, standing=standing)
        self._directory.save_standing(standing)

    def _persist(self, cluster_id: int, *, rejoining: bool) -> None:
        self.identity = replace(self.identity, cluster_id=cluster_id, rejoining=rejoining)
        self._directory.save_identity(cluster_id, rejoining)


def family(disk_id: int) -> int:
    """Return what all identities of a disk have in common, also those of its copies."""
    return disk_id >> _DRAWN_BITS
