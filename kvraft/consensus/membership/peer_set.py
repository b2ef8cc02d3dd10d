"""The peers that a node keeps connections with, and their addresses.

Besides the known members, a node accepts "guests": members whose addition has not reached its own
log yet. This is necessary because such a member may be the current leader.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from kvraft.consensus.interface import ANY_MEMBER, Hello
from kvraft.consensus.links import Links
from kvraft.consensus.membership.handshake import Handshake
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.messages import Moved
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem

POLL_INTERVAL_S: Final = 0.25
"""Interval between checks of the peer set. A removed node is disconnected one interval late, so
that it can still receive the response to its own removal request.
"""
JOIN_PAUSE_S: Final = 1.0
"""Time without a connection to any peer after which the `--join` addresses are dialled."""
_MISDIALLED: Final = (
    Code.WRONG_NODE,
    Code.WRONG_ADDRESS,
    Code.FOREIGN_NODE,
    Code.DUPLICATE_PROCESS,
)
"""Refusals that can mean that this node has dialled a wrong address."""


class PeerSet:
    """Dials the peers, tracks their address changes, and disconnects from former members."""

    def __init__(
        self, shared: Shared, links: Links, membership: Membership, handshake: Handshake
    ) -> None:
        self._shared = shared
        self._links = links
        self._membership = membership
        self._configurations = membership.configurations
        self._handshake = handshake
        self._local = membership.local
        self._settings = self._local.identity.addresses
        self._book = handshake.book
        self._search = handshake.search
        self._dialled: dict[str, str] = {}
        """Maps each peer to the address of its next dial; "" if no address is known."""
        self._since: dict[str, int] = {}
        self._unlisted: set[str] = set()  # peers that were not members at the last poll
        self._is_reached = False  # whether a peer has connected to our advertised address
        self._is_started = False
        self._join_at = 0.0
        self._logged_differences: list[str] = []
        self.poll_at = 0.0

    def start(self) -> None:
        """Start dialling the peers. Call this after log replay, to skip removed members."""
        self._is_started = True
        self.reconfigure()
        if self._dialled:
            self._join_at = self._shared.runtime.now() + JOIN_PAUSE_S

    def reconfigure(self) -> None:
        """Dial new members, and members whose address has changed."""
        listed = self._configurations.listed
        self._book.record({name: member.address for name, member in listed.items()})
        for name, member in listed.items():
            if self._since.get(name, member.since) != member.since and name in self._dialled:
                self._forget(name)  # a new member has reused the name of a removed member
            self._since[name] = member.since
        if self._is_started:
            for peer in sorted(self._wanted() | self._dialled.keys()):
                self._dial(peer)

    def _wanted(self) -> set[str]:
        """Return the peers to dial. A rejoining node dials only members listed in `--peers`."""
        listed = self._listed()
        return listed & {*self._settings.peers} if self._local.identity.rejoining else listed

    def _listed(self) -> set[str]:
        given = () if self._configurations.applied.voters else self._settings.peers
        return {*self._configurations.names, *given} - {self._shared.name}

    def _dial(self, peer: str) -> None:
        self._shared.syncobj.add(peer)
        address = self._book.address(peer)
        if address and address != self._dialled.get(peer):
            self._shared.runtime.dial_at(peer, address)
        self._dialled[peer] = address

    # -- addresses that peers report
    def on_dialled_by(self, hello: Hello) -> None:
        """Open the return connection to a peer that has connected to this node.

        The address that the peer advertises is used only if the peer has this cluster's data.
        Otherwise a misconfigured empty node could take the place of a member that is down.
        """
        is_recorded = hello.is_configured or self._configurations.is_recorded
        has_data = self._handshake.is_of_cluster(hello) and not hello.rejoining
        if is_recorded and has_data and not self._is_up(hello.name):
            self._book.learn(hello.name, hello.address)
        self._dial(hello.name)

    def on_introduced(self, hello: Hello) -> None:
        """Reconnect to the member that a joining node has found, now that its name is known."""
        address = self._search.address
        self._stop_joining()
        self._handshake.reached(hello)
        if self._handshake.is_of_cluster(hello):
            self._book.forget(hello.name)
            self._book.learn(hello.name, address)
            self._unlisted.discard(hello.name)
            self._dial(hello.name)
            self._shared.runtime.dial_now(hello.name)

    def on_dial_failed(self, peer: str, address: str, refusal: Problem | None) -> None:
        """Record the peer's refusal, if there is one, and switch to the peer's next address."""
        if peer == ANY_MEMBER:
            self._search.on_dial_failed(address, refusal)
            refusal = self._search.refusal or refusal
        elif refusal is not None and refusal.code in _MISDIALLED and address:
            origin = f"{self._shared.name} took the address {address} from"
            source = self._book.source(peer, address)
            refusal = replace(refusal, fact=f"{refusal.fact} ({origin} {source})")
        self._handshake.refused_by(peer, refusal)
        if peer in self._dialled:
            self._book.failed(peer, address)
            self._dial(peer)

    def on_moved(self, peer: str, message: Moved) -> None:
        """Handle a peer's report that it has reached a member at a new address."""
        if not self._membership.counts(peer):
            return
        if message.name == self._shared.name:
            self._is_reached |= message.address == self._settings.own
        elif message.name in self._dialled and not self._is_up(message.name):
            self._book.learn(message.name, message.address)
            self._dial(message.name)

    def _is_up(self, peer: str) -> bool:
        return self._links[peer].outbound

    # -- addresses for the log
    def to_record(self) -> Mapping[str, str]:
        """Return the address that the log should record for each member.

        A member keeps its recorded address until this node has reached it at a newly advertised
        one. If the whole cluster has moved, all recorded addresses are discarded.
        """
        shared, own = self._shared, self._settings.own
        recorded = {} if self._book.is_elsewhere() else self._book.recorded
        known = {
            peer: recorded.get(peer) or self._settings.peers.get(peer, "") for peer in shared.peers
        }
        if shared.peers and not self._is_reached:
            own = recorded.get(shared.name) or own
        return {**known, **self._confirmed(), shared.name: own}

    def _confirmed(self) -> dict[str, str]:
        """Return the advertised address of each member to which this node has a connection."""
        return {
            peer: hello.address
            for peer, hello in self._links.hellos().items()
            if hello.address
            and (hello.address == self._links[peer].address or self._is_aliased(peer))
            and self._links[peer].up
            and self._membership.counts(peer)
        }

    def _is_aliased(self, peer: str) -> bool:
        address = self._links[peer].address
        by_join = address in self._settings.joins and address != self._book.recorded.get(peer)
        return by_join or peer in self._settings.dial

    # -- periodic checks
    def poll(self, now: float, *, is_led: bool) -> None:
        """Disconnect former members, dial `--join` if isolated, and announce changed addresses."""
        self.poll_at = now + POLL_INTERVAL_S
        if is_led:
            self._handshake.precedence.led_at = now
        unlisted = self._dialled.keys() - self._listed()
        for peer in sorted(unlisted & self._unlisted):
            if not self._is_guest(peer):
                self._forget(peer)
        self._unlisted = unlisted & self._dialled.keys()
        self._dial_the_rest()
        # The settings of a grown cluster's first node name no member, but the members dial it.
        if self._settings.join or (self._local.identity.rejoining and not self._settings.peers):
            self._join(now)
        if self._configurations.is_recorded:
            self._announce_moves()
            if is_led and self._membership.permissions.may_vote:
                self._warn_of_differences()

    def _dial_the_rest(self) -> None:
        for peer in sorted(self._wanted() | self._dialled.keys()):
            link = self._links[peer]
            if link.inbound and not link.outbound and link.inbound_hello is not None:
                self.on_dialled_by(link.inbound_hello)
            elif peer not in self._dialled:
                self._dial(peer)

    def _is_guest(self, peer: str) -> bool:
        link = self._links[peer]
        hello = link.inbound_hello if link.inbound else link.holder
        return hello is not None and self._handshake.on_hello(hello) is None

    def _forget(self, peer: str) -> None:
        del self._dialled[peer]
        self._book.forget(peer)
        self._links.forget(peer)
        self._handshake.accepted_by(peer)

    def _join(self, now: float) -> None:
        if any(map(self._is_up, self._dialled)):
            self._stop_joining()
            self._search.reset()
        elif now >= self._join_at and not self._search.address:
            self._search.dial_next()

    def _stop_joining(self) -> None:
        self._join_at = self._shared.runtime.now() + JOIN_PAUSE_S
        if self._search.address:
            self._search.address = ""
            self._links.forget(ANY_MEMBER)
            self._handshake.accepted_by(ANY_MEMBER)

    def _announce_moves(self) -> None:
        """Send changed member addresses to all peers, because the leader may not know them yet."""
        for name, address in self._confirmed().items():
            if address != self._book.recorded.get(name):
                for peer in self._shared.peers:
                    self._links.send(peer, Moved(self._shared.term, name, address))

    def _warn_of_differences(self) -> None:
        found = self._book.differences()
        if found and found != self._logged_differences:
            text = (
                f"the settings differ from the cluster's member list, in which {'; '.join(found)}"
            )
            self._shared.runtime.event(text, warning=True)
        self._logged_differences = found
