"""Where a peer may be: by the settings, by the log, and by what it says itself."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kvraft.consensus.interface import ANY_MEMBER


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

    @property
    def given(self) -> dict[str, str]:
        """The addresses of `peers` and of `join`."""
        return {**self.peers, ANY_MEMBER: self.join} if self.join else {**self.peers}


class AddressBook:
    """The address to dial for each peer: one is kept until it fails, then the next is tried."""

    def __init__(self, name: str, settings: Addresses, before: Mapping[str, str]) -> None:
        """`before`: `Addresses.given` of this node's last run at the address in the log."""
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

    def failed(self, peer: str, address: str) -> None:
        """Go on to the next address, unless another one was chosen during the dial."""
        if address and address == self.address(peer):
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
        recorded = None if self.is_elsewhere() else self.recorded.get(peer)
        found = (self._heard.get(peer), settings.peers.get(peer), recorded)
        return [*dict.fromkeys(filter(None, found))]

    def is_elsewhere(self) -> bool:
        """Return whether the settings put this node, and most that they name, at new addresses.

        Then all have moved, and nobody is at the old ones; or these are copies of a cluster, which
        must not dial it.
        """
        settings, recorded = self._settings, self.recorded
        if not settings.own or recorded.get(self._name) in (None, "", settings.own):
            return False
        given = {
            name: at
            for name, at in settings.given.items()
            if name == ANY_MEMBER or recorded.get(name)
        }
        known = {*recorded.values(), *self._before.values()}
        new = [name for name, address in given.items() if address not in known]
        return bool(new) and 2 * len(new) >= len(given)
