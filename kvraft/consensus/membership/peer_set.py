"""Whom a node keeps connections with, and at which address.

These are the members, and *guests*: nodes of the cluster that are unknown here only because this
node lags. One of them may be its leader.
"""

from collections.abc import Mapping
from typing import Final

from kvraft.consensus.interface import ANY_MEMBER, Hello
from kvraft.consensus.links import Links
from kvraft.consensus.membership.addresses import AddressBook
from kvraft.consensus.membership.handshake import Handshake
from kvraft.consensus.membership.lifecycle import Membership
from kvraft.consensus.messages import Moved
from kvraft.consensus.shared import Shared

POLL_INTERVAL_S: Final = 0.25
"""Pause between two looks. A removed node keeps its connections for one, as the answer to the
request that removed it may have to get there."""
JOIN_PAUSE_S: Final = 1.0
"""Time without a connection to any peer after which `--join` is dialled."""


class PeerSet:
    """Has peers dialled, follows those that move, and lets go of those that are no members."""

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
        self._book = AddressBook(shared.name, self._settings, self._local.identity.metadata.given)
        self._dialled: dict[str, str] = {}
        """Every contact, with the address of its next dial; empty: none is known."""
        self._since: dict[str, int] = {}
        self._unlisted: set[str] = set()  # contacts that were no members at the last look
        self._is_reached = False  # whether a peer reaches this node at its own address
        self._is_started = self._is_joining = False
        self._join_at = 0.0
        self._told: list[str] = []
        self.poll_at = 0.0
        """When to call `poll`."""

    def start(self) -> None:
        """Begin to dial, now that the log is read: it may name many that have gone since."""
        self._is_started = True
        self.reconfigure()
        if self._dialled:
            self._join_at = self._shared.runtime.now() + JOIN_PAUSE_S

    def reconfigure(self) -> None:
        """Dial new members, and those with a new address."""
        listed = self._configurations.listed
        self._book.recorded = {name: member.address for name, member in listed.items()}
        for name, member in listed.items():
            if self._since.get(name, member.since) != member.since and name in self._dialled:
                self._forget(name)  # the name is reused: the connection may be to its old holder
            self._since[name] = member.since
        if self._is_started:
            for peer in sorted(self._wanted() | self._dialled.keys()):
                self._dial(peer)

    def _wanted(self) -> set[str]:
        """Return whom to dial unasked. A node that replays the log meets members that are gone."""
        listed = self._listed()
        return listed & {*self._settings.peers} if self._local.identity.rejoining else listed

    def _listed(self) -> set[str]:
        """Return the other members; while they are unknown, those of the settings too."""
        given = () if self._configurations.applied.voters else self._settings.peers
        return {*self._configurations.names, *given} - {self._shared.name}

    def _dial(self, peer: str) -> None:
        self._shared.syncobj.add(peer)
        address = self._book.address(peer)
        if address and address != self._dialled.get(peer):
            self._shared.runtime.dial_at(peer, address)
        self._dialled[peer] = address

    # -- what peers say
    def on_dialled_by(self, hello: Hello) -> None:
        """Dial back, where the peer says that it is.

        Only a node with the cluster's data is believed: an empty one with a mistyped address
        would take the place of a member that is down.
        """
        is_recorded = hello.is_configured or self._configurations.is_recorded
        has_data = self._handshake.is_of_cluster(hello) and not hello.rejoining
        if is_recorded and has_data and not self._is_up(hello.name):
            self._book.hear(hello.name, hello.address)
        self._dial(hello.name)

    def on_introduced(self, hello: Hello) -> None:
        """Dial the node of `--join` by its name."""
        self._stop_joining()
        self._handshake.reached(hello)
        if self._handshake.is_of_cluster(hello):
            self._book.forget(hello.name)
            self._book.hear(hello.name, self._settings.join)
            self._unlisted.discard(hello.name)
            self._dial(hello.name)
            self._shared.runtime.dial_now(hello.name)

    def on_dial_failed(self, peer: str, address: str) -> None:
        """Try the peer's next address."""
        if peer in self._dialled:
            self._book.failed(peer, address)
            self._dial(peer)

    def on_moved(self, peer: str, message: Moved) -> None:
        """Note where a peer reaches a member."""
        if not self._membership.counts(peer):
            return
        if message.name == self._shared.name:
            self._is_reached |= message.address == self._settings.own
        elif message.name in self._dialled and not self._is_up(message.name):
            self._book.hear(message.name, message.address)
            self._dial(message.name)

    def _is_up(self, peer: str) -> bool:
        return self._links[peer].outbound

    # -- addresses for the log
    def to_record(self) -> Mapping[str, str]:
        """Return the address that the log should have for each member.

        One is replaced only by what the member says of itself, and a dial has confirmed. If the
        cluster is elsewhere now, no old one stays.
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
        """Return the members that are reached where they say that they are, or by an alias."""
        return {
            peer: hello.address
            for peer, hello in self._links.hellos().items()
            if hello.address
            and (hello.address == self._links[peer].address or self._is_aliased(peer))
            and self._links[peer].up
            and self._membership.counts(peer)
        }

    def _is_aliased(self, peer: str) -> bool:
        """Return whether a peer is reached via `--dial`, or a `--join` that the log lacks."""
        by_join = self._links[peer].address == self._settings.join != self._book.recorded.get(peer)
        return by_join or peer in self._settings.dial

    # -- from time to time
    def poll(self, now: float, *, is_led: bool) -> None:
        """Drop non-members, dial `--join` if no peer answers, and report moved members."""
        self.poll_at = now + POLL_INTERVAL_S
        unlisted = self._dialled.keys() - self._listed()
        for peer in sorted(unlisted & self._unlisted):
            if not self._is_guest(peer):
                self._forget(peer)
        self._unlisted = unlisted & self._dialled.keys()
        self._dial_the_rest()
        if self._settings.join:
            self._join(now)
        if self._configurations.is_recorded:
            self._announce_moves()
            if is_led and self._membership.permissions.may_vote:
                self._warn_of_differences()

    def _dial_the_rest(self) -> None:
        """Dial the peers that were skipped, or not trusted, while this node was joining."""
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
        elif now >= self._join_at and not self._is_joining:
            self._is_joining = True
            self._shared.runtime.dial_at(ANY_MEMBER, self._settings.join)

    def _stop_joining(self) -> None:
        self._join_at = self._shared.runtime.now() + JOIN_PAUSE_S
        if self._is_joining:
            self._is_joining = False
            self._links.forget(ANY_MEMBER)
            self._handshake.accepted_by(ANY_MEMBER)

    def _announce_moves(self) -> None:
        """Tell all members: the leader may not find the one that moved, or be that one."""
        for name, address in self._confirmed().items():
            if address != self._book.recorded.get(name):
                for peer in self._shared.peers:
                    self._links.send(peer, Moved(self._shared.term, name, address))

    def _warn_of_differences(self) -> None:
        found = self._book.differences()
        if found and found != self._told:
            text = f"the log differs from the settings, and says: {'; '.join(found)}"
            self._shared.runtime.event(text, warning=True)
        self._told = found
