"""Peer addresses, as learned from the settings, from the log and from the peers themselves."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kvraft.consensus.interface import ANY_MEMBER


@dataclass(frozen=True, slots=True)
class Addresses:
    """The addresses in a node's settings, each as HOST:PORT."""

    own: str = ""
    """The address at which other nodes reach this node; empty if unknown."""
    peers: Mapping[str, str] = field(default_factory=dict)
    """The addresses of the other nodes in `--peers`."""
    dial: Mapping[str, str] = field(default_factory=dict)
    """Address overrides from `--dial`; no other address is tried for these peers."""
    join: str = ""
    """The comma-separated `--join` addresses: members that can tell this node the member list."""

    @property
    def joins(self) -> list[str]:
        return self.join.split(",") if self.join else []

    @property
    def given(self) -> dict[str, str]:
        """The `--peers` and `--join` addresses, as the node metadata stores them."""
        joins = {f"{ANY_MEMBER}{place or ''}": at for place, at in enumerate(self.joins)}
        return {**self.peers, **joins}


class AddressBook:
    """Chooses the address to dial for each peer; after a failed dial, it tries the next address."""

    def __init__(self, name: str, settings: Addresses, before: Mapping[str, str]) -> None:
        """`before` holds the peer addresses that were configured before this node moved."""
        self._before = before
        self._name = name
        self.settings = settings
        self._edited = {name for name, at in settings.peers.items() if before.get(name, at) != at}
        """The peers whose address in `--peers` has just changed, and is not in the log yet."""
        self.recorded: Mapping[str, str] = {}
        """The members' addresses as recorded in the log, including this node's address."""
        self._reported: dict[str, str] = {}
        self._chosen: dict[str, str] = {}

    def record(self, addresses: Mapping[str, str]) -> None:
        """Use the addresses of a new member list."""
        self.recorded = addresses
        self._edited -= {
            name for name, at in addresses.items() if at == self.settings.peers.get(name)
        }

    def address(self, peer: str) -> str:
        """Return the address to dial for a peer, or "" if no address is known."""
        candidates = self._candidates(peer)
        if self._chosen.get(peer) not in candidates:
            self._chosen[peer] = candidates[0] if candidates else ""
        return self._chosen[peer]

    def failed(self, peer: str, address: str) -> None:
        """Switch to the peer's next known address if connecting to its current address failed."""
        if address and address == self.address(peer):
            candidates = self._candidates(peer)
            self._chosen[peer] = candidates[(candidates.index(address) + 1) % len(candidates)]

    def learn(self, peer: str, address: str) -> None:
        """Remember an address that a node reported for a peer. A new address is dialled next."""
        if address and address != self._reported.get(peer):
            self._reported[peer] = self._chosen[peer] = address

    def forget(self, peer: str) -> None:
        """Discard a peer's reported address, because its name may be reused by a new member."""
        self._reported.pop(peer, None)
        self._chosen.pop(peer, None)

    def known(self) -> list[str]:
        """Return every address at which this node may look for a member."""
        # A node that replays the log from before its addition cannot tell whether it is in a clone.
        recorded = self.recorded if self._name in self.recorded else {}
        peers = dict.fromkeys([*self.settings.peers, *sorted(recorded.keys() - {self._name})])
        return [address for peer in peers for address in self._candidates(peer)]

    def is_outdated(self, peer: str, address: str) -> bool:
        """Return whether `--peers` still lists a member at an address that the log has replaced."""
        return (
            address == self.settings.peers.get(peer)
            and self.recorded.get(peer, "") not in ("", address)
            and peer not in self._edited
            and not self.is_elsewhere()
        )

    def source(self, peer: str, address: str) -> str:
        """Name the origin of a peer's address, so that an operator knows where to correct it."""
        settings = self.settings
        if peer in settings.dial:
            return "--dial"
        if address == settings.peers.get(peer):
            return "--peers"
        if address == self.recorded.get(peer):
            return "the member list (`kvraft member list`)"
        return "--join" if address in settings.joins else f"the announcement of {peer}"

    def differences(self) -> list[str]:
        """Describe each address in the settings that differs from the address in the log."""
        given = {**self.settings.peers, self._name: self.settings.own}
        return [
            f"{name} is at {self.recorded[name]}, not at {address}"
            if name in self.recorded
            else f"{name} is not a member"
            for name, address in sorted(given.items())
            if address and self.recorded.get(name) not in ("", address)
        ]

    def _candidates(self, peer: str) -> list[str]:
        settings = self.settings
        if peer in settings.dial:
            return [settings.dial[peer]]
        recorded = None if self.is_elsewhere() else self.recorded.get(peer)
        found = (self._reported.get(peer), settings.peers.get(peer), recorded)
        return [*dict.fromkeys(filter(None, found))]

    def is_elsewhere(self) -> bool:
        """Return whether this node and at least half its peers are configured with new addresses.

        This happens when a cluster has moved or has been cloned. The old addresses in the log must
        then not be dialled, because a clone would reach the original cluster.
        """
        settings, recorded = self.settings, self.recorded
        if not settings.own or recorded.get(self._name) in (None, "", settings.own):
            return False
        given = {
            name: at
            for name, at in settings.given.items()
            if name not in settings.peers or recorded.get(name)
        }
        known = {*recorded.values(), *self._before.values()}
        new = [name for name, address in given.items() if address not in known]
        return bool(new) and 2 * len(new) >= len(given)
