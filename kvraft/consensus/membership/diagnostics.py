"""Advice for operators: why a node does not participate in its cluster, and how to fix that."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kvraft.consensus.interface import ANY_MEMBER, Hello
from kvraft.consensus.links import Links
from kvraft.consensus.membership.bootstrap import BootstrapCheck, members_changed
from kvraft.consensus.membership.disks import DiskTable
from kvraft.consensus.membership.identity import LocalNode
from kvraft.consensus.membership.state import Facts
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem
from kvraft.storage.node_metadata import Move

REMOVED_ADVICE: Final = (
    "was removed from its cluster, and can no longer run on this data directory; to add it again, "
    "start it on an empty directory with --join, and run `kvraft member add`"
)
STOPPED_ADVICE: Final = (
    "the node stays stopped until you have decided which data to keep: see `kvraft resume --help`. "
    "If the volumes were restored from snapshots, stop all nodes, restore the snapshots again, "
    "pass every copy to `kvraft snapshot save --data-dir` before any node starts, and start all "
    "nodes on empty directories with --restore"
)
_SINGLE_COPY_ADVICE: Final = (
    "if the source directory has not run since it was copied, and never runs again, run `kvraft "
    "member confirm-move {node}`. An older copy would repeat revisions and fencing tokens: stop "
    "the node, save the copy with `kvraft snapshot save --data-dir`, and start the node on an "
    "empty directory with --restore. If nothing was copied, the file system lacks stable inode "
    "numbers: confirm the move, and use another file system, or set disposable_data = true if the "
    "data may be lost"
)
_LOST_ENTRIES_ADVICE: Final = (
    "its vote could elect a leader that lacks these writes, so start the other members. If their "
    "data is gone, see docs/recovery.md#loss-of-a-majority"
)


def lost_entries(node: str) -> Problem:
    """Return why a node that has lost entries waits, and why its move cannot be confirmed."""
    problem = Code.MOVE_UNCONFIRMED.of(node=node, detail="has lost entries that it acknowledged")
    return replace(problem, advice=_LOST_ENTRIES_ADVICE)


class Diagnostics:
    """Produces the membership warnings for the node's status and log output."""

    def __init__(
        self,
        shared: Shared,
        links: Links,
        local: LocalNode,
        disks: DiskTable,
        bootstrap: BootstrapCheck,
        *,
        hello: Callable[[], Hello],
    ) -> None:
        self._shared = shared
        self._links = links
        self._local = local
        self._disks = disks
        self._bootstrap = bootstrap
        self._hello = hello
        self.diskless_voters: list[str] = []
        """The other voters that have no registered disk, and therefore cannot vote."""
        # Delay the first warning briefly, so that a new node has time to find its peers.
        since_s = (shared.timing.rejoin_report_ms - shared.timing.greet_again_ms) / 1000
        at_once = local.identity.rejoining and not local.identity.addresses.join
        at_once |= local.identity.metadata.move == Move.UNCONFIRMED and not shared.peers
        self._reported_at = float("-inf") if at_once else shared.runtime.now() - since_s

    def refresh(self) -> None:
        shared, disks = self._shared, self._disks.stored.disks
        voters = shared.configuration.voters - {shared.name}
        self.diskless_voters = sorted(voters - disks.keys()) if disks else []

    def report(self, now: float, facts: Facts, leader: str | None) -> None:
        """Log the warnings, at most once in each reporting interval."""
        if now - self._reported_at > self._shared.timing.rejoin_report_ms / 1000:
            self._reported_at = now
            for problem in self.problems(facts, leader):
                self._shared.runtime.event(str(problem), warning=True)

    def problems(self, facts: Facts, leader: str | None) -> list[Problem]:
        """Return the problems that keep this node from participating, now or after a failover."""
        if self._local.identity.metadata.move == Move.UNCONFIRMED:
            if self._links.refusals():
                return []  # the refusals explain the problem, which a confirmation would not solve
            return [self._unconfirmed(), *self._one_way()]
        if facts.must_join:
            mine = self._hello()
            unknown = self._cluster_unknown(mine) if leader is None else []
            return unknown or self._joining(facts, mine, leader)
        if facts.is_uninitialized:
            return self._obstacles()
        if leader is not None:
            # Warn about one-way connections now, because they cause trouble only in a failover.
            return self._one_way(for_ms=self._shared.timing.rejoin_report_ms)
        found = self._one_way()
        if self.diskless_voters:
            away, others = self.diskless_voters, sorted(self._disks.stored.disks)
            found.append(Code.CANNOT_VOTE.of(absent=", ".join(away), members=", ".join(others)))
        return found

    def _obstacles(self) -> list[Problem]:
        what = "was restored from a backup" if self._local.identity.origin else "is empty"
        context = f"{self._shared.name} is not participating yet. Its data directory {what}, and "
        return [each.after(context) for each in self._bootstrap.obstacles(self._hello())]

    def _unconfirmed(self) -> Problem:
        name = self._shared.name
        if self._local.identity.metadata.has_lost_entries:
            return lost_entries(name)
        problem = Code.MOVE_UNCONFIRMED.of(node=name, detail="runs on a copy of its data directory")
        if self._shared.peers:
            return problem
        return replace(problem, advice=_SINGLE_COPY_ADVICE.format(node=name))

    def _one_way(self, for_ms: int = 0) -> list[Problem]:
        peers = ", ".join(self._links.one_way(self._shared.runtime.now() - for_ms / 1000))
        if not peers:
            return []
        hellos = (self._hello(), *self._links.seen())
        by_the_log = any(it.is_configured for it in hellos) or self._local.identity.addresses.join
        where = "" if by_the_log else " in --peers"
        return [Code.ONE_WAY_CONNECTION.of(node=self._shared.name, peers=peers, detail=where)]

    def _cluster_unknown(self, mine: Hello) -> list[Problem]:
        name, addresses = mine.name, self._local.identity.addresses
        if mine.cluster_id:
            return []
        if (refusal := self._links[ANY_MEMBER].refusal) is not None:
            if refusal.is_about(name, Code.NOT_A_MEMBER):
                return [Code.NOT_ADDED.of(node=name, address=addresses.own or "HOST:PORT")]
            return [refusal.after(f"{name} is refused by {ANY_MEMBER}, at {addresses.join}: ")]
        if (claimant := self._bootstrap.claims.newest) is not None:
            return [members_changed(claimant).after(f"{name} has no data, and ")]
        if not addresses.join:
            return self._bootstrap.unlisted(mine)
        return self._one_way() or [Code.JOIN_UNREACHABLE.of(node=name, address=addresses.join)]

    def _joining(self, facts: Facts, mine: Hello, leader: str | None) -> list[Problem]:
        with_data = sorted(hello.name for hello in self._links.seen() if hello.cluster_id)
        missing = ", ".join(peer for peer in self._shared.peers if not self._links[peer].up)
        if facts.is_uninitialized and leader is None and not with_data:
            if self._local.identity.origin:  # the node had started empty before its restore
                return [*self._obstacles(), *self._one_way()]
            absent = f"; not connected yet: {missing}" if missing else ""
            return [Code.DIRECTORY_EMPTY.of(node=mine.name, detail=absent), *self._one_way()]
        doing = "joining" if mine.is_learner else "rejoining"
        joining = Code.JOINING.of(
            node=mine.name, detail=doing, leader=leader or "none", absent=missing or "nobody"
        )
        found = [joining, *self._one_way()]
        if with_data and not (leader or missing or self._shared.configuration.is_quorum(with_data)):
            found.append(Code.DATA_IN_MINORITY.of(members=", ".join(with_data)))
        return found
