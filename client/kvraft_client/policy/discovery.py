"""Decides which endpoints a client with `discover=True` uses.

An address is added only after a node of the client's cluster has responded there. An address is
dropped only based on a member list that a quorum has confirmed. Stale lists and unreachable
addresses therefore never delay a call.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from kvraft_client.policy.retry import OTHER_CLUSTER, Failure

REFRESH_S = 3.0
"""Maximum interval between polls of the member list. Replacing a member takes more than a second,
so all three members of a cluster cannot be replaced between two polls.
"""
PAUSE_MIN_S = 0.25
"""Minimum interval between polls of the member list, even if many calls fail. An election takes
about this long.
"""

_HINTS = frozenset({None, "NO_QUORUM", "NOT_LEADER", "SHUTTING_DOWN", OTHER_CLUSTER})

Names = Mapping[str, str | None]
"""The name of the node that responded at each address, or None if no node has responded."""


@dataclass(frozen=True, slots=True)
class MemberReport:
    """The result of asking the nodes for the member list."""

    confirmed: Mapping[str, str] | None = None
    """The advertised endpoint of each member by name, or "" if unknown. None if no node could
    confirm the list with a quorum.
    """
    hearsay: Sequence[str] = ()
    """Unconfirmed endpoints, reported by nodes without a quorum."""


def pause_s(uniform: float) -> float:
    """Return the seconds until the next poll of the member list, with jitter."""
    return REFRESH_S * (0.75 + uniform / 4)


def is_hint(failure: Failure) -> bool:
    """Whether a failure may mean that the members have changed."""
    return failure.reason in _HINTS


def to_check(given: Sequence[str], used: Names, heard: MemberReport) -> list[str]:
    """Return the addresses that the client should contact to learn which node is listening there.

    As long as any member has no working address, the result also includes the addresses that the
    application configured.
    """
    if heard.confirmed is None:
        return [each for each in dict.fromkeys((*given, *heard.hearsay)) if not used.get(each)]
    reached = _of_members(given, used, heard.confirmed)
    is_missing = heard.confirmed.keys() - reached.values()
    wanted = (*(given if is_missing else ()), *heard.confirmed.values())
    return [each for each in dict.fromkeys(wanted) if each and each not in reached]


def to_use(given: Sequence[str], used: Names, heard: MemberReport, checked: Names) -> Names:
    """Return the endpoints that the client should use from now on. The result is never empty.
    `checked` holds the addresses that have just responded to a status request.
    """
    every = {**used, **checked}
    if heard.confirmed is None:
        return every
    return _of_members(given, every, heard.confirmed) or every


def _of_members(given: Sequence[str], names: Names, members: Mapping[str, str]) -> Names:
    """Return the addresses at which current members can be reached.

    An address that the application configured is kept even if the member advertises a different
    address, because the configured address may belong to a proxy. If a member's advertised address
    is unknown, its previous address is kept.
    """
    return {
        address: name
        for address, name in names.items()
        if name and name in members and (address in given or members[name] in (address, ""))
    }
