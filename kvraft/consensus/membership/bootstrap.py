"""Decides when a node with an empty data directory may cast its first vote in a new cluster.

Normally, the node must have connected to all members and found that none has existing data. It
stores the IDs of their data directories before it votes. If a bootstrap was interrupted, it is
enough that another member has already stored this node's ID.

The settings do not list members that were added later. An empty or restored node therefore first
listens for such members, which keep dialling it.
"""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from kvraft.consensus.interface import Hello
from kvraft.consensus.links import Links
from kvraft.consensus.membership.claims import Claims
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem

NO_MAJORITY: Final = (
    "a majority of the members must be reachable; if only one machine is left, start its node on "
    "an empty directory with --single --restore FILE, and add members later"
)


class InitialMembers(NamedTuple):
    disks: Mapping[str, int]  # each member's disk ID, or 0 if the member was not reached
    origin: int  # digest of the backup that the cluster is restored from; 0 for an empty cluster


class BootstrapCheck:
    """Decides from the peers' handshakes whether a node with no data may bootstrap a cluster."""

    def __init__(self, shared: Shared, links: Links, claims: Claims) -> None:
        self._shared = shared
        self._links = links
        self.claims = claims

    def members(self, mine: Hello, without: Collection[str] | None = None) -> InitialMembers | None:
        """Return the initial members of the new cluster, or None if it cannot bootstrap yet.

        An operator can force the bootstrap to go ahead without the members listed in `without`.
        """
        if self._claimed(mine):
            return None
        hellos = self._hellos()
        for hello in hellos.values():
            counted = hello.members.get(mine.name) == mine.disk_id
            if counted and not (mine.rejoining and hello.cluster_id) and not self._has_others(mine):
                return InitialMembers(hello.members, mine.origin or hello.origin)
        is_minority = not self._shared.configuration.is_quorum({mine.name, *hellos})
        if self.obstacles(mine, without) or (without is not None and is_minority):
            return None
        disks = {peer: hellos[peer].disk_id if peer in hellos else 0 for peer in self._shared.peers}
        origins = {mine.origin, *(hello.origin for hello in hellos.values())}
        return InitialMembers({**disks, mine.name: mine.disk_id}, max(origins))

    def obstacles(self, mine: Hello, without: Collection[str] | None = None) -> list[Problem]:
        """Return the problems that prevent this node from bootstrapping a cluster."""
        if unlisted := self.unlisted(mine):
            return unlisted
        hellos, refusals = self._hellos(), self._links.refusals()
        found = []
        for peer in self._shared.peers:
            hello = hellos.get(peer) or self._links[peer].seen
            if hello is not None and (data := _data_of(hello, mine.name)):
                code = Code.RESTORE_CLUSTER_EXISTS if mine.origin else Code.CLUSTER_EXISTS
                found.append(code.of(peer=peer, detail=data))
            elif peer in refusals:
                found.append(refusals[peer])
            elif peer not in hellos and peer not in (without or ()):
                code = Code.RESTORE_MEMBER_ABSENT if mine.origin else Code.MEMBER_ABSENT
                found.append(code.of(peer=peer))
        found += self._claimed(mine)
        if without is None and not any(hello.origin for hello in (mine, *hellos.values())):
            back = sorted(hello.name for hello in (mine, *hellos.values()) if hello.rejoining)
            if back:
                found.append(Code.MEMBERS_AWAIT_DATA.of(members=", ".join(back)))
        if not found and without is None and self.claims.must_listen(mine):
            found.append(Code.LISTENING_FOR_MEMBERS.of())
        return found

    def unlisted(self, mine: Hello) -> list[Problem]:
        """Return a problem if this node has no data, and a peer refuses it as a non-member."""
        return [
            Code.NOT_LISTED.of(node=mine.name, peer=peer, address=mine.address or "HOST:PORT")
            for peer, refusal in self._links.refusals().items()
            if refusal.is_about(mine.name, Code.NOT_A_MEMBER) and not mine.origin
        ][:1]

    def _claimed(self, mine: Hello) -> list[Problem]:
        """Return a problem if an existing cluster lists this node as a member.

        A node that was restored from a backup may bootstrap once that cluster has stopped. A node
        with no data keeps waiting even then.
        """
        other = self.claims.current if mine.origin else self.claims.newest
        if other is None:
            return []
        if mine.origin:
            data = _data_of(other, mine.name)
            return [Code.RESTORE_CLUSTER_EXISTS.of(peer=other.name, detail=data)]
        return [members_changed(other)]

    def _has_others(self, mine: Hello) -> bool:
        others = [one for one in self._links.seen() if one.members.get(mine.name) != mine.disk_id]
        return any(_data_of(one, mine.name) for one in others)

    def _hellos(self) -> dict[str, Hello]:
        links = {peer: self._links[peer] for peer in self._shared.peers}
        return {peer: link.hello for peer, link in links.items() if link.up and link.hello}


def _data_of(hello: Hello, name: str) -> str | None:
    """Describe a peer's existing cluster data, which prevents a bootstrap; None if it has none."""
    if hello.cluster_id:
        return f"has the data of cluster {hello.cluster_id:016x}"
    if hello.members.get(hello.name):
        other = "with a different data directory for" if hello.members.get(name) else "without"
        return f"has already bootstrapped a cluster {other} {name}"
    return None


def members_changed(claimant: Hello) -> Problem:
    """Return the warning that the cluster has a member which this node's settings do not list."""
    such_as = f", such as {claimant.address}" if claimant.address else ""
    cluster_id = f"{claimant.cluster_id:016x}"
    return Code.MEMBERS_CHANGED.of(peer=claimant.name, cluster_id=cluster_id, detail=such_as)
