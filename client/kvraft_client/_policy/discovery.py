"""Decides which endpoints a client with `discover=True` uses.

The client adds an address only after a node of its cluster has responded there. It drops an address
only if a quorum has confirmed the member list that makes the address obsolete. As a result, stale
member lists and unreachable addresses never delay a call.
"""

from collections.abc import Mapping, Sequence

from kvraft_client._frozen import Frozen
from kvraft_client._policy.failures import Failure, Trait

REFRESH_S = 3.0
"""Maximum interval between polls of the member list. Nodes also announce changes as they happen.
"""
PAUSE_MIN_S = 0.25
"""Minimum interval between polls of the member list, even if many calls fail. An election takes
about this long.
"""

Names = Mapping[str, str | None]
"""The name of the node that responded at each address, or None if no node has responded."""


class MemberReport(Frozen):
    """The result of asking the nodes for the member list."""

    confirmed: Mapping[str, str] | None = None
    """The advertised endpoint of each member by name, or "" if unknown. None if no node could
    confirm the list with a quorum.
    """
    hearsay: Sequence[str] = ()
    """Member addresses that no quorum has confirmed in this poll. They come from nodes without a
    quorum, from member lists that nodes have pushed, or from an earlier poll.
    """


def pause_s(uniform: float) -> float:
    """Return the seconds until the next poll of the member list, with jitter."""
    return REFRESH_S * (0.75 + uniform / 4)


def is_hint(failure: Failure) -> bool:
    """Whether a failure may mean that the members have changed."""
    return failure.has(Trait.MEMBERS)


def to_check(given: Sequence[str], used: Names, reported: MemberReport) -> list[str]:
    """Return the addresses to probe, in order to learn which node listens at each of them.

    If some member is unreachable, the addresses from the client's configuration are included.
    """
    if reported.confirmed is None:
        return [each for each in dict.fromkeys((*given, *reported.hearsay)) if not used.get(each)]
    reached = _of_members(given, used, reported.confirmed)
    is_missing = reported.confirmed.keys() - reached.values()
    wanted = (*(given if is_missing else ()), *reported.confirmed.values())
    return [each for each in dict.fromkeys(wanted) if each and each not in reached]


def to_use(given: Sequence[str], used: Names, reported: MemberReport, checked: Names) -> Names:
    """Return the endpoints that the client should use from now on. The result is never empty.
    `checked` holds the addresses that have just responded to a status request.
    """
    every = {**used, **checked}
    if reported.confirmed is None:
        return every
    return _of_members(given, every, reported.confirmed) or every


def _of_members(given: Sequence[str], names: Names, members: Mapping[str, str]) -> Names:
    """Return the known addresses that belong to current members.

    An address is dropped if its member now advertises a different address. Addresses from the
    client's configuration are exempt from this rule, because they may lead through a proxy.
    """
    return {
        address: name
        for address, name in names.items()
        if name and name in members and (address in given or members[name] in (address, ""))
    }
