"""Computes and validates the new configuration for a membership change."""

from collections.abc import Iterable, Mapping

from kvraft.core.commands import Configure, Peer, Reason
from kvraft.core.limits import MEMBERS_MAX
from kvraft.core.results import Refused
from kvraft.core.validation import invalid, shown


def successor(present: Configure, peers: Iterable[Peer]) -> Configure:
    return Configure(present.generation + 1, tuple(sorted(peers, key=lambda peer: peer.name)))


def voters(configuration: Configure) -> set[str]:
    return {peer.name for peer in configuration.peers if not peer.is_learner}


def with_learners(present: Configure, addresses: Mapping[str, str]) -> Configure | Refused:
    """Return the configuration with these learners added; unchanged if all are already members."""
    peers = {peer.name: peer for peer in present.peers}
    for name, address in sorted(addresses.items()):
        known = peers.get(name)
        if known is not None and known.address != address:
            where = f", at {known.address}" if known.address else ""
            return invalid(
                f"{name} is already a member{where}: choose another name, or remove that member "
                "first"
            )
        owner = next((peer.name for peer in peers.values() if peer.address == address), name)
        if known is None and owner != name:
            return invalid(f"cannot add {name}: {address} is already the address of {owner}")
        peers.setdefault(name, Peer(name, address, is_learner=True))
    if len(peers) > MEMBERS_MAX:
        return invalid(
            f"the cluster would have {len(peers)} members; the limit is {MEMBERS_MAX - 1}, plus "
            "one while a member is replaced"
        )
    return present if len(peers) == len(present.peers) else successor(present, peers.values())


def without(present: Configure, name: str, *, allow_single: bool) -> Configure | Refused:
    """Return the configuration with a member removed."""
    names = [peer.name for peer in present.peers]
    if name not in names:
        text = f"unknown member {shown(name.encode())}; the members are {', '.join(names)}"
        return Refused(Reason.MEMBER_UNKNOWN, text)
    left = voters(present) - {name}
    if not left:
        return invalid(f"{name} is the only voter, and cannot be removed")
    if len(left) == 1 and left != voters(present) and not allow_single:
        return invalid(
            f"removing {name} would leave {left.pop()} as the only voter, so the store would not "
            "tolerate a node failure: add members first, or confirm with --single"
        )
    return successor(present, (peer for peer in present.peers if peer.name != name))
