"""Where a peer may be: by the settings, by the log, and by what it says itself."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Addresses:
    """The addresses in a node's settings, each as HOST:PORT."""

    own: str = ""
    """Where other nodes reach this one; empty: unknown."""
    peers: Mapping[str, str] = field(default_factory=dict)
    """The other nodes in `--peers`."""
    dial: Mapping[str, str] = field(default_factory=dict)
    """Nothing else is tried for these."""
    join: str = ""
    """Some member, to ask for the others."""


class AddressBook:
    """The address to dial for each peer: one is kept until it fails, then the next is tried."""

    def __init__(self, name: str, settings: Addresses, before: Mapping[str, str]) -> None:
        """`before`: the addresses in `--peers` when this node last ran at its recorded one."""
        self._before = before
        self._name = name
        self._settings = settings
        self.recorded: Mapping[str, str] = {}
        """The addresses in the log, this node's included."""
        self._heard: dict[str, str] = {}
        self._chosen: dict[str, str] = {}

    def address(self, peer: str) -> str:
        """Return where to dial a peer; empty: that is unknown."""
        candidates = self._candidates(peer)
        if self._chosen.get(peer) not in candidates:
            self._chosen[peer] = candidates[0] if candidates else ""
        return self._chosen[peer]

    def failed(self, peer: str) -> None:
        """Go on to the next address."""
        if address := self.address(peer):
            candidates = self._candidates(peer)
            self._chosen[peer] = candidates[(candidates.index(address) + 1) % len(candidates)]

    def hear(self, peer: str, address: str) -> None:
        """Note where a peer is said to be; what is new is tried next."""
        if address and address != self._heard.get(peer):
            self._heard[peer] = self._chosen[peer] = address

    def forget(self, peer: str) -> None:
        """Drop what was heard of a peer: its name may be used again."""
        self._heard.pop(peer, None)
        self._chosen.pop(peer, None)

    def differences(self) -> list[str]:
        """Return where the settings say something else than the log, one text each."""
        given = {**self._settings.peers, self._name: self._settings.own}
        return [
            f"{name} is at {self.recorded[name]}, not at {address}"
            if name in self.recorded
            else f"{name} is no member"
            for name, address in sorted(given.items())
            if address and self.recorded.get(name) not in ("", address)
        ]

    def _candidates(self, peer: str) -> list[str]:
        settings = self._settings
        if peer in settings.dial:
            return [settings.dial[peer]]
        given = settings.peers.get(peer)
        recorded = None if given and self._is_elsewhere() else self.recorded.get(peer)
        return [*dict.fromkeys(filter(None, (self._heard.get(peer), given, recorded)))]

    def _is_elsewhere(self) -> bool:
        """Return whether the settings put this node and most members at new addresses.

        Then all have moved, and nobody is at the old ones; or these are copies of a cluster, which
        must not dial it.
        """
        given = {**self._settings.peers, self._name: self._settings.own}
        both = given.keys() & self.recorded.keys()
        known = (self.recorded, self._before)
        moved = {name for name in both if all(given[name] != it.get(name) for it in known)}
        return self._name in moved and len(moved) > max(len(both) // 2, 1)
