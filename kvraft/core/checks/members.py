"""Computes and validates the new configuration for a membership change. All functions are pure."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from kvraft.core.checks.field_checks import invalid, shown
from kvraft.core.format.commands import Configure, Peer, Reason, Removal, Replacement
from kvraft.core.format.limits import MEMBERS_MAX
from kvraft.core.format.results import Refused

REMOVALS_KEPT: Final = 32
"""Number of removed members that a configuration remembers."""


def successor(present: Configure, peers: Iterable[Peer]) -> Configure:
    """Return the next configuration, with these members."""
    listed = tuple(sorted(peers, key=lambda peer: peer.name))
    return replace(present, generation=present.generation + 1, peers=listed)


def with_addresses(configuration: Configure, addresses: Mapping[str, str]) -> Configure:
    """Return the configuration with these peer addresses. Other members keep their addresses."""
    peers = (replace(it, address=addresses.get(it.name, it.address)) for it in configuration.peers)
    return replace(configuration, peers=tuple(peers))


def voters(configuration: Configure) -> set[str]:
    return {peer.name for peer in configuration.peers if not peer.is_learner}


def by_name(configuration: Configure) -> dict[str, Peer]:
    return {peer.name: peer for peer in configuration.peers}


def removal_of(configuration: Configure, name: str) -> Removal | None:
    """Return the record of a member's removal, or None if the cluster remembers none."""
    return next((each for each in configuration.removals if each.name == name), None)


def replacement_by(configuration: Configure, name: str) -> Replacement | None:
    """Return the unfinished replacement in which `name` is the new member, or None."""
    return next((each for each in configuration.replacements if each.new == name), None)


def leaving(configuration: Configure) -> dict[str, Replacement]:
    """Return the unfinished replacements whose old member is still present, by that
    member's name.
    """
    peers = by_name(configuration)
    return {it.old: it for it in configuration.replacements if it.old in peers and it.old != it.new}


# -- Changes that operators request


def with_learners(present: Configure, addresses: Mapping[str, str]) -> Configure | Refused:
    """Return the configuration with these learners added; unchanged if all are already members."""
    peers = by_name(present)
    for name, address in sorted(addresses.items()):
        known = peers.get(name)
        if known is not None and known.address != address:
            return _name_in_use(known)
        owner = next((peer.name for peer in peers.values() if peer.address == address), name)
        if known is None and owner != name:
            return invalid(f"cannot add {name}: {address} is already the address of {owner}")
        if known is None and (under_way := _replacement_of(present, name)):
            return _under_way(under_way)
        peers.setdefault(name, Peer(name, address, is_learner=True))
    if len(peers) > MEMBERS_MAX:
        return invalid(
            f"the cluster would have {len(peers)} members; the limit is {MEMBERS_MAX - 1}, plus "
            "one while a member is replaced"
        )
    return present if len(peers) == len(present.peers) else successor(present, peers.values())


def _name_in_use(known: Peer) -> Refused:
    name, where = known.name, f", at {known.address}" if known.address else ""
    if known.is_learner:
        return invalid(
            f"{name} is already a member{where}, and is still a learner: if that address is wrong, "
            f"run `kvraft member remove {name}`, and then repeat this request"
        )
    return invalid(
        f"{name} is already a member{where}: choose another name, or remove that member first"
    )


def without(
    present: Configure, name: str, *, allow_single: bool, force: bool = False
) -> Configure | Refused:
    """Return the configuration with a member removed.

    Removing the new member of an unfinished replacement cancels that replacement. With `force`, the
    leader removes a healthy voter even while another voter is unreachable.
    """
    if name not in by_name(present):
        return _unknown(present, name)
    left = voters(present) - {name}
    if not left:
        return invalid(f"{name} is the only voter, and cannot be removed")
    if len(left) == 1 and left != voters(present) and not allow_single:
        return invalid(
            f"removing {name} would leave {left.pop()} as the only voter, so the store would not "
            "tolerate a node failure: add members first, or confirm with --single"
        )
    return replace(dropped(present, name), is_forced=force)


def _unknown(present: Configure, name: str) -> Refused:
    known = f"the members are {', '.join(by_name(present))}"
    removal = removal_of(present, name)
    if removal is None:
        return Refused(Reason.MEMBER_UNKNOWN, f"unknown member {shown(name.encode())}; {known}")
    how = f"replaced by {removal.replaced_by}" if removal.replaced_by else "removed"
    return Refused(Reason.MEMBER_UNKNOWN, f"{name} was already {how}; {known}")


def replacing(
    present: Configure, old: str, name: str, address: str, *, force: bool = False
) -> Configure | Refused:
    """Return the configuration that records the replacement of `old` by `name` at `address`.

    The configuration is unchanged if that replacement is already recorded or finished. The leader
    performs the remaining steps. With `force`, it replaces a healthy voter even while another voter
    is unreachable.
    """
    peers, wanted = by_name(present), Replacement(old, name, address, force)
    is_added = name in peers and peers[name].address == address
    under_way = _replacement_of(present, old)
    if under_way is not None and under_way.new == name and is_added:
        is_same = under_way.is_forced or not force
        return present if is_same else _recording(successor(present, present.peers), wanted)
    if under_way is not None and under_way.new != old:
        is_moved = under_way.new == name and name in peers
        return _name_in_use(peers[name]) if is_moved else _under_way(under_way)
    if old not in peers:
        return present if is_added and _was_replaced(present, old, name) else _gone(present, old)
    if old == name and is_added:
        return present
    started = _too_few(present, wanted) or _conflict(present, wanted) or _started(present, wanted)
    return started if isinstance(started, Refused) else replace(started, is_forced=force)


def _replacement_of(present: Configure, name: str) -> Replacement | None:
    return next((each for each in present.replacements if each.old == name), None)


def _under_way(each: Replacement) -> Refused:
    return invalid(
        f"{each.old} is already being replaced by {each.new}, at {each.address}: wait for that "
        f"replacement, or cancel it with `kvraft member remove {each.new}`"
    )


def _was_replaced(present: Configure, old: str, name: str) -> bool:
    """Return whether `old` was removed, and no current member other than `name` took its place."""
    removal = removal_of(present, old)
    return removal is not None and removal.replaced_by not in by_name(present).keys() - {name}


def _gone(present: Configure, old: str) -> Refused:
    advice = "To add a member without removing one, use `kvraft member add`"
    return Refused(Reason.MEMBER_UNKNOWN, f"{_unknown(present, old).message}. {advice}")


def _too_few(present: Configure, wanted: Replacement) -> Refused | None:
    """Refuse a replacement that would leave a single voter."""
    old, new, voting = wanted.old, wanted.new, voters(present)
    if voting == {old}:
        return invalid(
            f"cannot replace {old}, the only voter: add two members (kvraft member add), then "
            f"remove {old}. If you want a single node again, then remove one of the new members "
            "with --single"
        )
    if voting == {old, new}:
        return invalid(
            f"cannot replace {old} by {new}: {new} already votes, and would be the only voter. "
            f"Name a new node, or run `kvraft member remove {old} --single`"
        )
    return None


def _conflict(present: Configure, wanted: Replacement) -> Refused | None:
    """Refuse a replacement that involves a member of another replacement."""
    old, new, voting = wanted.old, wanted.new, voters(present)
    if old in voting and (other := replacement_by(present, old)):
        return _under_way(other)
    if new == old or new not in by_name(present):
        return None
    if other := replacement_by(present, new) or _replacement_of(present, new):
        return _under_way(other)
    if new in voting and (done := [it for it in present.removals if it.replaced_by == new]):
        return invalid(
            f"{new} has already replaced {done[-1].name}, so it cannot replace {old}: check the "
            f"names. To remove {old} without a replacement, use `kvraft member remove`"
        )
    return None


def _started(present: Configure, wanted: Replacement) -> Configure | Refused:
    """Record a replacement, and take its first step in the same configuration."""
    old = by_name(present)[wanted.old]
    goes_first = old.is_learner or old.name == wanted.new or old.address == wanted.address
    if goes_first and not old.is_learner and len(voters(present)) == 2:
        return invalid(
            f"cannot reuse the name or address of {old.name}: {old.name} would have to be removed "
            "first, which would leave a single voter. Give the new member another name and "
            "address, or add a third member first"
        )
    rest = dropped(present, old.name) if goes_first else present
    added = with_learners(rest, {wanted.new: wanted.address})
    if isinstance(added, Refused):
        return added
    if inherited := replacement_by(present, old.name):  # the new learner takes over its task
        wanted = replace(wanted, old=inherited.old, is_forced=inherited.is_forced)
    # Nodes must drop their connections to the old member before they dial its name or address
    # again, so in that case the leader adds the new member in the following configuration.
    return _recording(rest if goes_first else successor(present, added.peers), wanted)


def _recording(wanted: Configure, replacement: Replacement) -> Configure:
    others = (each for each in wanted.replacements if each.new != replacement.new)
    return replace(wanted, replacements=(*others, replacement))


# -- Steps that the leader takes


def admitted(present: Configure) -> Configure:
    """Add the new member of each recorded replacement as a learner, unless it is a member."""
    peers = by_name(present)
    missing = [each for each in present.replacements if each.new not in peers]
    learners = [Peer(each.new, each.address, is_learner=True) for each in missing]
    return successor(present, (*present.peers, *learners)) if learners else present


def promoted(present: Configure, name: str) -> Configure:
    peers = [replace(it, is_learner=False) if it.name == name else it for it in present.peers]
    return successor(present, peers)


def dropped(present: Configure, name: str) -> Configure:
    """Remove a member, and cancel the replacement in which it is the new member."""
    wanted = successor(present, (peer for peer in present.peers if peer.name != name))
    return replace(wanted, replacements=tuple(it for it in wanted.replacements if it.new != name))


def with_history(present: Configure, wanted: Configure) -> Configure:
    """Remember the members that `wanted` removes, and forget the replacements that it finishes."""
    peers, voting, staying = by_name(wanted), voters(wanted), leaving(wanted)
    new_of = {each.old: each.new for each in wanted.replacements}
    removals = [each for each in present.removals if each.name not in peers]
    removals += [Removal(it, new_of.get(it, "")) for it in by_name(present) if it not in peers]
    unfinished = [it for it in wanted.replacements if it.old in staying or it.new not in voting]
    return replace(
        wanted, replacements=tuple(unfinished), removals=tuple(removals[-REMOVALS_KEPT:])
    )
